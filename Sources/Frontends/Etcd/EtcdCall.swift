import RoostBase

/// The state machine for a single etcd RPC, from its first message to the end of its response.
///
/// A call translates the RPC into native requests, which are requests in Roost's own protocol. It
/// tags each one with a step number so that it can recognize the reply. A reply may trigger further
/// requests. Throwing an error fails the RPC.
protocol EtcdCall: Sendable {
  /// Handles the end of the client's request stream.
  mutating func handleEndOfStream(_ scope: inout EtcdScope)

  /// The time at which the call's timer fires, or `distantFuture` if no timer is set.
  var timerDeadline: Instant { get }

  /// Runs the call's scheduled work once ``timerDeadline`` has passed.
  mutating func handleTimer(_ scope: inout EtcdScope)

  /// Releases the call's resources, such as watches, after it is canceled or fails.
  mutating func cancel(_ scope: inout EtcdScope)

  /// The number of bytes that the call is buffering.
  var heldByteCount: Int { get }

  /// The memory of the state that the call keeps for as long as its stream is open.
  var retainedByteCount: Int { get }

  /// Whether the call has sent part of a streamed message.
  ///
  /// Until it sends the rest, it receives no request messages or events, and only the replies
  /// with ``RevisionWriter/step``.
  var isWritingMessage: Bool { get }

  /// Continues after ``EtcdScope/yield()``, or after a slot that the call waited for is granted.
  ///
  /// The transport calls this only when the client has read the call's earlier output.
  mutating func resume(_ scope: inout EtcdScope) throws(EtcdError)

  /// Handles a request message from the client.
  ///
  /// If the call has to wait for a slot or an authentication decision, it must return without any
  /// effect. It receives the same message again after the wait.
  mutating func handle(
    message: borrowing Span<UInt8>,
    _ scope: inout EtcdScope
  ) throws(EtcdError)

  /// Handles the reply to the native request that was submitted with `step`.
  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ scope: inout EtcdScope
  ) throws(EtcdError)

  /// Handles an event from one of the call's watches.
  mutating func handleEvent(
    _ event: EncodedWatchEvent,
    for watch: UInt32,
    _ scope: inout EtcdScope
  ) throws(EtcdError)
}

extension EtcdCall {
  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {}

  mutating func handleEvent(
    _ event: EncodedWatchEvent,
    for watch: UInt32,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {}

  mutating func resume(_ scope: inout EtcdScope) throws(EtcdError) {}
  mutating func handleEndOfStream(_ scope: inout EtcdScope) {}
  var timerDeadline: Instant { .distantFuture }
  mutating func handleTimer(_ scope: inout EtcdScope) {}
  mutating func cancel(_ scope: inout EtcdScope) {}
  var heldByteCount: Int { 0 }
  var retainedByteCount: Int { 0 }
  var isWritingMessage: Bool { false }
}
