/// An RPC that maps to at most one native request and its reply.
///
/// Instances are immutable, so all calls to a method share one.
final class UnaryCall: EtcdCall {
  typealias Handler =
    @Sendable (
      borrowing Span<UInt8>, inout EtcdTurn
    ) throws(EtcdError) -> Void

  private let onRequest: Handler
  private let onReply: Handler

  init(
    onRequest: @escaping Handler,
    onReply: @escaping Handler = { (_, _) throws(EtcdError) in }
  ) {
    self.onRequest = onRequest
    self.onReply = onReply
  }

  func handle(message: borrowing Span<UInt8>, _ turn: inout EtcdTurn) throws(EtcdError) {
    try onRequest(message, &turn)
  }

  func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    try onReply(reply, &turn)
  }
}
