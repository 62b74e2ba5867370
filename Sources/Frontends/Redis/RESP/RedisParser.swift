import RoostBase

/// A command with its arguments, as the client has sent it.
struct RedisCommand: Hashable, Sendable {
  let words: [[UInt8]]
  /// The first word in capital letters.
  let name: String
  /// What it takes in memory.
  let byteCount: Int

  init(_ words: [[UInt8]]) {
    self.words = words
    name = String(decoding: (words.first ?? []).uppercased, as: UTF8.self)
    byteCount = words.reduce(0) { $0 + $1.count + 32 }
  }

  subscript(place: Int) -> [UInt8] { words[place] }
  var count: Int { words.count }

  /// A word as Redis compares names and options.
  func keyword(_ place: Int) -> String { String(decoding: words[place].uppercased, as: UTF8.self) }

  func integer(_ place: Int) throws(CommandInterruption) -> Int64 {
    guard let number = Int64(redis: words[place]) else { throw .failure(.notAnInteger) }
    return number
  }
}

extension [UInt8] {
  var uppercased: [UInt8] { map { (97...122).contains($0) ? $0 - 32 : $0 } }
}

extension Int64 {
  /// A number as Redis reads one: an optional minus and digits without leading zeros.
  init?(redis text: [UInt8]) {
    guard (1...20).contains(text.count), let number = Int64(String(decoding: text, as: UTF8.self)),
      String(number).utf8.elementsEqual(text)
    else { return nil }
    self = number
  }
}

/// Finds whole commands at the front of what a client has sent: arrays of strings, or lines that people type.
struct RedisParser: Sendable {
  /// Longer than the longest value, so that one that is a little too long gets an answer of its own.
  static let wordByteLimit = 4 << 20
  static let lineLimit = 64 << 10

  /// How many bytes must be there before another look is worth it.
  private var neededByteCount = 0

  /// Takes the next command from `place` on; nil while a part is missing.
  ///
  /// An empty line and an empty array are commands without words: the caller passes over them.
  mutating func next(
    in input: borrowing Span<UInt8>,
    from place: inout Int
  ) throws(RedisError) -> RedisCommand? {
    guard input.count - place >= max(neededByteCount, 1) else { return nil }
    neededByteCount = 0
    var end = place
    let words =
      input[place] == UInt8(ascii: "*")
      ? try array(in: input, from: &end) : try line(in: input, from: &end)
    guard let words else {
      guard input.count - place <= RedisLimits.commandByteCount else {
        throw Self.protocolError("a command may have 8 MiB")
      }
      neededByteCount = max(end - place, 0)
      return nil
    }
    place = end
    return RedisCommand(words)
  }

  private static func protocolError(_ text: String) -> RedisError {
    RedisError("ERR Protocol error: \(text)")
  }

  /// Takes an array of strings; if it is not complete, `place` says up to where it goes at least.
  private func array(
    in input: borrowing Span<UInt8>,
    from place: inout Int
  ) throws(RedisError) -> [[UInt8]]? {
    let start = place
    guard let count = try number(in: input, from: &place, "invalid multibulk length") else {
      return nil
    }
    guard count <= RedisLimits.maxArgumentsPerCommand else {
      throw Self.protocolError("invalid multibulk length")
    }
    var words: [[UInt8]] = []
    for _ in 0..<max(count, 0) {
      guard place < input.count else { return nil }
      guard input[place] == UInt8(ascii: "$") else {
        let found = Character(UnicodeScalar(input[place]))
        throw Self.protocolError("expected '$', got '\(found)'")
      }
      guard let length = try number(in: input, from: &place, "invalid bulk length") else {
        return nil
      }
      guard (0...Self.wordByteLimit).contains(length),
        place + length - start <= RedisLimits.commandByteCount
      else {
        throw Self.protocolError("invalid bulk length")
      }
      let end = place + length
      guard input.count >= end + 2 else {
        place = end + 2
        return nil
      }
      words.append(input.extracting(place..<end).copied())
      place = end + 2
    }
    return words
  }

  /// Takes the number behind a mark and the end of its line.
  private func number(
    in input: borrowing Span<UInt8>,
    from place: inout Int,
    _ complaint: String
  ) throws(RedisError) -> Int? {
    var digits: [UInt8] = []
    var end = place + 1
    while end < input.count, input[end] != 13 {
      digits.append(input[end])
      end += 1
      guard digits.count <= 20 else { throw Self.protocolError(complaint) }
    }
    guard end + 1 < input.count else { return nil }
    guard let number = Int64(redis: digits), input[end + 1] == 10 else {
      throw Self.protocolError(complaint)
    }
    place = end + 2
    return Int(number)
  }

  /// Takes a line of words, which may stand in quotes.
  private func line(
    in input: borrowing Span<UInt8>,
    from place: inout Int
  ) throws(RedisError) -> [[UInt8]]? {
    var end = place
    while end < input.count, input[end] != 10 { end += 1 }
    guard end - place <= Self.lineLimit else {
      throw Self.protocolError("too big inline request")
    }
    guard end < input.count else { return nil }
    var text = input.extracting(place..<end).copied()
    if text.last == 13 { text.removeLast() }
    place = end + 1
    guard let words = InlineCommandTokenizer.split(text) else {
      throw Self.protocolError("unbalanced quotes in request")
    }
    // A page in a browser can make it send lines of its choice behind the head of a request to any port.
    if words.first?.last == UInt8(ascii: ":") || words.last?.starts(with: "HTTP/".utf8) == true {
      throw RedisError("ERR this is HTTP, and not a request that is served here")
    }
    return words
  }
}

/// Words as people type them.
enum InlineCommandTokenizer {
  /// The words of a line; nil if a quote is not closed, or something follows it at once.
  static func split(_ text: [UInt8]) -> [[UInt8]]? {
    var rest = text[...]
    var words: [[UInt8]] = []
    while true {
      rest = rest.drop { isSpace($0) }
      guard let first = rest.first else { return words }
      if first == UInt8(ascii: "\"") || first == UInt8(ascii: "'") {
        rest.removeFirst()
        guard let word = quoted(by: first, &rest), rest.first.map({ isSpace($0) }) ?? true else {
          return nil
        }
        words.append(word)
      } else {
        let word = rest.prefix { !isSpace($0) }
        rest = rest.dropFirst(word.count)
        words.append(Array(word))
      }
    }
  }

  private static func isSpace(_ byte: UInt8) -> Bool { byte == 32 || (9...13).contains(byte) }

  private static func quoted(by quote: UInt8, _ rest: inout ArraySlice<UInt8>) -> [UInt8]? {
    var word: [UInt8] = []
    while let byte = rest.popFirst() {
      if byte == quote { return word }
      guard byte == UInt8(ascii: "\\"), let next = rest.popFirst() else {
        word.append(byte)
        continue
      }
      guard quote == UInt8(ascii: "\"") else {
        word += next == quote ? [quote] : [byte, next]
        continue
      }
      switch next {
      case UInt8(ascii: "n"): word.append(10)
      case UInt8(ascii: "r"): word.append(13)
      case UInt8(ascii: "t"): word.append(9)
      case UInt8(ascii: "b"): word.append(8)
      case UInt8(ascii: "a"): word.append(7)
      case UInt8(ascii: "x"):
        let digits = rest.prefix(2)
        guard digits.count == 2,
          let value = UInt8(String(decoding: digits, as: UTF8.self), radix: 16)
        else {
          word.append(next)
          continue
        }
        rest = rest.dropFirst(2)
        word.append(value)
      default: word.append(next)
      }
    }
    return nil
  }
}
