/// A JSON value.
///
/// A number is kept as the text that it was, so no digit of a 64-bit number is lost. Strings are valid Unicode.
package enum JSON: Equatable, Sendable {
  case null
  case flag(Bool)
  /// Decimal text, as JSON writes numbers.
  case number(text: String)
  case text(String)
  case list([JSON])
  /// Members in their order; no name stands there twice.
  case object([Member])

  package struct Member: Equatable, Sendable {
    package let name: String
    package let value: JSON

    package init(_ name: String, _ value: JSON) {
      self.name = name
      self.value = value
    }
  }

  package static func number(_ value: some BinaryInteger) -> JSON { .number(text: String(value)) }

  /// An object of those members that have a value.
  package static func members(_ members: (name: String, value: JSON?)...) -> JSON {
    .object(members.compactMap { name, value in value.map { Member(name, $0) } })
  }

  /// Times are told in seconds, to the nanosecond.
  package static func seconds(_ nanoseconds: UInt64) -> JSON {
    .number(text: Decimal.seconds(nanoseconds))
  }

  /// Creates a string if `bytes` is valid UTF-8, and otherwise `{"base64":"..."}`.
  package init(bytes: [UInt8]) {
    if let text = String(validating: bytes, as: UTF8.self) {
      self = .text(text)
    } else {
      self = .object([Member("base64", .text(Base64.encode(bytes)))])
    }
  }

  /// The bytes that ``init(bytes:)`` has made this value of; nil if it is something else.
  package var bytes: [UInt8]? {
    switch self {
    case .text(let text): Array(text.utf8)
    case .object(let members) where members.count == 1 && members[0].name == "base64":
      if case .text(let text) = members[0].value { Base64.decode(text) } else { nil }
    default: nil
    }
  }

  /// A whole number from 0 on, also one that stands in a string, as ids do.
  package var unsigned: UInt64? {
    switch self {
    case .number(let text), .text(let text): UInt64(digits: text.utf8)
    default: nil
    }
  }

  /// A whole number, also one that stands in a string.
  package var signed: Int64? {
    switch self {
    case .number(let text), .text(let text): text.first == "+" ? nil : Int64(text)
    default: nil
    }
  }

  package subscript(name: String) -> JSON? {
    guard case .object(let members) = self else { return nil }
    return members.first { $0.name == name }?.value
  }
}

/// Numbers with a point, written without floating point.
package enum Decimal {
  /// Nanoseconds as seconds: `0.000407`.
  package static func seconds(_ nanoseconds: UInt64) -> String {
    let whole = "\(nanoseconds / 1_000_000_000)"
    let rest = "\(nanoseconds % 1_000_000_000)"
    guard rest != "0" else { return whole }
    let digits = String(repeating: "0", count: 9 - rest.count) + rest
    return whole + "." + digits.reversed().drop { $0 == "0" }.reversed()
  }
}

extension UInt64 {
  /// A number from decimal digits alone: no sign, no space, no digit too many.
  package init?(digits: some Collection<UInt8>) {
    guard !digits.isEmpty, digits.count <= 20 else { return nil }
    var number: UInt64 = 0
    for digit in digits {
      guard (48...57).contains(digit) else { return nil }
      let (tens, isTooLarge) = number.multipliedReportingOverflow(by: 10)
      let (sum, overflows) = tens.addingReportingOverflow(UInt64(digit - 48))
      guard !isTooLarge, !overflows else { return nil }
      number = sum
    }
    self = number
  }
}

// MARK: Writing

extension JSON {
  /// The value as one line of text.
  package func encoded() -> [UInt8] {
    var output: [UInt8] = []
    encode(into: &output)
    return output
  }

  package func encode(into output: inout [UInt8]) {
    switch self {
    case .null: output += "null".utf8
    case .flag(let isTrue): output += (isTrue ? "true" : "false").utf8
    case .number(let text): output += text.utf8
    case .text(let text): Self.encode(text, into: &output)
    case .list(let elements):
      output.append(UInt8(ascii: "["))
      for (index, element) in elements.enumerated() {
        if index > 0 { output.append(UInt8(ascii: ",")) }
        element.encode(into: &output)
      }
      output.append(UInt8(ascii: "]"))
    case .object(let members):
      output.append(UInt8(ascii: "{"))
      for (index, member) in members.enumerated() {
        if index > 0 { output.append(UInt8(ascii: ",")) }
        Self.encode(member.name, into: &output)
        output.append(UInt8(ascii: ":"))
        member.value.encode(into: &output)
      }
      output.append(UInt8(ascii: "}"))
    }
  }

  private static func encode(_ text: String, into output: inout [UInt8]) {
    output.append(UInt8(ascii: "\""))
    for byte in text.utf8 {
      switch byte {
      case UInt8(ascii: "\""): output += #"\""#.utf8
      case UInt8(ascii: "\\"): output += #"\\"#.utf8
      case UInt8(ascii: "\n"): output += #"\n"#.utf8
      case UInt8(ascii: "\r"): output += #"\r"#.utf8
      case UInt8(ascii: "\t"): output += #"\t"#.utf8
      case ..<32:
        output += #"\u00"#.utf8
        output.append(hexadecimal: byte)
      default: output.append(byte)
      }
    }
    output.append(UInt8(ascii: "\""))
  }
}
