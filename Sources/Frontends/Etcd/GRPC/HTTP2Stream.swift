import RoostBase

/// The flow-control state and send buffer of an HTTP/2 stream.
struct HTTP2Stream: Sendable {
  private static let chunkOverhead = 64

  /// The number of bytes that the client may send before it needs a WINDOW_UPDATE.
  ///
  /// This can go negative, because clients assume a larger window until they receive SETTINGS.
  var receiveWindow: Int
  /// The send window in bytes, which can go negative if the client shrinks its initial window.
  var sendWindow: Int
  /// The trailers to send after the buffered data.
  var trailers: [UInt8]?
  /// Whether the client has sent END_STREAM.
  var isHalfClosed = false

  /// Buffered body data, which is stored as it was received so that streams can share it.
  private var chunks = ReleasingQueue<[UInt8]>()
  /// The number of bytes already sent from the first chunk.
  private var offset = 0
  private(set) var pendingByteCount = 0

  /// The memory of the chunks, each of which stays allocated until its last byte is sent.
  private(set) var heldByteCount = 0

  init(receiveWindow: Int, sendWindow: Int) {
    self.receiveWindow = receiveWindow
    self.sendWindow = sendWindow
  }

  /// Records a DATA frame, or returns `false` if the client has already ended the stream.
  mutating func receive(_ byteCount: Int, isLast: Bool) -> Bool {
    guard !isHalfClosed else { return false }
    // Only the connection window is enforced. It bounds what a client can send to all its streams.
    receiveWindow -= byteCount
    isHalfClosed = isLast
    return true
  }

  mutating func buffer(_ data: [UInt8]) {
    guard !data.isEmpty else { return }
    chunks.append(data)
    pendingByteCount += data.count
    heldByteCount += data.capacity + Self.chunkOverhead
  }

  /// Moves the first `count` buffered bytes to `output` and charges them to the send window.
  mutating func drain(_ count: Int, into output: inout [UInt8]) {
    var remaining = count
    while remaining > 0, let chunk = chunks.first {
      let slice = chunk[offset...].prefix(remaining)
      output += slice
      remaining -= slice.count
      offset = slice.endIndex
      guard offset == chunk.count else { continue }
      chunks.popFirst()
      heldByteCount -= chunk.capacity + Self.chunkOverhead
      offset = 0
    }
    pendingByteCount -= count
    sendWindow -= count
  }
}
