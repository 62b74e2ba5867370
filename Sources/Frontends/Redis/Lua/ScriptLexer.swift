/// The words of a script.
struct ScriptLexer {
  enum Token: Hashable, Sendable {
    case name(String)
    /// A reserved word or a sign.
    case mark(String)
    case number(Double)
    case text([UInt8])
    case end
  }

  private static let reserved: Set<String> = [
    "and", "break", "do", "else", "elseif", "end", "false", "for", "function", "if", "in",
    "local", "nil", "not", "or", "repeat", "return", "then", "true", "until", "while",
  ]
  /// Longer signs come first.
  private static let symbols = [
    "...", "..", "==", "~=", "<=", ">=", "+", "-", "*", "/", "%", "^", "#", "<", ">", "=", "(",
    ")", "{", "}", "[", "]", ";", ":", ",", ".",
  ].map { Array($0.utf8) }

  private let text: [UInt8]
  private var position = 0
  private(set) var line = 1

  init(_ text: [UInt8]) { self.text = text }

  private func byte(_ offset: Int = 0) -> UInt8? {
    position + offset < text.count ? text[position + offset] : nil
  }

  private func failure(_ reason: String) -> ScriptError { ScriptError(reason, line: line) }

  mutating func next() throws(ScriptError) -> Token {
    try skipSpace()
    guard let first = byte() else { return .end }
    switch first {
    case 48...57: return try number()
    case UInt8(ascii: ".") where byte(1).map { (48...57).contains($0) } ?? false:
      return try number()
    case 65...90, 97...122, 95:
      let word = String(decoding: text[position...].prefix { Self.isWord($0) }, as: UTF8.self)
      position += word.utf8.count
      return Self.reserved.contains(word) ? .mark(word) : .name(word)
    case UInt8(ascii: "\""), UInt8(ascii: "'"): return .text(try quoted(by: first))
    default:
      if let long = try longText() { return .text(long) }
      guard let sign = Self.symbols.first(where: { text[position...].starts(with: $0) }) else {
        throw failure("unexpected symbol near '\(Character(UnicodeScalar(first)))'")
      }
      position += sign.count
      return .mark(String(decoding: sign, as: UTF8.self))
    }
  }

  private static func isWord(_ byte: UInt8) -> Bool {
    (48...57).contains(byte) || (65...90).contains(byte) || (97...122).contains(byte) || byte == 95
  }

  private mutating func skipSpace() throws(ScriptError) {
    while let next = byte() {
      if next == UInt8(ascii: "-"), byte(1) == UInt8(ascii: "-") {
        position += 2
        if try longText() == nil { while let other = byte(), other != 10 { position += 1 } }
      } else if next == 32 || (9...13).contains(next) {
        if next == 10 { line += 1 }
        position += 1
      } else {
        return
      }
    }
  }

  private mutating func number() throws(ScriptError) -> Token {
    var digits = text[position...].prefix { Self.isWord($0) || $0 == UInt8(ascii: ".") }
    // The sign of an exponent belongs to the number.
    if let last = digits.last, last == 101 || last == 69, !digits.starts(with: "0x".utf8),
      let sign = byte(digits.count), sign == UInt8(ascii: "-") || sign == UInt8(ascii: "+")
    {
      let more = text[(digits.endIndex + 1)...].prefix { (48...57).contains($0) }
      digits = text[position..<more.endIndex]
    }
    guard let number = LuaValue.number(parsing: Array(digits)) else {
      throw failure("malformed number near '\(String(decoding: digits, as: UTF8.self))'")
    }
    position += digits.count
    return .number(number)
  }

  private mutating func quoted(by quote: UInt8) throws(ScriptError) -> [UInt8] {
    var result: [UInt8] = []
    position += 1
    while let next = byte() {
      position += 1
      switch next {
      case quote: return result
      case 10: throw failure("unfinished string")
      case UInt8(ascii: "\\"): result.append(try escaped())
      default: result.append(next)
      }
    }
    throw failure("unfinished string")
  }

  private mutating func escaped() throws(ScriptError) -> UInt8 {
    guard let next = byte() else { throw failure("unfinished string") }
    if (48...57).contains(next) {
      let digits = text[position...].prefix(3).prefix { (48...57).contains($0) }
      position += digits.count
      guard let value = UInt8(String(decoding: digits, as: UTF8.self)) else {
        throw failure("escape sequence too large")
      }
      return value
    }
    position += 1
    let known: [UInt8: UInt8] = [97: 7, 98: 8, 102: 12, 110: 10, 114: 13, 116: 9, 118: 11]
    if next == 10 { line += 1 }
    return known[next] ?? next
  }

  /// A text between `[[` and `]]`, which may have as many `=` between them; nil if none begins here.
  private mutating func longText() throws(ScriptError) -> [UInt8]? {
    guard byte() == UInt8(ascii: "[") else { return nil }
    let level = text[(position + 1)...].prefix { $0 == UInt8(ascii: "=") }
    guard byte(level.count + 1) == UInt8(ascii: "[") else { return nil }
    let end = [UInt8(ascii: "]")] + level + [UInt8(ascii: "]")]
    var start = position + end.count
    if start < text.count, text[start] == 10 {
      start += 1
      line += 1
    }
    var at = start
    while at < text.count {
      if text[at] == UInt8(ascii: "]"), text[at...].starts(with: end) {
        position = at + end.count
        return Array(text[start..<at])
      }
      if text[at] == 10 { line += 1 }
      at += 1
    }
    throw failure("unfinished long string")
  }
}
