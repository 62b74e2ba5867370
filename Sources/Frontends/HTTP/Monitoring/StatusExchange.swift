import RoostBase
import RoostWire

/// An exchange that asks the node how it is, or how the whole cluster is.
struct StatusExchange<Status: WireCodable>: HTTPExchange {
  let kind: FrameKind
  let answer: @Sendable (Status) -> HTTPResponse

  func begin(_ turn: inout HTTPTurn) { turn.submit(kind) }

  func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout HTTPTurn
  ) throws(HTTPError) {
    let status = try Status(orErrorIn: reply)
    turn.respond(answer(status))
  }
}

extension WireCodable {
  /// Reads a status; who may not see it got a failure instead.
  init(orErrorIn reply: borrowing Span<UInt8>) throws(HTTPError) {
    guard let status = try? Self(decodingAll: reply) else {
      _ = try Reply(reply)
      throw .unexpectedReply
    }
    self = status
  }
}

extension StatusExchange<NodeStatus> {
  init(ofNode answer: @escaping @Sendable (NodeStatus) -> HTTPResponse) {
    self.init(kind: .status, answer: answer)
  }
}

extension StatusExchange<ClusterStatus> {
  init(ofCluster answer: @escaping @Sendable (ClusterStatus) -> HTTPResponse) {
    self.init(kind: .clusterStatus, answer: answer)
  }
}
