/// Makes untrusted bytes safe to print on a terminal or in a log.
package enum Escaping {
  /// Escapes invalid UTF-8 and control characters other than newlines and tabs.
  package static func printable(_ bytes: [UInt8]) -> String {
    guard let text = String(validating: bytes, as: UTF8.self) else {
      return bytes.map { byte in
        (0x20..<0x7F).contains(byte) ? String(UnicodeScalar(byte)) : escape(byte)
      }.joined()
    }
    var output = ""
    for scalar in text.unicodeScalars {
      // Some log viewers break lines at Unicode's line and paragraph separators.
      let isControl =
        scalar.properties.generalCategory == .control || (0x2028...0x2029).contains(scalar.value)
      if isControl, scalar != "\n", scalar != "\t" {
        for byte in String(scalar).utf8 { output += escape(byte) }
      } else {
        output.unicodeScalars.append(scalar)
      }
    }
    return output
  }

  package static func escape(_ byte: UInt8) -> String {
    "\\x" + String(hexadecimal: byte)
  }

  /// Escapes `bytes` unambiguously for use as one field of a tab-separated line.
  package static func field(_ bytes: [UInt8]) -> String {
    var escaped: [UInt8] = []
    for byte in bytes {
      if byte == UInt8(ascii: "\\") { escaped.append(byte) }
      escaped.append(byte)
    }
    var output = ""
    for scalar in printable(escaped).unicodeScalars {
      switch scalar {
      case "\n": output += "\\n"
      case "\t": output += "\\t"
      default: output.unicodeScalars.append(scalar)
      }
    }
    return output
  }
}
