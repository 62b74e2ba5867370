import RoostBase

/// What scripts find there: `redis`, and the parts of Lua's library that locks and counters need.
enum ScriptLibrary {
  static let functions: Set<String> = [
    "tonumber", "tostring", "type", "ipairs", "pairs", "unpack", "select", "error", "assert",
    "pcall", "redis.call", "redis.pcall", "redis.error_reply", "redis.status_reply",
    "redis.sha1hex", "redis.log", "redis.replicate_commands", "redis.setresp", "math.floor",
    "math.ceil", "math.min", "math.max", "math.abs", "string.sub", "string.len", "string.lower",
    "string.upper", "string.rep", "string.format", "table.insert", "table.remove", "table.concat",
    "table.getn", "table.unpack",
  ]
  private static let levels = ["LOG_DEBUG", "LOG_VERBOSE", "LOG_NOTICE", "LOG_WARNING"]

  static func global(_ name: String) -> LuaValue? {
    if ["redis", "math", "string", "table"].contains(name) { return .library(name) }
    return functions.contains(name) ? .builtIn(name) : nil
  }

  static func member(_ name: String, of library: String) -> LuaValue? {
    if library == "math", name == "huge" { return .number(.infinity) }
    if library == "redis", let level = levels.firstIndex(of: name) {
      return .number(Double(level))
    }
    let whole = "\(library).\(name)"
    return functions.contains(whole) ? .builtIn(whole) : nil
  }
}

extension LuaInterpreter {
  mutating func callLibrary(
    _ name: String,
    _ arguments: [LuaValue],
    _ line: Int
  ) throws(Stop) -> [LuaValue] {
    let first = arguments.first ?? .absent
    switch name {
    case "redis.call", "redis.pcall":
      return [try callRedis(arguments, isGuarded: name == "redis.pcall", line)]
    case "redis.error_reply", "redis.status_reply":
      let table = LuaTable(in: memory)
      table[name == "redis.error_reply" ? "err" : "ok"] = try makeString(first.string ?? [])
      return [.table(table)]
    case "redis.sha1hex": return [try makeString(SHA1.hexDigest(of: first.string ?? []))]
    case "redis.log", "redis.setresp": return []
    case "redis.replicate_commands": return [.boolean(true)]
    case "tonumber":
      guard arguments.count > 1, let base = arguments[1].number else {
        return [first.number.map { .number($0) } ?? .absent]
      }
      let digits = String(decoding: first.string ?? [], as: UTF8.self)
      guard let radix = Int(exactly: base), (2...36).contains(radix) else {
        throw Self.failure("bad argument #2 to 'tonumber' (base out of range)", line)
      }
      return [Int64(digits, radix: radix).map { .number(Double($0)) } ?? .absent]
    case "tostring":
      switch first {
      case .boolean(let flag): return [.text(flag ? "true" : "false")]
      default: return [.text(first.string ?? Array(first.typeName.utf8))]
      }
    case "type": return [.text(first.typeName)]
    case "ipairs", "pairs":
      guard case .table = first else {
        throw Self.failure("bad argument #1 to '\(name)' (table expected)", line)
      }
      return [.builtIn(name), first]
    case "select":
      if first.string == Array("#".utf8) { return [.number(Double(arguments.count - 1))] }
      guard let place = first.number.flatMap({ Int(exactly: $0) }), place > 0 else {
        throw Self.failure("bad argument #1 to 'select'", line)
      }
      return Array(arguments.dropFirst(place))
    case "error": throw raised(first, line)
    case "assert":
      if first.isTrue { return arguments }
      throw raised(arguments.count > 1 ? arguments[1] : .text("assertion failed!"), line)
    case "pcall": return try callProtected(first, Array(arguments.dropFirst()), line)
    default:
      if name.hasPrefix("math.") { return [try callMath(name, arguments, line)] }
      if name.hasPrefix("string.") { return [try callString(name, arguments, line)] }
      return try callTable(name, arguments, line)
    }
  }

  private func raised(_ value: LuaValue, _ line: Int) -> Stop {
    if case .table(let table) = value, let text = table["err"].string {
      return .raised(text: text, line: line)
    }
    return .raised(text: value.string ?? Array("ERR a script has failed".utf8), line: line)
  }

