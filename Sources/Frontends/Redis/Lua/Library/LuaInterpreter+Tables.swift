/// The state of `table.sort`, which pauses at each comparison.
///
/// It merge sorts a copy of the list, so that no comparison function can break the algorithm.
struct MergeSort: Sendable {
  let call: LibraryCall
  let byteCount: Int
  fileprivate var values: [LuaValue]
  private var merged: [LuaValue] = []
  private var width = 1
  // The unmerged parts of the two current runs.
  private var left = 0..<0
  private var right = 0..<0

  fileprivate init(_ values: [LuaValue], _ call: LibraryCall) {
    self.call = call
    self.values = values
    byteCount = 2 * values.byteCount + call.arguments.byteCount
  }

  /// Returns the next two values to compare, or `nil` if `values` is sorted.
  fileprivate mutating func nextPair() -> (LuaValue, LuaValue)? {
    while left.isEmpty || right.isEmpty {
      merged += values[left]
      merged += values[right]
      if merged.count == values.count {
        values = merged
        merged = []
        width *= 2
      }
      guard width < values.count else { return nil }
      left = merged.count..<min(merged.count + width, values.count)
      right = left.upperBound..<min(left.upperBound + width, values.count)
    }
    return (values[right.lowerBound], values[left.lowerBound])
  }

  /// Records whether the first value of the last pair precedes the second.
  fileprivate mutating func didCompare(isOrdered: Bool) {
    merged.append(values[isOrdered ? right.removeFirst() : left.removeFirst()])
  }
}

/// The `table` library, `next`, and `unpack`.
extension LuaInterpreter {
  mutating func callTable(_ call: LibraryCall) throws(ExecutionError) -> [LuaValue] {
    let table = try call.table(0)
    let count = state.heap[table].list.count
    switch call.function {
    case .getn: return [.number(Double(count))]
    case .next: return try next(in: state.heap[table], call)
    case .concat: return [.text(try concatenate(state.heap[table], call))]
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
        state.heap.update(table) { $0.insert([value], at: position - 1) }
      }
    case .remove:
      let position = try integer(call, 1, default: count)
      guard position >= 1, position <= count else { return [] }
      try charge(bytes: 2 * (count - position))
      return [state.heap.update(table) { $0.remove(at: position - 1) }]
    default:
      let first = try integer(call, 1, default: 1)
      let last = try integer(call, 2, default: count)
      guard last - first < RedisLimits.maxArgumentsPerCommand else {
        throw call.error("too many results to unpack")
      }
      try charge(values: 2 * max(last - first + 1, 0))
      let source = state.heap[table]
      return stride(from: first, through: last, by: 1).map { source[.number(Double($0))] }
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
    of id: TableID
  ) throws(ExecutionError) -> [(key: LuaValue, value: LuaValue)] {
    let table = state.heap[id]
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

  mutating func beginSort(_ call: LibraryCall) throws(ExecutionError) {
    let values = state.heap[try call.table(0)].list
    try charge(keys: 1, values: values.count)
    try enterLibrary { $0.sort = MergeSort(values, call) }
  }

  /// Starts the next comparison, or returns the results of `table.sort` if there is none.
  mutating func advance(
    _ sort: inout MergeSort,
    after comparison: LuaValue?
  ) throws(ExecutionError) -> [LuaValue]? {
    try charge(values: 2)
    if let comparison { sort.didCompare(isOrdered: comparison.isTruthy) }
    let call = sort.call
    guard let (first, second) = sort.nextPair() else {
      let table = try call.table(0)
      try charge(values: max(sort.values.count, state.heap[table].list.count))
      state.heap.update(table) { $0.replaceList(with: sort.values) }
      return []
    }
    if call[1].isNil {
      state.push(try evaluateBinary(.less, first, second, call.line))
    } else {
      state.call(call[1], with: [first, second], line: call.line)
    }
    return nil
  }
}
