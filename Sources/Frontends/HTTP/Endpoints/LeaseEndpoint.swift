import RoostReports
import RoostBase
import RoostWire

/// The handler for `/v1/leases`, which grants, renews, revokes, and inspects leases.
enum LeaseEndpoint {
  static func grant(_ call: inout HTTPCall) throws(HTTPError) -> any HTTPExchange {
    guard let ttl = try call.target.takeMilliseconds("ttl") else {
      throw HTTPError(.badRequest, "missing required parameter 'ttl'", hint: "add ?ttl=30s")
    }
    return UnaryExchange { (scope) throws(HTTPError) in
      scope.submit(.grantLease(ttl: ttl), as: try scope.identity())
    } makeResponse: { (reply) throws(HTTPError) in
      guard case .leaseGranted(let id, let ttl) = reply else { throw .unexpectedReply }
      return HTTPResponse(
        fields: ("lease", .string("\(id)")),
        ("ttlSeconds", .seconds(ttl * 1_000_000))
      )
    }
  }

  static func exchange(
    for call: inout HTTPCall,
    id text: [UInt8]
  ) throws(HTTPError) -> any HTTPExchange {
    try call.requireMethod(.get, .put, .delete)
    guard let id = UInt64(digits: text) else {
      throw HTTPError(sharing: .leaseNotFound, "invalid lease ID: expected a decimal number")
    }
    switch call.method {
    case .put: return renew(id)
    case .delete: return revoke(id)
    default: return try inspect(&call, id)
    }
  }

  private static func renew(_ id: UInt64) -> any HTTPExchange {
    UnaryExchange { (scope) throws(HTTPError) in
      scope.submit(.renewLeases([id]), as: try scope.identity())
    } makeResponse: { (reply) throws(HTTPError) in
      guard case .renewed(let results) = reply else { throw .unexpectedReply }
      guard results == [true] else { throw HTTPError(Failure(.leaseNotFound)) }
      return HTTPResponse(fields: ("lease", .string("\(id)")), ("renewed", .bool(true)))
    }
  }

  private static func revoke(_ id: UInt64) -> any HTTPExchange {
    UnaryExchange { (scope) throws(HTTPError) in
      scope.submit(.revokeLease(id), as: try scope.identity())
    } makeResponse: { (reply) throws(HTTPError) in
      guard case .deleted = reply else { throw .unexpectedReply }
      return HTTPResponse(fields: ("lease", .string("\(id)")), ("revoked", .bool(true)))
    }
  }

  /// Returns an exchange that reads a lease.
  ///
  /// Listing none of its keys needs fewer permissions.
  private static func inspect(
    _ call: inout HTTPCall,
    _ id: UInt64
  ) throws(HTTPError) -> any HTTPExchange {
    let limit = UInt32(clamping: try call.target.takeNumber("limit") ?? 100)
    let level = try call.target.takeReadLevel()
    return UnaryExchange { scope in
      scope.submit(.lease(id, limit: limit), level)
    } makeResponse: { (reply) throws(HTTPError) in
      guard case .inspection(.lease(let lease, let keys)) = reply else { throw .unexpectedReply }
      return HTTPResponse(json: JSONReport.describe(lease, keys))
    }
  }
}
