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
    fileprivate let slots: [Int]
    fileprivate let varargs: [LuaValue]
    /// Whether the call is a `pcall`.
    var isProtected = false
    var sort: MergeSort?
    var substitution: Substitution?

    fileprivate var byteCount: Int {
      2 * MemoryLayout<Frame>.stride + MemoryLayout<Int>.stride * slots.count + varargs.byteCount
        + (sort?.byteCount ?? 0) + (substitution?.byteCount ?? 0)
    }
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
  /// The index in `variables` of each variable in scope.
  var slots: [Int] = []
  /// The generator for `math.random`, which is seeded on first use.
  var generator: SplitMix64?
  private var variables: [LuaValue] = []
  /// The number of variables that outlive their scopes, because a closure may refer to them.
  private var capturedCount = 0

  init(_ script: Script) { self.script = script }

  /// Declares `KEYS` and `ARGV`, and reserves the space that a short script needs.
  mutating func begin(keys: ArraySlice<[UInt8]>, arguments: ArraySlice<[UInt8]>) {
    stack.reserveCapacity(16)
    marks.reserveCapacity(8)
    slots.reserveCapacity(8)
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
    return script.byteCount + heap.byteCount + stack.byteCount + variables.byteCount
      + varargs.byteCount + frames.reduce(0) { $0 + $1.byteCount }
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
    get { variables[slots[slot]] }
    set { variables[slots[slot]] = newValue }
  }

  mutating func declare(_ value: LuaValue) {
    slots.append(variables.count)
    variables.append(value)
  }

  /// Moves the values from `start` on to `count` new variables, padding or truncating them.
  mutating func declare(count: Int, from start: Int) {
    for index in start..<(start + count) { declare(index < stack.count ? stack[index] : .nilValue) }
    resizeStack(to: start)
  }

  mutating func endScope(keeping count: Int) {
    guard slots.count > count else { return }
    releaseVariables(from: slots[count])
    slots.removeLast(slots.count - count)
  }

  mutating func makeFunction(_ prototype: LuaInstruction.FunctionPrototype) -> LuaValue {
    capturedCount = variables.count
    return .function(LuaFunction(prototype, slots: slots))
  }

  private mutating func releaseVariables(from index: Int) {
    variables.removeLast(variables.count - max(index, capturedCount))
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
        slots: slots,
        varargs: varargs
      )
    )
    (address, pendingCall) = (start, nil)
  }

  /// Pops the top frame and completes its call.
  mutating func leave(returning values: [LuaValue]) {
    let frame = frames.removeLast()
    (address, slots, varargs) = (frame.returnAddress, frame.slots, frame.varargs)
    marks.removeLast(marks.count - frame.markCount)
    releaseVariables(from: frame.variableCount)
    complete(frame.call, returning: values)
  }

  /// Replaces a call's function and arguments with its results.
  mutating func complete(_ call: Call, returning values: [LuaValue]) {
    pendingCall = nil
    resizeStack(to: call.base)
    if call.isExpanded { stack += values } else { stack.append(values.first ?? .nilValue) }
  }
}
