import RoostBase

/// A command received from a client, whose first argument is the command name.
struct RedisCommand: Hashable, Sendable {
  let arguments: [[UInt8]]
  /// The command name, in uppercase.
  let name: String
  /// The approximate memory footprint.
  let byteCount: Int

  init(_ arguments: [[UInt8]]) {
    self.arguments = arguments
    name = String(decoding: (arguments.first ?? []).uppercased, as: UTF8.self)
    byteCount = arguments.reduce(0) { $0 + $1.count + 32 }
  }

  subscript(index: Int) -> [UInt8] { arguments[index] }
  var count: Int { arguments.count }

  /// Returns the argument at `index` in uppercase, for case-insensitive comparison.
  func keyword(_ index: Int) -> String {
    String(decoding: arguments[index].uppercased, as: UTF8.self)
  }

  func integer(_ index: Int) throws(CommandInterruption) -> Int64 {
    guard let number = Int64(redis: arguments[index]) else { throw .failure(.notAnInteger) }
    return number
  }
}

extension [UInt8] {
  var uppercased: [UInt8] { map { (97...122).contains($0) ? $0 - 32 : $0 } }
}

extension Int64 {
  /// Parses an integer in the strict Redis format: an optional minus sign and no leading zeros.
  init?(redis text: [UInt8]) {
    guard (1...20).contains(text.count), let number = Int64(String(decoding: text, as: UTF8.self)),
      String(number).utf8.elementsEqual(text)
    else { return nil }
    self = number
  }
}

/// An incremental parser for RESP arrays and inline commands.
struct RedisParser: Sendable {
  /// The maximum size of a bulk string.
  ///
  /// This exceeds the value size limit so that a slightly oversized value fails only its command
  /// instead of closing the connection.
  static let maxBulkStringBytes = 4 << 20
  static let maxInlineCommandBytes = 64 << 10

  /// The minimum number of buffered bytes needed before parsing can make progress.
  private var neededByteCount = 0

  /// Parses the command at `offset` and advances past it, or returns `nil` if it is incomplete.
  ///
  /// An empty line or array yields a command with no arguments, which the caller must skip.
  mutating func next(
    in input: borrowing Span<UInt8>,
    from offset: inout Int
  ) throws(RedisError) -> RedisCommand? {
    guard input.count - offset >= max(neededByteCount, 1) else { return nil }
    neededByteCount = 0
    var end = offset
    let arguments =
      input[offset] == UInt8(ascii: "*")
      ? try parseArray(in: input, from: &end) : try parseInlineCommand(in: input, from: &end)
    guard let arguments else {
      guard input.count - offset <= RedisLimits.maxCommandBytes else {
        throw Self.protocolError("command exceeds \(RedisLimits.maxCommandBytes >> 20) MiB")
      }
      neededByteCount = max(end - offset, 0)
      return nil
    }
    offset = end
    return RedisCommand(arguments)
  }

  private static func protocolError(_ message: String) -> RedisError {
    RedisError("ERR Protocol error: \(message)")
  }

  /// Parses an array of bulk strings.
  ///
  /// If the array is incomplete, returns `nil` and sets `offset` to a position that the input must
  /// reach before the array can be complete.
  private func parseArray(
    in input: borrowing Span<UInt8>,
    from offset: inout Int
  ) throws(RedisError) -> [[UInt8]]? {
    let start = offset
    guard let count = try parseLength(in: input, from: &offset, "invalid multibulk length") else {
      return nil
    }
    guard count <= RedisLimits.maxArgumentsPerCommand else {
      throw Self.protocolError("invalid multibulk length")
    }
    var arguments: [[UInt8]] = []
    for _ in 0..<max(count, 0) {
      guard offset < input.count else { return nil }
      guard input[offset] == UInt8(ascii: "$") else {
        let typeByte = Character(UnicodeScalar(input[offset]))
        throw Self.protocolError("expected '$', got '\(typeByte)'")
      }
      guard let length = try parseLength(in: input, from: &offset, "invalid bulk length") else {
        return nil
      }
      guard (0...Self.maxBulkStringBytes).contains(length),
        offset + length - start <= RedisLimits.maxCommandBytes
      else {
        throw Self.protocolError("invalid bulk length")
      }
      let end = offset + length
      guard input.count >= end + 2 else {
        offset = end + 2
        return nil
      }
      arguments.append(input.extracting(offset..<end).copied())
      offset = end + 2
    }
    return arguments
  }

