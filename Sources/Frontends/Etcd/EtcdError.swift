import RoostBase
import RoostWire

/// A gRPC error status.
///
/// Messages match etcd's exactly where possible, because clients identify errors by their text.
package struct EtcdError: Error, Hashable, Sendable {
  /// The gRPC status codes that this server returns or records.
  package enum Code: UInt8, Sendable {
    case cancelled = 1
    case unknown = 2
    case invalidArgument = 3
    case deadlineExceeded = 4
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
  package let message: String

  init(_ code: Code, _ message: String) {
    self.code = code
    self.message = message
  }

  private static func etcd(_ code: Code, _ message: String) -> EtcdError {
    EtcdError(code, "etcdserver: " + message)
  }

  static let emptyKey = etcd(.invalidArgument, "key is not provided")
  static let keyNotFound = etcd(.invalidArgument, "key not found")
  static let valueProvided = etcd(.invalidArgument, "value is provided")
  static let leaseProvided = etcd(.invalidArgument, "lease is provided")
  static let tooManyOperations = etcd(.invalidArgument, "too many operations in txn request")
  static let duplicateKey = etcd(.invalidArgument, "duplicate key given in txn request")
  static let tooLarge = etcd(.invalidArgument, "request is too large")
  static let invalidSortOption = etcd(.invalidArgument, "invalid sort option")
  static let responseTooLarge = EtcdError(
    .resourceExhausted,
    "roost: response exceeds the 2 GiB gRPC message limit; set a limit on the range request"
  )
  static let listTooLarge = EtcdError(
    .resourceExhausted,
    "roost: list of leases or lease keys exceeds \(CollectedList.byteLimit >> 20) MiB"
  )
  static let leaseNotFound = etcd(.notFound, "requested lease not found")
  static let leaseExists = etcd(.failedPrecondition, "lease already exists")
  static let leaseTTLTooLarge = etcd(.outOfRange, "too large lease TTL")
  static let compacted = etcd(.outOfRange, "mvcc: required revision has been compacted")
  static let futureRevision = etcd(.outOfRange, "mvcc: required revision is a future revision")
  static let tooManyRequests = etcd(.resourceExhausted, "too many requests")
  static let noLeader = etcd(.unavailable, "no leader")
  static let timedOut = etcd(.unavailable, "request timed out")
  static let stopped = etcd(.unavailable, "server stopped")
  static let connectionClosing = EtcdError(.unavailable, "roost: the connection is closing")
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
  /// The error that prompts etcd clients to reauthenticate.
  static let invalidToken = etcd(.unauthenticated, "invalid auth token")
  static let badTransferee = etcd(.failedPrecondition, "bad leader transferee")

  /// Creates the etcd error that corresponds to a native failure.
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
      case .overloaded, .limitReached, .tooManySessions, .storedReplyLimit, .windowExceeded:
        .tooManyRequests
      // The node has been behind for every retry. Clients would give up on "too many requests".
      case .busy: .timedOut
      case .diskFull, .storageQuotaExceeded, .outOfMemory:
        .etcd(.resourceExhausted, "mvcc: database space exceeded")
      case .notLeader, .noQuorum, .halted: .noLeader
      case .notMember, .diverged, .replicaTooStale:
        EtcdError(.unavailable, "roost: \(failure.code.message)")
      case .clusterStateChanged: .etcd(.unavailable, "leader changed")
      case .shuttingDown: .stopped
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

  /// Returns the error for a write that took effect before its response failed with this error.
  ///
  /// The status is one that clients neither retry nor mistake for a rejection.
  func afterWrite(at revision: Revision) -> EtcdError {
    let prefix = "roost: the write was applied at revision \(revision.rawValue)"
    return EtcdError(.unknown, "\(prefix), but reading its results failed: \(message)")
  }

  /// Creates an error for a malformed request message.
  init(_ error: WireError) {
    self.init(.internalError, "grpc: error unmarshalling request: \(error)")
  }
}

extension Reply {
  /// Decodes a native reply, throwing the corresponding etcd error if the reply is a failure.
  init(_ bytes: borrowing Span<UInt8>) throws(EtcdError) {
    guard let reply = try? Reply(decodingAll: bytes) else { throw .unexpectedReply }
    if case .failure(let failure) = reply { throw EtcdError(failure) }
    self = reply
  }
}

extension EncodedPage {
  /// Decodes the reply to a get or range, or throws the etcd error for a failure.
  init(_ bytes: borrowing Span<UInt8>, _ visit: (Entry) -> Void) throws(EtcdError) {
    guard let page = try? EncodedPage(decodingAll: bytes, visit) else {
      _ = try Reply(bytes)
      throw .unexpectedReply
    }
    self = page
  }
}

extension WireCodable {
  /// Decodes a status reply, or throws if the server returned a failure such as permission denied.
  init(decodingStatus reply: borrowing Span<UInt8>) throws(EtcdError) {
    guard let status = try? Self(decodingAll: reply) else {
      _ = try Reply(reply)
      throw .unexpectedReply
    }
    self = status
  }
}

extension EtcdError {
  /// The error for a native reply that is malformed or doesn't match its request.
  static var unexpectedReply: EtcdError {
    EtcdError(.internalError, "roost: unexpected reply type for this request")
  }
}
