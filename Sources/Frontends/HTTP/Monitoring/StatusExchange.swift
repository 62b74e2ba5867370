import RoostBase
import RoostWire

/// An exchange that requests the node or cluster status and converts it to a response.
struct StatusExchange<Status: WireCodable>: HTTPExchange {
  let kind: FrameKind
  let makeResponse: @Sendable (Status) -> HTTPResponse

  func begin(_ turn: inout HTTPTurn) { turn.submit(kind) }

  func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout HTTPTurn
  ) throws(HTTPError) {
    let status = try Status(statusReply: reply)
    turn.respond(makeResponse(status))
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

extension StatusExchange<ClusterStatus> {
  init(clusterStatus makeResponse: @escaping @Sendable (ClusterStatus) -> HTTPResponse) {
    self.init(kind: .clusterStatus, makeResponse: makeResponse)
  }
}
