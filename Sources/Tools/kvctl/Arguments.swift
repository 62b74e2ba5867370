/// A mistake in what the user typed: exit code 2, and one line that says what to do.
struct UsageError: Error {
  let message: String
  let hint: String?

  init(_ message: String, hint: String? = nil) {
    self.message = message
    self.hint = hint
  }
}

/// The words of the command line, taken one after another, to the byte.
///
/// Options may stand anywhere before `--`; they are taken first, and what is left are the command and its words. What begins with
/// `-` and a digit is a word, so that a number may be negative, and so is a lone `-`.
struct Arguments {
  private var words: [[UInt8]] = []
  /// What stands behind `--`.
  private var tail: [[UInt8]]?
  private var options: [(name: String, value: [UInt8]?)] = []

  /// Options that are followed by a value.
  static let withValue: Set<String> = [
    "at", "cluster", "endpoints", "from", "if-revision", "if-value", "if-version", "lease", "limit",
    "lock", "max-age", "output", "permits", "rate", "timeout", "tls-authority",
    "tls-certificate", "tls-key", "to", "token", "ttl", "wait",
    "expires", "label", "token-file",
  ]

  /// Options that have one letter, too.
  static let letters: [UInt8: String] = [
    UInt8(ascii: "c"): "cluster", UInt8(ascii: "h"): "help", UInt8(ascii: "n"): "limit",
    UInt8(ascii: "o"): "output", UInt8(ascii: "r"): "prefix", UInt8(ascii: "y"): "yes",
  ]

  init(_ arguments: [[UInt8]]) throws(UsageError) {
    var rest = arguments[...]
    while let word = rest.popFirst() {
      if word == Array("--".utf8) {
        tail = Array(rest)
        return
      }
      if word.starts(with: "--".utf8) {
        try takeLong(word, &rest)
      } else if word.count > 1, word[0] == UInt8(ascii: "-"), !(48...57).contains(word[1]) {
        try takeLetters(word, &rest)
      } else {
        words.append(word)
      }
    }
  }

  private mutating func takeLong(
    _ word: [UInt8],
    _ rest: inout ArraySlice<[UInt8]>
  ) throws(UsageError) {
    let end = word.firstIndex(of: UInt8(ascii: "=")) ?? word.count
    let name = String(decoding: word[2..<end], as: UTF8.self)
    if end < word.count {
      options.append((name, Array(word[(end + 1)...])))
    } else if Self.withValue.contains(name) {
      guard let value = rest.popFirst() else { throw UsageError("--\(name) needs a value") }
      options.append((name, value))
    } else {
      options.append((name, nil))
    }
  }

  /// Takes `-r`, `-n 5`, `-n5` or `-ry`.
  private mutating func takeLetters(
    _ word: [UInt8],
    _ rest: inout ArraySlice<[UInt8]>
  ) throws(UsageError) {
    for (place, letter) in word.enumerated().dropFirst() {
      guard let name = Self.letters[letter] else {
        let text = String(decoding: word, as: UTF8.self)
        throw UsageError(
          "there is no option \(text); a key or value that begins with - stands behind --",
          hint: "kvctl help"
        )
      }
      guard Self.withValue.contains(name) else {
        options.append((name, nil))
        continue
      }
      if place + 1 < word.count {
        options.append((name, Array(word[(place + 1)...])))
      } else if let value = rest.popFirst() {
        options.append((name, value))
      } else {
        throw UsageError("-\(String(UnicodeScalar(letter))) needs a value")
      }
      return
    }
  }

  // MARK: Words

  /// Takes the next word, which the help calls `name`, as its bytes.
  mutating func nextBytes(_ name: String, of command: String) throws(UsageError) -> [UInt8] {
    guard let word = nextIfAny() else {
      throw UsageError("\(command) needs \(name)", hint: "kvctl help \(command)")
    }
    return word
  }

  /// Takes the next word as text.
  mutating func next(_ name: String, of command: String) throws(UsageError) -> String {
    try Self.text(try nextBytes(name, of: command), name)
  }

  mutating func nextIfAny() -> [UInt8]? {
    if !words.isEmpty { return words.removeFirst() }
    guard tail?.isEmpty == false else { return nil }
    return tail?.removeFirst()
  }

  /// Whether a word is left.
  var hasWord: Bool { !words.isEmpty || tail?.isEmpty == false }

