/// Calls from a script to Redis commands, and the conversions between replies and Lua values.
extension LuaInterpreter {
  private static let maxReplyDepth = 32
  private static var replyLimitError: ExecutionError {
    .interrupted(.failure("ERR script reply is too long or nested too deeply"))
  }

  mutating func callRedis(
    _ arguments: [LuaValue],
    isProtected: Bool,
    _ line: Int
  ) throws(ExecutionError) -> LuaValue {
    guard !arguments.isEmpty else {
      let message = "ERR Please specify at least one argument for this redis lib call"
      return try failCall(RedisError(message), isProtected: isProtected, line)
    }
    guard arguments.count <= RedisLimits.maxArgumentsPerCommand else {
      throw Self.runtimeError(
        "command has more than \(RedisLimits.maxArgumentsPerCommand) arguments",
        line
      )
    }
    try charge(keys: 1, values: arguments.count)
    var commandArguments: [[UInt8]] = []
    for argument in arguments {
      guard let text = try commandArgument(argument) else {
        let message = "ERR Lua redis lib command arguments must be strings or integers"
        return try failCall(RedisError(message), isProtected: isProtected, line)
      }
      commandArguments.append(text)
    }
    let command = RedisCommand(commandArguments)
    guard command.byteCount <= RedisLimits.maxCommandBytes else {
      throw Self.runtimeError("command exceeds \(RedisLimits.maxCommandBytes >> 20) MiB", line)
    }
    let reply: RedisReply
    let savepoint = scope.transaction.savepoint
    do throws(CommandInterruption) {
      reply = try scope.run(command)
    } catch {
      if error == .needsQuery, !scope.transaction.needsDeferredValue {
        // The call is repeated from the start when the script resumes.
        scope.transaction.rollBack(to: savepoint)
        throw .interrupted(.suspended)
      }
      guard case .failure(let failure) = error, !failure.abortsTransaction else {
        throw .interrupted(error)
      }
      return try failCall(failure, isProtected: isProtected, line)
    }
    scope.transaction.release(savepoint, loggedKeys: &state.loggedKeys)
    try charge(bytes: reply.byteCount)
    return try value(for: reply)
  }

  /// Raises the error of a `redis.call`, or returns that of a `redis.pcall`.
  private mutating func failCall(
    _ failure: RedisError,
    isProtected: Bool,
    _ line: Int
  ) throws(ExecutionError) -> LuaValue {
    guard isProtected else { throw .raised(text: Array(failure.message.utf8), line: line) }
    try charge(bytes: RedisReply.failure(failure).byteCount)
    return try value(for: .failure(failure))
  }

  /// Returns the table for `redis.error_reply`, which adds the code `ERR` to a single word.
  mutating func errorTable(_ text: [UInt8]) throws(ExecutionError) -> LuaValue {
    let message = text.dropFirst(text.first == UInt8(ascii: "-") ? 1 : 0)
      .prefix(RedisLimits.maxScriptMessageBytes)
    try charge(bytes: 2 * message.count)
    let code = message.contains(UInt8(ascii: " ")) ? [] : Array("ERR ".utf8)
    return try makeTable(.error, code + message)
  }

  /// Returns a command argument's bytes, or `nil` if the value is neither a string nor a number.
  private mutating func commandArgument(_ value: LuaValue) throws(ExecutionError) -> [UInt8]? {
    switch value {
    case .text(let text): return text
    case .number(let number):
      // Keep full precision, unlike the 14 digits of `tostring`, because the value may be stored.
      try charge(keys: 1)
      if let integer = Int64(exactly: number) { return Array(String(integer).utf8) }
      return try string(number, precision: 17)
    default: return nil
    }
  }

  /// Converts a command's reply to a Lua value, following the Redis conversion rules.
  private mutating func value(for reply: RedisReply) throws(ExecutionError) -> LuaValue {
    try charge(steps: 1)
    switch reply {
    case .status(let text): return try makeTable(.ok, Array(text.utf8))
    case .failure(let failure): return try makeTable(.error, Array(failure.message.utf8))
    case .integer(let number): return .number(Double(number))
    case .bytes(let text), .double(let text): return .text(Array(text))
    case .null, .nullArray: return .boolean(false)
    case .aggregate(_, let elements, _):
      var list: [LuaValue] = []
      for element in elements { list.append(try value(for: element)) }
      return .table(try makeTable(list))
    case .deferredInteger: preconditionFailure("deferred reply passed to a script")
    }
  }

  /// Returns a table with a single field.
  mutating func makeTable(_ key: LuaTable.Key, _ text: [UInt8]) throws(ExecutionError) -> LuaValue {
    try charge(keys: 1)
    let table = try makeTable()
    state.heap.update(table) { $0[key] = .text(text) }
    return .table(table)
  }

  /// Converts a script's return value to a reply, following the Redis conversion rules.
  ///
  /// Size and depth are limited because even a small script can return a huge or cyclic table.
  mutating func reply(for value: LuaValue, depth: Int = 0) throws(ExecutionError) -> RedisReply {
    try charge(steps: 1)
    guard depth < Self.maxReplyDepth else { throw Self.replyLimitError }
    switch value {
    case .nilValue, .boolean(false), .function, .builtIn, .library, .matchIterator, .jsonNull:
      return .null
    case .boolean(true): return .integer(1)
    case .number(let number): return .integer(Int64(exactly: number.rounded(.towardZero)) ?? .min)
    case .text(let text): return .bulk(text)
    case .table(let id):
      try charge(keys: 1)
      let table = state.heap[id]
      if let text = try string(table[.ok]) { return .status(try message(text)) }
      if let text = try string(table[.error]) { return .failure(RedisError(try message(text))) }
      var replies: [RedisReply] = []
      for element in table.list {
        if element.isNil { break }
        replies.append(try reply(for: element, depth: depth + 1))
      }
      let array = RedisReply.array(replies)
      guard array.byteCount <= RedisLimits.maxReadBytes else { throw Self.replyLimitError }
      return array
    }
  }

  private mutating func message(_ text: [UInt8]) throws(ExecutionError) -> String {
    let byteCount = min(text.count, RedisLimits.maxScriptMessageBytes)
    try charge(keys: 1, bytes: RedisScope.messageByteCost * byteCount)
    return String(scriptMessage: text)
  }
}
