extension Span<UInt8> {
  /// Loads the little-endian integer at `offset`, trapping if it is out of bounds.
  @inline(__always)
  func load<Value: FixedWidthInteger>(at offset: Int, as type: Value.Type = Value.self) -> Value {
    precondition(
      offset >= 0 && offset <= count - MemoryLayout<Value>.size,
      "integer offset is out of bounds"
    )
    // SAFETY: The precondition checks the bounds, and every bit pattern is a valid integer.
    return unsafe withUnsafeBytes { bytes in
      unsafe Value(littleEndian: bytes.loadUnaligned(fromByteOffset: offset, as: Value.self))
    }
  }
}

extension [UInt8] {
  /// Loads the little-endian integer at `offset`, trapping if it is out of bounds.
  @inline(__always)
  func load<Value: FixedWidthInteger>(at offset: Int, as type: Value.Type = Value.self) -> Value {
    span.load(at: offset)
  }

  /// Appends four little-endian integers with a single copy.
  mutating func append(
    littleEndian numbers: (UInt64, UInt64, UInt64, UInt64)
  ) {
    let words = (
      numbers.0.littleEndian, numbers.1.littleEndian, numbers.2.littleEndian,
      numbers.3.littleEndian
    )
    // SAFETY: The tuple's elements are contiguous, and the pointer doesn't escape the closure.
    unsafe Swift.withUnsafeBytes(of: words) { unsafe append(contentsOf: $0) }
  }
}
