import RoostBase

/// The `redis` API and the subset of Lua's standard library that lock and counter scripts use.
enum ScriptLibrary {
  static let functions: Set<String> = [
    "tonumber", "tostring", "type", "ipairs", "pairs", "unpack", "select", "error", "assert",
    "pcall", "redis.call", "redis.pcall", "redis.error_reply", "redis.status_reply",
    "redis.sha1hex", "redis.log", "redis.replicate_commands", "redis.setresp", "math.floor",
    "math.ceil", "math.min", "math.max", "math.abs", "string.sub", "string.len", "string.lower",
    "string.upper", "string.rep", "string.format", "table.insert", "table.remove", "table.concat",
    "table.getn", "table.unpack",
  ]
  private static let logLevels = ["LOG_DEBUG", "LOG_VERBOSE", "LOG_NOTICE", "LOG_WARNING"]

  static func global(_ name: String) -> LuaValue? {
    if ["redis", "math", "string", "table"].contains(name) { return .library(name) }
    return functions.contains(name) ? .builtIn(name) : nil
  }

  static func member(_ name: String, of library: String) -> LuaValue? {
    if library == "math", name == "huge" { return .number(.infinity) }
    if library == "redis", let level = logLevels.firstIndex(of: name) {
      return .number(Double(level))
    }
    let qualifiedName = "\(library).\(name)"
    return functions.contains(qualifiedName) ? .builtIn(qualifiedName) : nil
  }
}

extension LuaInterpreter {
  mutating func callLibrary(
    _ name: String,
    _ arguments: [LuaValue],
    _ line: Int
  ) throws(ExecutionError) -> [LuaValue] {
    let first = arguments.first ?? .nilValue
    switch name {
    case "redis.call", "redis.pcall":
      return [try callRedis(arguments, isProtected: name == "redis.pcall", line)]
    case "redis.error_reply", "redis.status_reply":
      let table = LuaTable(in: memory)
      table[name == "redis.error_reply" ? "err" : "ok"] = try makeString(first.string ?? [])
      return [.table(table)]
    case "redis.sha1hex": return [try makeString(SHA1.hexDigest(of: first.string ?? []))]
    case "redis.log", "redis.setresp": return []
    case "redis.replicate_commands": return [.boolean(true)]
    case "tonumber":
      guard arguments.count > 1, let base = arguments[1].number else {
        return [first.number.map { .number($0) } ?? .nilValue]
      }
      let digits = String(decoding: first.string ?? [], as: UTF8.self)
      guard let radix = Int(exactly: base), (2...36).contains(radix) else {
        throw Self.runtimeError("bad argument #2 to 'tonumber' (base out of range)", line)
      }
      return [Int64(digits, radix: radix).map { .number(Double($0)) } ?? .nilValue]
    case "tostring":
      switch first {
      case .boolean(let flag): return [.text(flag ? "true" : "false")]
      default: return [.text(first.string ?? Array(first.typeName.utf8))]
      }
    case "type": return [.text(first.typeName)]
    case "ipairs", "pairs":
      guard case .table = first else {
        throw Self.runtimeError("bad argument #1 to '\(name)' (table expected)", line)
      }
      return [.builtIn(name), first]
    case "select":
      if first.string == Array("#".utf8) { return [.number(Double(arguments.count - 1))] }
      guard let index = first.number.flatMap({ Int(exactly: $0) }), index > 0 else {
        throw Self.runtimeError("bad argument #1 to 'select'", line)
      }
      return Array(arguments.dropFirst(index))
    case "error": throw makeError(first, line)
    case "assert":
      if first.isTruthy { return arguments }
      throw makeError(arguments.count > 1 ? arguments[1] : .text("assertion failed!"), line)
    case "pcall": return try callProtected(first, Array(arguments.dropFirst()), line)
    default:
      if name.hasPrefix("math.") { return [try callMath(name, arguments, line)] }
      if name.hasPrefix("string.") { return [try callString(name, arguments, line)] }
      return try callTable(name, arguments, line)
    }
  }

  private func makeError(_ value: LuaValue, _ line: Int) -> ExecutionError {
    if case .table(let table) = value, let text = table["err"].string {
      return .raised(text: text, line: line)
    }
    return .raised(text: value.string ?? Array("ERR unknown script error".utf8), line: line)
  }

  private mutating func callProtected(
    _ function: LuaValue,
    _ arguments: [LuaValue],
    _ line: Int
  ) throws(ExecutionError) -> [LuaValue] {
    do throws(ExecutionError) {
      return [.boolean(true)] + (try call(function, arguments, line))
    } catch {
      guard case .raised(let text, _) = error else { throw error }
      return [.boolean(false), try makeString(text)]
    }
  }

  // MARK: Redis

