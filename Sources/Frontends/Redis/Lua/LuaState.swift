import RoostBase

/// Everything that a script needs to continue after any instruction.
struct LuaState: Sendable {
  /// A call whose function is on the stack at `base`, which is also where its results go.
  struct Call: Sendable {
    let base: Int
    let isExpanded: Bool
    let line: Int
  }

  /// A call in progress, and the state of its caller.
  struct Frame: Sendable {
    let call: Call
    fileprivate let returnAddress: Int
    fileprivate let markCount: Int
    fileprivate let variableCount: Int
    fileprivate let variableBase: Int
    fileprivate let captures: [Int]
    fileprivate let varargs: [LuaValue]
    /// Whether the call is a `pcall`.
    var isProtected = false
    var sort: MergeSort?
    var substitution: Substitution?

    fileprivate var byteCount: Int {
      MemoryLayout<Int>.stride * captures.capacity + varargs.byteCount + (sort?.byteCount ?? 0)
        + (substitution?.byteCount ?? 0)
    }
  }

  private enum Variable: Sendable {
    case value(LuaValue)
    /// A variable that a closure has captured, whose value is now in the heap.
    case cell(Int)
  }

  let script: Script
  /// The address of the next instruction.
  var address = LuaInstruction.libraryAddress + 1
  /// The call to make before the next instruction, which stays set while it waits for a read.
  var pendingCall: Call?
  var stack: [LuaValue] = []
  /// The stack index at which each unfinished list begins.
  var marks: [Int] = []
  var frames: [Frame] = []
  var heap = LuaHeap()
  /// The variadic arguments (`...`) of the running function.
  var varargs: [LuaValue] = []
  /// The keys for which the undo log has a value that this script replaced.
  var loggedKeys: Set<RedisKey> = []
  /// The generator for `math.random`, which is seeded on first use.
  var generator: SplitMix64?
  /// The local variables of all frames.
  private var variables: [Variable] = []
  /// The index in `variables` of the running function's first variable.
  private var variableBase = 0
  /// The cells that the running function has captured.
  private var captures: [Int] = []

  init(_ script: Script) { self.script = script }

  /// Declares `KEYS` and `ARGV`, and reserves the space that a short script needs.
  mutating func begin(keys: ArraySlice<[UInt8]>, arguments: ArraySlice<[UInt8]>) {
    stack.reserveCapacity(16)
    marks.reserveCapacity(8)
    variables.reserveCapacity(8)
    declare(.table(heap.add(LuaTable(keys.map { .text($0) }))))
    declare(.table(heap.add(LuaTable(arguments.map { .text($0) }))))
  }

  /// Returns the approximate memory footprint, and charges for visiting the values on the stack.
  func measure(_ budget: inout WorkBudget) -> Int {
    let count = frames.reduce(stack.count + variables.count + varargs.count) {
      $0 + 1 + $1.varargs.count
    }
    budget.charge(bytes: 8 * count)
    var byteCount = script.byteCount + heap.byteCount + stack.byteCount + varargs.byteCount
    byteCount += MemoryLayout<Int>.stride * (marks.capacity + captures.capacity)
    byteCount += MemoryLayout<Variable>.stride * variables.capacity
    byteCount += MemoryLayout<Frame>.stride * frames.capacity
    for case .value(let value) in variables { byteCount += value.payloadByteCount }
    return frames.reduce(byteCount) { $0 + $1.byteCount }
  }

  // MARK: The stack

  mutating func push(_ value: LuaValue) { stack.append(value) }
  mutating func pop() -> LuaValue { stack.removeLast() }
  mutating func mark() { marks.append(stack.count) }

  /// Pads or truncates the stack to `count` values.
  mutating func resizeStack(to count: Int) {
    if stack.count > count { stack.removeLast(stack.count - count) }
    while stack.count < count { stack.append(.nilValue) }
  }

  mutating func takeValues(from start: Int) -> [LuaValue] {
    let values = Array(stack[start...])
    resizeStack(to: start)
    return values
  }

  // MARK: Variables

  subscript(slot slot: Int) -> LuaValue {
    get {
      switch variable(at: slot) {
      case .value(let value): value
      case .cell(let cell): heap[cell: cell]
      }
    }
    set {
      switch variable(at: slot) {
      case .value: variables[variableBase + slot] = .value(newValue)
      case .cell(let cell): heap[cell: cell] = newValue
      }
    }
  }

  mutating func declare(_ value: LuaValue) { variables.append(.value(value)) }

  /// Moves the values from `start` on to `count` new variables, padding or truncating them.
  mutating func declare(count: Int, from start: Int) {
    for index in start..<(start + count) { declare(index < stack.count ? stack[index] : .nilValue) }
    resizeStack(to: start)
  }

  mutating func endScope(keeping count: Int) {
    variables.removeLast(variables.count - variableBase - count)
  }

  mutating func makeFunction(_ prototype: LuaInstruction.FunctionPrototype) -> LuaValue {
    .function(LuaFunction(prototype, captures: prototype.capturedSlots.map { capture($0) }))
  }

  /// Switches to the variables of a function whose frame was just pushed.
  mutating func beginScope(of function: LuaFunction) {
    variableBase = variables.count
    captures = function.captures
  }

  private func variable(at slot: Int) -> Variable {
    slot < 0 ? .cell(captures[~slot]) : variables[variableBase + slot]
  }

  /// Returns a variable's cell, moving its value to the heap if necessary.
  private mutating func capture(_ slot: Int) -> Int {
    switch variable(at: slot) {
    case .cell(let cell): return cell
    case .value(let value):
      let cell = heap.addCell(value)
      variables[variableBase + slot] = .cell(cell)
      return cell
    }
  }

  // MARK: Calls

  /// Schedules a call whose first result, or all results if `isExpanded`, end up on the stack.
  mutating func call(
    _ function: LuaValue,
    with arguments: [LuaValue],
    isExpanded: Bool = false,
    line: Int
  ) {
    pendingCall = Call(base: stack.count, isExpanded: isExpanded, line: line)
    stack.append(function)
    stack += arguments
  }

  /// Pushes a frame for `call` and continues at `start`.
  mutating func enter(_ call: Call, at start: Int) {
    frames.append(
      Frame(
        call: call,
        returnAddress: address,
        markCount: marks.count,
        variableCount: variables.count,
        variableBase: variableBase,
        captures: captures,
        varargs: varargs
      )
    )
    address = start
    pendingCall = nil
  }

  /// Pops the top frame and completes its call.
  mutating func leave(returning values: [LuaValue]) {
    let frame = frames.removeLast()
    address = frame.returnAddress
    varargs = frame.varargs
    variableBase = frame.variableBase
    captures = frame.captures
    marks.removeLast(marks.count - frame.markCount)
    variables.removeLast(variables.count - frame.variableCount)
    complete(frame.call, returning: values)
  }

  /// Replaces a call's function and arguments with its results.
  mutating func complete(_ call: Call, returning values: [LuaValue]) {
    pendingCall = nil
    resizeStack(to: call.base)
    if call.isExpanded { stack += values } else { stack.append(values.first ?? .nilValue) }
  }
}
