/// Runs a script's instructions until the script ends or must be suspended.
///
/// Like any other command, a script operates on its scope's transaction buffer, which makes it
/// atomic. It is suspended when it needs a key that hasn't been fetched, or when the turn's work is
/// used up. Lua calls never recurse in Swift, so the ``LuaState`` is all that has to be kept.
///
/// A *step* is one instruction or call. It can't yield, so it has its own work limit.
struct LuaInterpreter {
  /// An error that ends or suspends a script.
  enum ExecutionError: Error {
    case raised(text: [UInt8], line: Int)
    case interrupted(CommandInterruption)
  }

  typealias TableID = LuaHeap.TableID

  /// The cost of copying, storing, and eventually releasing one value.
  private static let valueCost = 24
  /// The number of values that a generic `for` keeps on the stack.
  static let iteratorValueCount = 5

  var scope: RedisScope
  var state: LuaState

  /// Runs the script and returns its reply.
  mutating func run() -> Result<RedisReply, ExecutionError> {
    do throws(ExecutionError) { return .success(try runSteps()) } catch { return .failure(error) }
  }

  private mutating func runSteps() throws(ExecutionError) -> RedisReply {
    while scope.meter.spent < scope.yieldCost {
      scope.meter.beginStep()
      do throws(ExecutionError) {
        try charge(steps: 1)
        if let call = state.pendingCall {
          try perform(call)
          continue
        }
        let instruction = state.script.code[state.address]
        if case .returnValues = instruction, state.frames.isEmpty {
          return try reply(for: try takeList().first ?? .nilValue)
        }
        state.address += 1
        try execute(instruction)
      } catch {
        try unwind(after: error)
      }
    }
    throw .interrupted(.suspended)
  }

  static func runtimeError(_ message: String, _ line: Int) -> ExecutionError {
    .raised(text: Array("user_script:\(line): \(message)".utf8), line: line)
  }

  mutating func charge(
    keys: Int = 0,
    steps: Int = 0,
    values: Int = 0,
    bytes: Int = 0
  ) throws(ExecutionError) {
    do throws(CommandInterruption) {
      let byteCount = bytes + values * Self.valueCost
      try scope.transaction.meter.charge(keys: keys, steps: steps, bytes: byteCount)
    } catch {
      throw .interrupted(error)
    }
  }

  mutating func makeTable(_ list: [LuaValue] = []) throws(ExecutionError) -> TableID {
    try charge(keys: 1, values: list.count)
    return state.heap.add(LuaTable(list))
  }

  // MARK: Instructions

  private mutating func execute(_ instruction: LuaInstruction) throws(ExecutionError) {
    switch instruction {
    case .constant(let value): state.push(value)
    case .variable(let slot): state.push(state[slot: slot])
    case .undefinedGlobal(let name):
      throw Self.runtimeError("Script attempted to access nonexistent global variable '\(name)'", 1)
    case .varargs(isExpanded: false): state.push(state.varargs.first ?? .nilValue)
    case .varargs(isExpanded: true):
      try charge(values: state.varargs.count)
      state.stack += state.varargs
    case .function(let prototype):
      try charge(steps: 2, values: prototype.capturedSlots.count)
      state.push(state.makeFunction(prototype))
    case .index(let line):
      let field = state.pop()
      let receiver = state.pop()
      state.push(try element(field, of: receiver, line))
    case .unary(let symbol, let line): state.push(try evaluateUnary(symbol, state.pop(), line))
    case .binary(let symbol, let line):
      let right = state.pop()
      let left = state.pop()
      state.push(try evaluateBinary(symbol, left, right, line))
    case .newTable: state.push(.table(try makeTable()))
    case .appendElements:
      let values = try takeList()
      state.heap.update(tableUnderConstruction) { $0.insert(values, at: $0.list.count) }
    case .setField:
      let value = state.pop()
      let field = state.pop()
      try set(field, to: value, in: tableUnderConstruction, 1)
    case .endTable: state.heap.update(tableUnderConstruction) { $0.removeTrailingNils() }
    case .mark: state.mark()
    case .adjust(let count): state.resizeStack(to: state.marks.removeLast() + count)
    case .discard(let count): state.stack.removeLast(count)
    case .declare(let count): try declare(count: count, from: state.marks.removeLast())
    case .assign(let targets, let line): try assign(to: targets, line)
    case .endScope(let count): state.endScope(keeping: count)
    case .jump(let condition, let address): if try evaluate(condition) { state.address = address }
    case .beginNumericFor(let line): try beginNumericFor(line)
    case .callIterator(let line): try callIterator(line)
    case .method(let name, let line):
      let receiver = state.pop()
      state.push(try element(.text(name), of: receiver, line))
      state.mark()
      state.push(receiver)
    case .call(let isExpanded, let line):
      let base = state.marks.removeLast() - 1
      state.pendingCall = LuaState.Call(base: base, isExpanded: isExpanded, line: line)
    case .returnValues: state.leave(returning: try takeList())
    case .continueLibraryCall: try continueLibraryCall()
    }
  }

