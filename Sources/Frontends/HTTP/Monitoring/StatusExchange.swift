import RoostBase
import RoostWire

/// An exchange that requests the cluster status and responds with a description of it.
struct StatusExchange: HTTPExchange {
  let describe: @Sendable (ClusterStatus) -> JSON

  func begin(_ scope: inout HTTPScope) { scope.submit(.clusterStatus) }

  func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ scope: inout HTTPScope
  ) throws(HTTPError) {
    scope.respond(HTTPResponse(json: describe(try ClusterStatus(statusReply: reply))))
  }
}

extension WireCodable {
  /// Decodes a status reply, or throws the error that it contains, such as permission denied.
  init(statusReply reply: borrowing Span<UInt8>) throws(HTTPError) {
    guard let status = try? Self(decodingAll: reply) else {
      _ = try Reply(reply)
      throw .unexpectedReply
    }
    self = status
  }
}
