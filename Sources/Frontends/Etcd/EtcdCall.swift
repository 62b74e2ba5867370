import RoostBase

/// One call of etcd's API, from its first message until its response is complete.
///
/// It asks the node what it must know and hears the replies; it may ask again because of a reply. What it throws ends the call.
protocol EtcdCall: Sendable {
  /// The client has said everything.
  mutating func finish(_ turn: inout EtcdTurn)

  /// When the call wants to be woken though nothing has come.
  var wakesAt: Instant { get }

  /// Takes note that ``wakesAt`` has come.
  mutating func wake(_ turn: inout EtcdTurn)

  /// The client wants no answer any more: what was begun for it ends.
  mutating func abandon(_ turn: inout EtcdTurn)

  /// What it holds in memory.
  var heldByteCount: Int { get }

  /// Takes a message of the client.
  mutating func handle(
    message: borrowing Span<UInt8>,
    _ turn: inout EtcdTurn
  ) throws(EtcdError)

  /// Takes the reply to what was asked as `step`.
  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout EtcdTurn
  ) throws(EtcdError)

  /// Takes news of one of its watches.
  mutating func handleEvent(
    _ news: EncodedWatchEvent,
    of watch: UInt32,
    _ turn: inout EtcdTurn
  ) throws(EtcdError)
}

extension EtcdCall {
  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {}

  mutating func handleEvent(
    _ news: EncodedWatchEvent,
    of watch: UInt32,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {}

  mutating func finish(_ turn: inout EtcdTurn) {}
  var wakesAt: Instant { .distantFuture }
  mutating func wake(_ turn: inout EtcdTurn) {}
  mutating func abandon(_ turn: inout EtcdTurn) {}
  var heldByteCount: Int { 0 }
}
