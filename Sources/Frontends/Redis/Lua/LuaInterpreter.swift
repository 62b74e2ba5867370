/// A script while it runs.
///
/// It works on the workspace of its turn like any other command, so it happens as a whole or not at all. When it needs a key
/// that was not read, it ends and runs again from its beginning.
struct LuaInterpreter {
  /// What ends a script before its end.
  enum Stop: Error {
    case raised(text: [UInt8], line: Int)
    case interrupted(CommandInterruption)
  }

  /// What a statement does to those behind it.
  enum ControlFlow {
    case next
    case leaveLoop
    case leave([LuaValue])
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
  ) throws(Stop) -> RedisReply {
    defer { memory.clear() }
    let scope = LuaScope(in: memory)
    scope.declare("KEYS", .table(LuaTable(keys.map { .text($0) }, in: memory)))
    scope.declare("ARGV", .table(LuaTable(arguments.map { .text($0) }, in: memory)))
    guard case .leave(let values) = try run(script.body, in: scope) else { return .null }
    var room = RedisLimits.readByteCount
    return try (values.first ?? .absent).reply(&room)
  }

  /// Guards the stack against calls and expressions that lie within each other.
  private mutating func incrementDepth() throws(Stop) {
    depth += 1
    guard depth <= 2 * RedisLimits.scriptDepth else {
      throw .interrupted(.failure("ERR the calls of a script are nested too deeply"))
    }
  }

  static func failure(_ text: String, _ line: Int) -> Stop {
    .raised(text: Array("user_script:\(line): \(text)".utf8), line: line)
  }

  private mutating func step() throws(Stop) {
    stepCount += 1
    turn.scriptStepCount += 1
    guard stepCount < RedisLimits.scriptSteps else {
      throw .interrupted(
        .failure(
          "ERR a script may take \(RedisLimits.scriptSteps) steps: it was stopped, and changed nothing"
        )
      )
    }
  }

  /// Counts the bytes of a text that the script has made.
  mutating func makeString(_ text: [UInt8]) throws(Stop) -> LuaValue {
    try charge(bytes: text.count)
    return .text(text)
  }

  /// Counts an allocation toward the script's memory limit.
  mutating func charge(bytes: Int) throws(Stop) {
    allocatedByteCount += bytes
    guard allocatedByteCount <= RedisLimits.scriptMemory else {
      throw .interrupted(
        .failure("ERR script exceeded the memory limit of \(RedisLimits.scriptMemory >> 20) MiB")
      )
    }
  }

  private mutating func charge(values count: Int) throws(Stop) {
    try charge(bytes: count * MemoryLayout<LuaValue>.stride)
  }

  // MARK: Statements

  private mutating func run(_ body: [Statement], in outer: LuaScope) throws(Stop) -> ControlFlow {
    let scope = LuaScope(within: outer)
    return try runStatements(body, in: scope)
  }

  private mutating func runStatements(
    _ body: [Statement],
    in scope: LuaScope
  ) throws(Stop) -> ControlFlow {
    defer { depth -= 1 }
    try incrementDepth()
    for statement in body {
      try step()
      let flow = try run(statement, in: scope)
      guard case .next = flow else { return flow }
    }
    return .next
  }

  private mutating func run(_ statement: Statement, in scope: LuaScope) throws(Stop) -> ControlFlow
  {
    switch statement {
    case .local(let names, let expressions):
      try charge(values: names.count)
      let values = try evaluate(expressions, in: scope)
      for (place, name) in names.enumerated() {
        scope.declare(name, place < values.count ? values[place] : .absent)
      }
    case .localFunction(let name, let body):
      scope.declare(name, .absent)
      _ = scope.assign(.function(LuaFunction(body, in: scope)), to: name)
    case .assign(let targets, let expressions, let line):
      let values = try evaluate(expressions, in: scope)
      for (place, target) in targets.enumerated() {
        try assign(place < values.count ? values[place] : .absent, to: target, in: scope, line)
      }
    case .call(let call): _ = try evaluateAll(call, in: scope)
    case .choose(let branches, let otherwise):
      for branch in branches where try evaluate(branch.condition, in: scope).isTrue {
        return try run(branch.body, in: scope)
      }
      return try run(otherwise, in: scope)
    case .block(let body): return try run(body, in: scope)
    case .leave(let expressions): return .leave(try evaluate(expressions, in: scope))
    case .stop: return .leaveLoop
    case .whileTrue, .repeatUntil, .count, .each: return try loop(statement, in: scope)
    }
    return .next
  }

