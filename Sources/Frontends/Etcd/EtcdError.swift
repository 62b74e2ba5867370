import RoostBase
import RoostWire

/// Why a call fails: a status of gRPC, with the text that etcd has for it, since clients compare the text.
package struct EtcdError: Error, Hashable, Sendable {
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

  private static func etcd(_ code: Code, _ text: String) -> EtcdError {
    EtcdError(code, "etcdserver: " + text)
  }

  static let noKey = etcd(.invalidArgument, "key is not provided")
  static let keyNotFound = etcd(.invalidArgument, "key not found")
  static let valueProvided = etcd(.invalidArgument, "value is provided")
  static let leaseProvided = etcd(.invalidArgument, "lease is provided")
  static let tooManyOperations = etcd(.invalidArgument, "too many operations in txn request")
  static let duplicateKey = etcd(.invalidArgument, "duplicate key given in txn request")
  static let tooLarge = etcd(.invalidArgument, "request is too large")
  static let invalidSortOption = etcd(.invalidArgument, "invalid sort option")
  static let responseTooLarge = EtcdError(
    .resourceExhausted,
    "roost: the answer is over the limit of 32 MiB; ask with a limit"
  )
  static let leaseNotFound = etcd(.notFound, "requested lease not found")
  static let leaseExists = etcd(.failedPrecondition, "lease already exists")
  static let leaseTTLTooLarge = etcd(.outOfRange, "too large lease TTL")
  static let compacted = etcd(.outOfRange, "mvcc: required revision has been compacted")
  static let futureRevision = etcd(.outOfRange, "mvcc: required revision is a future revision")
  static let tooManyRequests = etcd(.resourceExhausted, "too many requests")
  static let noLeader = etcd(.unavailable, "no leader")
  static let lostLeader = etcd(
    .unavailable,
    "request timed out, possibly due to previous leader failure"
  )
  static let sessionExpired = EtcdError(.unknown, "mutex: session is expired")
  static let authenticationNotEnabled = etcd(.failedPrecondition, "authentication is not enabled")
  static let authenticationFailed = etcd(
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
      case .invalidTTL: .leaseTTLTooLarge
      case .tooManyOperations, .nestedTooDeep: .tooManyOperations
      case .tooLarge, .replyTooLarge: .tooLarge
      case .overloaded, .limitReached, .busy, .tooManySessions, .storedReplyLimit, .windowExceeded:
        .tooManyRequests
      case .diskFull: .etcd(.resourceExhausted, "mvcc: database space exceeded")
      case .notLeader, .noQuorum, .notMember, .diverged: .noLeader
      case .shuttingDown: .etcd(.unavailable, "server stopped")
      case .leadershipLost, .timedOut, .oneShotExpired, .alreadyAcknowledged, .sessionExpired:
        .lostLeader
      case .notAuthenticated: .invalidToken
      case .quotaExceeded, .rateLimited: .tooManyRequests
      case .permissionDenied, .fenced, .fencingTokenRequired:
        .etcd(.permissionDenied, "permission denied")
      case .noTransferTarget, .invalidMembership: .badTransferee
      default: EtcdError(.unknown, "roost: \(failure.code.message)")
      }
  }

  /// Bytes that are no message of the kind that was expected.
  init(_ error: WireError) {
    self.init(.internalError, "grpc: error unmarshalling request: \(error)")
  }
}

extension Reply {
  /// Reads a reply; a failure is thrown as the client shall see it.
  init(_ bytes: borrowing Span<UInt8>) throws(EtcdError) {
    guard let reply = try? Reply(decodingAll: bytes) else { throw .unexpectedReply }
    if case .failure(let failure) = reply { throw EtcdError(failure) }
    self = reply
  }
}

extension WireCodable {
  /// Reads a status; who may not see it got a failure instead.
  init(orFailureIn reply: borrowing Span<UInt8>) throws(EtcdError) {
    guard let status = try? Self(decodingAll: reply) else {
      _ = try Reply(reply)
      throw .unexpectedReply
    }
    self = status
  }
}

extension EtcdError {
  /// The node answered something else than was asked.
  static var unexpectedReply: EtcdError {
    EtcdError(.internalError, "roost: the node answered something else than was asked")
  }
}
