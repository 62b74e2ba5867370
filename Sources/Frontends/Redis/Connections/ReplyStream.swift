import RoostBase
import RoostCodec
import RoostWire

/// A connection's replies and pub/sub messages, which are encoded as the client reads them.
///
/// The stream holds the replies of at most one batch. The watch table's flow control bounds the
/// queued events, because an event is acknowledged only after all of its messages are sent.
struct ReplyStream: Sendable {
  private enum Item: Sendable {
    case reply(RedisReply, version: Int)
    /// The end of a batch's replies.
    case endOfReplies
    case event(ChannelEvent, version: Int)
  }

  // These two arrays form a queue. Unlike `FIFOQueue`, it releases each item when it is removed.
  private var newItems: [Item] = []
  private var reversedItems: [Item] = []
  private var encoder = ReplyEncoder()
  private var replyByteCount = 0
  private var eventByteCount = 0
  private(set) var hasReplies = false

  var isEmpty: Bool { newItems.isEmpty && reversedItems.isEmpty }
  var heldByteCount: Int { replyByteCount + eventByteCount }
  var retainedByteCount: Int {
    (newItems.capacity + reversedItems.capacity) * MemoryLayout<Item>.stride
  }

  /// Queues a batch's replies, which keep `byteCount` bytes allocated until they are written.
  mutating func append(
    _ replies: [(RedisReply, version: Int)],
    results: [Reply] = [],
    byteCount: Int = 0
  ) {
    precondition(!hasReplies, "the previous batch's replies are still queued")
    for (reply, version) in replies { newItems.append(.reply(reply, version: version)) }
    newItems.append(.endOfReplies)
    encoder.results = results
    replyByteCount = byteCount
    hasReplies = true
  }

  mutating func append(_ event: ChannelEvent, version: Int) {
    newItems.append(.event(event, version: version))
    eventByteCount += event.heldByteCount
  }

  /// Writes until the stream is empty, a batch's replies are complete, or the codec must yield.
  mutating func write(to outbox: inout Outbox, _ budget: inout WorkBudget) {
    while !outbox.isFull, !budget.isExhausted {
      budget.charge(steps: 2)
      guard encoder.isIdle else {
        outbox.append { encoder.resume(into: &$0) }
        continue
      }
      switch popFirst() {
      case nil: return
      case .reply(let reply, let version)?:
        outbox.append { encoder.begin(reply, version: version, into: &$0) }
      case .endOfReplies?:
        encoder.results = []
        replyByteCount = 0
        hasReplies = false
        return
      case .event(let event, _)? where event.isComplete:
        eventByteCount -= event.heldByteCount
        outbox.markEvent(event.byteCount)
      case .event(var event, let version)?:
        if let message = event.nextMessage(&budget) {
          outbox.append { encoder.begin(message, version: version, into: &$0) }
        }
        reversedItems.append(.event(event, version: version))
      }
    }
  }

  private mutating func popFirst() -> Item? {
    if reversedItems.isEmpty {
      swap(&reversedItems, &newItems)
      reversedItems.reverse()
    }
    return reversedItems.popLast()
  }
}
