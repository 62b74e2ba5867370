import RoostBase
import RoostReports
import RoostWire

/// The handler for `GET /v1/leases` and `GET /v1/sessions`, which return one page in order of ID.
enum LeaseList {
  static func exchange(
    _ call: inout HTTPCall,
    _ makeQuery: (_ after: UInt64, _ limit: UInt32) -> Query
  ) throws(HTTPError) -> any HTTPExchange {
    let limit = min(try KeyList.limit(&call), 250)
    let query = makeQuery(try call.target.takeNumber("after") ?? 0, limit)
    let level = try call.target.takeReadLevel()
    return UnaryExchange { scope in
      scope.submit(query, level)
    } makeResponse: { (reply) throws(HTTPError) in
      func page(_ name: String, _ items: [JSON], _ lastID: String?) -> HTTPResponse {
        let next = items.count == Int(limit) ? lastID.map(JSON.string) : nil
        return HTTPResponse(fields: (name, .array(items)), ("next", next))
      }
      switch reply {
      case .inspection(.leases(let list)):
        return page("leases", list.map { JSONReport.describe($0) }, list.last.map { "\($0.id)" })
      case .inspection(.sessions(let list)):
        return page("sessions", list.map(JSONReport.describe), list.last.map { "\($0.id)" })
      default: throw .unexpectedReply
      }
    }
  }
}
