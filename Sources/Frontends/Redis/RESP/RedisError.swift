import RoostWire

/// A Redis error reply.
///
/// Clients match on the first word of the message, and some match on the entire message.
struct RedisError: Error, Hashable, Sendable {
  let message: String
  /// The store error that caused this failure, if any.
  private(set) var code: ErrorCode?
  /// Whether this error fails the enclosing script and `EXEC`, even inside `pcall`.
  ///
  /// The store rejects an oversized transaction as a whole, so the frontend's checks do the same.
  let abortsTransaction: Bool

  init(_ message: String, abortsTransaction: Bool = false) {
    self.message = message
    self.abortsTransaction = abortsTransaction
  }

  static let syntax = RedisError("ERR syntax error")
  static let notAnInteger = RedisError("ERR value is not an integer or out of range")
  static let notAFloat = RedisError("ERR value is not a valid float")
  static let nonFiniteIncrement = RedisError("ERR increment would produce NaN or Infinity")
  static let overflow = RedisError("ERR increment or decrement would overflow")
  static let unknownCommandInScript = RedisError("ERR Unknown Redis command called from script")
  static let noScript = RedisError("NOSCRIPT No matching script. Please use EVAL.")
  static let unknownOutcome = RedisError(
    "ERR outcome unknown: the command may have been applied, so check the keys before retrying"
  )
  static let contentionTimeout = RedisError(
    "ERR timed out after 10 seconds of write conflicts: no changes were made, try again"
  )
  static let readLimitExceeded = RedisError(
    "ERR reply exceeds 8 MiB: request fewer keys"
  )
  static let tooManyKeys = RedisError(
    "ERR transaction exceeds \(CommandLimits.maxTransactionSize) reads or writes: split it",
    abortsTransaction: true
  )
  static let workLimitExceeded = RedisError(
    "ERR work limit exceeded: no changes were made, split the command, script, or transaction",
    abortsTransaction: true
  )
  static let scriptTimedOut = RedisError(
    "ERR script exceeded its time limit: no changes were made"
  )
  static let scriptTooLarge = RedisError(
    "ERR script exceeded its memory limit of \(RedisLimits.maxScriptMemoryBytes >> 20) MiB: "
      + "no changes were made"
  )
  static let wrongPassword = RedisError(
    "WRONGPASS invalid username-password pair or user is disabled."
  )
  static let helloRequiresAuthentication = RedisError(
    """
    NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> \
    AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol \
    version at the same time
    """
  )
  static let blockedWithBacklog = RedisError(
    "ERR too much input is pipelined behind a blocking pop: use a separate connection for it"
  )
  static let unexpectedReply = RedisError("ERR unexpected reply from the node")
  static let outOfConnectionMemory = RedisError(
    "OOM the node's memory for this user's connections is full"
  )
  static let tooLarge = RedisError(
    "ERR request too large: limits are \(RedisLimits.maxNameBytes) bytes per key, "
      + "1.5 MiB per value, and slightly more per transaction",
    abortsTransaction: true
  )

  static func wrongNumberOfArguments(_ name: String) -> RedisError {
    RedisError("ERR wrong number of arguments for '\(name.lowercased())' command")
  }

  static func invalidExpireTime(_ name: String) -> RedisError {
    RedisError("ERR invalid expire time in '\(name.lowercased())' command")
  }

  /// Creates the Redis error that corresponds to a store failure.
  init(_ failure: Failure) {
    self =
      switch failure.code {
      case .notANumber: .notAnInteger
      case .numberOverflow: .overflow
      case .leadershipLost, .timedOut, .oneShotExpired, .alreadyAcknowledged, .sessionExpired:
        .unknownOutcome
      case .notMember, .diverged, .replicaTooStale, .shuttingDown:
        RedisError("CLUSTERDOWN \(failure.code.message)")
      case .notLeader, .noQuorum, .halted:
        RedisError("CLUSTERDOWN cannot reach a quorum of nodes: no changes were made")
      case .tooLarge, .replyTooLarge: .tooLarge
      case .tooManyOperations: .tooManyKeys
      case .diskFull, .storageQuotaExceeded, .outOfMemory:
        RedisError(
          "OOM \(failure.code.message)"
            + (failure.bytes.isEmpty ? "" : " (\(String(decoding: failure.bytes, as: UTF8.self)))")
        )
      case .notAuthenticated:
        RedisError(
          failure.bytes.isEmpty
            ? "NOAUTH Authentication required: send a token, or a user name and password"
            : "NOAUTH \(String(decoding: failure.bytes, as: UTF8.self))"
        )
      case .permissionDenied, .fenced, .fencingTokenRequired:
        RedisError("NOPERM \(failure.message)")
      case .quotaExceeded where !failure.bytes.isEmpty:
        RedisError("ERR \(failure.code.message): \(String(decoding: failure.bytes, as: UTF8.self))")
      default: RedisError("ERR \(failure.code.message)")
      }
    code = failure.code
  }

  /// Whether the node refused the command because it can't serve any.
  var isClusterDown: Bool { code != nil && message.hasPrefix("CLUSTERDOWN") }

  /// Whether other commands in a batch may still succeed after a read fails with this error.
  var isCommandSpecific: Bool {
    self == .readLimitExceeded || code == .permissionDenied || code == .quotaExceeded
  }
}

/// The reason that a command stopped without producing a reply.
enum CommandInterruption: Error, Hashable, Sendable {
  case failure(RedisError)
  /// The command needs data from the node and reruns from the start once it arrives.
  case needsQuery
  /// A script has yielded or is waiting for data, and continues when the command is run again.
  case suspended
  /// The command can't run until the writes of earlier commands are committed.
  case needsOwnBatch

  static func failure(_ message: String) -> CommandInterruption { .failure(RedisError(message)) }
}

extension ErrorCode {
  /// Whether the error is caused by the cluster's state rather than by a particular command.
  var isClusterError: Bool {
    switch self {
    case .notLeader, .noQuorum, .shuttingDown, .busy, .overloaded, .notMember,
      .diverged, .halted, .windowExceeded, .replicaTooStale:
      true
    default: false
    }
  }
}
