import RoostBase

/// The `redis` API and the subset of Lua's standard library that lock and counter scripts use.
///
/// The caller has charged for passing the arguments. Each function charges for any other work
/// before it does that work.
extension LuaInterpreter {
  mutating func callLibrary(
    _ function: LibraryFunction,
    _ arguments: [LuaValue],
    _ line: Int
  ) throws(ExecutionError) -> [LuaValue] {
    let first = arguments.first ?? .nilValue
    switch function {
    case .redisCall: return [try callRedis(arguments, isProtected: false, line)]
    case .redisProtectedCall: return [try callRedis(arguments, isProtected: true, line)]
    case .errorReply: return [try makeTable(.error, try string(first) ?? [])]
    case .statusReply: return [try makeTable(.ok, try string(first) ?? [])]
    case .sha1Hex:
      let text = try string(first) ?? []
      try charge(bytes: Script.digestCost(of: text))
      return [.text(SHA1.hexDigest(of: text))]
    case .log, .setResp: return []
    case .replicateCommands: return [.boolean(true)]
    case .tonumber: return [try toNumber(arguments, line).map { .number($0) } ?? .nilValue]
    case .tostring:
      if case .boolean(let flag) = first { return [.text(flag ? "true" : "false")] }
      return [.text(try string(first) ?? Array(first.typeName.utf8))]
    case .type: return [.text(first.typeName)]
    case .ipairs, .pairs:
      _ = try table(in: arguments, of: function, line)
      return [.builtIn(function), first]
    case .select:
      if first.equals(.text("#")) { return [.number(Double(arguments.count - 1))] }
      guard let index = try number(first).flatMap({ Int(exactly: $0) }), index > 0 else {
        throw Self.runtimeError("bad argument #1 to 'select'", line)
      }
      return Array(arguments.dropFirst(index))
    case .error: throw try makeError(first, line)
    case .assert:
      if first.isTruthy { return arguments }
      throw try makeError(arguments.count > 1 ? arguments[1] : .text("assertion failed!"), line)
    case .pcall: return try callProtected(first, Array(arguments.dropFirst()), line)
    case .floor, .ceil, .min, .max, .abs: return [.number(try callMath(function, arguments, line))]
    case .sub, .len, .lower, .upper, .rep, .format:
      return [try callString(function, arguments, line)]
    case .unpack, .tableUnpack, .insert, .remove, .concat, .getn:
      return try callTable(function, arguments, line)
    }
  }

  private mutating func toNumber(
    _ arguments: [LuaValue],
    _ line: Int
  ) throws(ExecutionError) -> Double? {
    let first = arguments.first ?? .nilValue
    guard arguments.count > 1, let base = try number(arguments[1]) else { return try number(first) }
    guard let radix = Int(exactly: base), (2...36).contains(radix) else {
      throw Self.runtimeError("bad argument #2 to 'tonumber' (base out of range)", line)
    }
    guard let digits = try string(first), digits.count <= LuaValue.maxNumberBytes else {
      return nil
    }
    try charge(keys: 1, bytes: 32 * digits.count)
    return Int64(String(decoding: digits, as: UTF8.self), radix: radix).map { Double($0) }
  }

  private mutating func makeError(
    _ value: LuaValue,
    _ line: Int
  ) throws(ExecutionError) -> ExecutionError {
    var message = value
    if case .table(let table) = value { message = table[.error] }
    return .raised(text: try string(message) ?? Array("ERR unknown script error".utf8), line: line)
  }

  private mutating func callProtected(
    _ function: LuaValue,
    _ arguments: [LuaValue],
    _ line: Int
  ) throws(ExecutionError) -> [LuaValue] {
    do throws(ExecutionError) {
      let values = try call(function, arguments, line)
      try charge(steps: 2, values: values.count)
      return [.boolean(true)] + values
    } catch {
      guard case .raised(let text, _) = error else { throw error }
      // Raising an error is charged here, because an uncaught error ends the script.
      try charge(keys: 4, bytes: RedisTurn.messageByteCost * text.count)
      return [.boolean(false), .text(text)]
    }
  }

  // MARK: Arguments

  /// Returns an integer argument, or `nil` if it is missing or nil.
  ///
  /// The result is clamped to the range of `Int32` so that index arithmetic can't overflow. Every
  /// valid length fits in that range.
  private mutating func integer(
    at index: Int,
    of arguments: [LuaValue],
    _ line: Int
  ) throws(ExecutionError) -> Int? {
    guard index < arguments.count, !arguments[index].isNil else { return nil }
    guard let number = try number(arguments[index]), !number.isNaN else {
      throw Self.runtimeError("bad argument #\(index + 1) (number expected)", line)
    }
    return Int(min(max(number, Double(Int32.min)), Double(Int32.max)))
  }

  private func table(
    in arguments: [LuaValue],
    of function: LibraryFunction,
    _ line: Int
  ) throws(ExecutionError) -> LuaTable {
    if case .table(let table)? = arguments.first { return table }
    throw Self.runtimeError("bad argument #1 to '\(function.rawValue)' (table expected)", line)
  }

  // MARK: Numbers and strings

  private mutating func callMath(
    _ function: LibraryFunction,
    _ arguments: [LuaValue],
    _ line: Int
  ) throws(ExecutionError) -> Double {
    var numbers: [Double] = []
    for argument in arguments { if let number = try number(argument) { numbers.append(number) } }
    guard let first = numbers.first, numbers.count == arguments.count else {
      throw Self.runtimeError("bad argument to '\(function.rawValue)' (number expected)", line)
    }
    return switch function {
    case .floor: first.rounded(.down)
    case .ceil: first.rounded(.up)
    case .abs: abs(first)
    case .min: numbers.reduce(first) { min($0, $1) }
    default: numbers.reduce(first) { max($0, $1) }
    }
  }

