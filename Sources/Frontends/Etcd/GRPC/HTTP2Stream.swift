/// One request and its response on a connection of HTTP/2.
struct HTTP2Stream: Sendable {
  /// How many more bytes the client may send before it is told to go on.
  var receiveWindow: Int
  /// Bytes that came and for which the client has not got new room.
  var consumedByteCount = 0
  /// How many more bytes the client takes; it sinks below 0 if the client makes its windows smaller.
  var sendWindow: Int

  /// What waits for room on the client's side, from ``sentByteCount`` on.
  var pending: [UInt8] = []
  var sentByteCount = 0
  /// Where events of watches end in ``pending``, and how much each counts for.
  var events: [(end: Int, byteCount: Int)] = []
  /// The header block that ends the response once everything before it was sent.
  var trailers: [UInt8]?
  /// It stands in the list of those that have something to send.
  var isQueued = false

  /// The client has said everything.
  var isHalfClosed = false

  var pendingByteCount: Int { pending.count - sentByteCount }

  /// Whether something could be sent if there were room.
  var hasWork: Bool { pendingByteCount > 0 || trailers != nil }
}