  private mutating func callRedis(
    _ arguments: [LuaValue],
    isProtected: Bool,
    _ line: Int
  ) throws(ExecutionError) -> LuaValue {
    var commandArguments: [[UInt8]] = []
    for argument in arguments {
      guard let bytes = argument.redisArgument else {
        throw Self.runtimeError("Lua redis lib command arguments must be strings or integers", line)
      }
      commandArguments.append(bytes)
    }
    guard !commandArguments.isEmpty else {
      throw Self.runtimeError("Please specify at least one argument for this redis lib call", line)
    }
    let command = RedisCommand(commandArguments)
    guard command.byteCount <= RedisLimits.maxCommandBytes else {
      throw Self.runtimeError("command exceeds \(RedisLimits.maxCommandBytes >> 20) MiB", line)
    }
    var reply: RedisReply
    do throws(CommandInterruption) {
      reply = try turn.run(command)
    } catch {
      guard case .failure(let failure) = error, !failure.abortsTransaction else {
        throw .interrupted(error)
      }
      guard isProtected else { throw .raised(text: Array(failure.message.utf8), line: line) }
      reply = .failure(failure)
    }
    try charge(bytes: reply.byteCount)
    return LuaValue(reply, in: memory)
  }

  // MARK: Standard library

  /// Returns an integer argument, or `nil` if it is missing or nil.
  ///
  /// The result is clamped to the range of `Int32` so that index arithmetic can't overflow. Every
  /// valid length fits in that range.
  private func integer(
    at index: Int,
    of arguments: [LuaValue],
    _ line: Int
  ) throws(ExecutionError) -> Int? {
    guard index < arguments.count, !arguments[index].equals(.nilValue) else { return nil }
    guard let number = arguments[index].number, !number.isNaN else {
      throw Self.runtimeError("bad argument #\(index + 1) (number expected)", line)
    }
    return Int(min(max(number, Double(Int32.min)), Double(Int32.max)))
  }

  private func callMath(
    _ name: String,
    _ arguments: [LuaValue],
    _ line: Int
  ) throws(ExecutionError) -> LuaValue {
    let numbers = arguments.compactMap(\.number)
    guard let first = numbers.first, numbers.count == arguments.count else {
      throw Self.runtimeError("bad argument to '\(name)' (number expected)", line)
    }
    return switch name {
    case "math.floor": .number(first.rounded(.down))
    case "math.ceil": .number(first.rounded(.up))
    case "math.abs": .number(abs(first))
    case "math.min": .number(numbers.reduce(first) { min($0, $1) })
    default: .number(numbers.reduce(first) { max($0, $1) })
    }
  }

  private mutating func callString(
    _ name: String,
    _ arguments: [LuaValue],
    _ line: Int
  ) throws(ExecutionError) -> LuaValue {
    guard let text = arguments.first?.string else {
      throw Self.runtimeError("bad argument #1 to '\(name)' (string expected)", line)
    }
    switch name {
    case "string.len": return .number(Double(text.count))
    case "string.upper": return try makeString(text.uppercased)
    case "string.lower": return try makeString(text.map { (65...90).contains($0) ? $0 + 32 : $0 })
    case "string.rep":
      let count = max(try integer(at: 1, of: arguments, line) ?? 0, 0)
      guard count <= RedisLimits.maxScriptMemory,
        count * max(text.count, 1) <= RedisLimits.maxScriptMemory
      else { throw Self.runtimeError("resulting string too large", line) }
      return try makeString(Array(repeatElement(text, count: text.isEmpty ? 0 : count).joined()))
    case "string.format":
      return try makeString(try format(text, Array(arguments.dropFirst()), line))
    default:
      var first = try integer(at: 1, of: arguments, line) ?? 1
      var last = try integer(at: 2, of: arguments, line) ?? -1
      if first < 0 { first = max(text.count + first + 1, 1) }
      if last < 0 { last = text.count + last + 1 }
      (first, last) = (max(first, 1), min(last, text.count))
      return first <= last ? try makeString(Array(text[(first - 1)..<last])) : .text([])
    }
  }

  /// Implements `string.format` for the `%s`, `%d`, `%i`, and `%%` specifiers.
  private func format(
    _ pattern: [UInt8],
    _ arguments: [LuaValue],
    _ line: Int
  ) throws(ExecutionError) -> [UInt8] {
    var (result, remaining, argumentIndex) = ([UInt8](), pattern[...], 0)
    while let byte = remaining.popFirst() {
      guard result.count <= RedisLimits.maxScriptMemory else {
        throw Self.runtimeError("resulting string too large", line)
      }
      guard byte == UInt8(ascii: "%") else {
        result.append(byte)
        continue
      }
      let specifier = remaining.popFirst() ?? 0
      if specifier == byte {
        result.append(byte)
        continue
      }
      let value = argumentIndex < arguments.count ? arguments[argumentIndex] : .nilValue
      argumentIndex += 1
      switch specifier {
      case UInt8(ascii: "s"): result += value.string ?? Array(value.typeName.utf8)
      case UInt8(ascii: "d"), UInt8(ascii: "i"):
        guard let number = value.number,
          let integerValue = Int64(exactly: number.rounded(.towardZero))
        else { throw Self.runtimeError("bad argument to 'format' (number expected)", line) }
        result += String(integerValue).utf8
      default: throw Self.runtimeError("unsupported format specifier: expected %s, %d, or %%", line)
      }
    }
    return result
  }