  private var tableUnderConstruction: TableID {
    guard case .table(let table)? = state.stack.last else { preconditionFailure("missing table") }
    return table
  }

  private mutating func takeList() throws(ExecutionError) -> [LuaValue] {
    let values = state.takeValues(from: state.marks.removeLast())
    try charge(values: values.count)
    return values
  }

  private mutating func declare(count: Int, from start: Int) throws(ExecutionError) {
    try charge(values: count)
    state.declare(count: count, from: start)
  }

  private mutating func assign(
    to targets: [LuaInstruction.AssignmentTarget],
    _ line: Int
  ) throws(ExecutionError) {
    try charge(values: targets.count)
    let start = state.marks.removeLast()
    state.resizeStack(to: start + targets.count)
    var operandIndex = start
    for target in targets.reversed() {
      switch target {
      case .variable(let slot): state[slot: slot] = state.pop()
      case .global(let name):
        throw Self.runtimeError(
          "Attempt to create global variable '\(name)': declare it 'local'",
          line
        )
      case .field(let line):
        operandIndex -= 2
        guard case .table(let table) = state.stack[operandIndex] else {
          throw Self.runtimeError("attempt to index a non-table value", line)
        }
        try set(state.stack[operandIndex + 1], to: state.pop(), in: table, line)
      }
    }
    state.resizeStack(to: operandIndex)
  }

  // MARK: Branches and loops

  /// Returns whether to jump.
  private mutating func evaluate(
    _ condition: LuaInstruction.JumpCondition
  ) throws(ExecutionError) -> Bool {
    switch condition {
    case .always: return true
    case .ifFalse: return !state.pop().isTruthy
    case .shortCircuit(let truth):
      if state.stack.last?.isTruthy == truth { return true }
      state.stack.removeLast()
    case .ifPastLimit:
      let start = state.stack.count - 3
      let counter = loopNumber(start)
      let limit = loopNumber(start + 1)
      let step = loopNumber(start + 2)
      guard step > 0 ? counter <= limit : counter >= limit else { return true }
      state.stack[start] = .number(counter + step)
      state.declare(.number(counter))
    case .ifExhausted(let count):
      let start = state.marks.removeLast()
      guard start < state.stack.count, !state.stack[start].isNil else {
        state.resizeStack(to: start)
        return true
      }
      state.stack[start - Self.iteratorValueCount + 2] = state.stack[start]
      try declare(count: count, from: start)
    }
    return false
  }

  /// Returns a number that a loop keeps on the stack.
  private func loopNumber(_ index: Int) -> Double {
    guard case .number(let number) = state.stack[index] else { preconditionFailure("not a number") }
    return number
  }

  private mutating func beginNumericFor(_ line: Int) throws(ExecutionError) {
    for index in state.stack.indices.suffix(3) {
      guard let value = try number(state.stack[index]) else {
        throw Self.runtimeError("'for' initial value, limit, and step must be numbers", line)
      }
      state.stack[index] = .number(value)
    }
    guard loopNumber(state.stack.count - 1) != 0 else {
      throw Self.runtimeError("'for' step is zero", line)
    }
  }

