/// An RPC that maps to at most one native request and its reply.
///
/// Instances are immutable, so all calls to a method share one.
final class UnaryCall: EtcdCall {
  typealias Handler =
    @Sendable (
      borrowing Span<UInt8>, inout EtcdScope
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

  func handle(message: borrowing Span<UInt8>, _ scope: inout EtcdScope) throws(EtcdError) {
    try onRequest(message, &scope)
  }

  func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    try onReply(reply, &scope)
  }
}