  private mutating func callString(
    _ function: LibraryFunction,
    _ arguments: [LuaValue],
    _ line: Int
  ) throws(ExecutionError) -> LuaValue {
    guard let text = try string(arguments.first ?? .nilValue) else {
      throw Self.runtimeError("bad argument #1 to '\(function.rawValue)' (string expected)", line)
    }
    try charge(steps: 1)
    switch function {
    case .len: return .number(Double(text.count))
    case .upper, .lower:
      try charge(bytes: 2 * text.count)
      return .text(function == .upper ? text.map { $0.uppercased } : text.map { $0.lowercased })
    case .rep:
      let byteCount = max(try integer(at: 1, of: arguments, line) ?? 0, 0) * text.count
      guard byteCount <= RedisLimits.maxCommandBytes else {
        throw Self.runtimeError("resulting string too large", line)
      }
      try charge(bytes: byteCount)
      return .text(text.repeated(toCount: byteCount))
    case .format: return .text(try format(text, arguments.dropFirst(), line))
    default:
      var first = try integer(at: 1, of: arguments, line) ?? 1
      var last = try integer(at: 2, of: arguments, line) ?? -1
      if first < 0 { first = max(text.count + first + 1, 1) }
      if last < 0 { last = text.count + last + 1 }
      (first, last) = (max(first, 1), min(last, text.count))
      guard first <= last else { return .text([]) }
      try charge(bytes: last - first + 1)
      return .text(Array(text[(first - 1)..<last]))
    }
  }

  /// Appends to a growing string, charging for the copies that its reallocations make.
  private mutating func append(_ text: [UInt8], to result: inout [UInt8]) throws(ExecutionError) {
    try charge(values: 1, bytes: 2 * text.count)
    result += text
  }

  /// Implements `string.format` for the `%s`, `%d`, `%i`, and `%%` specifiers.
  private mutating func format(
    _ pattern: [UInt8],
    _ arguments: ArraySlice<LuaValue>,
    _ line: Int
  ) throws(ExecutionError) -> [UInt8] {
    try charge(keys: 1, bytes: 8 * pattern.count)
    var (result, remaining, arguments) = ([UInt8](), pattern[...], arguments)
    while let byte = remaining.popFirst() {
      let specifier = byte == UInt8(ascii: "%") ? remaining.popFirst() ?? 0 : nil
      guard let specifier, specifier != byte else {
        result.append(byte)
        continue
      }
      let value = arguments.popFirst() ?? .nilValue
      try charge(steps: 2)
      switch specifier {
      case UInt8(ascii: "s"):
        try append(try string(value) ?? Array(value.typeName.utf8), to: &result)
      case UInt8(ascii: "d"), UInt8(ascii: "i"):
        guard let number = try number(value),
          let integerValue = Int64(exactly: number.rounded(.towardZero))
        else { throw Self.runtimeError("bad argument to 'format' (number expected)", line) }
        result += String(integerValue).utf8
      default: throw Self.runtimeError("unsupported format specifier: expected %s, %d, or %%", line)
      }
    }
    return result
  }

  // MARK: Tables

  private mutating func callTable(
    _ function: LibraryFunction,
    _ arguments: [LuaValue],
    _ line: Int
  ) throws(ExecutionError) -> [LuaValue] {
    let table = try table(in: arguments, of: function, line)
    let count = table.list.count
    switch function {
    case .getn: return [.number(Double(count))]
    case .insert:
      let position = arguments.count > 2 ? try integer(at: 1, of: arguments, line) ?? 0 : count + 1
      guard arguments.count > 1, (1...(count + 1)).contains(position) else {
        throw Self.runtimeError(
          "bad argument to 'insert' (missing value or invalid position)",
          line
        )
      }
      try charge(bytes: 2 * (count + 1 - position))
      table.list.insert(arguments[arguments.count - 1], at: position - 1)
      return []
    case .remove:
      let position = try integer(at: 1, of: arguments, line) ?? count
      guard position >= 1, position <= count else { return [.nilValue] }
      try charge(bytes: 2 * (count - position))
      return [table.list.remove(at: position - 1)]
    case .concat:
      let separator = arguments.count > 1 ? try string(arguments[1]) ?? [] : []
      var text: [UInt8] = []
      for (index, value) in table.list.enumerated() {
        guard let element = try string(value) else {
          throw Self.runtimeError("invalid value in table for 'concat'", line)
        }
        if index > 0 { try append(separator, to: &text) }
        try append(element, to: &text)
      }
      return [.text(text)]
    default:
      let first = try integer(at: 1, of: arguments, line) ?? 1
      let last = try integer(at: 2, of: arguments, line) ?? count
      guard last - first < RedisLimits.maxArgumentsPerCommand else {
        throw Self.runtimeError("too many results to unpack", line)
      }
      try charge(values: 2 * max(last - first + 1, 0))
      return stride(from: first, through: last, by: 1).map { table[.number(Double($0))] }
    }
  }
}

extension [UInt8] {
  /// Repeats the bytes until there are `byteCount` of them, which must be a multiple of `count`.
  fileprivate func repeated(toCount byteCount: Int) -> [UInt8] {
    guard byteCount > 0 else { return [] }
    // Append large blocks, because each append has a fixed cost.
    var block = self
    while block.count < Swift.min(byteCount, 1024) { block += block }
    var result: [UInt8] = []
    result.reserveCapacity(byteCount)
    while result.count < byteCount { result += block.prefix(byteCount - result.count) }
    return result
  }
}