  private mutating func callTable(
    _ name: String,
    _ arguments: [LuaValue],
    _ line: Int
  ) throws(ExecutionError) -> [LuaValue] {
    guard case .table(let table)? = arguments.first else {
      throw Self.runtimeError("bad argument #1 to '\(name)' (table expected)", line)
    }
    switch name {
    case "table.getn": return [.number(Double(table.list.count))]
    case "table.insert":
      let value = arguments.last ?? .nilValue
      let position =
        arguments.count > 2 ? try integer(at: 1, of: arguments, line) ?? 0 : table.list.count + 1
      guard arguments.count > 1, (1...(table.list.count + 1)).contains(position) else {
        throw Self.runtimeError(
          "bad argument to 'insert' (missing value or invalid position)",
          line
        )
      }
      table.list.insert(value, at: position - 1)
      return []
    case "table.remove":
      let position = try integer(at: 1, of: arguments, line) ?? table.list.count
      guard (1...max(table.list.count, 1)).contains(position), !table.list.isEmpty else {
        return [.nilValue]
      }
      return [table.list.remove(at: position - 1)]
    case "table.concat":
      let separator = arguments.count > 1 ? arguments[1].string ?? [] : []
      var text: [UInt8] = []
      for (index, value) in table.list.enumerated() {
        guard let element = value.string else {
          throw Self.runtimeError("invalid value in table for 'concat'", line)
        }
        text += (index > 0 ? separator : []) + element
        guard text.count <= RedisLimits.maxScriptMemory else {
          throw Self.runtimeError("resulting string too large", line)
        }
      }
      return [try makeString(text)]
    default:
      let first = try integer(at: 1, of: arguments, line) ?? 1
      let last = try integer(at: 2, of: arguments, line) ?? table.list.count
      guard last - first < RedisLimits.maxArgumentsPerCommand else {
        throw Self.runtimeError("too many results to unpack", line)
      }
      return stride(from: first, through: last, by: 1).map { table[.number(Double($0))] }
    }
  }
}

extension LuaValue {
  /// The value as a command argument, or `nil` if it is neither a string nor a number.
  fileprivate var redisArgument: [UInt8]? {
    switch self {
    case .text(let text): text
    // Keep full precision instead of the 14 digits of `tostring`, because the value may be stored.
    case .number(let number):
      Array((Int64(exactly: number).map { String($0) } ?? "\(number)").utf8)
    default: nil
    }
  }

  /// Converts a command's reply to a Lua value, following the Redis conversion rules.
  fileprivate init(_ reply: RedisReply, in memory: LuaMemory) {
    switch reply {
    case .status(let text): self = .singleFieldTable("ok", text, in: memory)
    case .failure(let failure): self = .singleFieldTable("err", failure.message, in: memory)
    case .integer(let number): self = .number(Double(number))
    case .bulk(let text): self = .text(text)
    case .null, .nullArray: self = .boolean(false)
    case .array(let elements), .map(let elements), .push(let elements), .multiple(let elements):
      self = .table(LuaTable(elements.map { LuaValue($0, in: memory) }, in: memory))
    case .deferredInteger: preconditionFailure("deferred reply passed to a script")
    }
  }

  private static func singleFieldTable(
    _ name: String,
    _ text: String,
    in memory: LuaMemory
  ) -> LuaValue {
    let table = LuaTable(in: memory)
    table[name] = .text(text)
    return .table(table)
  }

  /// Converts a script's return value to a reply, following the Redis conversion rules.
  ///
  /// Size and depth are limited because even a small script can return a huge or cyclic table.
  func reply(
    _ remainingBytes: inout Int,
    depth: Int = 0
  ) throws(LuaInterpreter.ExecutionError) -> RedisReply {
    remainingBytes -= 32 + (string?.count ?? 0)
    if case .table(let table) = self {
      remainingBytes -= (table["ok"].string ?? table["err"].string)?.count ?? 0
    }
    guard remainingBytes >= 0, depth < 32 else {
      throw .interrupted(.failure("ERR script reply is too long or nested too deeply"))
    }
    switch self {
    case .nilValue, .boolean(false), .function, .builtIn, .library: return .null
    case .boolean(true): return .integer(1)
    case .number(let number): return .integer(Int64(exactly: number.rounded(.towardZero)) ?? .min)
    case .text(let text): return .bulk(text)
    case .table(let table):
      if let text = table["ok"].string { return .status(String(decoding: text, as: UTF8.self)) }
      if let text = table["err"].string {
        let message = String(decoding: text, as: UTF8.self)
        return .failure(RedisError(message.contains(" ") ? message : "ERR " + message))
      }
      var replies: [RedisReply] = []
      for value in table.list {
        if case .nilValue = value { break }
        replies.append(try value.reply(&remainingBytes, depth: depth + 1))
      }
      return .array(replies)
    }
  }
}
