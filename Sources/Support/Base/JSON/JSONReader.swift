/// Why bytes are not the JSON that is accepted.
package struct JSONError: Error, Equatable, Sendable {
  package let reason: String
  /// The position of the first byte that does not fit.
  package let offset: Int
}

extension JSON {
  /// How many lists and objects may lie within each other; deeper ones could exhaust the stack.
  package static let depthLimit = 128

  /// Reads one value that fills `bytes`.
  ///
  /// It takes what the standard allows, and neither comments nor a name that stands twice in an object. Invalid UTF-8
  /// and halves of surrogate pairs are refused, so that whatever was read can be written again.
  package init(decoding bytes: [UInt8]) throws(JSONError) {
    var reader = JSONReader(bytes)
    self = try reader.value(depth: 0)
    reader.skipSpaces()
    guard reader.isAtEnd else { throw reader.failure("something stands behind the value") }
  }
}

private struct JSONReader {
  private let bytes: [UInt8]
  private var position = 0

  init(_ bytes: [UInt8]) { self.bytes = bytes }

  var isAtEnd: Bool { position == bytes.count }

  func failure(_ reason: String) -> JSONError { JSONError(reason: reason, offset: position) }

  private var next: UInt8? { position < bytes.count ? bytes[position] : nil }

  mutating func skipSpaces() {
    while let byte = next, byte == 32 || byte == 9 || byte == 10 || byte == 13 { position += 1 }
  }

  private mutating func consumeIfPresent(_ character: Unicode.Scalar) -> Bool {
    guard next == UInt8(ascii: character) else { return false }
    position += 1
    return true
  }

  mutating func value(depth: Int) throws(JSONError) -> JSON {
    guard depth <= JSON.depthLimit else { throw failure("values lie too deep within each other") }
    skipSpaces()
    switch next {
    case nil: throw failure("a value is missing")
    case UInt8(ascii: "{"): return try object(depth: depth)
    case UInt8(ascii: "["): return try list(depth: depth)
    case UInt8(ascii: "\""): return .text(try text())
    case UInt8(ascii: "t"): return try word("true", .flag(true))
    case UInt8(ascii: "f"): return try word("false", .flag(false))
    case UInt8(ascii: "n"): return try word("null", .null)
    default: return try number()
    }
  }

  private mutating func word(_ word: String, _ value: JSON) throws(JSONError) -> JSON {
    guard bytes[position...].starts(with: word.utf8) else { throw failure("this is no value") }
    position += word.utf8.count
    return value
  }

  private mutating func list(depth: Int) throws(JSONError) -> JSON {
    position += 1
    var elements: [JSON] = []
    skipSpaces()
    if consumeIfPresent("]") { return .list(elements) }
    while true {
      elements.append(try value(depth: depth + 1))
      skipSpaces()
      if consumeIfPresent("]") { return .list(elements) }
      guard consumeIfPresent(",") else { throw failure("a list goes on with , or ]") }
    }
  }

  private mutating func object(depth: Int) throws(JSONError) -> JSON {
    position += 1
    var members: [JSON.Member] = []
    var names: Set<String> = []
    skipSpaces()
    if consumeIfPresent("}") { return .object(members) }
    while true {
      skipSpaces()
      guard next == UInt8(ascii: "\"") else { throw failure("a member begins with its name") }
      let name = try text()
      guard names.insert(name).inserted else { throw failure("a name stands there twice") }
      skipSpaces()
      guard consumeIfPresent(":") else { throw failure("a colon is missing behind a name") }
      members.append(JSON.Member(name, try value(depth: depth + 1)))
      skipSpaces()
      if consumeIfPresent("}") { return .object(members) }
      guard consumeIfPresent(",") else { throw failure("an object goes on with , or }") }
    }
  }

  private mutating func digits() -> Int {
    let start = position
    while let byte = next, (48...57).contains(byte) { position += 1 }
    return position - start
  }

  private mutating func number() throws(JSONError) -> JSON {
    let start = position
    _ = consumeIfPresent("-")
    let startsWithZero = next == 48
    let count = digits()
    guard count > 0, !startsWithZero || count == 1 else { throw failure("this is no value") }
    if consumeIfPresent(".") {
      guard digits() > 0 else { throw failure("digits are missing behind a point") }
    }
    if consumeIfPresent("e") || consumeIfPresent("E") {
      if !consumeIfPresent("+") { _ = consumeIfPresent("-") }
      guard digits() > 0 else { throw failure("digits are missing in an exponent") }
    }
    return .number(text: String(decoding: bytes[start..<position], as: UTF8.self))
  }

  private mutating func text() throws(JSONError) -> String {
    position += 1
    var result: [UInt8] = []
    while let byte = next {
      switch byte {
      case UInt8(ascii: "\""):
        position += 1
        guard let text = String(validating: result, as: UTF8.self) else {
          throw failure("a text is not UTF-8")
        }
        return text
      case UInt8(ascii: "\\"):
        position += 1
        try escape(into: &result)
      case ..<32: throw failure("a text holds a control character")
      default:
        result.append(byte)
        position += 1
      }
    }
    throw failure("a text does not end")
  }

  private mutating func escape(into result: inout [UInt8]) throws(JSONError) {
    guard let byte = next else { throw failure("a text does not end") }
    position += 1
    switch byte {
    case UInt8(ascii: "\""), UInt8(ascii: "\\"), UInt8(ascii: "/"): result.append(byte)
    case UInt8(ascii: "b"): result.append(8)
    case UInt8(ascii: "f"): result.append(12)
    case UInt8(ascii: "n"): result.append(10)
    case UInt8(ascii: "r"): result.append(13)
    case UInt8(ascii: "t"): result.append(9)
    case UInt8(ascii: "u"): result += String(Character(try scalar())).utf8
    default: throw failure("an escape is unknown")
    }
  }

  /// Takes what follows `\u`: four digits, or two times four for a character beyond the first 65 536.
  private mutating func scalar() throws(JSONError) -> Unicode.Scalar {
    let first = UInt32(try codeUnit())
    if let scalar = Unicode.Scalar(first) { return scalar }
    guard first < 0xDC00, consumeIfPresent("\\"), consumeIfPresent("u") else {
      throw failure("half a character")
    }
    let second = UInt32(try codeUnit())
    guard (0xDC00...0xDFFF).contains(second),
      let scalar = Unicode.Scalar(0x10000 + (first - 0xD800) << 10 + (second - 0xDC00))
    else { throw failure("half a character") }
    return scalar
  }

  private mutating func codeUnit() throws(JSONError) -> UInt16 {
    var unit: UInt16 = 0
    for _ in 0..<4 {
      guard let digit = next.flatMap(UInt8.init(hexadecimalDigit:)) else {
        throw failure("four hexadecimal digits belong to \\u")
      }
      unit = unit << 4 | UInt16(digit)
      position += 1
    }
    return unit
  }
}

extension UInt8 {
  /// The value of a hexadecimal digit.
  package init?(hexadecimalDigit digit: UInt8) {
    switch digit {
    case 48...57: self = digit - 48
    case 65...70: self = digit - 55
    case 97...102: self = digit - 87
    default: return nil
    }
  }
}