  private mutating func callProtected(
    _ function: LuaValue,
    _ arguments: [LuaValue],
    _ line: Int
  ) throws(Stop) -> [LuaValue] {
    do throws(Stop) {
      return [.boolean(true)] + (try call(function, arguments, line))
    } catch {
      guard case .raised(let text, _) = error else { throw error }
      return [.boolean(false), try makeString(text)]
    }
  }

  // MARK: Redis

  private mutating func callRedis(
    _ arguments: [LuaValue],
    isGuarded: Bool,
    _ line: Int
  ) throws(Stop) -> LuaValue {
    var words: [[UInt8]] = []
    for argument in arguments {
      guard let word = argument.redisArgument else {
        throw Self.failure("Lua redis lib command arguments must be strings or integers", line)
      }
      words.append(word)
    }
    guard !words.isEmpty else {
      throw Self.failure("Please specify at least one argument for this redis lib call", line)
    }
    let command = RedisCommand(words)
    guard command.byteCount <= RedisLimits.commandByteCount else {
      throw Self.failure("command exceeds \(RedisLimits.commandByteCount >> 20) MiB", line)
    }
    var reply: RedisReply
    do throws(CommandInterruption) {
      reply = try turn.run(command)
    } catch {
      guard case .failure(let failure) = error, !failure.abortsTransaction else {
        throw .interrupted(error)
      }
      guard isGuarded else { throw .raised(text: Array(failure.text.utf8), line: line) }
      reply = .failure(failure)
    }
    try charge(bytes: reply.byteCount)
    return LuaValue(reply, in: memory)
  }

  // MARK: The rest of the library

  /// Returns an integer argument, or `nil` if it is missing or nil.
  ///
  /// The result is clamped to 32 bits, which exceeds every valid length and keeps index arithmetic
  /// from overflowing.
  private func integer(at index: Int, of arguments: [LuaValue], _ line: Int) throws(Stop) -> Int? {
    guard index < arguments.count, !arguments[index].equals(.absent) else { return nil }
    guard let number = arguments[index].number, !number.isNaN else {
      throw Self.failure("bad argument #\(index + 1) (number expected)", line)
    }
    return Int(min(max(number, Double(Int32.min)), Double(Int32.max)))
  }

