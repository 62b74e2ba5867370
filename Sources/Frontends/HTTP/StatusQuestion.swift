import RoostBase
import RoostWire

/// An exchange that asks the node how it is, or how the whole cluster is.
struct StatusQuestion<Status: WireCodable>: HTTPExchange {
  let kind: FrameKind
  let answer: @Sendable (Status) -> HTTPResponse

  func begin(_ turn: inout HTTPTurn) { turn.ask(kind) }

  func take(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout HTTPTurn
  ) throws(HTTPRefusal) {
    let status = try Status(orRefusalIn: reply)
    turn.answer(answer(status))
  }
}

extension WireCodable {
  /// Reads a status; who may not see it got a failure instead.
  init(orRefusalIn reply: borrowing Span<UInt8>) throws(HTTPRefusal) {
    guard let status = try? Self(decodingAll: reply) else {
      _ = try Reply(reply)
      throw .unexpectedReply
    }
    self = status
  }
}

extension StatusQuestion<NodeStatus> {
  init(ofNode answer: @escaping @Sendable (NodeStatus) -> HTTPResponse) {
    self.init(kind: .status, answer: answer)
  }
}

extension StatusQuestion<ClusterStatus> {
  init(ofCluster answer: @escaping @Sendable (ClusterStatus) -> HTTPResponse) {
    self.init(kind: .clusterStatus, answer: answer)
  }
}
