/// An error that occurs when parsing JSON.
package struct JSONError: Error, Equatable, Sendable {
  package let reason: String
  /// The byte offset at which parsing failed.
  package let offset: Int
}

extension JSON {
  /// The maximum nesting depth of arrays and objects, which prevents stack overflow.
  package static let depthLimit = 128

  /// Limits on the parts of a document that cost much more to parse than their size suggests.
  package struct Limits: Sendable {
    /// The maximum number of values, including arrays and objects.
    package var valueCount: Int
    /// The maximum size of an object key, which is normalized to detect duplicates.
    package var nameByteCount: Int

    package init(valueCount: Int = .max, nameByteCount: Int = .max) {
      self.valueCount = valueCount
      self.nameByteCount = nameByteCount
    }
  }

  /// Parses `bytes` as a single JSON value.
  ///
  /// The parser is strict and rejects comments and duplicate keys. It also rejects invalid UTF-8
  /// and unpaired surrogates, so every parsed value can be re-encoded.
  package init(decoding bytes: [UInt8], limits: Limits = Limits()) throws(JSONError) {
    var reader = JSONReader(bytes, limits)
    self = try reader.parseValue(depth: 0)
    reader.skipWhitespace()
    guard reader.isAtEnd else { throw reader.failure("unexpected data after JSON value") }
  }

  /// Parses `bytes` as one or more JSON values, which share the limits.
  package static func sequence(decoding bytes: [UInt8], limits: Limits) throws(JSONError) -> [JSON]
  {
    var reader = JSONReader(bytes, limits)
    var values = [JSON]()
    repeat {
      values.append(try reader.parseValue(depth: 0))
      reader.skipWhitespace()
    } while !reader.isAtEnd
    return values
  }
}

private struct JSONReader {
  private let bytes: [UInt8]
  private var position = 0
  private let limits: JSON.Limits
  private var valueCount = 0

  init(_ bytes: [UInt8], _ limits: JSON.Limits) {
    self.bytes = bytes
    self.limits = limits
  }

  var isAtEnd: Bool { position == bytes.count }

  func failure(_ reason: String) -> JSONError { JSONError(reason: reason, offset: position) }

  private var next: UInt8? { position < bytes.count ? bytes[position] : nil }

  mutating func skipWhitespace() {
    while let byte = next, byte == 32 || byte == 9 || byte == 10 || byte == 13 { position += 1 }
  }

  private mutating func consumeIfPresent(_ character: Unicode.Scalar) -> Bool {
    guard next == UInt8(ascii: character) else { return false }
    position += 1
    return true
  }

  mutating func parseValue(depth: Int) throws(JSONError) -> JSON {
    guard depth <= JSON.depthLimit else {
      throw failure("nesting exceeds the maximum depth of \(JSON.depthLimit)")
    }
    valueCount += 1
    guard valueCount <= limits.valueCount else {
      throw failure("document exceeds the limit of \(limits.valueCount) values")
    }
    skipWhitespace()
    switch next {
    case nil: throw failure("unexpected end of input")
    case UInt8(ascii: "{"): return try parseObject(depth: depth)
    case UInt8(ascii: "["): return try parseArray(depth: depth)
    case UInt8(ascii: "\""): return .string(try parseString())
    case UInt8(ascii: "t"): return try parseLiteral("true", .bool(true))
    case UInt8(ascii: "f"): return try parseLiteral("false", .bool(false))
    case UInt8(ascii: "n"): return try parseLiteral("null", .null)
    default: return try parseNumber()
    }
  }

  private mutating func parseLiteral(_ literal: String, _ value: JSON) throws(JSONError) -> JSON {
    guard bytes[position...].starts(with: literal.utf8) else { throw failure("invalid JSON value") }
    position += literal.utf8.count
    return value
  }

  private mutating func parseArray(depth: Int) throws(JSONError) -> JSON {
    position += 1
    var elements: [JSON] = []
    skipWhitespace()
    if consumeIfPresent("]") { return .array(elements) }
    elements.reserveCapacity(4)
    while true {
      elements.append(try parseValue(depth: depth + 1))
      skipWhitespace()
      if consumeIfPresent("]") { return .array(elements) }
      guard consumeIfPresent(",") else { throw failure("expected ',' or ']' after array element") }
    }
  }

  private mutating func parseObject(depth: Int) throws(JSONError) -> JSON {
    position += 1
    var members: [JSON.Member] = []
    var names: Set<String> = []
    skipWhitespace()
    if consumeIfPresent("}") { return .object(members) }
    while true {
      skipWhitespace()
      guard next == UInt8(ascii: "\"") else { throw failure("expected a quoted object key") }
      let name = try parseString()
      guard name.utf8.count <= limits.nameByteCount else {
        throw failure("object key exceeds the limit of \(limits.nameByteCount) bytes")
      }
      guard names.insert(name).inserted else { throw failure("duplicate object key") }
      skipWhitespace()
      guard consumeIfPresent(":") else { throw failure("expected ':' after object key") }
      members.append(JSON.Member(name, try parseValue(depth: depth + 1)))
      skipWhitespace()
      if consumeIfPresent("}") { return .object(members) }
      guard consumeIfPresent(",") else { throw failure("expected ',' or '}' after object member") }
    }
  }

