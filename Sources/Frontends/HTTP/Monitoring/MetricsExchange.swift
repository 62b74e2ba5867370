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
    var response = HTTPResponse(
      type: "text/plain; version=0.0.4; charset=utf-8",
      body: Array(page.text.utf8)
    )
    response.headers.append(HTTPResponse.Header("Cache-Control", "no-store"))
    turn.respond(response)
  }
}
