extension [UInt8] {
  /// Appends a byte as two hexadecimal digits.
  mutating func append(hexadecimal byte: UInt8) {
    append((byte >> 4).hexadecimalDigit)
    append(byte.hexadecimalDigit)
  }
}

extension UInt8 {
  /// The lowercase ASCII digit for the low four bits.
  var hexadecimalDigit: UInt8 { self & 15 + (self & 15 < 10 ? 48 : 87) }
}

extension String {
  /// Formats an integer as lowercase hexadecimal, zero-padded to two digits per byte.
  package init(hexadecimal value: some FixedWidthInteger & UnsignedInteger) {
    var digits: [UInt8] = []
    for shift in stride(from: value.bitWidth - 8, through: 0, by: -8) {
      digits.append(hexadecimal: UInt8(truncatingIfNeeded: value >> shift))
    }
    self.init(decoding: digits, as: UTF8.self)
  }
}
