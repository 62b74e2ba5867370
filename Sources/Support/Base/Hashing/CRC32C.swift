import RoostCChecksum

/// A CRC-32C (Castagnoli) checksum, used for frames, records, and files.
///
/// This is the variant used by iSCSI and ext4. It uses hardware acceleration when available and
/// falls back to slicing-by-8.
@usableFromInline
package struct CRC32C: Equatable, Hashable, Sendable {
  /// The running CRC, before the final inversion.
  @usableFromInline var register: UInt32 = .max

  package init() {}

  /// Computes the checksum of `bytes`.
  @inlinable
  package init(of bytes: borrowing Span<UInt8>) {
    update(with: bytes)
  }

  /// The checksum of all bytes processed so far.
  @inlinable
  package var value: UInt32 { ~register }

  /// Updates the checksum with `bytes`.
  @usableFromInline
  package mutating func update(with bytes: borrowing Span<UInt8>) {
    guard Self.hasHardwareSupport else { return updateInSoftware(with: bytes) }
    // SAFETY: the pointer and count describe the same buffer, which outlives the call.
    register = unsafe bytes.withUnsafeBufferPointer { buffer in
      guard let start = buffer.baseAddress else { return register }
      return unsafe roost_crc32c_update(register, start, buffer.count)
    }
  }

  /// Combines this checksum with the checksum of the next `byteCount` bytes.
  ///
  /// Like zlib's `crc32_combine`, this takes O(log `byteCount`) time, or a few microseconds in
  /// practice.
  package mutating func append(_ other: CRC32C, byteCount: Int) {
    var remaining = byteCount
    var factor = Self.one
    // Repeated squaring yields x^8, x^16, x^32, and so on.
    var power = Self.one >> 8
    while remaining > 0 {
      if remaining & 1 == 1 { factor = Self.product(factor, power) }
      power = Self.product(power, power)
      remaining >>= 1
    }
    register = ~(Self.product(factor, value) ^ other.value)
  }

  /// The polynomial 1 in reflected form, where the most significant bit represents x^0.
  private static let one: UInt32 = 1 << 31

  /// Multiplies two polynomials modulo the CRC polynomial.
  private static func product(_ left: UInt32, _ right: UInt32) -> UInt32 {
    var left = left
    var right = right
    var result: UInt32 = 0
    while left != 0 {
      if left & one != 0 { result ^= right }
      right = right & 1 == 1 ? right >> 1 ^ polynomial : right >> 1
      left <<= 1
    }
    return result
  }

  private static let polynomial: UInt32 = 0x82F6_3B78

  /// Returns the checksums of four blocks of `byteCount` bytes that start `stride` bytes apart.
  ///
  /// Interleaving the blocks is more than twice as fast as processing them sequentially.
  package static func interleavedChecksums(
    of bytes: borrowing Span<UInt8>,
    stride: Int,
    byteCount: Int
  ) -> (UInt32, UInt32, UInt32, UInt32) {
    precondition(
      stride > 0 && byteCount >= 0 && 3 * stride + byteCount <= bytes.count,
      "checksum blocks are out of bounds"
    )
    guard hasHardwareSupport else {
      func value(_ index: Int) -> UInt32 {
        CRC32C(of: bytes.extracting(index * stride..<index * stride + byteCount)).value
      }
      return (value(0), value(1), value(2), value(3))
    }
    var registers: [4 of UInt32] = [.max, .max, .max, .max]
    // SAFETY: the precondition keeps all four blocks within the buffer, which outlives the call.
    unsafe bytes.withUnsafeBufferPointer { buffer in
      guard let start = buffer.baseAddress else { return }
      unsafe withUnsafeMutablePointer(to: &registers) { pointer in
        unsafe pointer.withMemoryRebound(to: UInt32.self, capacity: 4) { crcs in
          unsafe roost_crc32c_update_four(crcs, start, stride, byteCount)
        }
      }
    }
    return (~registers[0], ~registers[1], ~registers[2], ~registers[3])
  }

  /// Updates the checksum without hardware acceleration.
  ///
  /// Tests call this directly to compare the two implementations.
  package mutating func updateInSoftware(with bytes: borrowing Span<UInt8>) {
    var register = self.register
    var index = 0
    while bytes.count - index >= 8 {
      let low =
        register
        ^ (UInt32(bytes[index]) | UInt32(bytes[index + 1]) << 8
          | UInt32(bytes[index + 2]) << 16 | UInt32(bytes[index + 3]) << 24)
      register =
        Self.tables[7 * 256 + Int(low & 0xFF)]
        ^ Self.tables[6 * 256 + Int(low >> 8 & 0xFF)]
        ^ Self.tables[5 * 256 + Int(low >> 16 & 0xFF)]
        ^ Self.tables[4 * 256 + Int(low >> 24)]
        ^ Self.tables[3 * 256 + Int(bytes[index + 4])]
        ^ Self.tables[2 * 256 + Int(bytes[index + 5])]
        ^ Self.tables[256 + Int(bytes[index + 6])]
        ^ Self.tables[Int(bytes[index + 7])]
      index += 8
    }
    while index < bytes.count {
      register = register >> 8 ^ Self.tables[Int((register ^ UInt32(bytes[index])) & 0xFF)]
      index += 1
    }
    self.register = register
  }

  private static let hasHardwareSupport = roost_crc32c_available() != 0

  /// Eight 256-entry tables, where table `k` holds the CRC of a byte followed by `k` zero bytes.
  private static let tables: [UInt32] = {
    var tables = [UInt32](repeating: 0, count: 8 * 256)
    for byte in 0..<256 {
      var register = UInt32(byte)
      for _ in 0..<8 {
        register = register & 1 == 1 ? register >> 1 ^ polynomial : register >> 1
      }
      tables[byte] = register
    }
    for index in 256..<(8 * 256) {
      let previous = tables[index - 256]
      tables[index] = previous >> 8 ^ tables[Int(previous & 0xFF)]
    }
    return tables
  }()
}

extension Span<UInt8> {
  /// Whether the span is empty or contains only zeros.
  package var isZero: Bool {
    // SAFETY: the pointer and count describe the same buffer, which outlives the call.
    unsafe withUnsafeBufferPointer { buffer in
      guard let start = buffer.baseAddress else { return true }
      return unsafe roost_is_zero(start, buffer.count) != 0
    }
  }
}
