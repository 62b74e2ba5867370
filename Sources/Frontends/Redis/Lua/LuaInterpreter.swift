import RoostBase

/// A tree-walking interpreter for one execution of a Lua script.
///
/// Like any other command, a script operates on its turn's transaction buffer, which makes it
/// atomic. If it needs a key that hasn't been fetched, it aborts and later reruns from the start.
///
/// Each step takes constant time. Everything else, including every allocation, is charged to the
/// turn's meter, which therefore limits both the script's time and its memory.
struct LuaInterpreter {
  /// An error that ends a script early.
  enum ExecutionError: Error {
    case raised(text: [UInt8], line: Int)
    case interrupted(CommandInterruption)
  }

  /// The effect of a statement on control flow.
  enum ControlFlow {
    case next
    case breakLoop
    case returnValues([LuaValue])

    /// The loop's result if this flow exits a loop, or `nil` to keep iterating.
    var loopExit: ControlFlow? {
      switch self {
      case .next: nil
      case .breakLoop: .next
      case .returnValues: self
      }
    }
  }

  typealias Expression = Script.Expression
  typealias Statement = Script.Statement

  /// The cost of copying, storing, and eventually releasing one value.
  private static let valueCost = 24

  var turn: RedisTurn
  /// The generator for `math.random`, which is seeded on first use.
  var generator: SplitMix64?
  /// Every variable that the script has declared.
  private var variables: [LuaValue] = []
  /// The index in `variables` of each variable in scope.
  private var slots: [Int] = []
  /// The variadic arguments (`...`) of the running function.
  private var varargs: [LuaValue] = []
  /// Every table that the script has created.
  ///
  /// Tables can form reference cycles and long chains. Clearing each one when the script ends
  /// breaks the cycles and avoids recursive deallocation, which could overflow the stack.
  private var tables: [LuaTable] = []
  private var depth = 0
  private var stepCount = 0

  init(_ turn: consuming RedisTurn) { self.turn = turn }

  mutating func run(
    _ script: Script,
    keys: ArraySlice<[UInt8]>,
    arguments: ArraySlice<[UInt8]>
  ) -> Result<RedisReply, ExecutionError> {
    defer { for table in tables { table.clear() } }
    do throws(ExecutionError) {
      try charge(keys: 4)
      for list in [keys, arguments] { declare(.table(try makeTable(list.map { .text($0) }))) }
      guard case .returnValues(let values) = try run(script.body) else { return .success(.null) }
      return .success(try reply(for: values.first ?? .nilValue))
    } catch {
      return .failure(error)
    }
  }

  static func runtimeError(_ message: String, _ line: Int) -> ExecutionError {
    .raised(text: Array("user_script:\(line): \(message)".utf8), line: line)
  }

  // MARK: Limits

  mutating func charge(
    keys: Int = 0,
    steps: Int = 0,
    values: Int = 0,
    bytes: Int = 0
  ) throws(ExecutionError) {
    do throws(CommandInterruption) {
      let byteCount = bytes + values * Self.valueCost
      try turn.transaction.meter.charge(keys: keys, steps: steps, bytes: byteCount)
    } catch {
      throw .interrupted(error)
    }
  }

  private mutating func countStep() throws(ExecutionError) {
    stepCount += 1
    guard stepCount < RedisLimits.maxScriptSteps else {
      throw .interrupted(
        .failure(
          "ERR script exceeded the limit of \(RedisLimits.maxScriptSteps) steps and was rolled back"
        )
      )
    }
    try charge(steps: 1)
  }

  /// Increments the nesting depth, throwing at the limit to prevent a stack overflow.
  private mutating func incrementDepth() throws(ExecutionError) {
    depth += 1
    guard depth <= 2 * RedisLimits.maxScriptDepth else {
      throw .interrupted(.failure("ERR script calls are nested too deeply"))
    }
  }

