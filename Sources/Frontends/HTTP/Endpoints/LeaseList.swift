import RoostBase
import RoostReports
import RoostWire

/// The handler for `GET /v1/leases`, which returns one page of leases.
enum LeaseList {
  static func exchange(_ call: inout HTTPCall) throws(HTTPError) -> any HTTPExchange {
    let after = try call.target.takeNumber("after") ?? 0
    let limit = min(try KeyList.limit(&call), 250)
    let level: ReadLevel = try call.target.takeFlag("local") ? .serializable : .linearizable
    return UnaryExchange { turn in
      turn.submit(.leases(after: after, limit: limit), level)
    } makeResponse: { (reply) throws(HTTPError) in
      guard case .inspection(.leases(let leases)) = reply else { throw .unexpectedReply }
      let next = leases.count == Int(limit) ? leases.last?.id : nil
      return HTTPResponse(
        json: .members(
          ("leases", .array(leases.map { JSONReport.describe($0) })),
          ("next", next.map { .string("\($0)") })
        )
      )
    }
  }
}
