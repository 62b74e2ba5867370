/// A call of one question and its reply; most methods need no more.
///
/// It never changes, so all calls of a method share one.
final class UnaryCall: EtcdCall {
  typealias RequestHandler =
    @Sendable (
      borrowing Span<UInt8>, inout EtcdTurn
    ) throws(EtcdError) -> Void
  typealias ReplyHandler =
    @Sendable (
      borrowing Span<UInt8>, inout EtcdTurn
    ) throws(EtcdError) -> Void

  private let ask: RequestHandler
  private let answer: ReplyHandler

  init(
    ask: @escaping RequestHandler,
    answer: @escaping ReplyHandler = { (_, _) throws(EtcdError) in }
  ) {
    self.ask = ask
    self.answer = answer
  }

  func handle(message: borrowing Span<UInt8>, _ turn: inout EtcdTurn) throws(EtcdError) {
    try ask(message, &turn)
  }

  func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    try answer(reply, &turn)
  }
}
