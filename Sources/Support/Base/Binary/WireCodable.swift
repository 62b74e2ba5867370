/// A type with a canonical binary encoding that is little-endian and unpadded.
///
/// Conforming types validate their invariants twice: with preconditions when a value is
/// constructed, and by throwing an error when one is decoded. Requests are built from unchecked
/// input, so they are validated only when decoded.
@usableFromInline
package protocol WireCodable {
  /// Decodes a value from the start of `input` and advances past it.
  init(decoding input: inout Span<UInt8>) throws(WireError)

  /// Appends the encoded value to `output`.
  func encode(into output: inout [UInt8])
}

extension WireCodable {
  /// Decodes a value, throwing an error if there are trailing bytes.
  @inlinable
  package init(decodingAll bytes: [UInt8]) throws(WireError) {
    try self.init(decodingAll: bytes.span)
  }

  /// Decodes a value, throwing an error if there are trailing bytes.
  @inlinable
  package init(decodingAll bytes: borrowing Span<UInt8>) throws(WireError) {
    var input = bytes.extracting(...)
    try self.init(decoding: &input)
    guard input.isEmpty else { throw .trailing(byteCount: input.count) }
  }

  /// Returns the encoded value as a new array.
  @inlinable
  package func encoded() -> [UInt8] {
    var output: [UInt8] = []
    encode(into: &output)
    return output
  }
}
