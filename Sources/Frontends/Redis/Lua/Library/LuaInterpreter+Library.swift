import RoostBase

/// The `redis` API, Lua's global functions, and the dispatch to the other libraries.
///
/// The caller has charged for passing the arguments. Each function charges for any other work
/// before it does that work.
extension LuaInterpreter {
  /// Returns a function's results, or `nil` if it has pushed a frame and continues in later steps.
  mutating func callLibrary(_ call: LibraryCall) throws(ExecutionError) -> [LuaValue]? {
    switch call.function {
    case .redisCall: return [try callRedis(call.arguments, isProtected: false, call.line)]
    case .redisProtectedCall: return [try callRedis(call.arguments, isProtected: true, call.line)]
    case .errorReply: return [try errorTable(try string(call[0]) ?? [])]
    case .statusReply: return [try makeTable(.ok, try string(call[0]) ?? [])]
    case .sha1Hex:
      let text = try string(call[0]) ?? []
      try charge(bytes: Script.digestCost(of: text))
      return [.text(SHA1.hexDigest(of: text))]
    case .log: return []
    case .setResp:
      guard try integer(call, 0) == 2 else { throw call.badArgument(0, "only RESP2 is supported") }
      return []
    case .replicateCommands: return [.boolean(true)]
    case .tonumber: return [try toNumber(call).map { .number($0) } ?? .nilValue]
    case .tostring: return [.text(try description(of: call[0]))]
    case .type: return [.text(call[0].typeName)]
    case .ipairs, .pairs: return [.builtIn(call.function), .table(try call.table(0))]
    case .select: return try select(call)
    case .error: throw try makeError(call[0], call.line)
    case .assert:
      if call[0].isTruthy { return call.arguments }
      throw try makeError(call[1].isNil ? .text("assertion failed!") : call[1], call.line)
    case .pcall:
      try enterLibrary { $0.isProtected = true }
      state.call(
        call[0],
        with: Array(call.arguments.dropFirst()),
        isExpanded: true,
        line: call.line
      )
    case .floor, .ceil, .min, .max, .abs, .sqrt, .fmod, .pow, .exp, .logarithm, .random:
      return [.number(try callMath(call))]
    case .randomSeed:
      state.generator = SplitMix64(seed: try number(call, 0).bitPattern)
      return []
    case .toBit, .bitNot, .bitAnd, .bitOr, .bitXor, .leftShift, .rightShift, .arithmeticShift:
      return [.number(Double(try callBit(call)))]
    case .sub, .len, .lower, .upper, .rep, .byte, .char: return try callString(call)
    case .format: return [.text(try format(call))]
    case .find, .match: return try find(call)
    case .gmatch: return [try makeMatchIterator(call)]
    case .gsub: try beginSubstitution(call)
    case .sort: try beginSort(call)
    case .next, .unpack, .tableUnpack, .insert, .remove, .concat, .getn:
      return try callTable(call)
    case .encodeJSON: return [.text(try encodeJSON(call))]
    case .decodeJSON: return [try decodeJSON(call)]
    case .encodeMessagePack: return [.text(try encodeMessagePack(call))]
    case .decodeMessagePack: return try decodeMessagePack(call)
    case .packStruct: return [.text(try packStruct(call))]
    case .unpackStruct: return try unpackStruct(call)
    }
    return nil
  }

  private mutating func description(of value: LuaValue) throws(ExecutionError) -> [UInt8] {
    if case .boolean(let flag) = value { return Array(String(flag).utf8) }
    return try string(value) ?? Array(value.typeName.utf8)
  }

  private mutating func select(_ call: LibraryCall) throws(ExecutionError) -> [LuaValue] {
    if call[0].equals(.text("#")) { return [.number(Double(call.arguments.count - 1))] }
    var index = try integer(call, 0)
    if index < 0 { index += call.arguments.count }
    guard index > 0 else { throw call.badArgument(0, "index out of range") }
    return Array(call.arguments.dropFirst(index))
  }

  private mutating func toNumber(_ call: LibraryCall) throws(ExecutionError) -> Double? {
    let radix = try integer(call, 1, default: 10)
    if radix == 10 { return try number(call[0]) }
    guard (2...36).contains(radix) else { throw call.badArgument(1, "base out of range") }
    guard let digits = try string(call[0]), digits.count <= LuaValue.maxNumberBytes else {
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
    if case .table(let table) = value { message = state.heap[table][.error] }
    return .raised(text: try string(message) ?? Array("ERR unknown script error".utf8), line: line)
  }
}
