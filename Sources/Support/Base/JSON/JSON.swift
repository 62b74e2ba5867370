/// A JSON value.
///
/// Numbers are stored as text so that 64-bit integers don't lose precision. Strings are always
/// valid Unicode.
package enum JSON: Equatable, Sendable {
  case null
  case bool(Bool)
  /// A number, stored as its JSON literal.
  case number(text: String)
  case string(String)
  case array([JSON])
  /// An ordered list of members with unique names.
  case object([Member])

  package struct Member: Equatable, Sendable {
    package let name: String
    package let value: JSON

    package init(_ name: String, _ value: JSON) {
      self.name = name
      self.value = value
    }
  }

  // A generic function wouldn't be specialized for the other modules.
  package static func number(_ value: Int) -> JSON { .number(text: String(value)) }
  package static func number(_ value: UInt64) -> JSON { .number(text: String(value)) }
  package static func number(_ value: some BinaryInteger) -> JSON { .number(text: String(value)) }

  /// Creates an object, omitting members whose value is `nil`.
  package static func members(_ members: (name: String, value: JSON?)...) -> JSON {
    var present: [Member] = []
    present.reserveCapacity(members.count)
    for case (let name, let value?) in members { present.append(Member(name, value)) }
    return .object(present)
  }

  /// Converts nanoseconds to a decimal number of seconds without losing precision.
  package static func seconds(_ nanoseconds: UInt64) -> JSON {
    .number(text: Decimal.seconds(nanoseconds))
  }

  /// Creates a string if `bytes` is valid UTF-8, and otherwise `{"base64":"..."}`.
  package init(bytes: [UInt8]) {
    if let text = String(validatingUTF8: bytes.span) {
      self = .string(text)
    } else {
      self = .object([Member("base64", .string(Base64.encode(bytes)))])
    }
  }

  /// The bytes encoded by ``init(bytes:)``, or `nil` if the value has a different form.
  package var bytes: [UInt8]? {
    switch self {
    case .string(let text): Array(text.utf8)
    case .object(let members) where members.count == 1 && members[0].name == "base64":
      if case .string(let text) = members[0].value { Base64.decode(text) } else { nil }
    default: nil
    }
  }

  /// The value as an unsigned integer, parsed from a number or a numeric string such as an ID.
  package var unsigned: UInt64? {
    switch self {
    case .number(let text), .string(let text): UInt64(digits: text.utf8)
    default: nil
    }
  }

  /// The value as a signed integer, parsed from a number or a numeric string.
  package var signed: Int64? {
    switch self {
    case .number(let text), .string(let text):
      text.utf8.first == UInt8(ascii: "+") ? nil : Int64(text)
    default: nil
    }
  }

  package subscript(name: String) -> JSON? {
    guard case .object(let members) = self else { return nil }
    return members.first { $0.name == name }?.value
  }
}

/// Decimal formatting that avoids floating-point rounding.
package enum Decimal {
  /// Formats nanoseconds as seconds, such as `0.000407`.
  package static func seconds(_ nanoseconds: UInt64) -> String {
    let integerPart = "\(nanoseconds / 1_000_000_000)"
    let fraction = "\(nanoseconds % 1_000_000_000)"
    guard fraction != "0" else { return integerPart }
    let digits = String(repeating: "0", count: 9 - fraction.count) + fraction
    return integerPart + "." + digits.reversed().drop { $0 == "0" }.reversed()
  }
}

extension Int64 {
  /// Parses an optional minus sign followed by 1 to 19 digits, failing on any other input or on
  /// overflow.
  package init?(decimal text: [UInt8]) {
    let isNegative = text.first == UInt8(ascii: "-")
    let digits = text.dropFirst(isNegative ? 1 : 0)
    guard digits.count <= 19, let magnitude = UInt64(digits: digits) else { return nil }
    self.init(exactly: isNegative ? -Int128(magnitude) : Int128(magnitude))
  }
}

extension UInt64 {
  /// Parses 1 to 20 ASCII digits, or returns `nil` on overflow or any other character.
  @inlinable
  package init?(digits: some Collection<UInt8>) {
    guard !digits.isEmpty, digits.count <= 20 else { return nil }
    var number: UInt64 = 0
    for digit in digits {
      guard (48...57).contains(digit) else { return nil }
      let (product, productOverflows) = number.multipliedReportingOverflow(by: 10)
      let (sum, sumOverflows) = product.addingReportingOverflow(UInt64(digit - 48))
      guard !productOverflows, !sumOverflows else { return nil }
      number = sum
    }
    self = number
  }
}

// MARK: Encoding

extension JSON {
  /// Returns the value as compact, single-line JSON.
  package func encoded() -> [UInt8] {
    var output: [UInt8] = []
    encode(into: &output)
    return output
  }

