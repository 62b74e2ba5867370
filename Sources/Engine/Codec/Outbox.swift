import RoostBase
package import RoostWire

/// The bytes that wait to be sent on one connection, in order.
///
/// The driver sends from the front of the buffer, so nothing is copied on the way to the kernel. The outbox also knows
/// which of the bytes are watch events: when they have left, the watches of the connection may be told more.
package struct Outbox: Sendable {
  private var bytes: [UInt8] = []
  /// How many bytes at the front of ``bytes`` have left.
  private var sentByteCount = 0
  /// The position in the stream of the first byte that has not left.
  private var streamPosition: UInt64 = 0
  /// Where each event ends in the stream, and how long it is.
  private var events: [(end: UInt64, byteCount: Int)] = []
  private var firstEvent = 0

  package init() {}

  package var pendingByteCount: Int { bytes.count - sentByteCount }

  /// Lets `body` append to what will be sent.
  @inline(__always)
  package mutating func append(_ body: (inout [UInt8]) -> Void) { body(&bytes) }

  /// Appends a frame of Roost's own protocol.
  package mutating func appendFrame(
    _ kind: FrameKind,
    correlationID: UInt64,
    _ body: borrowing Span<UInt8>
  ) {
    let start = bytes.beginFrame(kind, correlationID: correlationID)
    bytes.append(contentsOf: body)
    bytes.endFrame(startedAt: start)
  }

  /// Marks what was appended last as events of watches of so many bytes.
  package mutating func markEvent(_ byteCount: Int) {
    events.append((streamPosition + UInt64(pendingByteCount), byteCount))
  }

  /// Lets `send` take from `offset` on; it answers how many bytes it took.
  ///
  /// - Returns: How many bytes of events have left with them.
  package mutating func send(_ send: (_ bytes: [UInt8], _ offset: Int) -> Int) -> Int {
    while pendingByteCount > 0 {
      let count = send(bytes, sentByteCount)
      if count == 0 { break }
      sentByteCount += count
      streamPosition += UInt64(count)
    }
    if pendingByteCount == 0 {
      // A buffer that once was long is given back.
      bytes.removeAll(keepingCapacity: bytes.capacity <= 1 << 18)
      sentByteCount = 0
    } else if sentByteCount > 1 << 20 {
      bytes.removeFirst(sentByteCount)
      sentByteCount = 0
    }
    return firstEvent < events.count ? takeSentEvents() : 0
  }

  private mutating func takeSentEvents() -> Int {
    var byteCount = 0
    while firstEvent < events.count, events[firstEvent].end <= streamPosition {
      byteCount += events[firstEvent].byteCount
      firstEvent += 1
    }
    if firstEvent == events.count {
      events.removeAll(keepingCapacity: events.count < 1024)
      firstEvent = 0
    } else if firstEvent > 64, firstEvent > events.count / 2 {
      events.removeFirst(firstEvent)
      firstEvent = 0
    }
    return byteCount
  }
}
