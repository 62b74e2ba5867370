import RoostBase

/// An incremental parser for RESP arrays and inline commands.
///
/// The parser consumes each argument as soon as it is complete, so it never parses one twice. It
/// always leaves at least one byte of a partial command unconsumed, so that the server applies its
/// frame timeout.
struct RedisParser: Sendable {
  enum Output: Sendable {
    case command(RedisCommand)
    /// The start of a command that only an authenticated client may send, and the error for any
    /// other client.
    case largeCommand(RedisError)

    var byteCount: Int { if case .command(let command) = self { command.byteCount } else { 0 } }
  }

  /// The maximum size of a bulk string.
  ///
  /// This exceeds the value size limit so that a slightly oversized value fails only its command
  /// instead of closing the connection.
  static let maxBulkStringBytes = 4 << 20
  static let maxInlineCommandBytes = 64 << 10

  /// The completed arguments of the current array.
  private var arguments: [[UInt8]] = []
  private var argumentByteCount = 0
  /// The number of arguments that the current array still needs, or 0 between commands.
  private var missingArgumentCount = 0
  /// The length of the prefix of an inline command that is known to contain no line feed.
  private var scannedByteCount = 0
  /// Whether the first byte of the next input has already been parsed.
  private var didHoldBackByte = false

  /// The memory used by a partial command, which is nonzero once its header has been consumed.
  var heldByteCount: Int {
    guard missingArgumentCount > 0 else { return 0 }
    return argumentByteCount + (arguments.count + 1) * RedisCommand.argumentOverhead
  }

  /// Parses from `offset` to the end of the next command, skipping empty lines and arrays.
  ///
  /// Returns `nil` if the input ends or the budget is exhausted first.
  mutating func next(
    in input: borrowing Span<UInt8>,
    from offset: inout Int,
    isAuthenticated: Bool,
    _ budget: inout WorkBudget
  ) throws(RedisError) -> Output? {
    guard offset < input.count else { return nil }
    if didHoldBackByte { offset += 1 }
    defer {
      didHoldBackByte = missingArgumentCount > 0 && offset == input.count
      if didHoldBackByte { offset -= 1 }
    }
    while offset < input.count, !budget.isExhausted {
      let start = offset
      let output =
        if missingArgumentCount > 0 {
          try parseArgument(in: input, from: &offset, isAuthenticated)
        } else if input[offset] == UInt8(ascii: "*") {
          try parseArrayHeader(in: input, from: &offset, isAuthenticated)
        } else {
          try parseInlineCommand(in: input, from: &offset, isAuthenticated, &budget)
        }
      budget.charge(keys: 1)
      budget.charge(bytes: offset - start)
      if output != nil || offset == start { return output }
    }
    return nil
  }

  private static func protocolError(_ message: String) -> RedisError {
    RedisError("ERR Protocol error: \(message)")
  }

  private mutating func parseArrayHeader(
    in input: borrowing Span<UInt8>,
    from offset: inout Int,
    _ isAuthenticated: Bool
  ) throws(RedisError) -> Output? {
    var end = offset
    guard let count = try parseLength(in: input, from: &end, "invalid multibulk length") else {
      return nil
    }
    guard count <= RedisLimits.maxArgumentsPerCommand else {
      throw Self.protocolError("invalid multibulk length")
    }
    guard isAuthenticated || count <= RedisLimits.maxUnauthenticatedArguments else {
      return .largeCommand(Self.protocolError("unauthenticated multibulk length"))
    }
    missingArgumentCount = max(count, 0)
    offset = end
    return nil
  }

  /// Parses one bulk string, and returns the command if that was its last argument.
  private mutating func parseArgument(
    in input: borrowing Span<UInt8>,
    from offset: inout Int,
    _ isAuthenticated: Bool
  ) throws(RedisError) -> Output? {
    guard input[offset] == UInt8(ascii: "$") else {
      throw Self.protocolError("expected '$', got '\(Character(UnicodeScalar(input[offset])))'")
    }
    var start = offset
    guard let length = try parseLength(in: input, from: &start, "invalid bulk length") else {
      return nil
    }
    guard (0...Self.maxBulkStringBytes).contains(length),
      argumentByteCount + length <= RedisLimits.maxCommandBytes
    else { throw Self.protocolError("invalid bulk length") }
    guard
      isAuthenticated || argumentByteCount + length <= RedisLimits.maxUnauthenticatedCommandBytes
    else { return .largeCommand(Self.protocolError("unauthenticated bulk length")) }
    guard input.count >= start + length + 2 else { return nil }
    arguments.append(input.extracting(start..<(start + length)).copied())
    argumentByteCount += length
    missingArgumentCount -= 1
    offset = start + length + 2
    guard missingArgumentCount == 0 else { return nil }
    defer { self = RedisParser() }
    return .command(RedisCommand(arguments))
  }

  /// Parses a length header, which consists of a type byte, an integer, and CRLF.
  private func parseLength(
    in input: borrowing Span<UInt8>,
    from offset: inout Int,
    _ errorMessage: String
  ) throws(RedisError) -> Int? {
    var end = offset + 1
    while end < input.count, input[end] != 13 {
      end += 1
      guard end - (offset + 1) <= 20 else { throw Self.protocolError(errorMessage) }
    }
    guard end + 1 < input.count else { return nil }
    let digits = input.extracting((offset + 1)..<end).copied()
    guard let number = Int64(redis: digits), input[end + 1] == 10 else {
      throw Self.protocolError(errorMessage)
    }
    offset = end + 2
    return Int(number)
  }

  /// Parses an inline command, whose arguments may be quoted.
  private mutating func parseInlineCommand(
    in input: borrowing Span<UInt8>,
    from offset: inout Int,
    _ isAuthenticated: Bool,
    _ budget: inout WorkBudget
  ) throws(RedisError) -> Output? {
    let limit =
      isAuthenticated ? Self.maxInlineCommandBytes : RedisLimits.maxUnauthenticatedCommandBytes
    var end = offset + scannedByteCount
    while end < input.count, end - offset <= limit, input[end] != 10 { end += 1 }
    scannedByteCount = end - offset
    guard scannedByteCount <= limit else {
      if isAuthenticated { throw Self.protocolError("too big inline request") }
      return .largeCommand(Self.protocolError("unauthenticated inline request length"))
    }
    guard end < input.count else { return nil }
    var text = input.extracting(offset..<end).copied()
    if text.last == 13 { text.removeLast() }
    offset = end + 1
    scannedByteCount = 0
    guard let arguments = InlineCommandTokenizer.split(text) else {
      throw Self.protocolError("unbalanced quotes in request")
    }
    budget.charge(steps: 2 * arguments.count)
    budget.charge(bytes: 16 * text.count)
    guard arguments.count <= RedisLimits.maxArgumentsPerCommand else {
      throw Self.protocolError("too big inline request")
    }
    // Prevent cross-protocol attacks: a web page can make a browser send an HTTP request to any
    // port, with Redis commands in the body.
    if arguments.first?.last == UInt8(ascii: ":")
      || arguments.last?.starts(with: "HTTP/".utf8) == true
    {
      throw RedisError("ERR unsupported HTTP request")
    }
    return arguments.isEmpty ? nil : .command(RedisCommand(arguments))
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