  package func encode(into output: inout [UInt8]) {
    encode(into: &output) { Self.escape($0, into: &$1) }
  }

  /// Appends the value, calling `appendContents` to write what is between each pair of quotes.
  package func encode(
    into output: inout [UInt8],
    appendContents: (String, inout [UInt8]) -> Void
  ) {
    switch self {
    case .null: output += "null".utf8
    case .bool(let isTrue): output += (isTrue ? "true" : "false").utf8
    case .number(let text): output.append(contentsOf: text.utf8Span.span)
    case .string(let text):
      output.append(UInt8(ascii: "\""))
      appendContents(text, &output)
      output.append(UInt8(ascii: "\""))
    case .array(let elements):
      output.append(UInt8(ascii: "["))
      for (index, element) in elements.enumerated() {
        if index > 0 { output.append(UInt8(ascii: ",")) }
        element.encode(into: &output, appendContents: appendContents)
      }
      output.append(UInt8(ascii: "]"))
    case .object(let members):
      output.append(UInt8(ascii: "{"))
      for (index, member) in members.enumerated() {
        if index > 0 { output.append(UInt8(ascii: ",")) }
        JSON.string(member.name).encode(into: &output, appendContents: appendContents)
        output.append(UInt8(ascii: ":"))
        member.value.encode(into: &output, appendContents: appendContents)
      }
      output.append(UInt8(ascii: "}"))
    }
  }

  /// Returns the number of bytes in `text` once it is escaped.
  package static func escapedByteCount(of text: [UInt8]) -> Int {
    var count = text.count
    var rest = text.span
    while case let plainCount = plainByteCount(atStartOf: rest), plainCount < rest.count {
      count += shortEscape(of: rest[plainCount]) == nil ? 5 : 1
      rest = rest.extracting(droppingFirst: plainCount + 1)
    }
    return count
  }

  package static func escape(_ text: String, into output: inout [UInt8]) {
    escape(text.utf8Span.span, into: &output)
  }

  /// Appends UTF-8 text with the escapes that a JSON string requires.
  package static func escape(_ text: borrowing Span<UInt8>, into output: inout [UInt8]) {
    let plainCount = plainByteCount(atStartOf: text)
    output.append(contentsOf: text.extracting(first: plainCount))
    // Text with one escape tends to have many, so copying the runs between them would be slower.
    let sliceByteCount = 256
    for start in stride(from: plainCount, to: text.count, by: sliceByteCount) {
      let end = min(start + sliceByteCount, text.count)
      output.append(addingCapacity: 6 * (end - start)) { buffer in
        for index in start..<end {
          let byte = text[index]
          if isPlain(byte) {
            buffer.append(byte)
          } else if let letter = shortEscape(of: byte) {
            buffer.append(UInt8(ascii: "\\"))
            buffer.append(letter)
          } else {
            for character in #"\u00"#.utf8 { buffer.append(character) }
            buffer.append((byte >> 4).hexadecimalDigit)
            buffer.append(byte.hexadecimalDigit)
          }
        }
      }
    }
  }

  /// Returns the number of leading bytes that stand for themselves in a JSON string.
  static func plainByteCount(atStartOf text: borrowing Span<UInt8>) -> Int {
    let ones: UInt64 = 0x0101_0101_0101_0101
    var rest = text.extracting(...)
    var count = 0
    while rest.count >= 8, let word = try? rest.read(UInt64.self) {
      // A subtraction sets the top bit of the first ASCII byte that is below the subtrahend.
      let controls = word &- ones &* 32
      let quotes = (word ^ (ones &* 34)) &- ones
      let backslashes = (word ^ (ones &* 92)) &- ones
      let matches = (controls | quotes | backslashes) & ~word & (ones &* 128)
      guard matches == 0 else { return count + matches.trailingZeroBitCount / 8 }
      count += 8
    }
    while count < text.count, isPlain(text[count]) { count += 1 }
    return count
  }

  private static func isPlain(_ byte: UInt8) -> Bool {
    byte >= 32 && byte != UInt8(ascii: "\"") && byte != UInt8(ascii: "\\")
  }

  /// Returns the character that follows the backslash, or `nil` if the byte needs a Unicode escape.
  private static func shortEscape(of byte: UInt8) -> UInt8? {
    switch byte {
    case UInt8(ascii: "\""), UInt8(ascii: "\\"): byte
    case UInt8(ascii: "\n"): UInt8(ascii: "n")
    case UInt8(ascii: "\r"): UInt8(ascii: "r")
    case UInt8(ascii: "\t"): UInt8(ascii: "t")
    default: nil
    }
  }
}
