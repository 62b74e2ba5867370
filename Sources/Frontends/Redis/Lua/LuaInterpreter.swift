/// A tree-walking interpreter for one execution of a Lua script.
///
/// Like any other command, a script operates on its turn's transaction buffer, which makes it
/// atomic. If it needs a key that hasn't been fetched, it aborts and later reruns from the start.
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
  }

  typealias Expression = Script.Expression
  typealias Statement = Script.Statement

  var turn: RedisTurn
  let memory = LuaMemory()
  private var depth = 0
  private var stepCount = 0
  private var allocatedByteCount = 0

  init(_ turn: RedisTurn) { self.turn = turn }

  mutating func run(
    _ script: Script,
    keys: [[UInt8]],
    arguments: [[UInt8]]
  ) throws(ExecutionError) -> RedisReply {
    defer { memory.clear() }
    let scope = LuaScope(in: memory)
    scope.declare("KEYS", .table(LuaTable(keys.map { .text($0) }, in: memory)))
    scope.declare("ARGV", .table(LuaTable(arguments.map { .text($0) }, in: memory)))
    guard case .returnValues(let values) = try run(script.body, in: scope) else { return .null }
    var remainingBytes = RedisLimits.maxReadBytes
    return try (values.first ?? .nilValue).reply(&remainingBytes)
  }

  /// Increments the nesting depth, throwing at the limit to prevent a stack overflow.
  private mutating func incrementDepth() throws(ExecutionError) {
    depth += 1
    guard depth <= 2 * RedisLimits.maxScriptDepth else {
      throw .interrupted(.failure("ERR script calls are nested too deeply"))
    }
  }

  static func runtimeError(_ message: String, _ line: Int) -> ExecutionError {
    .raised(text: Array("user_script:\(line): \(message)".utf8), line: line)
  }

  private mutating func countStep() throws(ExecutionError) {
    stepCount += 1
    turn.scriptStepCount += 1
    guard stepCount < RedisLimits.maxScriptSteps else {
      throw .interrupted(
        .failure(
          "ERR script exceeded the limit of \(RedisLimits.maxScriptSteps) steps and was rolled back"
        )
      )
    }
  }

  /// Creates a string value and counts it toward the script's memory limit.
  mutating func makeString(_ text: [UInt8]) throws(ExecutionError) -> LuaValue {
    try charge(bytes: text.count)
    return .text(text)
  }

  /// Counts an allocation toward the script's memory limit.
  mutating func charge(bytes: Int) throws(ExecutionError) {
    allocatedByteCount += bytes
    guard allocatedByteCount <= RedisLimits.maxScriptMemory else {
      throw .interrupted(
        .failure("ERR script exceeded the memory limit of \(RedisLimits.maxScriptMemory >> 20) MiB")
      )
    }
  }

  private mutating func charge(values count: Int) throws(ExecutionError) {
    try charge(bytes: count * MemoryLayout<LuaValue>.stride)
  }

  // MARK: Statements

  private mutating func run(
    _ body: [Statement],
    in outer: LuaScope
  ) throws(ExecutionError) -> ControlFlow {
    let scope = LuaScope(within: outer)
    return try runStatements(body, in: scope)
  }

  private mutating func runStatements(
    _ body: [Statement],
    in scope: LuaScope
  ) throws(ExecutionError) -> ControlFlow {
    defer { depth -= 1 }
    try incrementDepth()
    for statement in body {
      try countStep()
      let flow = try run(statement, in: scope)
      guard case .next = flow else { return flow }
    }
    return .next
  }

  private mutating func run(
    _ statement: Statement,
    in scope: LuaScope
  ) throws(ExecutionError) -> ControlFlow {
    switch statement {
    case .local(let names, let expressions):
      try charge(values: names.count)
      let values = try evaluate(expressions, in: scope)
      for (index, name) in names.enumerated() {
        scope.declare(name, index < values.count ? values[index] : .nilValue)
      }
    case .localFunction(let name, let body):
      scope.declare(name, .nilValue)
      _ = scope.assign(.function(LuaFunction(body, in: scope)), to: name)
    case .assign(let targets, let expressions, let line):
      let values = try evaluate(expressions, in: scope)
      for (index, target) in targets.enumerated() {
        try assign(index < values.count ? values[index] : .nilValue, to: target, in: scope, line)
      }
    case .call(let call): _ = try evaluateAll(call, in: scope)
    case .ifElse(let branches, let elseBody):
      for branch in branches where try evaluate(branch.condition, in: scope).isTruthy {
        return try run(branch.body, in: scope)
      }
      return try run(elseBody, in: scope)
    case .block(let body): return try run(body, in: scope)
    case .returnStatement(let expressions):
      return .returnValues(try evaluate(expressions, in: scope))
    case .breakStatement: return .breakLoop
    case .whileLoop, .repeatUntil, .numericFor, .genericFor:
      return try runLoop(statement, in: scope)
    }
    return .next
  }

  private mutating func assign(
    _ value: LuaValue,
    to target: Expression,
    in scope: LuaScope,
    _ line: Int
  ) throws(ExecutionError) {
    switch target {
    case .name(let name):
      guard scope.assign(value, to: name) else {
        throw Self.runtimeError(
          "Attempt to create global variable '\(name)': declare it 'local'",
          line
        )
      }
    case .index(let receiver, let field, let line):
      guard case .table(let table) = try evaluate(receiver, in: scope) else {
        throw Self.runtimeError("attempt to index a non-table value", line)
      }
      guard let key = LuaTable.Key(try evaluate(field, in: scope)) else {
        throw Self.runtimeError("invalid table key: expected a string, number, or boolean", line)
      }
      table[key] = value
    default: throw Self.runtimeError("invalid assignment target", line)
    }
  }

  private mutating func runLoop(
    _ statement: Statement,
    in scope: LuaScope
  ) throws(ExecutionError) -> ControlFlow {
    switch statement {
    case .whileLoop(let condition, let body):
      while try evaluate(condition, in: scope).isTruthy {
        try countStep()
        if let result = try Self.loopExit(of: try run(body, in: scope)) { return result }
      }
    case .repeatUntil(let body, let condition):
      while true {
        try countStep()
        // Locals declared in the body are in scope in the `until` condition.
        let inner = LuaScope(within: scope)
        if let result = try Self.loopExit(of: try runStatements(body, in: inner)) { return result }
        if try evaluate(condition, in: inner).isTruthy { return .next }
      }
    case .numericFor(let name, let first, let last, let increment, let body, let line):
      let controlExpressions = [first, last, increment ?? .number(1)]
      var values: [Double] = []
      for expression in controlExpressions {
        guard let value = try evaluate(expression, in: scope).number else {
          throw Self.runtimeError("'for' initial value, limit, and step must be numbers", line)
        }
        values.append(value)
      }
      guard values[2] != 0 else { throw Self.runtimeError("'for' step is zero", line) }
      var counter = values[0]
      while values[2] > 0 ? counter <= values[1] : counter >= values[1] {
        try countStep()
        let inner = LuaScope(within: scope)
        inner.declare(name, .number(counter))
        if let result = try Self.loopExit(of: try runStatements(body, in: inner)) { return result }
        counter += values[2]
      }
    case .genericFor(let names, let expressions, let body, let line):
      return try runGenericFor(names, expressions, body, in: scope, line)
    default: preconditionFailure("expected a loop statement")
    }
    return .next
  }

  /// Returns the loop's result if `flow` exits the loop, or `nil` to keep iterating.
  private static func loopExit(of flow: ControlFlow) throws(ExecutionError) -> ControlFlow? {
    switch flow {
    case .next: nil
    case .breakLoop: .next
    case .returnValues: flow
    }
  }

  /// Runs a generic `for` loop, which supports only `ipairs` and `pairs`.
  private mutating func runGenericFor(
    _ names: [String],
    _ expressions: [Expression],
    _ body: [Statement],
    in scope: LuaScope,
    _ line: Int
  ) throws(ExecutionError) -> ControlFlow {
    let values = try evaluate(expressions, in: scope)
    guard values.count >= 2, case .builtIn(let kind) = values[0],
      case .table(let table) = values[1],
      kind == "ipairs" || kind == "pairs"
    else { throw Self.runtimeError("unsupported 'for' iterator: use ipairs or pairs", line) }
    var pairs = table.pairs
    if kind == "ipairs" {
      let list = table.list.prefix { if case .nilValue = $0 { false } else { true } }
      pairs = list.enumerated().map { (.number(Double($0.offset + 1)), $0.element) }
    }
    for pair in pairs {
      try countStep()
      let inner = LuaScope(within: scope)
      inner.declare(names[0], pair.key)
      if names.count > 1 { inner.declare(names[1], pair.value) }
      if let result = try Self.loopExit(of: try runStatements(body, in: inner)) { return result }
    }
    return .next
  }

  // MARK: Expressions

  /// Evaluates an expression list, in which only the last expression can yield multiple values.
  private mutating func evaluate(
    _ expressions: [Expression],
    in scope: LuaScope
  ) throws(ExecutionError) -> [LuaValue] {
    var values: [LuaValue] = []
    for (index, expression) in expressions.enumerated() {
      if index == expressions.count - 1 {
        values += try evaluateAll(expression, in: scope)
      } else {
        values.append(try evaluate(expression, in: scope))
      }
    }
    return values
  }

  /// Evaluates a call's arguments, counting `f(g(h()))` toward the depth limit.
  private mutating func evaluate(
    arguments: [Expression],
    in scope: LuaScope
  ) throws(ExecutionError) -> [LuaValue] {
    defer { depth -= 1 }
    try incrementDepth()
    return try evaluate(arguments, in: scope)
  }

  private mutating func evaluateAll(
    _ expression: Expression,
    in scope: LuaScope
  ) throws(ExecutionError) -> [LuaValue] {
    switch expression {
    case .call(let function, let arguments, let line):
      let function = try evaluate(function, in: scope)
      return try call(function, try evaluate(arguments: arguments, in: scope), line)
    case .methodCall(let receiver, let name, let arguments, let line):
      let receiver = try evaluate(receiver, in: scope)
      let function = try element(.text(name), of: receiver, line)
      return try call(function, [receiver] + (try evaluate(arguments: arguments, in: scope)), line)
    case .varargs: return scope.varargs
    default: return [try evaluate(expression, in: scope)]
    }
  }

  private mutating func evaluate(
    _ expression: Expression,
    in scope: LuaScope
  ) throws(ExecutionError) -> LuaValue {
    try countStep()
    defer { depth -= 1 }
    try incrementDepth()
    switch expression {
    case .nilLiteral: return .nilValue
    case .boolean(let flag): return .boolean(flag)
    case .number(let number): return .number(number)
    case .string(let text): return .text(text)
    case .name(let name): return try value(of: name, in: scope)
    case .index(let receiver, let field, let line):
      return try element(
        try evaluate(field, in: scope),
        of: try evaluate(receiver, in: scope),
        line
      )
    case .and(let left, let right):
      let value = try evaluate(left, in: scope)
      return value.isTruthy ? try evaluate(right, in: scope) : value
    case .or(let left, let right):
      let value = try evaluate(left, in: scope)
      return value.isTruthy ? value : try evaluate(right, in: scope)
    case .parenthesized(let inner): return try evaluate(inner, in: scope)
    case .unary(let symbol, let operand, let line):
      return try evaluateUnary(symbol, try evaluate(operand, in: scope), line)
    case .binary(let symbol, let left, let right, let line):
      let left = try evaluate(left, in: scope)
      return try evaluateBinary(symbol, left, try evaluate(right, in: scope), line)
    case .table(let fields): return try makeTable(fields, in: scope)
    case .function(let body): return .function(LuaFunction(body, in: scope))
    case .call, .methodCall, .varargs:
      return try evaluateAll(expression, in: scope).first ?? .nilValue
    }
  }

  private func value(of name: String, in scope: LuaScope) throws(ExecutionError) -> LuaValue {
    if let value = scope.value(of: name) { return value }
    if let value = ScriptLibrary.global(name) { return value }
    throw Self.runtimeError("Script attempted to access nonexistent global variable '\(name)'", 1)
  }

  private func element(
    _ field: LuaValue,
    of receiver: LuaValue,
    _ line: Int
  ) throws(ExecutionError) -> LuaValue {
    switch receiver {
    case .table(let table): return LuaTable.Key(field).map { table[$0] } ?? .nilValue
    case .library(let library):
      let name = field.string.map { String(decoding: $0, as: UTF8.self) } ?? ""
      if let value = ScriptLibrary.member(name, of: library) { return value }
      throw Self.runtimeError("\(library).\(name) is not supported by Roost", line)
    case .text: return try element(field, of: .library("string"), line)
    default: throw Self.runtimeError("attempt to index a \(receiver.typeName) value", line)
    }
  }

  private mutating func makeTable(
    _ fields: [(key: Expression?, value: Expression)],
    in scope: LuaScope
  ) throws(ExecutionError) -> LuaValue {
    let table = LuaTable(in: memory)
    for (index, field) in fields.enumerated() {
      guard let expression = field.key else {
        let isLast = index == fields.count - 1
        table.list +=
          isLast
          ? try evaluateAll(field.value, in: scope) : [try evaluate(field.value, in: scope)]
        continue
      }
      guard let key = LuaTable.Key(try evaluate(expression, in: scope)) else {
        throw Self.runtimeError("invalid table key: expected a string, number, or boolean", 1)
      }
      table[key] = try evaluate(field.value, in: scope)
    }
    try charge(values: table.list.count)
    return .table(table)
  }

  private func evaluateUnary(
    _ symbol: String,
    _ value: LuaValue,
    _ line: Int
  ) throws(ExecutionError) -> LuaValue {
    switch (symbol, value) {
    case ("not", _): return .boolean(!value.isTruthy)
    case ("#", .text(let text)): return .number(Double(text.count))
    case ("#", .table(let table)): return .number(Double(table.list.count))
    case ("-", _):
      if let number = value.number { return .number(-number) }
      throw Self.runtimeError("attempt to perform arithmetic on a \(value.typeName) value", line)
    default: throw Self.runtimeError("attempt to get length of a \(value.typeName) value", line)
    }
  }

  private mutating func evaluateBinary(
    _ symbol: String,
    _ left: LuaValue,
    _ right: LuaValue,
    _ line: Int
  ) throws(ExecutionError) -> LuaValue {
    switch symbol {
    case "==": return .boolean(left.equals(right))
    case "~=": return .boolean(!left.equals(right))
    case "<": return .boolean(try Self.precedes(left, right, line))
    case ">": return .boolean(try Self.precedes(right, left, line))
    case "<=": return .boolean(try Self.precedes(left, right, line) || left.equals(right))
    case ">=": return .boolean(try Self.precedes(right, left, line) || left.equals(right))
    case "..":
      guard let first = left.string, let second = right.string else {
        let invalidOperand = left.string == nil ? left : right
        throw Self.runtimeError("attempt to concatenate a \(invalidOperand.typeName) value", line)
      }
      return try makeString(first + second)
    default:
      guard let first = left.number, let second = right.number else {
        let invalidOperand = left.number == nil ? left : right
        throw Self.runtimeError(
          "attempt to perform arithmetic on a \(invalidOperand.typeName) value",
          line
        )
      }
      return .number(try Self.evaluateArithmetic(symbol, first, second, line))
    }
  }

  private static func precedes(
    _ left: LuaValue,
    _ right: LuaValue,
    _ line: Int
  ) throws(ExecutionError) -> Bool {
    switch (left, right) {
    case (.number(let left), .number(let right)): return left < right
    case (.text(let left), .text(let right)): return left.lexicographicallyPrecedes(right)
    default:
      throw runtimeError("attempt to compare \(left.typeName) with \(right.typeName)", line)
    }
  }

  private static func evaluateArithmetic(
    _ symbol: String,
    _ left: Double,
    _ right: Double,
    _ line: Int
  ) throws(ExecutionError) -> Double {
    switch symbol {
    case "+": return left + right
    case "-": return left - right
    case "*": return left * right
    case "/": return left / right
    case "%": return left - (left / right).rounded(.down) * right
    default:
      // This module doesn't depend on a math library, so only integer exponents are supported.
      guard let exponent = Int(exactly: right), (0...1024).contains(exponent) else {
        throw runtimeError(
          "unsupported exponent \(right): expected an integer from 0 to 1024",
          line
        )
      }
      return (0..<exponent).reduce(1) { power, _ in power * left }
    }
  }

  // MARK: Calls

  mutating func call(
    _ function: LuaValue,
    _ arguments: [LuaValue],
    _ line: Int
  ) throws(ExecutionError) -> [LuaValue] {
    switch function {
    case .builtIn(let name):
      // Count the call toward the depth limit here, because `pcall(pcall, pcall, ...)` recurses
      // without evaluating an expression.
      defer { depth -= 1 }
      try incrementDepth()
      return try callLibrary(name, arguments, line)
    case .function(let function):
      let body = function.body
      let varargs = body.isVariadic ? Array(arguments.dropFirst(body.parameters.count)) : []
      try charge(values: body.parameters.count + varargs.count)
      let scope = LuaScope(within: function.scope, varargs: varargs)
      for (index, name) in body.parameters.enumerated() {
        scope.declare(name, index < arguments.count ? arguments[index] : .nilValue)
      }
      guard case .returnValues(let values) = try runStatements(body.body, in: scope) else {
        return []
      }
      return values
    default: throw Self.runtimeError("attempt to call a \(function.typeName) value", line)
    }
  }
}
