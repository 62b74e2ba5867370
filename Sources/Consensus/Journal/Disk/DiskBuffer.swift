import RoostCChecksum
package import RoostBase

/// A page-aligned buffer with a stable address, suitable for direct I/O.
///
/// The journal stages pending records in one buffer and assembles each group in another, which it
/// retains until the write completes.
@safe package final class DiskBuffer {
  /// The alignment of the buffer's base address.
  package static let alignment = 4096

  private let storage: UnsafeMutableRawBufferPointer
  /// The number of bytes in use.
  package private(set) var byteCount: Int

  /// Creates an empty buffer that can hold at least `capacity` bytes.
  package init(capacity: Int) {
    precondition(capacity > 0, "buffer capacity must be positive")
    let (pages, remainder) = capacity.quotientAndRemainder(dividingBy: Self.alignment)
    unsafe storage = .allocate(
      byteCount: (pages + (remainder > 0 ? 1 : 0)) * Self.alignment,
      alignment: Self.alignment
    )
    byteCount = unsafe storage.count
    clear(from: 0)
    byteCount = 0
  }

  deinit { unsafe storage.deallocate() }

  /// The number of allocated bytes.
  package var capacity: Int { unsafe storage.count }

  /// Sets the number of bytes in use without clearing them.
  package func reset(byteCount: Int) {
    precondition(byteCount >= 0 && byteCount <= capacity, "byte count out of range")
    self.byteCount = byteCount
  }

  /// Zeroes the bytes from `offset` to the end.
  package func clear(from offset: Int) {
    precondition(offset >= 0 && offset <= byteCount, "buffer offset out of bounds")
    // SAFETY: the precondition keeps the fill within the allocation.
    // `initializeMemory` would make one call per byte in debug builds.
    if let start = unsafe storage.baseAddress {
      unsafe memset(start + offset, 0, byteCount - offset)
    }
  }

  /// Copies `bytes` into the buffer at `offset`.
  package func put(_ bytes: borrowing Span<UInt8>, at offset: Int) {
    precondition(
      offset >= 0 && offset <= byteCount && bytes.count <= byteCount - offset,
      "buffer write out of bounds"
    )
    // SAFETY: the precondition keeps the copy within the allocation, and the source doesn't overlap
    // it.
    unsafe bytes.withUnsafeBytes { source in
      guard let start = source.baseAddress else { return }
      unsafe storage.baseAddress?.advanced(by: offset)
        .copyMemory(from: start, byteCount: source.count)
    }
  }

  /// Stores a little-endian integer at `offset`.
  @inline(__always)
  func put<Value: FixedWidthInteger>(littleEndian value: Value, at offset: Int) {
    precondition(
      offset >= 0 && offset + MemoryLayout<Value>.size <= byteCount,
      "buffer write out of bounds"
    )
    // SAFETY: the precondition keeps the store within the allocation.
    unsafe storage.storeBytes(of: value.littleEndian, toByteOffset: offset, as: Value.self)
  }

  /// Loads a little-endian integer from `offset`.
  @inline(__always)
  func littleEndian<Value: FixedWidthInteger>(_ type: Value.Type, at offset: Int) -> Value {
    precondition(
      offset >= 0 && offset + MemoryLayout<Value>.size <= byteCount,
      "buffer read out of bounds"
    )
    // SAFETY: the precondition keeps the load within the allocation, and every bit pattern is a
    // valid integer.
    return unsafe Value(littleEndian: storage.loadUnaligned(fromByteOffset: offset, as: Value.self))
  }

  /// Returns the checksum of the bytes in `range`.
  package func checksum(of range: Range<Int>) -> CRC32C {
    withSpan { CRC32C(of: $0.extracting(range)) }
  }

  /// Calls `body` with a read-only view of the bytes in use.
  package func withSpan<Result>(_ body: (borrowing Span<UInt8>) -> Result) -> Result {
    // SAFETY: `self` keeps the memory alive, and the memory isn't mutated during the call.
    let bytes = unsafe UnsafeBufferPointer(
      start: storage.baseAddress?.assumingMemoryBound(to: UInt8.self),
      count: byteCount
    )
    return unsafe body(bytes.span)
  }

  /// A pointer to the bytes in use, for passing to system calls.
  ///
  /// The pointer is valid for the lifetime of the buffer.
  package var unsafeBytes: UnsafeRawBufferPointer {
    unsafe UnsafeRawBufferPointer(rebasing: storage[..<byteCount])
  }

  /// A mutable pointer to the bytes in use, for system calls that fill the buffer.
  package var unsafeMutableBytes: UnsafeMutableRawBufferPointer {
    unsafe UnsafeMutableRawBufferPointer(rebasing: storage[..<byteCount])
  }
}

extension [UInt8] {
  /// Returns the little-endian integer at `offset`, trapping if it is out of bounds.
  func uint32(at offset: Int) -> UInt32 {
    self[offset..<offset + 4].reversed().reduce(0) { $0 << 8 | UInt32($1) }
  }
}
