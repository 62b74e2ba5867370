import RoostBase
package import RoostWire

/// The send buffer of a connection.
///
/// The driver writes directly from this buffer without copying. The outbox also tracks which bytes
/// are watch events, so that sending them releases flow control credit.
@usableFromInline
package struct Outbox: Sendable {
  /// The number of unsent bytes at which producers stop and wait for the client to read.
  ///
  /// This can be small, because the kernel's send buffer keeps the connection busy in the meantime.
  @inlinable package static var highWaterMark: Int { 256 << 10 }
  @inlinable static var maxIdleCapacity: Int { 1 << 15 }

  @usableFromInline var bytes: [UInt8] = []
  /// The number of bytes at the start of ``bytes`` that have been sent.
  @usableFromInline var sentByteCount = 0
  /// The stream offset of the first unsent byte.
  package private(set) var streamPosition: UInt64 = 0
  /// The ending stream offset and size of each watch event.
  @usableFromInline var events: [(end: UInt64, byteCount: Int)] = []
  private var firstEvent = 0

  package init() {}

  @inlinable package var pendingByteCount: Int { bytes.count - sentByteCount }
  /// The size of the buffer and the event marks, including sent ones that haven't been released.
  @inlinable package var heldByteCount: Int { bytes.count + 16 * events.count }
  /// The storage that the outbox may keep once it is empty.
  @inlinable package var retainedByteCount: Int { min(bytes.capacity, Self.maxIdleCapacity) }
  @inlinable package var isFull: Bool { pendingByteCount >= Self.highWaterMark }

  /// Calls `body` to append bytes to the buffer.
  @inline(__always)
  package mutating func append(_ body: (inout [UInt8]) -> Void) { body(&bytes) }

  /// Appends a native protocol frame.
  package mutating func appendFrame(
    _ kind: FrameKind,
    correlationID: UInt64,
    _ body: borrowing Span<UInt8>
  ) {
    let start = bytes.beginFrame(kind, correlationID: correlationID)
    bytes.append(contentsOf: body)
    bytes.endFrame(startedAt: start)
  }

  /// Records that the most recently appended data accounts for `byteCount` bytes of watch events.
  package mutating func markEvent(_ byteCount: Int) {
    events.append((streamPosition + UInt64(pendingByteCount), byteCount))
  }

  /// Flushes the buffer until it is empty or the socket stops accepting data.
  ///
  /// - Parameter send: A closure that writes from `offset` and returns the number of bytes written.
  /// - Returns: The total size of the watch events that were completely sent.
  package mutating func send(_ send: (_ bytes: [UInt8], _ offset: Int) -> Int) -> Int {
    while pendingByteCount > 0 {
      let count = send(bytes, sentByteCount)
      if count == 0 { break }
      sentByteCount += count
      streamPosition += UInt64(count)
    }
    if pendingByteCount == 0 {
      // Release the storage if the buffer has grown large.
      bytes.removeAll(keepingCapacity: bytes.capacity <= Self.maxIdleCapacity)
      sentByteCount = 0
    } else if sentByteCount > max(pendingByteCount, 1 << 15) {
      bytes = Array(bytes[sentByteCount...])
      sentByteCount = 0
    }
    return firstEvent < events.count ? takeSentEvents() : 0
  }

  package mutating func releaseIdleStorage() { if bytes.isEmpty { bytes = [] } }

  private mutating func takeSentEvents() -> Int {
    var byteCount = 0
    while firstEvent < events.count, events[firstEvent].end <= streamPosition {
      byteCount += events[firstEvent].byteCount
      firstEvent += 1
    }
    if firstEvent == events.count {
      events.removeAll(keepingCapacity: events.capacity <= 16)
      firstEvent = 0
    } else if firstEvent > 64, firstEvent > events.count / 2 {
      events = Array(events[firstEvent...])
      firstEvent = 0
    }
    return byteCount
  }
}