  /// Takes what stands behind `--`: a command line of its own; nil without a `--`.
  mutating func takeCommand() -> [[UInt8]]? {
    defer { tail = nil }
    return tail
  }

  /// Takes the next word as a number.
  mutating func nextNumber(_ name: String, of command: String) throws(UsageError) -> UInt64 {
    let text = try next(name, of: command)
    guard let number = Self.number(text) else {
      throw UsageError("\(name) is a number, not '\(text)'", hint: "kvctl help \(command)")
    }
    return number
  }

  private static func text(_ bytes: [UInt8], _ name: String) throws(UsageError) -> String {
    guard let text = String(validating: bytes, as: UTF8.self) else {
      throw UsageError("\(name) is no UTF-8: '\(Output.field(bytes))'")
    }
    return text
  }

  /// A number as it is printed: `84,120,331`.
  static func number(_ text: String) -> UInt64? { UInt64(text.filter { $0 != "," }) }

  // MARK: Options

  /// Whether an option was given.
  func has(_ name: String) -> Bool { options.contains { $0.name == name } }

  /// Options of those names as they could be typed.
  func given(_ names: [String]) -> [[UInt8]] {
    options.filter { names.contains($0.name) }
      .map { Array("--\($0.name)=".utf8) + ($0.value ?? []) }
  }

  /// Takes an option that is a number.
  mutating func number(of name: String) throws(UsageError) -> UInt64? {
    guard let text = try value(of: name) else { return nil }
    guard let number = Self.number(text) else {
      throw UsageError("--\(name) takes a number, not '\(text)'")
    }
    return number
  }

  /// Takes an option with a value, as its bytes.
  mutating func bytes(of name: String) throws(UsageError) -> [UInt8]? {
    guard let place = options.lastIndex(where: { $0.name == name }) else { return nil }
    guard let value = options[place].value else { throw UsageError("--\(name) needs a value") }
    options.removeAll { $0.name == name }
    return value
  }

  /// Takes an option with a value that is text.
  mutating func value(of name: String) throws(UsageError) -> String? {
    guard let value = try bytes(of: name) else { return nil }
    return try Self.text(value, "--\(name)")
  }

  /// Takes an option without a value.
  mutating func flag(_ name: String) throws(UsageError) -> Bool {
    guard let place = options.lastIndex(where: { $0.name == name }) else { return false }
    guard options[place].value == nil else { throw UsageError("--\(name) takes no value") }
    options.removeAll { $0.name == name }
    return true
  }

  /// Takes a time, such as 2, 0.5s, 300ms or 5min.
  mutating func time(
    of name: String,
    orZero: Bool = false
  ) throws(UsageError) -> Duration? {
    guard let text = try value(of: name) else { return nil }
    if orZero, Self.nanoseconds(text) == 0 { return .zero }
    return try Self.time(text, "--\(name)")
  }

  /// A time as somebody typed it: seconds, or with the units that kvctl prints.
  static func time(_ text: String, _ name: String) throws(UsageError) -> Duration {
    guard let nanoseconds = nanoseconds(text), nanoseconds > 0, nanoseconds <= 31_622_400e9 else {
      throw UsageError("\(name) takes a time, such as 1.5s, 300ms or 5min, not '\(text)'")
    }
    return .milliseconds(Int64((nanoseconds / 1e6).rounded(.up)))
  }

  private static func nanoseconds(_ text: String) -> Double? {
    let digits = text.prefix { $0.isNumber || $0 == "." }
    let unit = text.dropFirst(digits.count).drop { $0 == " " }
    let units: [Substring: Double] = [
      "": 1, "ms": 0.001, "s": 1, "m": 60, "min": 60, "h": 3600, "d": 86_400,
    ]
    guard let factor = units[unit], let number = Double(digits) else { return nil }
    return number * factor * 1e9
  }

  /// Refuses what nobody took.
  func finish(_ command: String) throws(UsageError) {
    if let option = options.first {
      throw UsageError("\(command) knows no option --\(option.name)", hint: "kvctl help \(command)")
    }
    if let word = words.first ?? tail?.first {
      throw UsageError(
        "\(command) does not know what to do with '\(Output.field(word))'; quote what has spaces",
        hint: "kvctl help \(command)"
      )
    }
  }
}
