/// The flow-control state and send buffer of an HTTP/2 stream.
struct HTTP2Stream: Sendable {
  /// The number of bytes that the client may send before it needs a WINDOW_UPDATE.
  var receiveWindow: Int
  /// The number of bytes received since the last WINDOW_UPDATE.
  var consumedByteCount = 0
  /// The send window in bytes, which can go negative if the client shrinks its initial window.
  var sendWindow: Int

  /// Buffered body data, of which the first ``sentByteCount`` bytes have already been sent.
  var pending: [UInt8] = []
  var sentByteCount = 0
  /// The buffered watch events, each with its end offset in ``pending`` and the number of bytes
  /// that it counts for in watch flow control.
  var events: [(end: Int, byteCount: Int)] = []
  /// The trailers to send after the buffered data.
  var trailers: [UInt8]?
  /// Whether the stream is in the connection's send queue.
  var isQueued = false

  /// Whether the client has sent END_STREAM.
  var isHalfClosed = false

  var pendingByteCount: Int { pending.count - sentByteCount }

  /// Whether data or trailers are waiting to be sent.
  var hasPendingOutput: Bool { pendingByteCount > 0 || trailers != nil }
}
