import RoostBase

/// Bounds-checked helpers for parsing responses.
extension Span<UInt8> {
  @inline(__always)
  func littleEndian32(at offset: Int) -> UInt32 {
    UInt32(self[offset]) | UInt32(self[offset + 1]) << 8 | UInt32(self[offset + 2]) << 16
      | UInt32(self[offset + 3]) << 24
  }

  @inline(__always)
  func bigEndian32(at offset: Int) -> UInt32 { littleEndian32(at: offset).byteSwapped }

  @inline(__always)
  func bigEndian64(at offset: Int) -> UInt64 {
    UInt64(bigEndian32(at: offset)) << 32 | UInt64(bigEndian32(at: offset + 4))
  }

  @inline(__always)
  func littleEndian64(at offset: Int) -> UInt64 { bigEndian64(at: offset).byteSwapped }

  /// Returns the index of the first occurrence of `byte` at or after `start`.
  @inline(__always)
  func firstIndex(of byte: UInt8, from start: Int) -> Int? {
    var index = start
    while index < count {
      if self[index] == byte { return index }
      index += 1
    }
    return nil
  }

  /// Parses a decimal integer with an optional minus sign at `start`.
  func decimal(from start: Int) -> Int {
    var index = start
    var isNegative = false
    var number = 0
    if index < count, self[index] == UInt8(ascii: "-") {
      isNegative = true
      index += 1
    }
    while index < count, (48...57).contains(self[index]), number < 1 << 58 {
      number = number * 10 + Int(self[index] - 48)
      index += 1
    }
    return isNegative ? -number : number
  }

  /// Decodes up to 120 bytes as UTF-8.
  func text() -> String {
    String(decoding: extracting(first: 120).copied(), as: UTF8.self)
  }
}