  private mutating func assign(
    _ value: LuaValue,
    to target: Expression,
    in scope: LuaScope,
    _ line: Int
  ) throws(Stop) {
    switch target {
    case .name(let name):
      guard scope.assign(value, to: name) else {
        throw Self.failure("Attempt to create global variable '\(name)': write local", line)
      }
    case .element(let owner, let field, let line):
      guard case .table(let table) = try evaluate(owner, in: scope) else {
        throw Self.failure("attempt to index a value that is no table", line)
      }
      guard let key = LuaTable.Key(try evaluate(field, in: scope)) else {
        throw Self.failure("this value can't name a field of a table", line)
      }
      table[key] = value
    default: throw Self.failure("cannot assign to this", line)
    }
  }

  private mutating func loop(_ statement: Statement, in scope: LuaScope) throws(Stop) -> ControlFlow
  {
    switch statement {
    case .whileTrue(let condition, let body):
      while try evaluate(condition, in: scope).isTrue {
        try step()
        if let end = try Self.end(of: try run(body, in: scope)) { return end }
      }
    case .repeatUntil(let body, let condition):
      while true {
        try step()
        // The condition sees what the body has declared.
        let inner = LuaScope(within: scope)
        if let end = try Self.end(of: try runStatements(body, in: inner)) { return end }
        if try evaluate(condition, in: inner).isTrue { return .next }
      }
    case .count(let name, let first, let last, let by, let body, let line):
      let numbers = [first, last, by ?? .number(1)]
      var values: [Double] = []
      for number in numbers {
        guard let value = try evaluate(number, in: scope).number else {
          throw Self.failure("'for' needs numbers", line)
        }
        values.append(value)
      }
      guard values[2] != 0 else { throw Self.failure("'for' step is zero", line) }
      var at = values[0]
      while values[2] > 0 ? at <= values[1] : at >= values[1] {
        try step()
        let inner = LuaScope(within: scope)
        inner.declare(name, .number(at))
        if let end = try Self.end(of: try runStatements(body, in: inner)) { return end }
        at += values[2]
      }
    case .each(let names, let expressions, let body, let line):
      return try each(names, expressions, body, in: scope, line)
    default: preconditionFailure("only loops are run as loops")
    }
    return .next
  }

  /// What a loop does after its body: nil if it goes on.
  private static func end(of flow: ControlFlow) throws(Stop) -> ControlFlow? {
    switch flow {
    case .next: nil
    case .leaveLoop: .next
    case .leave: flow
    }
  }

  /// `ipairs` and `pairs` answer a table, whose fields the loop then goes through.
  private mutating func each(
    _ names: [String],
    _ expressions: [Expression],
    _ body: [Statement],
    in scope: LuaScope,
    _ line: Int
  ) throws(Stop) -> ControlFlow {
    let values = try evaluate(expressions, in: scope)
    guard values.count >= 2, case .builtIn(let kind) = values[0],
      case .table(let table) = values[1],
      kind == "ipairs" || kind == "pairs"
    else { throw Self.failure("'for in' works with ipairs and pairs here", line) }
    var pairs = table.pairs
    if kind == "ipairs" {
      let list = table.list.prefix { if case .absent = $0 { false } else { true } }
      pairs = list.enumerated().map { (.number(Double($0.offset + 1)), $0.element) }
    }
    for pair in pairs {
      try step()
      let inner = LuaScope(within: scope)
      inner.declare(names[0], pair.key)
      if names.count > 1 { inner.declare(names[1], pair.value) }
      if let end = try Self.end(of: try runStatements(body, in: inner)) { return end }
    }
    return .next
  }