  mutating func makeTable(_ list: [LuaValue] = []) throws(ExecutionError) -> LuaTable {
    try charge(keys: 1, values: list.count)
    let table = LuaTable(list)
    tables.append(table)
    return table
  }

  // MARK: Statements

  private mutating func declare(_ value: LuaValue) {
    slots.append(variables.count)
    variables.append(value)
  }

  /// Declares `count` variables, padding or truncating `values` to match.
  private mutating func declare(_ values: [LuaValue], count: Int) throws(ExecutionError) {
    try charge(values: count)
    for index in 0..<count { declare(index < values.count ? values[index] : .nilValue) }
  }

  private mutating func endScope(keeping count: Int) {
    if slots.count > count { slots.removeLast(slots.count - count) }
  }

  /// Runs a block whose first `count` variables are initialized from `values`.
  private mutating func run(
    _ body: [Statement],
    declaring values: [LuaValue] = [],
    count: Int = 0
  ) throws(ExecutionError) -> ControlFlow {
    let outerCount = slots.count
    defer { endScope(keeping: outerCount) }
    try declare(values, count: count)
    return try runStatements(body)
  }

  private mutating func runStatements(_ body: [Statement]) throws(ExecutionError) -> ControlFlow {
    defer { depth -= 1 }
    try incrementDepth()
    for statement in body {
      try countStep()
      let flow = try run(statement)
      guard case .next = flow else { return flow }
    }
    return .next
  }

  private mutating func run(_ statement: Statement) throws(ExecutionError) -> ControlFlow {
    switch statement {
    case .local(let count, let expressions): try declare(try evaluate(expressions), count: count)
    case .localFunction(let body):
      declare(.nilValue)
      let function = try makeFunction(body)
      variables[variables.count - 1] = function
    case .assign(let targets, let expressions, let line):
      let values = try evaluate(expressions)
      try charge(values: targets.count)
      for (index, target) in targets.enumerated() {
        try assign(index < values.count ? values[index] : .nilValue, to: target, line)
      }
    case .call(let call): _ = try evaluateAll(call)
    case .ifElse(let branches, let elseBody):
      for branch in branches where try evaluate(branch.condition).isTruthy {
        return try run(branch.body)
      }
      return try run(elseBody)
    case .block(let body): return try run(body)
    case .returnStatement(let expressions): return .returnValues(try evaluate(expressions))
    case .breakStatement: return .breakLoop
    case .whileLoop(let condition, let body):
      while try evaluate(condition).isTruthy {
        try countStep()
        if let result = try run(body).loopExit { return result }
      }
    case .repeatUntil(let body, let condition): return try runRepeat(body, until: condition)
    case .numericFor(let first, let last, let increment, let body, let line):
      return try runNumericFor([first, last, increment ?? .number(1)], body, line)
    case .genericFor(let variableCount, let expressions, let body, let line):
      return try runGenericFor(variableCount, expressions, body, line)
    }
    return .next
  }

  private mutating func assign(
    _ value: LuaValue,
    to target: Expression,
    _ line: Int
  ) throws(ExecutionError) {
    switch target {
    case .variable(let slot): variables[slots[slot]] = value
    case .global(let name, _):
      throw Self.runtimeError(
        "Attempt to create global variable '\(name)': declare it 'local'",
        line
      )
    case .index(let receiver, let field, let line):
      guard case .table(let table) = try evaluate(receiver) else {
        throw Self.runtimeError("attempt to index a non-table value", line)
      }
      try set(try evaluate(field), to: value, in: table, line)
    default: throw Self.runtimeError("invalid assignment target", line)
    }
  }

  // MARK: Loops

  private mutating func runRepeat(
    _ body: [Statement],
    until condition: Expression
  ) throws(ExecutionError) -> ControlFlow {
    let outerCount = slots.count
    while true {
      defer { endScope(keeping: outerCount) }
      try countStep()
      if let result = try runStatements(body).loopExit { return result }
      if try evaluate(condition).isTruthy { return .next }
    }
  }

