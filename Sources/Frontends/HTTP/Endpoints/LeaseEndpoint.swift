import RoostReports
import RoostBase
import RoostWire

/// `/v1/leases`: times to live that many keys share.
enum LeaseEndpoint {
  static func grant(_ call: inout HTTPCall) throws(HTTPError) -> any HTTPExchange {
    guard let ttl = try call.target.takeMilliseconds("ttl") else {
      throw HTTPError(.badRequest, "the parameter ttl is missing", hint: "add ?ttl=30s")
    }
    return UnaryExchange { (turn) throws(HTTPError) in
      turn.submit(.grantLease(ttl: ttl), as: try turn.identity())
    } answer: { (reply) throws(HTTPError) in
      guard case .leaseGranted(let id, let ttl) = reply else { throw .unexpectedReply }
      return HTTPResponse(
        json: .members(("lease", .text("\(id)")), ("ttl", .seconds(ttl * 1_000_000)))
      )
    }
  }

  static func exchange(
    for call: inout HTTPCall,
    id text: [UInt8]
  ) throws(HTTPError) -> any HTTPExchange {
    guard let id = UInt64(digits: text) else {
      throw HTTPError(.notFound, "a lease is named by its number")
    }
    try call.expect(.get, .put, .delete)
    switch call.method {
    case .put: return renew(id)
    case .delete: return revoke(id)
    default: return show(id)
    }
  }

  private static func renew(_ id: UInt64) -> any HTTPExchange {
    UnaryExchange { (turn) throws(HTTPError) in
      turn.submit(.renewLeases([id]), as: try turn.identity())
    } answer: { (reply) throws(HTTPError) in
      guard case .renewed(let lives) = reply else { throw .unexpectedReply }
      guard lives == [true] else { throw HTTPError(Failure(.leaseNotFound)) }
      return HTTPResponse(json: .members(("lease", .text("\(id)")), ("renewed", .flag(true))))
    }
  }

  private static func revoke(_ id: UInt64) -> any HTTPExchange {
    UnaryExchange { (turn) throws(HTTPError) in
      turn.submit(.revokeLease(id), as: try turn.identity())
    } answer: { (reply) throws(HTTPError) in
      guard case .done = reply else { throw .unexpectedReply }
      return HTTPResponse(json: .members(("lease", .text("\(id)")), ("revoked", .flag(true))))
    }
  }

  private static func show(_ id: UInt64) -> any HTTPExchange {
    UnaryExchange { turn in
      turn.submit(.lease(id, limit: 100))
    } answer: { (reply) throws(HTTPError) in
      guard case .inspection(.lease(let lease, let keys)) = reply else { throw .unexpectedReply }
      return HTTPResponse(json: JSONReport.describe(lease, keys))
    }
  }
}

/// `GET /v1/sessions`: the clients that hold locks, wait for some, or own keys that end with them.
enum SessionList {
  static func exchange(_ call: inout HTTPCall) throws(HTTPError) -> any HTTPExchange {
    let after = try call.target.takeNumber("after") ?? 0
    let limit = min(try KeyList.limit(&call), 250)
    let level: ReadLevel = try call.target.takeFlag("local") ? .serializable : .linearizable
    return UnaryExchange { turn in
      turn.submit(.sessions(after: after, limit: limit), level)
    } answer: { (reply) throws(HTTPError) in
      guard case .inspection(.sessions(let sessions)) = reply else { throw .unexpectedReply }
      let next = sessions.count == Int(limit) ? sessions.last?.id : nil
      return HTTPResponse(
        json: .members(
          ("sessions", .list(sessions.map(JSONReport.describe))),
          ("next", next.map { .text("\($0)") })
        )
      )
    }
  }
}
