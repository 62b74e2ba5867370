/// The stable code of an error that originates in the HTTP frontend instead of the cluster.
///
/// Clients match on the raw values, so they must not change or collide with an `ErrorCode` name.
package enum HTTPErrorCode: String, CaseIterable, Sendable {
  case badRequest
  case invalidIdempotencyKey
  case tlsRequired
  case clientCertificateRequired
  case hostNotAllowed
  case crossOriginRequest
  case pathNotFound
  case keyNotFound
  case methodNotAllowed
  case requestTimeout
  case lockHeldByNativeClient
  case stillWaiting
  case expectationFailed
  case idempotencyKeyExpired
  case idempotencyKeyInFuture
  case headersTooLarge
  case internalError
  case notImplemented
  case tooManyConnections
  case httpVersionNotSupported

  /// The response status, and the description in the error reference.
  package var definition: (status: HTTPStatus, summary: String) {
    switch self {
    case .badRequest: (.badRequest, "invalid parameter, header value, or body")
    case .invalidIdempotencyKey: (.badRequest, "`Idempotency-Key` is not a UUID")
    case .tlsRequired: (.badRequest, "the node accepts only HTTPS")
    case .clientCertificateRequired: (.forbidden, "the node requires a client certificate")
    case .hostNotAllowed: (.forbidden, "`Host` is not one of the node's names")
    case .crossOriginRequest: (.forbidden, "`Origin` doesn't match `Host`")
    case .pathNotFound: (.notFound, "no endpoint has this path")
    case .keyNotFound: (.notFound, "the key doesn't exist")
    case .methodNotAllowed: (.methodNotAllowed, "the endpoint doesn't support this method")
    case .requestTimeout: (.requestTimeout, "the client took too long to send the request")
    case .lockHeldByNativeClient: (.conflict, "the lock wasn't acquired over HTTP")
    case .stillWaiting: (.conflict, "a lock request with `poll` is still queued; send it again")
    case .expectationFailed: (.expectationFailed, "unsupported `Expect` header")
    case .idempotencyKeyExpired: (.unprocessableContent, "the UUIDv7 is too old to retry safely")
    case .idempotencyKeyInFuture: (.unprocessableContent, "the UUIDv7 is ahead of the node's clock")
    case .headersTooLarge: (.headTooLarge, "the request line and headers exceed their size limit")
    case .internalError: (.internalError, "the node produced an unexpected reply")
    case .notImplemented: (.notImplemented, "unknown method or transfer encoding")
    case .tooManyConnections: (.unavailable, "the node or the user is at its connection limit")
    case .httpVersionNotSupported: (.versionNotSupported, "unsupported HTTP version")
    }
  }

  /// Whether a write that failed with this code, or an earlier attempt at it, may have had an
  /// effect.
  package var isOutcomeUnknown: Bool {
    [.internalError, .idempotencyKeyExpired, .stillWaiting].contains(self)
  }
}
