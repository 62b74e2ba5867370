import RoostBase
import RoostWire

/// Why a call fails: a status of gRPC, with the text that etcd has for it, since clients compare the text.
package struct EtcdFailure: Error, Hashable, Sendable {
  /// The status codes of gRPC that are answered here.
  package enum Code: UInt8, Sendable {
    case unknown = 2
    case invalidArgument = 3
    case notFound = 5
    case permissionDenied = 7
    case resourceExhausted = 8
    case failedPrecondition = 9
    case outOfRange = 11
    case unimplemented = 12
    case internalError = 13
    case unavailable = 14
    case unauthenticated = 16
  }

  package let code: Code
  package let text: String

  init(_ code: Code, _ text: String) {
    self.code = code
    self.text = text
  }

  private static func etcd(_ code: Code, _ text: String) -> EtcdFailure {
    EtcdFailure(code, "etcdserver: " + text)
  }

  static let noKey = etcd(.invalidArgument, "key is not provided")
  static let keyNotFound = etcd(.invalidArgument, "key not found")
  static let valueProvided = etcd(.invalidArgument, "value is provided")
  static let leaseProvided = etcd(.invalidArgument, "lease is provided")
  static let tooManyOperations = etcd(.invalidArgument, "too many operations in txn request")
  static let duplicateKey = etcd(.invalidArgument, "duplicate key given in txn request")
  static let tooLarge = etcd(.invalidArgument, "request is too large")
  static let invalidSortOption = etcd(.invalidArgument, "invalid sort option")
  static let responseTooLarge = EtcdFailure(
    .resourceExhausted,
    "roost: the answer is over the limit of 32 MiB; ask with a limit"
  )
  static let leaseNotFound = etcd(.notFound, "requested lease not found")
  static let leaseExists = etcd(.failedPrecondition, "lease already exists")
  static let tooLongLease = etcd(.outOfRange, "too large lease TTL")
  static let compacted = etcd(.outOfRange, "mvcc: required revision has been compacted")
  static let futureRevision = etcd(.outOfRange, "mvcc: required revision is a future revision")
  static let tooMuch = etcd(.resourceExhausted, "too many requests")
  static let noLeader = etcd(.unavailable, "no leader")
  static let lostLeader = etcd(
    .unavailable,
    "request timed out, possibly due to previous leader failure"
  )
  static let sessionExpired = EtcdFailure(.unknown, "mutex: session is expired")
  static let noAuthentication = etcd(.failedPrecondition, "authentication is not enabled")
  static let wrongToken = etcd(
    .invalidArgument,
    "authentication failed, invalid user ID or password"
  )
  /// After this text clients of etcd authenticate again.
  static let invalidToken = etcd(.unauthenticated, "invalid auth token")
  static let badTransferee = etcd(.failedPrecondition, "bad leader transferee")

  /// What the cluster has answered, in etcd's words.
  init(_ failure: Failure) {
    self =
      switch failure.code {
      case .compacted: .compacted
      case .futureRevision: .futureRevision
      case .leaseNotFound: .leaseNotFound
      case .leaseExists: .leaseExists
      case .conditionFailed: .keyNotFound
      case .invalidTTL: .tooLongLease
      case .tooManyOperations, .nestedTooDeep: .tooManyOperations
      case .tooLarge, .replyTooLarge: .tooLarge
      case .overloaded, .limitReached, .busy, .tooManySessions, .storedReplyLimit, .windowExceeded:
        .tooMuch
      case .diskFull: .etcd(.resourceExhausted, "mvcc: database space exceeded")
      case .notLeader, .noQuorum, .notMember, .diverged: .noLeader
      case .shuttingDown: .etcd(.unavailable, "server stopped")
      case .leadershipLost, .timedOut, .oneShotExpired, .stale, .sessionExpired: .lostLeader
      case .notAuthenticated: .invalidToken
      case .userLimit, .tooFast: .tooMuch
      case .notAuthorised, .fenced, .prefixBound: .etcd(.permissionDenied, "permission denied")
      case .noSuccessor, .unsoundMembership: .badTransferee
      default: EtcdFailure(.unknown, "roost: \(failure.code.sentence)")
      }
  }

  /// Bytes that are no message of the kind that was expected.
  init(_ error: WireError) {
    self.init(.internalError, "grpc: error unmarshalling request: \(error)")
  }
}

extension Reply {
  /// Reads a reply; a failure is thrown as the client shall see it.
  init(_ bytes: borrowing Span<UInt8>) throws(EtcdFailure) {
    guard let reply = try? Reply(decodingAll: bytes) else { throw .unexpectedReply }
    if case .failure(let failure) = reply { throw EtcdFailure(failure) }
    self = reply
  }
}

extension WireCodable {
  /// Reads a status; who may not see it got a failure instead.
  init(orFailureIn reply: borrowing Span<UInt8>) throws(EtcdFailure) {
    guard let status = try? Self(decodingAll: reply) else {
      _ = try Reply(reply)
      throw .unexpectedReply
    }
    self = status
  }
}

extension EtcdFailure {
  /// The node answered something else than was asked.
  static var unexpectedReply: EtcdFailure {
    EtcdFailure(.internalError, "roost: the node answered something else than was asked")
  }
}
