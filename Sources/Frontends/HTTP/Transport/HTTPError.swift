import RoostBase
import RoostWire

/// An HTTP response status code.
package enum HTTPStatus: Int, Sendable {
  case ok = 200
  case noContent = 204
  case notModified = 304
  case badRequest = 400
  case unauthorized = 401
  case forbidden = 403
  case notFound = 404
  case methodNotAllowed = 405
  case requestTimeout = 408
  case conflict = 409
  case gone = 410
  case preconditionFailed = 412
  case contentTooLarge = 413
  case expectationFailed = 417
  case unprocessableContent = 422
  case tooManyRequests = 429
  case headTooLarge = 431
  case internalError = 500
  case notImplemented = 501
  case unavailable = 503
  case timedOut = 504
  case versionNotSupported = 505
  case insufficientStorage = 507

  var reasonPhrase: String {
    switch self {
    case .ok: "OK"
    case .noContent: "No Content"
    case .notModified: "Not Modified"
    case .badRequest: "Bad Request"
    case .unauthorized: "Unauthorized"
    case .forbidden: "Forbidden"
    case .notFound: "Not Found"
    case .methodNotAllowed: "Method Not Allowed"
    case .requestTimeout: "Request Timeout"
    case .conflict: "Conflict"
    case .gone: "Gone"
    case .preconditionFailed: "Precondition Failed"
    case .contentTooLarge: "Content Too Large"
    case .expectationFailed: "Expectation Failed"
    case .unprocessableContent: "Unprocessable Content"
    case .tooManyRequests: "Too Many Requests"
    case .headTooLarge: "Request Header Fields Too Large"
    case .internalError: "Internal Server Error"
    case .notImplemented: "Not Implemented"
    case .unavailable: "Service Unavailable"
    case .timedOut: "Gateway Timeout"
    case .versionNotSupported: "HTTP Version Not Supported"
    case .insufficientStorage: "Insufficient Storage"
    }
  }
}

/// A request failure that is reported to the client as a JSON response.
package struct HTTPError: Error, Equatable, Sendable {
  let status: HTTPStatus
  /// A one-sentence description of the failure, without a trailing period.
  let message: String
  /// A suggested fix.
  var hint: String?
  /// The stable name of an ``HTTPErrorCode`` or an `ErrorCode`.
  let code: String
  /// Whether the request may have had an effect.
  var isOutcomeUnknown: Bool
  /// Additional JSON fields, such as the revision or lock name.
  var details: [JSON.Member] = []
  /// The value of the `Allow` header, if the request's method was rejected.
  var allowedMethods: String?

  package init(_ code: HTTPErrorCode, _ message: String, hint: String? = nil) {
    status = code.definition.status
    self.message = message
    self.hint = hint
    self.code = code.rawValue
    isOutcomeUnknown = code.isOutcomeUnknown
  }

  /// Creates an error that the frontend detected but that the cluster also has a code for.
  init(sharing code: ErrorCode, _ message: String, hint: String? = nil) {
    status = code.httpStatus
    self.message = message
    self.hint = hint
    self.code = code.name
    // The server retries with the same request ID. If that ID has expired, an earlier attempt may
    // still have committed.
    isOutcomeUnknown = code.execution == .unknown || code == .oneShotExpired
  }

  /// Creates an error from a failure that the cluster returned.
  init(_ failure: Failure) {
    self.init(sharing: failure.code, failure.code.message)
    if failure.code == .idempotencyKeyReused { hint = "use a new UUID for each write" }
    if failure.code == .overloaded, !failure.bytes.isEmpty {
      hint = "combine writes in transactions; 'limit replies' sets each user's share"
    }
    details = Self.details(of: failure)
  }

  private static func details(of failure: Failure) -> [JSON.Member] {
    switch failure.code {
    case .conditionFailed: [.init("revision", .number(failure.detail))]
    case .compacted: [.init("oldestRevision", .number(failure.detail))]
    case .futureRevision: [.init("newestRevision", .number(failure.detail))]
    case .fenced, .fencingTokenRequired, .lockBusy, .lockNotHeld, .lockAlreadyHeld,
      .lockModeMismatch:
      [.init("lock", JSON(bytes: failure.bytes))]
    case .invalidAuthConfiguration, .notAuthenticated, .quotaExceeded, .tooManySessions,
      .limitReached, .overloaded, .permissionDenied:
      failure.bytes.isEmpty ? [] : [.init("detail", JSON(bytes: failure.bytes))]
    default: []
    }
  }

  /// The body of the response.
  var json: JSON {
    var members = [JSON.Member("error", .string(message))]
    if let hint { members.append(.init("hint", .string(hint))) }
    members.append(.init("code", .string(code)))
    members.append(.init("outcome", .string(isOutcomeUnknown ? "unknown" : "notExecuted")))
    return .object(members + details)
  }
}

extension ErrorCode {
  /// The HTTP status for this error.
  var httpStatus: HTTPStatus {
    switch self {
    case .tooLarge, .replyTooLarge: .contentTooLarge
    case .conditionFailed: .preconditionFailed
    case .compacted: .gone
    case .idempotencyKeyReused: .unprocessableContent
    case .leaseNotFound, .sessionExpired, .futureRevision: .notFound
    case .permissionDenied, .sessionNotOwned: .forbidden
    case .notAuthenticated: .unauthorized
    case .quotaExceeded, .connectionQuotaExceeded, .rateLimited: .tooManyRequests
    case .fenced, .fencingTokenRequired, .lockNotHeld, .lockBusy, .lockTimedOut, .lockCancelled,
      .deadlock,
      .lockAlreadyHeld, .lockModeMismatch, .leaseExists, .requestAborted, .notANumber,
      .numberOverflow:
      .conflict
    case .timedOut, .leadershipLost, .alreadyAcknowledged, .oneShotExpired: .timedOut
    case .diskFull, .storageQuotaExceeded, .outOfMemory: .insufficientStorage
    case .tooManySessions, .overloaded, .limitReached, .storedReplyLimit, .windowExceeded,
      .notLeader, .noQuorum, .shuttingDown, .replicaTooStale, .diverged, .busy, .notMember,
      .wrongCluster,
      .versionMismatch, .oneShotTooFarAhead, .halted:
      .unavailable
    case .malformed, .unsupported, .sessionRequired, .invalidTTL, .tooManyOperations,
      .nestedTooDeep, .membershipChangeInProgress, .membershipVersionMismatch, .wouldLoseQuorum,
      .memberInUse, .invalidSetting,
      .invalidMembership, .noTransferTarget, .memberUpgradeRequired, .invalidAuthConfiguration,
      .peerTLSRequired, .clusterStateChanged:
      .badRequest
    }
  }
}
