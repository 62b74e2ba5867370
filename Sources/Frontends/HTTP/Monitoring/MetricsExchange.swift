import RoostBase
import RoostCodec
import RoostReports
import RoostWire

/// The handler for `/metrics`.
struct MetricsExchange: HTTPExchange {
  func begin(_ turn: inout HTTPTurn) { turn.submit(.status) }

  func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout HTTPTurn
  ) throws(HTTPError) {
    var page = MetricsPage(try NodeStatus(statusReply: reply))
    for route in turn.configuration.routes { route.export(&page, turn.context.callStatistics) }
    turn.context.budget.charge(bytes: 8 * page.text.utf8.count)
    let type = "text/plain; version=0.0.4; charset=utf-8"
    turn.respond(HTTPResponse(type: type, body: Array(page.text.utf8)))
  }
}
