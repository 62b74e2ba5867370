import RoostBase
import RoostWire

/// The status codes that responses have.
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
  case tooManyRequests = 429
  case headTooLarge = 431
  case internalError = 500
  case notImplemented = 501
  case unavailable = 503
  case timedOut = 504
  case versionNotSupported = 505
  case insufficientStorage = 507

  var reason: String {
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

/// Why a request is not done, as the client is told.
package struct HTTPError: Error, Equatable, Sendable {
  let status: HTTPStatus
  /// What happened, in one sentence without a full stop.
  let error: String
  /// What to do about it.
  var hint: String?
  /// The stable name of a failure that the cluster answered.
  var code: String?
  /// Whether the request may have had an effect.
  var isOutcomeUnknown = false
  /// Numbers that belong to the failure.
  var details: [JSON.Member] = []

  package init(_ status: HTTPStatus, _ error: String, hint: String? = nil) {
    self.status = status
    self.error = error
    self.hint = hint
  }

  /// What the cluster answered.
  init(_ failure: Failure) {
    self.init(failure.code.httpStatus, failure.code.message)
    code = failure.code.name
    // The server repeats a request under one identity, so an earlier copy may have run before the last one expired.
    isOutcomeUnknown = failure.code.execution == .unknown || failure.code == .oneShotExpired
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
    case .invalidAuthConfiguration, .notAuthenticated:
      failure.bytes.isEmpty ? [] : [.init("reason", JSON(bytes: failure.bytes))]
    default: []
    }
  }

  /// The body of the response.
  var json: JSON {
    var members = [JSON.Member("error", .text(error))]
    if let hint { members.append(.init("hint", .text(hint))) }
    if let code { members.append(.init("code", .text(code))) }
    members.append(.init("done", .text(isOutcomeUnknown ? "maybe" : "no")))
    return .object(members + details)
  }
}

extension ErrorCode {
  /// The HTTP status that goes with it.
  var httpStatus: HTTPStatus {
    switch self {
    case .tooLarge, .replyTooLarge: .contentTooLarge
    case .conditionFailed: .preconditionFailed
    case .compacted: .gone
    case .leaseNotFound, .sessionExpired, .futureRevision: .notFound
    case .permissionDenied: .forbidden
    case .notAuthenticated: .unauthorized
    case .quotaExceeded, .rateLimited: .tooManyRequests
    case .fenced, .fencingTokenRequired, .lockNotHeld, .lockBusy, .lockTimedOut, .lockCancelled,
      .deadlock,
      .lockAlreadyHeld, .lockModeMismatch, .lockRevoked, .leaseExists, .requestAborted, .notANumber,
      .numberOverflow:
      .conflict
    case .timedOut, .leadershipLost, .alreadyAcknowledged, .oneShotExpired: .timedOut
    case .diskFull: .insufficientStorage
    case .tooManySessions, .overloaded, .limitReached, .storedReplyLimit, .windowExceeded,
      .notLeader, .noQuorum, .shuttingDown, .replicaTooStale, .diverged, .busy, .notMember,
      .wrongCluster,
      .versionMismatch, .oneShotTooFarAhead:
      .unavailable
    case .malformed, .unsupported, .sessionRequired, .invalidTTL, .tooManyOperations,
      .nestedTooDeep, .membershipChangeInProgress, .membershipVersionMismatch, .wouldLoseQuorum,
      .memberInUse,
      .invalidMembership, .noTransferTarget, .memberUpgradeRequired, .invalidAuthConfiguration:
      .badRequest
    }
  }

  /// The same as a number.
  package var httpStatusNumber: Int { httpStatus.rawValue }
}
