/// The `table` library, `next`, and `unpack`.
extension LuaInterpreter {
  mutating func callTable(_ call: LibraryCall) throws(ExecutionError) -> [LuaValue] {
    let table = try call.table(0)
    let count = table.list.count
    switch call.function {
    case .getn: return [.number(Double(count))]
    case .next: return try next(in: table, call)
    case .concat: return [.text(try concatenate(table, call))]
    case .sort: try sort(table, call)
    case .insert:
      guard (2...3).contains(call.arguments.count) else {
        throw call.error("wrong number of arguments to 'insert'")
      }
      let position = call.arguments.count == 3 ? try integer(call, 1) : count + 1
      guard position >= 1 else { throw call.badArgument(1, "position out of bounds") }
      let value = call[call.arguments.count - 1]
      if position > count {
        try set(.number(Double(position)), to: value, in: table, call.line)
      } else {
        try charge(bytes: 2 * (count + 1 - position))
        table.list.insert(value, at: position - 1)
      }
    case .remove:
      let position = try integer(call, 1, default: count)
      guard position >= 1, position <= count else { return [] }
      try charge(bytes: 2 * (count - position))
      return [table.list.remove(at: position - 1)]
    default:
      let first = try integer(call, 1, default: 1)
      let last = try integer(call, 2, default: count)
      guard last - first < RedisLimits.maxArgumentsPerCommand else {
        throw call.error("too many results to unpack")
      }
      try charge(values: 2 * max(last - first + 1, 0))
      return stride(from: first, through: last, by: 1).map { table[.number(Double($0))] }
    }
    return []
  }

  private mutating func next(
    in table: LuaTable,
    _ call: LibraryCall
  ) throws(ExecutionError) -> [LuaValue] {
    var position = 0
    if !call[1].isNil {
      guard let start = try key(call[1]).flatMap(table.position(after:)) else {
        throw call.error("invalid key to 'next'")
      }
      position = start
    }
    while let (key, value) = table.entry(at: position) {
      try charge(steps: 1)
      if !value.isNil { return [key, value] }
      position += 1
    }
    return [.nilValue]
  }

  /// Returns a table's keys and values, in the order of `pairs`.
  mutating func entries(
    of table: LuaTable
  ) throws(ExecutionError) -> [(key: LuaValue, value: LuaValue)] {
    let count = table.list.count + table.fields.count
    try charge(keys: 1, values: 2 * count)
    return (0..<count).compactMap(table.entry(at:)).filter { !$0.value.isNil }
  }

  private mutating func concatenate(
    _ table: LuaTable,
    _ call: LibraryCall
  ) throws(ExecutionError) -> [UInt8] {
    let separator = call[1].isNil ? [] : try string(call, 1)
    let first = try integer(call, 2, default: 1)
    let last = try integer(call, 3, default: table.list.count)
    var text: [UInt8] = []
    for index in stride(from: first, through: last, by: 1) {
      guard let element = try string(table[.number(Double(index))]) else {
        throw call.error("invalid value (at index \(index)) in table for 'concat'")
      }
      if index > first { try append(separator, to: &text) }
      try append(element, to: &text)
    }
    return text
  }

  /// Merge sorts a copy of the list, so that no comparison function can break the algorithm.
  private mutating func sort(_ table: LuaTable, _ call: LibraryCall) throws(ExecutionError) {
    var values = table.list
    var width = 1
    while width < values.count {
      try charge(keys: 1, steps: values.count)
      var merged: [LuaValue] = []
      merged.reserveCapacity(values.count)
      for start in stride(from: 0, to: values.count, by: 2 * width) {
        let middle = min(start + width, values.count)
        let end = min(middle + width, values.count)
        var (left, right) = (start, middle)
        while left < middle, right < end {
          let takesRight = try isOrdered(values[right], before: values[left], call)
          merged.append(values[takesRight ? right : left])
          if takesRight { right += 1 } else { left += 1 }
        }
        merged += values[left..<middle]
        merged += values[right..<end]
      }
      (values, width) = (merged, 2 * width)
    }
    table.list = values
  }

  private mutating func isOrdered(
    _ first: LuaValue,
    before second: LuaValue,
    _ call: LibraryCall
  ) throws(ExecutionError) -> Bool {
    if call[1].isNil { return try evaluateBinary(.less, first, second, call.line).isTruthy }
    return try self.call(call[1], [first, second], call.line).first?.isTruthy ?? false
  }
}
