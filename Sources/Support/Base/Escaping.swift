/// Makes untrusted bytes safe to print on a terminal or in a log.
package enum Escaping {
  /// Escapes invalid UTF-8 and control characters other than newlines and tabs.
  package static func printable(_ bytes: [UInt8]) -> String { escape(bytes, isField: false) }

  /// Escapes `bytes` unambiguously for use as one field of a tab-separated line.
  package static func field(_ bytes: [UInt8]) -> String { escape(bytes, isField: true) }

  package static func escape(_ byte: UInt8) -> String {
    "\\x" + String(hexadecimal: byte)
  }

  private static func escape(_ bytes: [UInt8], isField: Bool) -> String {
    let backslash = UInt8(ascii: "\\")
    if bytes.allSatisfy({ (0x20..<0x7F).contains($0) && $0 != backslash }) {
      return String(decoding: bytes, as: UTF8.self)
    }
    let isText = String(validatingUTF8: bytes.span) != nil
    let escaped = [UInt8](capacity: 4 * bytes.count) { output in
      var controlEnd = 0
      for (index, byte) in bytes.enumerated() {
        if isText, byte >= 0xC0 { controlEnd = index + controlByteCount(in: bytes, at: index) }
        switch byte {
        case backslash where isField:
          output.append(backslash)
          output.append(backslash)
        case UInt8(ascii: "\n") where isText, UInt8(ascii: "\t") where isText:
          if isField { output.append(backslash) }
          output.append(isField ? UInt8(ascii: byte == UInt8(ascii: "\n") ? "n" : "t") : byte)
        case 0x20..<0x7F: output.append(byte)
        case 0x80... where isText && index >= controlEnd: output.append(byte)
        default:
          output.append(backslash)
          output.append(UInt8(ascii: "x"))
          output.append((byte >> 4).hexadecimalDigit)
          output.append(byte.hexadecimalDigit)
        }
      }
    }
    return String(decoding: escaped, as: UTF8.self)
  }

  /// Returns the length of a multibyte character in valid UTF-8, or 0 if it is safe to print.
  private static func controlByteCount(in text: [UInt8], at index: Int) -> Int {
    switch (text[index], text[index + 1]) {
    // These are the control characters U+0080 to U+009F.
    case (0xC2, 0x80...0x9F): 2
    // Some log viewers break lines at the line and paragraph separators, U+2028 and U+2029.
    case (0xE2, 0x80) where (0xA8...0xA9).contains(text[index + 2]): 3
    default: 0
    }
  }
}
