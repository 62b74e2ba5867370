import RoostCodec

/// The request bytes that a connection has received but not yet delivered to its calls.
///
/// A stream's initial window is small. A larger message reserves its full size before the client is
/// allowed to send the rest, so every message that has a reservation can complete.
struct RequestBuffers: Sendable {
  struct Stream: Sendable {
    var buffer: MessageBuffer
    /// Whether the client has ended its side of the stream.
    var isEnded = false
    /// The number of bytes reserved for the first message in ``buffer``.
    var reservedByteCount = 0
  }

  /// The total size of reservations at which further large messages wait.
  private static let reservationLimit = 4 << 20
  /// The size of the complete but undelivered messages at which the connection's window closes.
  ///
  /// Partial messages don't count, because closing the window would keep them from completing.
  private static let waitingByteLimit = 8 << 20
  /// The total size of the buffers at which streams are rejected.
  ///
  /// A client that respects flow control needs over a thousand waiting streams to reach this.
  private static let byteLimit = 32 << 20

  private let initialWindow: Int
  private var streams: [UInt32: Stream] = [:]
  private var awaitingReservation = WaitQueue()
  private var reservedByteCount = 0
  private var waitingByteCount = 0
  private(set) var byteCount = 0

  init(initialWindow: Int) { self.initialWindow = initialWindow }

  var shouldWithholdWindow: Bool { waitingByteCount >= Self.waitingByteLimit }
  var isOverLimit: Bool { byteCount >= Self.byteLimit }

  /// Returns whether a stream has a complete message that hasn't been delivered.
  func hasMessage(on id: UInt32) -> Bool {
    waitingByteCount > 0 && streams[id]?.buffer.hasMessage == true
  }

  /// Removes and returns a stream's buffer, which the caller must store again or discard.
  mutating func take(_ id: UInt32) -> Stream? {
    guard !streams.isEmpty, let stream = streams.removeValue(forKey: id) else { return nil }
    count(stream, sign: -1)
    return stream
  }

  mutating func discard(_ id: UInt32) {
    if !streams.isEmpty { _ = take(id) }
    awaitingReservation.remove(UInt64(id))
  }

  /// Stores a stream's buffer, and opens the stream's window if the stream needs more data.
  mutating func store(
    _ stream: Stream,
    for id: UInt32,
    _ connection: inout HTTP2Connection,
    _ outbox: inout Outbox
  ) {
    if stream.buffer.byteCount > 0 {
      streams[id] = stream
      count(stream, sign: 1)
    }
    guard !stream.buffer.hasMessage else { return }
    let missingCount = stream.buffer.nextLength.map { $0 - stream.buffer.byteCount } ?? 0
    guard missingCount <= initialWindow || stream.reservedByteCount > 0 else {
      return awaitingReservation.insert(UInt64(id))
    }
    connection.openReceiveWindow(of: id, to: missingCount, into: &outbox)
  }

  /// Reserves room for the next large messages and opens their streams' windows.
  mutating func grantReservations(_ connection: inout HTTP2Connection, _ outbox: inout Outbox) {
    while reservedByteCount < Self.reservationLimit, let id = awaitingReservation.popFirst() {
      guard var stream = take(UInt32(id)) else { continue }
      stream.reservedByteCount = stream.buffer.nextLength ?? 0
      store(stream, for: UInt32(id), &connection, &outbox)
    }
  }

  private mutating func count(_ stream: Stream, sign: Int) {
    byteCount += sign * stream.buffer.heldByteCount
    reservedByteCount += sign * stream.reservedByteCount
    if stream.buffer.hasMessage { waitingByteCount += sign * stream.buffer.byteCount }
  }
}
