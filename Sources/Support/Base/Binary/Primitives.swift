extension Span<UInt8> {
  /// Consumes a little-endian integer.
  @inlinable
  package mutating func read<Value: FixedWidthInteger>(
    _ type: Value.Type = Value.self
  ) throws(WireError) -> Value {
    let width = MemoryLayout<Value>.size
    guard count >= width else { throw .truncated(needed: width, available: count) }
    // SAFETY: the guard ensures `width` bytes are available, and every bit pattern is valid.
    let value = unsafe withUnsafeBytes { bytes in
      unsafe Value(littleEndian: bytes.loadUnaligned(as: Value.self))
    }
    self = extracting(droppingFirst: width)
    return value
  }

  /// Consumes `byteCount` bytes and returns a copy of them.
  @inlinable
  package mutating func readBytes(_ byteCount: Int) throws(WireError) -> [UInt8] {
    guard byteCount >= 0, count >= byteCount else {
      throw .truncated(needed: byteCount, available: count)
    }
    let bytes = extracting(first: byteCount).copied()
    self = extracting(droppingFirst: byteCount)
    return bytes
  }

  /// Consumes a byte string with a 32-bit length prefix, using `field` to identify it in errors.
  @inlinable
  package mutating func readPrefixedBytes(
    _ field: String,
    limit: Int
  ) throws(WireError) -> [UInt8] {
    let byteCount = try read(UInt32.self)
    guard Int(byteCount) <= limit else {
      throw .tooLarge(field: field, byteCount: UInt64(byteCount), limit: limit)
    }
    return try readBytes(Int(byteCount))
  }

  /// Consumes a one-byte Boolean, which must be 0 or 1.
  @inlinable
  package mutating func readFlag(_ field: String) throws(WireError) -> Bool {
    switch try read(UInt8.self) {
    case 0: return false
    case 1: return true
    default: throw .invalid(field)
    }
  }

  /// Consumes a one-byte enum case, using `field` to identify an unknown one in the error.
  @inlinable
  package mutating func readCase<Value: RawRepresentable<UInt8>>(
    _ field: String
  ) throws(WireError) -> Value {
    guard let value = Value(rawValue: try read()) else { throw .invalid(field) }
    return value
  }

  /// Throws an error if any unread bytes remain.
  @inlinable
  package func expectEnd() throws(WireError) {
    guard isEmpty else { throw .trailing(byteCount: count) }
  }

  /// Returns a copy of the bytes as an array.
  @inlinable
  package func copied() -> [UInt8] {
    // SAFETY: the pointer doesn't escape the closure.
    unsafe withUnsafeBufferPointer { unsafe [UInt8]($0) }
  }
}

extension [UInt8] {
  /// Appends an integer in little-endian byte order.
  @inlinable
  package mutating func append<Value: FixedWidthInteger>(littleEndian value: Value) {
    append(addingCapacity: MemoryLayout<Value>.size) { output in
      // SAFETY: the buffer has the size of the value, and the store needn't be aligned.
      unsafe output.withUnsafeMutableBufferPointer { buffer, initializedCount in
        unsafe UnsafeMutableRawBufferPointer(buffer).storeBytes(
          of: value.littleEndian,
          as: Value.self
        )
        initializedCount = MemoryLayout<Value>.size
      }
    }
  }

  /// Appends `byteCount` zeros and returns their offset.
  ///
  /// Overwriting the fields of a header is several times faster than appending each one.
  @inlinable
  package mutating func appendZeros(_ byteCount: Int) -> Int {
    append(addingCapacity: byteCount) { output in
      // SAFETY: the buffer has `byteCount` bytes, and the pointer doesn't escape the closure.
      unsafe output.withUnsafeMutableBufferPointer { buffer, initializedCount in
        unsafe buffer.initialize(repeating: 0)
        initializedCount = byteCount
      }
    }
    return count - byteCount
  }

  /// Appends each integer in little-endian byte order.
  @inlinable
  package mutating func append(littleEndian values: [UInt64]) {
    #if _endian(little)
    // SAFETY: integers have no padding, and the pointer doesn't escape the closure.
    unsafe values.withUnsafeBytes { unsafe append(contentsOf: $0) }
    #else
    for value in values { append(littleEndian: value) }
    #endif
  }

  /// Appends a byte string with a 32-bit length prefix.
  @inlinable
  package mutating func append(prefixed bytes: [UInt8]) {
    append(littleEndian: UInt32(bytes.count))
    append(contentsOf: bytes.span)
  }

  /// Appends the bytes of a span.
  @inlinable
  package mutating func append(contentsOf bytes: borrowing Span<UInt8>) {
    guard !bytes.isEmpty else { return }
    append(addingCapacity: bytes.count) { output in
      // SAFETY: the buffers have the same size, and the pointers don't escape the closures.
      unsafe output.withUnsafeMutableBufferPointer { buffer, initializedCount in
        unsafe bytes.withUnsafeBytes {
          unsafe UnsafeMutableRawBufferPointer(buffer).copyMemory(from: $0)
        }
        initializedCount = bytes.count
      }
    }
  }

  /// Overwrites the bytes at `offset` with a little-endian integer.
  @inlinable
  package mutating func overwrite<Value: FixedWidthInteger & BitwiseCopyable>(
    at offset: Int,
    littleEndian value: Value
  ) {
    precondition(offset >= 0 && offset <= count - MemoryLayout<Value>.size, "offset out of bounds")
    // SAFETY: the precondition keeps the store within the array, and it needn't be aligned.
    unsafe withUnsafeMutableBytes { bytes in
      unsafe bytes.storeBytes(of: value.littleEndian, toByteOffset: offset, as: Value.self)
    }
  }
}