  private mutating func skipDigits() -> Int {
    let start = position
    while let byte = next, (48...57).contains(byte) { position += 1 }
    return position - start
  }

  private mutating func parseNumber() throws(JSONError) -> JSON {
    let start = position
    _ = consumeIfPresent("-")
    let startsWithZero = next == 48
    let count = skipDigits()
    guard count > 0, !startsWithZero || count == 1 else { throw failure("invalid JSON value") }
    if consumeIfPresent(".") {
      guard skipDigits() > 0 else { throw failure("expected a digit after decimal point") }
    }
    if consumeIfPresent("e") || consumeIfPresent("E") {
      if !consumeIfPresent("+") { _ = consumeIfPresent("-") }
      guard skipDigits() > 0 else { throw failure("expected a digit in exponent") }
    }
    return .number(text: String(decoding: bytes[start..<position], as: UTF8.self))
  }

  private mutating func parseString() throws(JSONError) -> String {
    position += 1
    // Most strings have no escapes, and need no buffer.
    let start = position
    position += JSON.plainByteCount(atStartOf: bytes.span.extracting(droppingFirst: start))
    let plain = bytes[start..<position]
    if consumeIfPresent("\"") { return try validate(plain) }
    var result = Array(plain)
    while let byte = next {
      switch byte {
      case UInt8(ascii: "\""):
        position += 1
        return try validate(result[...])
      case UInt8(ascii: "\\"):
        position += 1
        try parseEscape(into: &result)
      case ..<32: throw failure("unescaped control character in string")
      default:
        result.append(byte)
        position += 1
      }
    }
    throw failure("unterminated string")
  }

  private func validate(_ contents: ArraySlice<UInt8>) throws(JSONError) -> String {
    guard let text = String(validatingUTF8: contents.span) else {
      throw failure("invalid UTF-8 in string")
    }
    return text
  }

  private mutating func parseEscape(into result: inout [UInt8]) throws(JSONError) {
    guard let byte = next else { throw failure("unterminated string") }
    position += 1
    switch byte {
    case UInt8(ascii: "\""), UInt8(ascii: "\\"), UInt8(ascii: "/"): result.append(byte)
    case UInt8(ascii: "b"): result.append(8)
    case UInt8(ascii: "f"): result.append(12)
    case UInt8(ascii: "n"): result.append(10)
    case UInt8(ascii: "r"): result.append(13)
    case UInt8(ascii: "t"): result.append(9)
    case UInt8(ascii: "u"): UTF8.encode(try parseUnicodeEscape()) { result.append($0) }
    default: throw failure("invalid escape sequence")
    }
  }

  /// Parses the four hex digits after `\u`, plus a second escape if they start a surrogate pair.
  private mutating func parseUnicodeEscape() throws(JSONError) -> Unicode.Scalar {
    let first = UInt32(try parseCodeUnit())
    if let scalar = Unicode.Scalar(first) { return scalar }
    guard first < 0xDC00, consumeIfPresent("\\"), consumeIfPresent("u") else {
      throw failure("unpaired UTF-16 surrogate")
    }
    let second = UInt32(try parseCodeUnit())
    guard (0xDC00...0xDFFF).contains(second),
      let scalar = Unicode.Scalar(0x10000 + (first - 0xD800) << 10 + (second - 0xDC00))
    else { throw failure("unpaired UTF-16 surrogate") }
    return scalar
  }

  private mutating func parseCodeUnit() throws(JSONError) -> UInt16 {
    var unit: UInt16 = 0
    for _ in 0..<4 {
      guard let digit = next.flatMap(UInt8.init(hexadecimalDigit:)) else {
        throw failure("expected four hexadecimal digits after \\u")
      }
      unit = unit << 4 | UInt16(digit)
      position += 1
    }
    return unit
  }
}

extension UInt8 {
  /// Parses an ASCII hexadecimal digit.
  package init?(hexadecimalDigit digit: UInt8) {
    switch digit {
    case 48...57: self = digit - 48
    case 65...70: self = digit - 55
    case 97...102: self = digit - 87
    default: return nil
    }
  }
}

extension String {
  /// Copies valid UTF-8, without the unspecialized generic code of `init(validating:as:)`.
  init?(validatingUTF8 bytes: borrowing Span<UInt8>) {
    guard let text = try? UTF8Span(validating: bytes.extracting(...)) else { return nil }
    self.init(copying: text)
  }
}
