import RoostBase
import RoostCodec
import RoostWire

/// Sends a unary response that contains ranges, at the pace at which the client reads it.
///
/// Describe the message with the `append` methods, and then call ``resume(_:)``. Forward the call's
/// replies and resumptions to the writer until it completes the call.
struct ResponseWriter: Sendable {
  /// The largest message that gRPC clients accept.
  private static let maxMessageSize = Int(Int32.max)
  /// The size at which a chunk is sent without reading more, so that small responses aren't split.
  private static let minChunkByteCount = 16 << 10
  /// The memory up to which sorted ranges keep their entries while others are measured or sent.
  private static let maxRetainedByteCount = 2 << 20

  private enum Part: Sendable {
    case bytes([UInt8])
    /// The entries of the reader at this index.
    case entries(Int)
    /// The fields that follow those entries.
    case summary(Int)
    /// The start of a nested message with this field number.
    case begin(Int)
    case end
  }

  /// The parts in order while measuring, and then the unsent ones in reverse order.
  private var parts: [Part] = []
  private(set) var readers: [RangeReader] = []
  /// The number of readers that have been measured.
  private var measuredCount = 0
  private var measuredByteCount = 0
  private var isWriting = false
  private var hasSentData = false
  /// The start of the next chunk, while more of it is being read.
  private var partialChunk: [UInt8] = []
  private(set) var heldByteCount = 0

  var isMeasured: Bool { measuredCount == readers.count }

  mutating func append(_ encode: (inout [UInt8]) -> Void) {
    var bytes: [UInt8] = []
    encode(&bytes)
    heldByteCount += bytes.count
    parts.append(.bytes(bytes))
  }

  mutating func append(_ reader: RangeReader) {
    parts += [.entries(readers.count), .summary(readers.count)]
    heldByteCount += reader.heldByteCount
    readers.append(reader)
  }

  /// Starts a nested message, which lasts until the matching call to ``endMessage()``.
  mutating func beginMessage(field: Int) {
    parts.append(.begin(field))
    heldByteCount += 128
  }
  mutating func endMessage() { parts.append(.end) }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ scope: inout EtcdScope
  ) throws(EtcdError) {
    if !isWriting {
      guard !isMeasured else { throw .unexpectedReply }
      let limit = heldByteCount < 2 * RangeScan.pageByteLimit ? RangeScan.pageByteLimit : 0
      try update(measuredCount) { (reader) throws(EtcdError) in
        try reader.measure(reply, bufferLimit: limit, &scope)
      }
    } else {
      guard case .entries(let index)? = parts.last else { throw .unexpectedReply }
      let isRefilled = try update(index) { (reader) throws(EtcdError) in
        try reader.handleMore(reply, step: step, &scope)
      }
      guard isRefilled else { return }
    }
    try resume(&scope)
  }

  mutating func resume(_ scope: inout EtcdScope) throws(EtcdError) {
    while !isMeasured {
      let byteCount = measuredByteCount + readers[measuredCount].entryByteCount
      guard byteCount <= Self.maxMessageSize else { throw .responseTooLarge }
      guard readers[measuredCount].isMeasured else {
        // Waiting with a scan slot would keep other calls from reading.
        if readers[measuredCount].slot == .collect { scope.release(.scan) }
        guard scope.acquire(readers[measuredCount].slot) else { return }
        return try update(measuredCount) { $0.continueMeasuring(&scope) }
      }
      // The ranges of a transaction share memory, so most of them must be sorted one at a time.
      if readers.count > 1, heldByteCount > Self.maxRetainedByteCount {
        try update(measuredCount) { $0.discardSortWindow() }
      }
      measuredByteCount = byteCount
      measuredCount += 1
    }
    if !isWriting { try computeLengths() }
    try write(&scope)
  }

  /// Reverses the parts, replacing each nested message's boundaries with its tag and length.
  private mutating func computeLengths() throws(EtcdError) {
    var reversed: [Part] = []
    var byteCount = 0
    var messageEnds: [Int] = []
    for part in parts.reversed() {
      var bytes: [UInt8] = []
      switch part {
      case .bytes(let literal): bytes = literal
      case .summary(let index): readers[index].encodeSummary(into: &bytes)
      case .begin(let field):
        bytes.append(message: field, byteCount: byteCount - messageEnds.removeLast())
      case .end: messageEnds.append(byteCount)
      case .entries(let index):
        byteCount += readers[index].entryByteCount
        reversed.append(part)
      }
      byteCount += bytes.count
      if !bytes.isEmpty { reversed.append(.bytes(bytes)) }
    }
    guard byteCount <= Self.maxMessageSize else { throw .responseTooLarge }
    var prefix: [UInt8] = []
    prefix.appendMessagePrefix(byteCount: byteCount)
    parts = reversed + [.bytes(prefix)]
    isWriting = true
  }

  /// Sends the next chunk of the response, or starts reading it.
  private mutating func write(_ scope: inout EtcdScope) throws(EtcdError) {
    var chunk = partialChunk
    partialChunk = []
    heldByteCount -= chunk.count
    while let part = parts.last {
      if case .bytes(let bytes) = part { chunk += bytes }
      if case .entries(let index) = part {
        try update(index) { $0.drainBuffer(into: &chunk) }
        if !readers[index].hasAllEntries {
          guard chunk.count < Self.minChunkByteCount else { break }
          guard scope.acquire(.scan), try update(index, { $0.readMore(&scope) }) else {
            heldByteCount += chunk.count
            partialChunk = chunk
            return
          }
          continue
        }
      }
      parts.removeLast()
    }
    scope.context.budget.charge(bytes: chunk.count)
    guard hasSentData || !parts.isEmpty else { return scope.respond(message: chunk) }
    hasSentData = true
    if !chunk.isEmpty { scope.send(chunk: chunk) }
    guard !parts.isEmpty else { return scope.end() }
    // Don't hold the slot while waiting for the client.
    scope.release(.scan)
    scope.yield()
  }

  /// Calls `body` with a reader and accounts for the change in its size.
  private mutating func update<Result>(
    _ index: Int,
    _ body: (inout RangeReader) throws(EtcdError) -> Result
  ) throws(EtcdError) -> Result {
    heldByteCount -= readers[index].heldByteCount
    defer { heldByteCount += readers[index].heldByteCount }
    return try body(&readers[index])
  }
}
