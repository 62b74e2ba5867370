/// Coercions, indexing, and operators, which are charged for the bytes that they touch.
extension LuaInterpreter {
  // MARK: Coercions

  /// Returns the value as a number, or `nil` if it is neither a number nor a numeric string.
  mutating func number(_ value: LuaValue) throws(ExecutionError) -> Double? {
    switch value {
    case .number(let number): return number
    case .text(let text):
      try charge(keys: 1, bytes: 32 * min(text.count, LuaValue.maxNumberBytes))
      return LuaValue.number(parsing: text)
    default: return nil
    }
  }

  /// Returns the value as a string, or `nil` if it is neither a string nor a number.
  mutating func string(_ value: LuaValue) throws(ExecutionError) -> [UInt8]? {
    switch value {
    case .text(let text): return text
    case .number(let number): return try string(number, precision: 14)
    default: return nil
    }
  }

  /// Formats a number with at most `precision` significant digits.
  mutating func string(_ number: Double, precision: Int) throws(ExecutionError) -> [UInt8] {
    let format = NumberFormat.general(precision: precision)
    try charge(bytes: format.cost(of: number))
    return format.format(number)
  }

  // MARK: Indexing

  /// Returns the value as a table key, or `nil` if its type isn't supported.
  mutating func key(_ value: LuaValue) throws(ExecutionError) -> LuaTable.Key? {
    switch value {
    case .number(let number) where !number.isNaN: return .number(number)
    case .boolean(let flag): return .boolean(flag)
    case .text(let text):
      try charge(steps: 1, bytes: 2 * text.count)
      return .text(HashedBytes(text))
    default: return nil
    }
  }

  mutating func element(
    _ field: LuaValue,
    of receiver: LuaValue,
    _ line: Int
  ) throws(ExecutionError) -> LuaValue {
    switch receiver {
    case .table(let table): return try key(field).map { state.heap[table][$0] } ?? .nilValue
    case .library(let library):
      if let key = try key(field), let member = library.members[key] { return member.value }
      let name = String(scriptMessage: try string(field) ?? [])
      throw Self.runtimeError("\(library.rawValue).\(name) is not supported by Roost", line)
    case .text: return try element(field, of: .library(.string), line)
    default: throw Self.runtimeError("attempt to index a \(receiver.typeName) value", line)
    }
  }

  mutating func set(
    _ field: LuaValue,
    to value: LuaValue,
    in table: TableID,
    _ line: Int
  ) throws(ExecutionError) {
    guard let key = try key(field) else {
      throw Self.runtimeError("invalid table key: expected a string, number, or boolean", line)
    }
    try charge(keys: state.heap[table].listIndex(of: key) == nil ? 1 : 0, values: 1)
    state.heap.update(table) { $0[key] = value }
  }

  // MARK: Operators

  mutating func evaluateUnary(
    _ symbol: LuaSymbol,
    _ value: LuaValue,
    _ line: Int
  ) throws(ExecutionError) -> LuaValue {
    switch (symbol, value) {
    case (.not, _): .boolean(!value.isTruthy)
    case (.length, .text(let text)): .number(Double(text.count))
    case (.length, .table(let table)): .number(Double(state.heap[table].list.count))
    case (.minus, _): .number(-(try operand(value, line)))
    default: throw Self.runtimeError("attempt to get length of a \(value.typeName) value", line)
    }
  }

  mutating func evaluateBinary(
    _ symbol: LuaSymbol,
    _ left: LuaValue,
    _ right: LuaValue,
    _ line: Int
  ) throws(ExecutionError) -> LuaValue {
    switch symbol {
    case .equal, .notEqual:
      if case (.text(let left), .text(let right)) = (left, right), left.count == right.count {
        try charge(bytes: left.count)
      }
      return .boolean(left.equals(right) == (symbol == .equal))
    case .less: return .boolean(try precedes(left, right, orEqual: false, line))
    case .greater: return .boolean(try precedes(right, left, orEqual: false, line))
    case .lessOrEqual: return .boolean(try precedes(left, right, orEqual: true, line))
    case .greaterOrEqual: return .boolean(try precedes(right, left, orEqual: true, line))
    case .concat:
      let first = try string(left)
      guard let first, let second = try string(right) else {
        let invalidOperand = first == nil ? left : right
        throw Self.runtimeError("attempt to concatenate a \(invalidOperand.typeName) value", line)
      }
      try charge(steps: 1, bytes: first.count + second.count)
      var text: [UInt8] = []
      text.reserveCapacity(first.count + second.count)
      text += first
      text += second
      return .text(text)
    default:
      let first = try operand(left, line)
      return .number(try evaluateArithmetic(symbol, first, try operand(right, line)))
    }
  }

  private mutating func operand(_ value: LuaValue, _ line: Int) throws(ExecutionError) -> Double {
    if let number = try number(value) { return number }
    throw Self.runtimeError("attempt to perform arithmetic on a \(value.typeName) value", line)
  }

  private mutating func precedes(
    _ left: LuaValue,
    _ right: LuaValue,
    orEqual: Bool,
    _ line: Int
  ) throws(ExecutionError) -> Bool {
    switch (left, right) {
    case (.number(let left), .number(let right)): return orEqual ? left <= right : left < right
    case (.text(let left), .text(let right)):
      try charge(bytes: 2 * min(left.count, right.count))
      return orEqual
        ? !right.lexicographicallyPrecedes(left) : left.lexicographicallyPrecedes(right)
    default:
      throw Self.runtimeError("attempt to compare \(left.typeName) with \(right.typeName)", line)
    }
  }

  private mutating func evaluateArithmetic(
    _ symbol: LuaSymbol,
    _ left: Double,
    _ right: Double
  ) throws(ExecutionError) -> Double {
    switch symbol {
    case .plus: return left + right
    case .minus: return left - right
    case .star: return left * right
    case .slash: return left / right
    case .percent: return left - (left / right).rounded(.down) * right
    default: return try power(left, right)
    }
  }
}