  // MARK: Expressions

  /// The values of a list; of the last expression all count.
  private mutating func evaluate(
    _ expressions: [Expression],
    in scope: LuaScope
  ) throws(Stop) -> [LuaValue] {
    var values: [LuaValue] = []
    for (place, expression) in expressions.enumerated() {
      if place == expressions.count - 1 {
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
  ) throws(Stop) -> [LuaValue] {
    defer { depth -= 1 }
    try incrementDepth()
    return try evaluate(arguments, in: scope)
  }

  private mutating func evaluateAll(
    _ expression: Expression,
    in scope: LuaScope
  ) throws(Stop) -> [LuaValue] {
    switch expression {
    case .call(let function, let arguments, let line):
      let function = try evaluate(function, in: scope)
      return try call(function, try evaluate(arguments: arguments, in: scope), line)
    case .method(let owner, let name, let arguments, let line):
      let owner = try evaluate(owner, in: scope)
      let function = try element(.text(name), of: owner, line)
      return try call(function, [owner] + (try evaluate(arguments: arguments, in: scope)), line)
    case .rest: return scope.rest
    default: return [try evaluate(expression, in: scope)]
    }
  }

  private mutating func evaluate(
    _ expression: Expression,
    in scope: LuaScope
  ) throws(Stop) -> LuaValue {
    try step()
    defer { depth -= 1 }
    try incrementDepth()
    switch expression {
    case .absent: return .absent
    case .boolean(let flag): return .boolean(flag)
    case .number(let number): return .number(number)
    case .text(let text): return .text(text)
    case .name(let name): return try value(of: name, in: scope)
    case .element(let owner, let field, let line):
      return try element(try evaluate(field, in: scope), of: try evaluate(owner, in: scope), line)
    case .and(let left, let right):
      let value = try evaluate(left, in: scope)
      return value.isTrue ? try evaluate(right, in: scope) : value
    case .or(let left, let right):
      let value = try evaluate(left, in: scope)
      return value.isTrue ? value : try evaluate(right, in: scope)
    case .first(let inner): return try evaluate(inner, in: scope)
    case .unary(let mark, let operand, let line):
      return try unary(mark, try evaluate(operand, in: scope), line)
    case .binary(let mark, let left, let right, let line):
      let left = try evaluate(left, in: scope)
      return try binary(mark, left, try evaluate(right, in: scope), line)
    case .table(let fields): return try table(fields, in: scope)
    case .function(let body): return .function(LuaFunction(body, in: scope))
    case .call, .method, .rest: return try evaluateAll(expression, in: scope).first ?? .absent
    }
  }

  private func value(of name: String, in scope: LuaScope) throws(Stop) -> LuaValue {
    if let value = scope.value(of: name) { return value }
    if let value = ScriptLibrary.global(name) { return value }
    throw Self.failure("Script attempted to access nonexistent global variable '\(name)'", 1)
  }

  private func element(
    _ field: LuaValue,
    of owner: LuaValue,
    _ line: Int
  ) throws(Stop) -> LuaValue {
    switch owner {
    case .table(let table): return LuaTable.Key(field).map { table[$0] } ?? .absent
    case .library(let library):
      let name = field.string.map { String(decoding: $0, as: UTF8.self) } ?? ""
      if let value = ScriptLibrary.member(name, of: library) { return value }
      throw Self.failure("\(library).\(name) is not served by Roost", line)
    case .text: return try element(field, of: .library("string"), line)
    default: throw Self.failure("attempt to index a \(owner.typeName) value", line)
    }
  }

  private mutating func table(
    _ fields: [(key: Expression?, value: Expression)],
    in scope: LuaScope
  ) throws(Stop) -> LuaValue {
    let table = LuaTable(in: memory)
    for (place, field) in fields.enumerated() {
      guard let expression = field.key else {
        let isLast = place == fields.count - 1
        table.list +=
          isLast
          ? try evaluateAll(field.value, in: scope) : [try evaluate(field.value, in: scope)]
        continue
      }
      guard let key = LuaTable.Key(try evaluate(expression, in: scope)) else {
        throw Self.failure("this value can't name a field of a table", 1)
      }
      table[key] = try evaluate(field.value, in: scope)
    }
    try charge(values: table.list.count)
    return .table(table)
  }

  private func unary(_ mark: String, _ value: LuaValue, _ line: Int) throws(Stop) -> LuaValue {
    switch (mark, value) {
    case ("not", _): return .boolean(!value.isTrue)
    case ("#", .text(let text)): return .number(Double(text.count))
    case ("#", .table(let table)): return .number(Double(table.list.count))
    case ("-", _):
      if let number = value.number { return .number(-number) }
      throw Self.failure("attempt to perform arithmetic on a \(value.typeName) value", line)
    default: throw Self.failure("attempt to get length of a \(value.typeName) value", line)
    }
  }

  private mutating func binary(
    _ mark: String,
    _ left: LuaValue,
    _ right: LuaValue,
    _ line: Int
  ) throws(Stop) -> LuaValue {
    switch mark {
    case "==": return .boolean(left.equals(right))
    case "~=": return .boolean(!left.equals(right))
    case "<": return .boolean(try Self.precedes(left, right, line))
    case ">": return .boolean(try Self.precedes(right, left, line))
    case "<=": return .boolean(try !Self.precedes(right, left, line))
    case ">=": return .boolean(try !Self.precedes(left, right, line))
    case "..":
      guard let first = left.string, let second = right.string else {
        let culprit = left.string == nil ? left : right
        throw Self.failure("attempt to concatenate a \(culprit.typeName) value", line)
      }
      return try makeString(first + second)
    default:
      guard let first = left.number, let second = right.number else {
        let culprit = left.number == nil ? left : right
        throw Self.failure("attempt to perform arithmetic on a \(culprit.typeName) value", line)
      }
      return .number(try Self.calculate(mark, first, second, line))
    }
  }

  private static func precedes(
    _ left: LuaValue,
    _ right: LuaValue,
    _ line: Int
  ) throws(Stop) -> Bool {
    switch (left, right) {
    case (.number(let left), .number(let right)): return left < right
    case (.text(let left), .text(let right)): return left.lexicographicallyPrecedes(right)
    default:
      throw failure("attempt to compare \(left.typeName) with \(right.typeName)", line)
    }
  }

  private static func calculate(
    _ mark: String,
    _ left: Double,
    _ right: Double,
    _ line: Int
  ) throws(Stop) -> Double {
    switch mark {
    case "+": return left + right
    case "-": return left - right
    case "*": return left * right
    case "/": return left / right
    case "%": return left - (left / right).rounded(.down) * right
    default:
      // Powers of whole numbers are all that can be had without a mathematical library.
      guard let exponent = Int(exactly: right), (0...1024).contains(exponent) else {
        throw failure("'^' takes whole exponents from 0 to 1024 here", line)
      }
      return (0..<exponent).reduce(1) { power, _ in power * left }
    }
  }

  // MARK: Calls

  mutating func call(
    _ function: LuaValue,
    _ arguments: [LuaValue],
    _ line: Int
  ) throws(Stop) -> [LuaValue] {
    switch function {
    case .builtIn(let name):
      // `pcall(pcall, pcall, ...)` recurses without evaluating an expression.
      defer { depth -= 1 }
      try incrementDepth()
      return try callLibrary(name, arguments, line)
    case .function(let function):
      let body = function.body
      let rest = body.takesMore ? Array(arguments.dropFirst(body.parameters.count)) : []
      try charge(values: body.parameters.count + rest.count)
      let scope = LuaScope(within: function.scope, rest: rest)
      for (place, name) in body.parameters.enumerated() {
        scope.declare(name, place < arguments.count ? arguments[place] : .absent)
      }
      guard case .leave(let values) = try runStatements(body.body, in: scope) else { return [] }
      return values
    default: throw Self.failure("attempt to call a \(function.typeName) value", line)
    }
  }
}
