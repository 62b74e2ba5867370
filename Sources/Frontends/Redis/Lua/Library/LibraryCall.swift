/// A call to a library function.
struct LibraryCall: Sendable {
  let function: LibraryFunction
  let arguments: [LuaValue]
  let line: Int

  /// Returns the argument at a zero-based index, or nil if there are fewer arguments.
  subscript(index: Int) -> LuaValue { index < arguments.count ? arguments[index] : .nilValue }

  func error(_ message: String) -> LuaInterpreter.ExecutionError {
    LuaInterpreter.runtimeError(message, line)
  }

  func badArgument(_ index: Int, _ reason: String) -> LuaInterpreter.ExecutionError {
    error("bad argument #\(index + 1) to '\(function.rawValue)' (\(reason))")
  }

  func wrongType(_ index: Int, expected: String) -> LuaInterpreter.ExecutionError {
    badArgument(index, "\(expected) expected, got \(self[index].typeName)")
  }

  func table(_ index: Int) throws(LuaInterpreter.ExecutionError) -> LuaHeap.TableID {
    guard case .table(let table) = self[index] else { throw wrongType(index, expected: "table") }
    return table
  }
}

/// Argument conversions, which are charged like the language's own coercions.
extension LuaInterpreter {
  mutating func number(_ call: LibraryCall, _ index: Int) throws(ExecutionError) -> Double {
    guard let number = try number(call[index]) else {
      throw call.wrongType(index, expected: "number")
    }
    return number
  }

  mutating func string(_ call: LibraryCall, _ index: Int) throws(ExecutionError) -> [UInt8] {
    guard let text = try string(call[index]) else {
      throw call.wrongType(index, expected: "string")
    }
    return text
  }

  /// Returns an index or count, or `defaultValue` if there is one and the argument is nil.
  ///
  /// The result is clamped to the range of `Int32` so that index arithmetic can't overflow. Every
  /// valid length fits in that range.
  mutating func integer(
    _ call: LibraryCall,
    _ index: Int,
    default defaultValue: Int? = nil
  ) throws(ExecutionError) -> Int {
    if call[index].isNil, let defaultValue { return defaultValue }
    return Int(Int32(clamping: try wideInteger(call, index)))
  }

  /// Returns a number without its fraction, clamped to the range of `Int64` and `UInt64` combined.
  mutating func wideInteger(_ call: LibraryCall, _ index: Int) throws(ExecutionError) -> Int128 {
    let number = try number(call, index)
    guard !number.isNaN else { throw call.badArgument(index, "number expected, got nan") }
    return Int128(min(max(number, -0x1p63), 0x1p64.nextDown))
  }

  /// Appends to a growing string, charging for the copies that its reallocations make.
  mutating func append(
    _ text: some Collection<UInt8>,
    to result: inout [UInt8]
  ) throws(ExecutionError) {
    try charge(values: 1, bytes: 2 * text.count)
    result += text
  }

  /// Charges for encoding or decoding one value, and limits the recursion that reached it.
  mutating func chargeNestedValue(depth: Int, _ call: LibraryCall) throws(ExecutionError) {
    try charge(steps: 2)
    guard depth <= RedisLimits.maxScriptDepth else {
      throw call.error("\(call.function.rawValue): value is nested too deeply")
    }
  }
}
