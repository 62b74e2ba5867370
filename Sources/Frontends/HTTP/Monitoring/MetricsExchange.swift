import RoostBase
import RoostCodec
import RoostReports
import RoostWire

/// The handler for `/metrics`.
struct MetricsExchange: HTTPExchange {
  func begin(_ scope: inout HTTPScope) { scope.submit(.status) }

  func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ scope: inout HTTPScope
  ) throws(HTTPError) {
    var page = MetricsPage(try NodeStatus(statusReply: reply))
    for route in scope.configuration.routes { route.export(&page, scope.context.callStatistics) }
    scope.context.budget.charge(bytes: 8 * page.text.utf8.count)
    let type = "text/plain; version=0.0.4; charset=utf-8"
    scope.respond(HTTPResponse(type: type, body: Array(page.text.utf8)))
  }
}