  private mutating func callIterator(_ line: Int) throws(ExecutionError) {
    let start = state.stack.count - Self.iteratorValueCount
    state.mark()
    guard case .builtIn(let kind) = state.stack[start], kind == .ipairs || kind == .pairs,
      case .table(let id) = state.stack[start + 1]
    else {
      let arguments = Array(state.stack[(start + 1)...(start + 2)])
      return state.call(state.stack[start], with: arguments, isExpanded: true, line: line)
    }
    // `ipairs` and `pairs` need no call. The two positions are separate because the loop's body
    // can change the length of the array part.
    let table = state.heap[id]
    while true {
      let listIndex = Int(loopNumber(start + 3))
      let fieldIndex = Int(loopNumber(start + 4))
      let isInList = listIndex < table.list.count
      guard isInList || kind == .pairs,
        let (key, value) = table.entry(at: isInList ? listIndex : table.list.count + fieldIndex)
      else { return }
      try charge(steps: 1)
      state.stack[start + (isInList ? 3 : 4)] =
        .number(Double((isInList ? listIndex : fieldIndex) + 1))
      guard value.isNil else {
        state.push(key)
        return state.push(value)
      }
      if kind == .ipairs { return }
    }
  }

  // MARK: Calls

  private mutating func perform(_ call: LuaState.Call) throws(ExecutionError) {
    let start = call.base + 1
    try charge(values: state.stack.count - start)
    switch state.stack[call.base] {
    case .builtIn(let function):
      let arguments = Array(state.stack[start...])
      let libraryCall = LibraryCall(function: function, arguments: arguments, line: call.line)
      if let values = try callLibrary(libraryCall) { state.complete(call, returning: values) }
    case .matchIterator(let iterator):
      state.complete(call, returning: try advance(iterator, call.line))
    case .function(let function):
      let prototype = function.prototype
      try enter(at: prototype.address)
      state.beginScope(of: function)
      let end = min(start + prototype.parameterCount, state.stack.count)
      state.varargs = prototype.isVariadic ? state.takeValues(from: end) : []
      try declare(count: prototype.parameterCount, from: start)
      state.resizeStack(to: call.base)
    case let value: throw Self.runtimeError("attempt to call a \(value.typeName) value", call.line)
    }
  }

  /// Pushes a frame for the pending call.
  private mutating func enter(at address: Int) throws(ExecutionError) {
    guard let call = state.pendingCall else { preconditionFailure("no call is pending") }
    guard state.frames.count < 2 * RedisLimits.maxScriptDepth else {
      throw .interrupted(.failure("ERR script calls are nested too deeply"))
    }
    try charge(steps: 2)
    state.enter(call, at: address)
  }

  /// Pushes a frame for a library function that takes several steps, and lets `body` fill it in.
  ///
  /// At each of those steps, the stack ends with the results of the function's last callback.
  mutating func enterLibrary(_ body: (inout LuaState.Frame) -> Void) throws(ExecutionError) {
    try enter(at: LuaInstruction.libraryAddress)
    let top = state.frames.count - 1
    body(&state.frames[top])
    state.resizeStack(to: state.frames[top].call.base)
  }

  private mutating func continueLibraryCall() throws(ExecutionError) {
    state.address = LuaInstruction.libraryAddress
    let top = state.frames.count - 1
    let base = state.frames[top].call.base
    if state.frames[top].isProtected {
      try charge(values: state.stack.count - base)
      return state.leave(returning: [.boolean(true)] + state.takeValues(from: base))
    }
    let result = state.stack.count > base ? state.pop() : nil
    if var sort = state.frames[top].sort.take() {
      guard let values = try advance(&sort, after: result) else {
        state.frames[top].sort = sort
        return
      }
      state.leave(returning: values)
    } else if var substitution = state.frames[top].substitution.take() {
      guard let values = try advance(&substitution, after: result) else {
        state.frames[top].substitution = substitution
        return
      }
      state.leave(returning: values)
    } else {
      preconditionFailure("the top frame isn't a library call")
    }
  }

  /// Returns from the innermost `pcall` with the error, or rethrows an error that none can catch.
  private mutating func unwind(after error: ExecutionError) throws(ExecutionError) {
    guard case .raised(let text, _) = error,
      let index = state.frames.lastIndex(where: \.isProtected)
    else { throw error }
    // Raising an error is charged here, because an uncaught error ends the script.
    try charge(keys: 4, bytes: RedisScope.messageByteCost * text.count)
    state.frames.removeSubrange((index + 1)...)
    state.leave(returning: [.boolean(false), .text(text)])
  }
}
