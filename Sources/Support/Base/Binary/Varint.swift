extension Span<UInt8> {
  /// Reads a base-128 varint of up to 64 bits.
  @inlinable
  package mutating func readVarint() throws(WireError) -> UInt64 {
    var value: UInt64 = 0
    for index in 0..<min(count, 10) {
      let byte = self[index]
      value |= UInt64(byte & 0x7F) << UInt64(7 * index)
      guard byte & 0x80 != 0 else {
        self = extracting(droppingFirst: index + 1)
        return value
      }
    }
    guard count >= 10 else { throw .truncated(needed: count + 1, available: count) }
    throw .invalid("protobuf varint")
  }
}

extension [UInt8] {
  /// Appends a base-128 varint.
  @inlinable
  package mutating func append(varint value: UInt64) {
    var remaining = value
    while remaining >= 0x80 {
      append(UInt8(truncatingIfNeeded: remaining) | 0x80)
      remaining >>= 7
    }
    append(UInt8(remaining))
  }
}
