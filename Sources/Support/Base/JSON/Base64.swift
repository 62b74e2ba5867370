/// Base64 encoding with the standard alphabet and padding (RFC 4648).
package enum Base64 {
  private static let alphabet = Array(
    "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/".utf8
  )

  /// The value of each digit, or 255 for other bytes.
  private static let values: [UInt8] = (0...255).map { digit in
    alphabet.firstIndex(of: UInt8(digit)).map { UInt8($0) } ?? 255
  }

  package static func encode(_ bytes: [UInt8]) -> String {
    var text: [UInt8] = []
    encode(bytes.span, into: &text)
    return String(decoding: text, as: UTF8.self)
  }

  /// Appends the encoding of `bytes`, which is padded unless their count is a multiple of 3.
  package static func encode(_ bytes: borrowing Span<UInt8>, into output: inout [UInt8]) {
    let alphabet = alphabet
    var offset = output.count
    output += repeatElement(UInt8(ascii: "="), count: (bytes.count + 2) / 3 * 4)
    var text = output.mutableSpan
    for start in stride(from: 0, to: bytes.count, by: 3) {
      let count = min(3, bytes.count - start)
      var group = Int(bytes[start]) << 16
      if count > 1 { group |= Int(bytes[start + 1]) << 8 }
      if count > 2 { group |= Int(bytes[start + 2]) }
      text[offset] = alphabet[group >> 18]
      text[offset + 1] = alphabet[group >> 12 & 63]
      if count > 1 { text[offset + 2] = alphabet[group >> 6 & 63] }
      if count > 2 { text[offset + 3] = alphabet[group & 63] }
      offset += 4
    }
  }

  /// Decodes `text`, or returns `nil` if it isn't canonical Base64.
  package static func decode(_ text: String) -> [UInt8]? {
    let digits = Array(text.utf8)
    let values = values
    guard digits.count % 4 == 0 else { return nil }
    let padding = digits.suffix(2).count { $0 == UInt8(ascii: "=") }
    var bytes: [UInt8] = []
    bytes.reserveCapacity(digits.count / 4 * 3)
    var group: UInt32 = 0
    for index in 0..<(digits.count - padding) {
      let value = values[Int(digits[index])]
      guard value < 64 else { return nil }
      group = group &<< 6 | UInt32(value)
      let indexInGroup = UInt32(index & 3)
      if indexInGroup > 0 {
        bytes.append(UInt8(truncatingIfNeeded: group &>> (6 - 2 * indexInGroup)))
      }
    }
    // Each padding character leaves two unused bits, which must be zero.
    return group & (1 << UInt32(2 * padding) - 1) == 0 ? bytes : nil
  }
}