  private mutating func runNumericFor(
    _ controlExpressions: [Expression],
    _ body: [Statement],
    _ line: Int
  ) throws(ExecutionError) -> ControlFlow {
    try charge(keys: 1)
    var values: [Double] = []
    for expression in controlExpressions {
      guard let value = try number(try evaluate(expression)) else {
        throw Self.runtimeError("'for' initial value, limit, and step must be numbers", line)
      }
      values.append(value)
    }
    guard values[2] != 0 else { throw Self.runtimeError("'for' step is zero", line) }
    var counter = values[0]
    while values[2] > 0 ? counter <= values[1] : counter >= values[1] {
      try countStep()
      let flow = try run(body, declaring: [.number(counter)], count: 1)
      if let result = flow.loopExit { return result }
      counter += values[2]
    }
    return .next
  }

  private mutating func runGenericFor(
    _ variableCount: Int,
    _ expressions: [Expression],
    _ body: [Statement],
    _ line: Int
  ) throws(ExecutionError) -> ControlFlow {
    let values = try evaluate(expressions) + [.nilValue, .nilValue, .nilValue]
    if case .builtIn(let kind) = values[0], case .table(let table) = values[1],
      kind == .ipairs || kind == .pairs
    {
      return try iterate(over: table, with: kind, variableCount, body)
    }
    var control = values[2]
    while true {
      try countStep()
      let results = try call(values[0], [values[1], control], line)
      control = results.first ?? .nilValue
      if control.isNil { return .next }
      if let result = try run(body, declaring: results, count: variableCount).loopExit {
        return result
      }
    }
  }

  /// Runs a loop over `ipairs` or `pairs` without calling an iterator function.
  private mutating func iterate(
    over table: LuaTable,
    with kind: LibraryFunction,
    _ variableCount: Int,
    _ body: [Statement]
  ) throws(ExecutionError) -> ControlFlow {
    var (listIndex, fieldIndex) = (0, 0)
    while true {
      let pair: [LuaValue]
      if listIndex < table.list.count {
        pair = [.number(Double(listIndex + 1)), table.list[listIndex]]
        listIndex += 1
      } else if kind == .pairs, fieldIndex < table.fields.count {
        pair = [table.fields[fieldIndex].key.value, table.fields[fieldIndex].value]
        fieldIndex += 1
      } else {
        return .next
      }
      try countStep()
      guard !pair[1].isNil else {
        if kind == .ipairs { return .next }
        continue
      }
      if let result = try run(body, declaring: pair, count: variableCount).loopExit {
        return result
      }
    }
  }

  // MARK: Expressions

  /// Evaluates an expression list, in which only the last expression can yield multiple values.
  private mutating func evaluate(_ expressions: [Expression]) throws(ExecutionError) -> [LuaValue] {
    guard let last = expressions.last else { return [] }
    try charge(steps: 1)
    guard expressions.count > 1 else { return try evaluateAll(last) }
    var values: [LuaValue] = []
    values.reserveCapacity(expressions.count)
    for expression in expressions.dropLast() { values.append(try evaluate(expression)) }
    let lastValues = try evaluateAll(last)
    try charge(values: lastValues.count)
    values += lastValues
    return values
  }

  /// Evaluates a call's arguments, counting `f(g(h()))` toward the depth limit.
  private mutating func evaluate(arguments: [Expression]) throws(ExecutionError) -> [LuaValue] {
    defer { depth -= 1 }
    try incrementDepth()
    return try evaluate(arguments)
  }

  private mutating func evaluateAll(_ expression: Expression) throws(ExecutionError) -> [LuaValue] {
    switch expression {
    case .call(let function, let arguments, let line):
      let function = try evaluate(function)
      return try call(function, try evaluate(arguments: arguments), line)
    case .methodCall(let receiver, let name, let arguments, let line):
      let receiver = try evaluate(receiver)
      let function = try element(.text(name), of: receiver, line)
      return try call(function, [receiver] + (try evaluate(arguments: arguments)), line)
    case .varargs: return varargs
    default: return [try evaluate(expression)]
    }
  }

