import RoostBase

/// A parser that splits a request body into length-prefixed gRPC messages.
///
///     size  field
///     1     compressed flag, which must be 0
///     4     message length (big-endian)
///     ...   message
package struct MessageBuffer: Sendable {
  /// An error for a compressed or oversized message.
  package enum FramingError: Error, Equatable, Sendable {
    case compressed
    case tooLong(byteCount: Int)
  }

  package static let prefixByteCount = 5

  private let maxMessageSize: Int
  /// The received bytes, of which those before ``start`` have been consumed.
  private var bytes: [UInt8] = []
  private var start = 0
  /// The length of the first buffered message with its prefix, or `nil` if that isn't known yet.
  package private(set) var nextLength: Int?

  package init(maxMessageSize: Int) { self.maxMessageSize = maxMessageSize }

  package var byteCount: Int { bytes.count - start }
  var heldByteCount: Int { bytes.count }

  /// Whether a complete message is buffered.
  package var hasMessage: Bool { nextLength.map { $0 <= byteCount } ?? false }

  /// Consumes a chunk of request data and calls `body` with each complete message.
  ///
  /// If `body` returns `false`, that message and the later ones stay buffered until the next call.
  package mutating func receive(
    _ data: borrowing Span<UInt8>,
    _ body: (borrowing Span<UInt8>) -> Bool
  ) throws(FramingError) {
    guard byteCount > 0 else {
      // Fast path: nothing is buffered, so parse complete messages in place.
      let consumed = try splitMessages(data, body)
      if consumed < data.count { bytes = data.extracting(droppingFirst: consumed).copied() }
      return
    }
    bytes.append(contentsOf: data)
    let buffered = bytes
    let offset = start
    start += try splitMessages(buffered.span.extracting(droppingFirst: offset), body)
    guard 2 * start >= bytes.count else { return }
    bytes = Array(bytes[start...])
    start = 0
  }

  private mutating func splitMessages(
    _ data: borrowing Span<UInt8>,
    _ body: (borrowing Span<UInt8>) -> Bool
  ) throws(FramingError) -> Int {
    var offset = 0
    while data.count - offset >= Self.prefixByteCount {
      let length = try framedLength(data.extracting(droppingFirst: offset))
      nextLength = length
      guard data.count - offset >= length,
        body(data.extracting((offset + Self.prefixByteCount)..<(offset + length)))
      else { return offset }
      offset += length
    }
    nextLength = nil
    return offset
  }

  /// Returns the length of the first message in `data`, including its prefix.
  private func framedLength(_ data: borrowing Span<UInt8>) throws(FramingError) -> Int {
    guard data[0] == 0 else { throw .compressed }
    let byteCount = Int(data.bigEndianUInt32(at: 1))
    guard byteCount <= maxMessageSize else { throw .tooLong(byteCount: byteCount) }
    return Self.prefixByteCount + byteCount
  }
}

extension [UInt8] {
  /// Appends the prefix of an uncompressed gRPC message.
  mutating func appendMessagePrefix(byteCount: Int) {
    append(0)
    append(bigEndian: UInt32(byteCount))
  }

  /// Appends a length-prefixed gRPC message whose contents are written by `body`.
  package mutating func appendMessage(_ body: (inout [UInt8]) -> Void) {
    let start = count
    appendMessagePrefix(byteCount: 0)
    body(&self)
    let length = UInt32(count - start - MessageBuffer.prefixByteCount)
    overwrite(at: start + 1, littleEndian: length.byteSwapped)
  }
}
