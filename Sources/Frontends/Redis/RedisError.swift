import RoostWire

/// An error as Redis words it: clients compare the first word, and some the whole text.
struct RedisError: Error, Hashable, Sendable {
  let text: String
  /// The store error that caused this failure, if any.
  private var code: ErrorCode?

  init(_ text: String) { self.text = text }

  static let syntax = RedisError("ERR syntax error")
  static let notAnInteger = RedisError("ERR value is not an integer or out of range")
  static let notAFloat = RedisError("ERR value is not a valid float")
  static let overflow = RedisError("ERR increment or decrement would overflow")
  static let noScript = RedisError("NOSCRIPT No matching script. Please use EVAL.")
  static let unknownOutcome = RedisError(
    "ERR the leader was lost, and the command may have taken effect or not: read the keys before you repeat it"
  )
  static let contended = RedisError(
    "ERR other clients kept changing the same keys for 10 seconds: nothing was changed, try again"
  )
  static let readLimitExceeded = RedisError(
    "ERR the answer would be over 8 MiB: ask for fewer keys at once"
  )
  static let tooManyKeys = RedisError("ERR transaction exceeds 512 reads and writes: split it")
  static let unexpectedReply = RedisError("ERR unexpected reply from the node")
  static let tooLarge = RedisError(
    "ERR a key may have \(RedisLimits.nameByteCount) bytes, a value 1.5 MiB, and a transaction not much more in all"
  )

  static func wrongNumberOfArguments(_ name: String) -> RedisError {
    RedisError("ERR wrong number of arguments for '\(name.lowercased())' command")
  }

  static func invalidExpireTime(_ name: String) -> RedisError {
    RedisError("ERR invalid expire time in '\(name.lowercased())' command")
  }

  static func expireTimeTooLarge(_ name: String) -> RedisError {
    RedisError(
      "ERR invalid expire time in '\(name.lowercased())' command: 366 days are the most; without a time the key stays"
    )
  }

  /// What the cluster has answered, in words that tell a client of Redis what to do.
  init(_ failure: Failure) {
    self =
      switch failure.code {
      case .notANumber: .notAnInteger
      case .numberOverflow: .overflow
      case .leadershipLost, .timedOut, .oneShotExpired, .alreadyAcknowledged, .sessionExpired:
        .unknownOutcome
      case .notLeader, .noQuorum, .notMember, .diverged:
        RedisError("CLUSTERDOWN no majority of the nodes can be reached: nothing was changed")
      case .shuttingDown: RedisError("CLUSTERDOWN this node is stopping: connect to another")
      case .tooLarge, .replyTooLarge: .tooLarge
      case .tooManyOperations: .tooManyKeys
      case .diskFull: RedisError("OOM the cluster's disks are full: reads go on")
      case .notAuthenticated:
        RedisError(
          failure.bytes.isEmpty
            ? "NOAUTH Authentication required: the password is a token of one of the cluster's users"
            : "NOAUTH \(String(decoding: failure.bytes, as: UTF8.self))"
        )
      case .permissionDenied, .fenced, .fencingTokenRequired:
        RedisError("NOPERM \(failure.code.message)")
      default: RedisError("ERR \(failure.code.message)")
      }
    code = failure.code
  }

  /// Whether this error fails the enclosing script and `EXEC`, even inside `pcall`.
  ///
  /// The store rejects an oversized transaction as a whole, so the frontend's checks do the same.
  var abortsTransaction: Bool { self == .tooManyKeys || self == .tooLarge }

  /// Whether other commands in a batch may still succeed after a read fails with this error.
  var isCommandSpecific: Bool {
    self == .readLimitExceeded || code == .permissionDenied || code == .quotaExceeded
  }
}

/// What keeps a command from giving its answer at once.
enum CommandInterruption: Error, Hashable, Sendable {
  case failure(RedisError)
  /// The node has to be asked first; then the command runs again from its beginning.
  case needsQuery
  /// What other commands have changed has to be committed first.
  case needsOwnBatch

  static func failure(_ text: String) -> CommandInterruption { .failure(RedisError(text)) }
}