  private mutating func evaluate(_ expression: Expression) throws(ExecutionError) -> LuaValue {
    try countStep()
    defer { depth -= 1 }
    try incrementDepth()
    switch expression {
    case .nilLiteral: return .nilValue
    case .boolean(let flag): return .boolean(flag)
    case .number(let number): return .number(number)
    case .string(let text): return .text(text)
    case .variable(let slot): return variables[slots[slot]]
    case .global(let name, let member):
      if let member { return member.value }
      throw Self.runtimeError("Script attempted to access nonexistent global variable '\(name)'", 1)
    case .index(let receiver, let field, let line):
      let receiver = try evaluate(receiver)
      return try element(try evaluate(field), of: receiver, line)
    case .and(let left, let right):
      let value = try evaluate(left)
      return value.isTruthy ? try evaluate(right) : value
    case .or(let left, let right):
      let value = try evaluate(left)
      return value.isTruthy ? value : try evaluate(right)
    case .parenthesized(let inner): return try evaluate(inner)
    case .unary(let symbol, let operand, let line):
      return try evaluateUnary(symbol, try evaluate(operand), line)
    case .binary(let symbol, let left, let right, let line):
      let left = try evaluate(left)
      return try evaluateBinary(symbol, left, try evaluate(right), line)
    case .table(let fields): return try evaluateTable(fields)
    case .function(let body): return try makeFunction(body)
    case .call, .methodCall, .varargs: return try evaluateAll(expression).first ?? .nilValue
    }
  }

  private mutating func evaluateTable(
    _ fields: [(key: Expression?, value: Expression)]
  ) throws(ExecutionError) -> LuaValue {
    let table = try makeTable()
    for (index, field) in fields.enumerated() {
      if let expression = field.key {
        let key = try evaluate(expression)
        try set(key, to: try evaluate(field.value), in: table, 1)
        continue
      }
      let isLast = index == fields.count - 1
      let values = isLast ? try evaluateAll(field.value) : [try evaluate(field.value)]
      try charge(values: values.count)
      table.list += values
    }
    while case .nilValue? = table.list.last { table.list.removeLast() }
    return .table(table)
  }

  // MARK: Calls

  private mutating func makeFunction(
    _ body: Script.FunctionBody
  ) throws(ExecutionError) -> LuaValue {
    // The next change to the slots copies them.
    try charge(steps: 2, bytes: MemoryLayout<Int>.stride * slots.count)
    return .function(LuaFunction(body, slots: slots))
  }

  mutating func call(
    _ function: LuaValue,
    _ arguments: [LuaValue],
    _ line: Int
  ) throws(ExecutionError) -> [LuaValue] {
    try charge(steps: 1, values: arguments.count)
    switch function {
    case .builtIn(let function):
      // Count the call toward the depth limit here, because `pcall(pcall, pcall, ...)` recurses
      // without evaluating an expression.
      defer { depth -= 1 }
      try incrementDepth()
      return try callLibrary(LibraryCall(function: function, arguments: arguments, line: line))
    case .matchIterator(let iterator): return try advance(iterator, line)
    case .function(let function):
      try charge(steps: 2, bytes: function.slots.count)
      let (body, callerSlots, callerVarargs) = (function.body, slots, varargs)
      defer { (slots, varargs) = (callerSlots, callerVarargs) }
      slots = function.slots
      varargs = body.isVariadic ? Array(arguments.dropFirst(body.parameterCount)) : []
      try declare(arguments, count: body.parameterCount)
      guard case .returnValues(let values) = try runStatements(body.body) else { return [] }
      return values
    default: throw Self.runtimeError("attempt to call a \(function.typeName) value", line)
    }
  }
}