  private func callMath(
    _ name: String,
    _ arguments: [LuaValue],
    _ line: Int
  ) throws(Stop) -> LuaValue {
    let numbers = arguments.compactMap(\.number)
    guard let first = numbers.first, numbers.count == arguments.count else {
      throw Self.failure("bad argument to '\(name)' (number expected)", line)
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
  ) throws(Stop) -> LuaValue {
    guard let text = arguments.first?.string else {
      throw Self.failure("bad argument #1 to '\(name)' (string expected)", line)
    }
    switch name {
    case "string.len": return .number(Double(text.count))
    case "string.upper": return try makeString(text.uppercased)
    case "string.lower": return try makeString(text.map { (65...90).contains($0) ? $0 + 32 : $0 })
    case "string.rep":
      let count = max(try integer(at: 1, of: arguments, line) ?? 0, 0)
      guard count <= RedisLimits.scriptMemory,
        count * max(text.count, 1) <= RedisLimits.scriptMemory
      else { throw Self.failure("resulting string too large", line) }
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

  /// Puts values in the places of `%s` and `%d`; no other forms are served.
  private func format(
    _ pattern: [UInt8],
    _ arguments: [LuaValue],
    _ line: Int
  ) throws(Stop) -> [UInt8] {
    var (result, rest, used) = ([UInt8](), pattern[...], 0)
    while let byte = rest.popFirst() {
      guard result.count <= RedisLimits.scriptMemory else {
        throw Self.failure("resulting string too large", line)
      }
      guard byte == UInt8(ascii: "%") else {
        result.append(byte)
        continue
      }
      let form = rest.popFirst() ?? 0
      if form == byte {
        result.append(byte)
        continue
      }
      let value = used < arguments.count ? arguments[used] : .absent
      used += 1
      switch form {
      case UInt8(ascii: "s"): result += value.string ?? Array(value.typeName.utf8)
      case UInt8(ascii: "d"), UInt8(ascii: "i"):
        guard let number = value.number, let whole = Int64(exactly: number.rounded(.towardZero))
        else { throw Self.failure("bad argument to 'format' (number expected)", line) }
        result += String(whole).utf8
      default: throw Self.failure("string.format knows %s, %d and %% here", line)
      }
    }
    return result
  }

  private mutating func callTable(
    _ name: String,
    _ arguments: [LuaValue],
    _ line: Int
  ) throws(Stop) -> [LuaValue] {
    guard case .table(let table)? = arguments.first else {
      throw Self.failure("bad argument #1 to '\(name)' (table expected)", line)
    }
    switch name {
    case "table.getn": return [.number(Double(table.list.count))]
    case "table.insert":
      let value = arguments.last ?? .absent
      let at =
        arguments.count > 2 ? try integer(at: 1, of: arguments, line) ?? 0 : table.list.count + 1
      guard arguments.count > 1, (1...(table.list.count + 1)).contains(at) else {
        throw Self.failure("wrong arguments to 'insert'", line)
      }
      table.list.insert(value, at: at - 1)
      return []
    case "table.remove":
      let at = try integer(at: 1, of: arguments, line) ?? table.list.count
      guard (1...max(table.list.count, 1)).contains(at), !table.list.isEmpty else {
        return [.absent]
      }
      return [table.list.remove(at: at - 1)]
    case "table.concat":
      let separator = arguments.count > 1 ? arguments[1].string ?? [] : []
      var text: [UInt8] = []
      for (place, value) in table.list.enumerated() {
        guard let piece = value.string else {
          throw Self.failure("invalid value in table for 'concat'", line)
        }
        text += (place > 0 ? separator : []) + piece
        guard text.count <= RedisLimits.scriptMemory else {
          throw Self.failure("resulting string too large", line)
        }
      }
      return [try makeString(text)]
    default:
      let first = try integer(at: 1, of: arguments, line) ?? 1
      let last = try integer(at: 2, of: arguments, line) ?? table.list.count
      guard last - first < RedisLimits.maxArgumentsPerCommand else {
        throw Self.failure("too many results to unpack", line)
      }
      return stride(from: first, through: last, by: 1).map { table[.number(Double($0))] }
    }
  }
}

extension LuaValue {
  /// The value as an argument of a command; nil for what is neither text nor number.
  fileprivate var redisArgument: [UInt8]? {
    switch self {
    case .text(let text): text
    // More digits than `tostring` shows: nothing may be lost on the way to a key.
    case .number(let number):
      Array((Int64(exactly: number).map { String($0) } ?? "\(number)").utf8)
    default: nil
    }
  }

  /// What a command has answered, as Redis shows it to scripts.
  fileprivate init(_ reply: RedisReply, in memory: LuaMemory) {
    switch reply {
    case .status(let text): self = .named("ok", text, in: memory)
    case .failure(let failure): self = .named("err", failure.text, in: memory)
    case .integer(let number): self = .number(Double(number))
    case .bulk(let text): self = .text(text)
    case .null, .nullArray: self = .boolean(false)
    case .array(let elements), .map(let elements), .push(let elements), .several(let elements):
      self = .table(LuaTable(elements.map { LuaValue($0, in: memory) }, in: memory))
    case .outcome: preconditionFailure("a script is told numbers that are known")
    }
  }

  private static func named(_ name: String, _ text: String, in memory: LuaMemory) -> LuaValue {
    let table = LuaTable(in: memory)
    table[name] = .text(text)
    return .table(table)
  }

  /// What a script has answered, as Redis shows it to clients.
  ///
  /// A small script can answer with something endless, so what it takes is counted.
  func reply(_ room: inout Int, depth: Int = 0) throws(LuaInterpreter.Stop) -> RedisReply {
    room -= 32 + (string?.count ?? 0)
    if case .table(let table) = self {
      room -= (table["ok"].string ?? table["err"].string)?.count ?? 0
    }
    guard room >= 0, depth < 32 else {
      throw .interrupted(.failure("ERR the answer of a script is too long or nested too deeply"))
    }
    switch self {
    case .absent, .boolean(false), .function, .builtIn, .library: return .null
    case .boolean(true): return .integer(1)
    case .number(let number): return .integer(Int64(exactly: number.rounded(.towardZero)) ?? .min)
    case .text(let text): return .bulk(text)
    case .table(let table):
      if let text = table["ok"].string { return .status(String(decoding: text, as: UTF8.self)) }
      if let text = table["err"].string {
        let words = String(decoding: text, as: UTF8.self)
        return .failure(RedisError(words.contains(" ") ? words : "ERR " + words))
      }
      var replies: [RedisReply] = []
      for value in table.list {
        if case .absent = value { break }
        replies.append(try value.reply(&room, depth: depth + 1))
      }
      return .array(replies)
    }
  }
}
