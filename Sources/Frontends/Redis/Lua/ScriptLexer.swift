/// A lexer for Lua source code.
struct ScriptLexer {
  enum Token: Hashable, Sendable {
    case name(String)
    case symbol(LuaSymbol)
    case number(Double)
    case string([UInt8])
    case end
  }

  private let source: [UInt8]
  private var position = 0
  private(set) var line = 1

  init(_ source: [UInt8]) { self.source = source }

  private func peek(_ offset: Int = 0) -> UInt8? {
    position + offset < source.count ? source[position + offset] : nil
  }

  private func syntaxError(_ reason: String) -> ScriptError { ScriptError(reason, line: line) }

  mutating func next() throws(ScriptError) -> Token {
    try skipWhitespaceAndComments()
    guard let first = peek() else { return .end }
    switch first {
    case 48...57: return try scanNumber()
    case UInt8(ascii: ".") where peek(1).map { (48...57).contains($0) } ?? false:
      return try scanNumber()
    case 65...90, 97...122, 95:
      let word = source[position...].prefix { Self.isIdentifierByte($0) }
      position += word.count
      let keyword = LuaSymbol.byFirstByte[Int(first)].first { $0.spelling.elementsEqual(word) }
      return keyword.map { .symbol($0.symbol) } ?? .name(String(decoding: word, as: UTF8.self))
    case UInt8(ascii: "\""), UInt8(ascii: "'"): return .string(try scanString(delimiter: first))
    default:
      if let string = try scanLongString() { return .string(string) }
      let candidates = LuaSymbol.byFirstByte[Int(first)]
      guard let match = candidates.first(where: { source[position...].starts(with: $0.spelling) })
      else {
        throw syntaxError("unexpected symbol near '\(Character(UnicodeScalar(first)))'")
      }
      position += match.spelling.count
      return .symbol(match.symbol)
    }
  }

  private static func isIdentifierByte(_ byte: UInt8) -> Bool {
    (48...57).contains(byte) || (65...90).contains(byte) || (97...122).contains(byte) || byte == 95
  }

  private mutating func skipWhitespaceAndComments() throws(ScriptError) {
    while let next = peek() {
      if next == UInt8(ascii: "-"), peek(1) == UInt8(ascii: "-") {
        position += 2
        if try scanLongString() == nil {
          while let commentByte = peek(), commentByte != 10 { position += 1 }
        }
      } else if next == 32 || (9...13).contains(next) {
        if next == 10 { line += 1 }
        position += 1
      } else {
        return
      }
    }
  }

  private mutating func scanNumber() throws(ScriptError) -> Token {
    var digits = source[position...].prefix { Self.isIdentifierByte($0) || $0 == UInt8(ascii: ".") }
    // Include a signed exponent, as in `1e-5`.
    if let last = digits.last, last == 101 || last == 69, !digits.starts(with: "0x".utf8),
      let sign = peek(digits.count), sign == UInt8(ascii: "-") || sign == UInt8(ascii: "+")
    {
      let exponentDigits = source[(digits.endIndex + 1)...].prefix { (48...57).contains($0) }
      digits = source[position..<exponentDigits.endIndex]
    }
    guard let number = LuaValue.number(parsing: Array(digits)) else {
      throw syntaxError("malformed number near '\(String(decoding: digits, as: UTF8.self))'")
    }
    position += digits.count
    return .number(number)
  }

  private mutating func scanString(delimiter quote: UInt8) throws(ScriptError) -> [UInt8] {
    var result: [UInt8] = []
    position += 1
    while let next = peek() {
      position += 1
      switch next {
      case quote: return result
      case 10: throw syntaxError("unfinished string")
      case UInt8(ascii: "\\"): result.append(try scanEscapeSequence())
      default: result.append(next)
      }
    }
    throw syntaxError("unfinished string")
  }

  private mutating func scanEscapeSequence() throws(ScriptError) -> UInt8 {
    guard let next = peek() else { throw syntaxError("unfinished string") }
    if (48...57).contains(next) {
      let digits = source[position...].prefix(3).prefix { (48...57).contains($0) }
      position += digits.count
      guard let value = UInt8(exactly: digits.reduce(0) { 10 * $0 + Int($1) - 48 }) else {
        throw syntaxError("escape sequence too large")
      }
      return value
    }
    position += 1
    if next == 10 { line += 1 }
    return switch Unicode.Scalar(next) {
    case "a": 7
    case "b": 8
    case "t": 9
    case "n": 10
    case "v": 11
    case "f": 12
    case "r": 13
    default: next
    }
  }

  /// Scans a long string such as `[[...]]` or `[==[...]==]`, or returns `nil` if none starts here.
  private mutating func scanLongString() throws(ScriptError) -> [UInt8]? {
    guard peek() == UInt8(ascii: "[") else { return nil }
    let level = source[(position + 1)...].prefix { $0 == UInt8(ascii: "=") }
    guard peek(level.count + 1) == UInt8(ascii: "[") else { return nil }
    let terminator = [UInt8(ascii: "]")] + level + [UInt8(ascii: "]")]
    var start = position + terminator.count
    if start < source.count, source[start] == 10 {
      start += 1
      line += 1
    }
    var index = start
    while index < source.count {
      if source[index] == UInt8(ascii: "]"), source[index...].starts(with: terminator) {
        position = index + terminator.count
        return Array(source[start..<index])
      }
      if source[index] == 10 { line += 1 }
      index += 1
    }
    throw syntaxError("unfinished long string")
  }
}
