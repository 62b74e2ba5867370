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
  /// The bytes of a partially received message.
  private var partial: [UInt8] = []

  package init(maxMessageSize: Int) { self.maxMessageSize = maxMessageSize }

  package var byteCount: Int { partial.count }

  /// Consumes a chunk of request data and calls `body` with each complete message.
  package mutating func receive(
    _ data: borrowing Span<UInt8>,
    _ body: (borrowing Span<UInt8>) -> Void
  ) throws(FramingError) {
    guard !partial.isEmpty else {
      // Fast path: nothing is buffered, so parse complete messages in place.
      let consumed = try splitMessages(data, body)
      if consumed < data.count { partial = data.extracting(droppingFirst: consumed).copied() }
      return
    }
    partial.append(contentsOf: data)
    guard partial.count >= Self.prefixByteCount, try partial.count >= framedLength(partial.span)
    else {
      return
    }
    let buffered = partial
    partial = []
    let consumed = try splitMessages(buffered.span, body)
    if consumed < buffered.count { partial = Array(buffered[consumed...]) }
  }

  private func splitMessages(
    _ data: borrowing Span<UInt8>,
    _ body: (borrowing Span<UInt8>) -> Void
  ) throws(FramingError) -> Int {
    var offset = 0
    while data.count - offset >= Self.prefixByteCount {
      let length = try framedLength(data.extracting(droppingFirst: offset))
      guard data.count - offset >= length else { break }
      body(data.extracting((offset + Self.prefixByteCount)..<(offset + length)))
      offset += length
    }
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
  /// Appends a length-prefixed gRPC message whose contents are written by `body`.
  package mutating func appendMessage(_ body: (inout [UInt8]) -> Void) {
    let start = count
    append(contentsOf: [0, 0, 0, 0, 0])
    body(&self)
    let length = UInt32(count - start - MessageBuffer.prefixByteCount)
    for offset in 0..<4 {
      self[start + 1 + offset] = UInt8(truncatingIfNeeded: length >> UInt32(24 - 8 * offset))
    }
  }
}