  /// Parses a length header, which consists of a type byte, an integer, and CRLF.
  private func parseLength(
    in input: borrowing Span<UInt8>,
    from offset: inout Int,
    _ errorMessage: String
  ) throws(RedisError) -> Int? {
    var digits: [UInt8] = []
    var end = offset + 1
    while end < input.count, input[end] != 13 {
      digits.append(input[end])
      end += 1
      guard digits.count <= 20 else { throw Self.protocolError(errorMessage) }
    }
    guard end + 1 < input.count else { return nil }
    guard let number = Int64(redis: digits), input[end + 1] == 10 else {
      throw Self.protocolError(errorMessage)
    }
    offset = end + 2
    return Int(number)
  }

  /// Parses an inline command, whose arguments may be quoted.
  private func parseInlineCommand(
    in input: borrowing Span<UInt8>,
    from offset: inout Int
  ) throws(RedisError) -> [[UInt8]]? {
    var end = offset
    while end < input.count, input[end] != 10 { end += 1 }
    guard end - offset <= Self.maxInlineCommandBytes else {
      throw Self.protocolError("too big inline request")
    }
    guard end < input.count else { return nil }
    var text = input.extracting(offset..<end).copied()
    if text.last == 13 { text.removeLast() }
    offset = end + 1
    guard let arguments = InlineCommandTokenizer.split(text) else {
      throw Self.protocolError("unbalanced quotes in request")
    }
    // Prevent cross-protocol attacks: a web page can make a browser send an HTTP request to any
    // port, with Redis commands in the body.
    if arguments.first?.last == UInt8(ascii: ":")
      || arguments.last?.starts(with: "HTTP/".utf8) == true
    {
      throw RedisError("ERR unsupported HTTP request")
    }
    return arguments
  }
}

/// A tokenizer for inline commands, such as those typed into telnet.
enum InlineCommandTokenizer {
  /// Splits a line into arguments.
  ///
  /// Returns `nil` if a quote is unterminated or a closing quote is followed by non-whitespace.
  static func split(_ text: [UInt8]) -> [[UInt8]]? {
    var remaining = text[...]
    var arguments: [[UInt8]] = []
    while true {
      remaining = remaining.drop { isSpace($0) }
      guard let first = remaining.first else { return arguments }
      if first == UInt8(ascii: "\"") || first == UInt8(ascii: "'") {
        remaining.removeFirst()
        guard let argument = parseQuotedString(delimiter: first, &remaining),
          remaining.first.map({ isSpace($0) }) ?? true
        else {
          return nil
        }
        arguments.append(argument)
      } else {
        let argument = remaining.prefix { !isSpace($0) }
        remaining = remaining.dropFirst(argument.count)
        arguments.append(Array(argument))
      }
    }
  }

  private static func isSpace(_ byte: UInt8) -> Bool { byte == 32 || (9...13).contains(byte) }

  private static func parseQuotedString(
    delimiter quote: UInt8,
    _ remaining: inout ArraySlice<UInt8>
  ) -> [UInt8]? {
    var argument: [UInt8] = []
    while let byte = remaining.popFirst() {
      if byte == quote { return argument }
      guard byte == UInt8(ascii: "\\"), let next = remaining.popFirst() else {
        argument.append(byte)
        continue
      }
      guard quote == UInt8(ascii: "\"") else {
        argument += next == quote ? [quote] : [byte, next]
        continue
      }
      switch next {
      case UInt8(ascii: "n"): argument.append(10)
      case UInt8(ascii: "r"): argument.append(13)
      case UInt8(ascii: "t"): argument.append(9)
      case UInt8(ascii: "b"): argument.append(8)
      case UInt8(ascii: "a"): argument.append(7)
      case UInt8(ascii: "x"):
        let digits = remaining.prefix(2)
        guard digits.count == 2,
          let value = UInt8(String(decoding: digits, as: UTF8.self), radix: 16)
        else {
          argument.append(next)
          continue
        }
        remaining = remaining.dropFirst(2)
        argument.append(value)
      default: argument.append(next)
      }
    }
    return nil
  }
}
