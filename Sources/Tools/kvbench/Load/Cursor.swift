/// A write position in memory reserved by ``ByteQueue/grow(by:)``.
///
/// Each write advances the cursor without checking bounds. The queue checks for overruns on commit.
@safe struct Cursor {
  private(set) var position: UnsafeMutableRawPointer

  init(at position: UnsafeMutableRawPointer) { unsafe self.position = position }

  @inline(__always)
  mutating func write<Value: FixedWidthInteger>(_ value: Value) {
    // SAFETY: The caller reserved enough space, and `ByteQueue.commit` traps on an overrun.
    unsafe position.storeBytes(of: value.littleEndian, as: Value.self)
    unsafe position += MemoryLayout<Value>.size
  }

  @inline(__always)
  mutating func write<Value: FixedWidthInteger>(bigEndian value: Value) {
    write(value.byteSwapped)
  }

  @inline(__always)
  mutating func write(_ bytes: UnsafeRawBufferPointer) {
    guard let source = bytes.baseAddress else { return }
    // SAFETY: The caller reserved enough space, and the buffers don't overlap.
    unsafe position.copyMemory(from: source, byteCount: bytes.count)
    unsafe position += bytes.count
  }

  @inline(__always)
  mutating func write(_ text: StaticString) {
    // SAFETY: A static string is never freed and contains `utf8CodeUnitCount` bytes.
    unsafe write(UnsafeRawBufferPointer(start: text.utf8Start, count: text.utf8CodeUnitCount))
  }

  mutating func write(_ bytes: [UInt8]) {
    // SAFETY: The pointer doesn't escape the closure.
    unsafe bytes.withUnsafeBytes { unsafe write($0) }
  }

  /// Writes `number` in decimal, zero-padded to `width` digits.
  @inline(__always)
  mutating func write(decimal number: UInt64, width: Int) {
    var remaining = number
    var index = width - 1
    while index >= 0 {
      let (quotient, digit) = remaining.quotientAndRemainder(dividingBy: 10)
      // SAFETY: The caller reserved `width` bytes, and `index` is less than `width`.
      unsafe position.storeBytes(of: 48 + UInt8(digit), toByteOffset: index, as: UInt8.self)
      remaining = quotient
      index -= 1
    }
    unsafe position += width
  }
}

extension [UInt8] {
  init(bigEndian number: UInt32) {
    self = (0..<4).map { UInt8(truncatingIfNeeded: number >> UInt32(24 - 8 * $0)) }
  }
}

extension Cursor {
  /// Writes a key in the format used for all systems: `k` followed by a zero-padded number.
  @inline(__always)
  mutating func writeKey(_ key: UInt64, byteCount: Int) {
    write(UInt8(ascii: "k"))
    write(decimal: key, width: byteCount - 1)
  }
}
