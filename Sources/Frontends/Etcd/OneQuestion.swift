/// A call of one question and its reply; most methods need no more.
///
/// It never changes, so all calls of a method share one.
final class OneQuestion: EtcdCall {
  typealias Ask =
    @Sendable (
      borrowing Span<UInt8>, inout EtcdTurn
    ) throws(EtcdFailure) -> Void
  typealias Answer =
    @Sendable (
      borrowing Span<UInt8>, inout EtcdTurn
    ) throws(EtcdFailure) -> Void

  private let ask: Ask
  private let answer: Answer

  init(ask: @escaping Ask, answer: @escaping Answer = { (_, _) throws(EtcdFailure) in }) {
    self.ask = ask
    self.answer = answer
  }

  func take(message: borrowing Span<UInt8>, _ turn: inout EtcdTurn) throws(EtcdFailure) {
    try ask(message, &turn)
  }

  func take(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout EtcdTurn
  ) throws(EtcdFailure) {
    try answer(reply, &turn)
  }
}
