/// An instruction of the stack machine that runs scripts.
///
/// An expression pushes its value. A list of values, whose length may be unknown until it runs,
/// begins with ``mark``, and the instruction that consumes the list removes that mark. A call or
/// `...` that is *expanded* pushes all of its values instead of exactly one.
enum LuaInstruction: Sendable {
  enum JumpCondition: Sendable {
    case always
    /// Pops a value, and jumps if it is false or nil.
    case ifFalse
    /// Jumps if the truth of the top value is the given one, and otherwise pops it.
    case shortCircuit(Bool)
    /// Jumps if a numeric `for` has ended, and otherwise declares its variable.
    case ifPastLimit
    /// Consumes an iterator's results. Jumps if the first is nil, and otherwise declares them.
    case ifExhausted(variableCount: Int)
  }

  enum AssignmentTarget: Sendable {
    case variable(slot: Int)
    case global(String)
    /// A field, whose table and key are on the stack below the assigned values.
    case field(line: Int)
  }

  struct FunctionPrototype: Sendable {
    let address: Int
    let parameterCount: Int
    let isVariadic: Bool
    /// The slots, in the enclosing function, of the outer variables that the function uses.
    let capturedSlots: [Int]
  }

  /// The address of ``continueLibraryCall`` in every script.
  static let libraryAddress = 0

  case constant(LuaValue)
  case variable(slot: Int)
  case undefinedGlobal(String)
  case varargs(isExpanded: Bool)
  indirect case function(FunctionPrototype)
  case index(line: Int)
  case unary(LuaSymbol, line: Int)
  case binary(LuaSymbol, line: Int)

  // A table constructor keeps its table on the stack, below each list or key and value.
  case newTable
  case appendElements
  case setField
  case endTable

  case mark
  /// Pads or truncates a list, and leaves it on the stack.
  case adjust(count: Int)
  case discard(count: Int)
  /// Consumes a list as the values of new variables.
  case declare(count: Int)
  case assign([AssignmentTarget], line: Int)
  case endScope(keeping: Int)

  case jump(JumpCondition, to: Int)
  /// Converts the counter, limit, and step, which stay on the stack during the loop.
  case beginNumericFor(line: Int)
  /// Pushes a list with the next values of a generic `for`.
  ///
  /// The loop keeps five values on the stack: the iterator, its state, the control value, and the
  /// positions of `pairs` in a table's array part and hash part.
  case callIterator(line: Int)

  /// Replaces a receiver with its method, and begins the argument list with the receiver.
  case method([UInt8], line: Int)
  /// Calls the function below a list of arguments.
  case call(isExpanded: Bool, line: Int)
  case returnValues
  /// Takes the next step of the `pcall`, `table.sort`, or `string.gsub` in the top frame.
  case continueLibraryCall
}
