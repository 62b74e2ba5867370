import RoostBase

/// A parsed script in the supported subset of Lua 5.1.
///
/// Local variables are resolved to slots, so that accessing one takes constant time. A variable's
/// slot is the number of variables in scope at its declaration, counting those of enclosing
/// functions. `KEYS` and `ARGV` occupy the first two slots.
struct Script: Sendable {
  /// The cost of scanning one byte of source code.
  private static let sourceByteCost = 8
  /// The approximate size of the syntax tree for each token.
  private static let tokenByteCount = 64

  let header: ScriptHeader?
  let body: [Statement]
  /// The approximate memory footprint.
  let byteCount: Int

  init(_ source: [UInt8], _ meter: inout WorkMeter) throws(CommandInterruption) {
    try meter.charge(keys: 8, bytes: Self.sourceByteCost * source.count)
    let maxTokenCount = meter.remaining / WorkBudget.keyCost
    header = try ScriptHeader(source)
    let code = Array(source.dropFirst(header?.byteCount ?? 0))
    var parser = ScriptParser(code, maxTokenCount: maxTokenCount)
    let result = Result { () throws(ScriptError) in try parser.parseScript() }
    // If the parser stopped at its token limit, this charge fails.
    try meter.charge(keys: parser.tokenCount)
    body = try result.mapError(\.interruption).get()
    byteCount = source.count + parser.tokenCount * Self.tokenByteCount
  }

  /// Returns the cost of computing the SHA-1 digest of `text`.
  static func digestCost(of text: [UInt8]) -> Int { 2 * WorkBudget.requestCost + 16 * text.count }

  indirect enum Expression: Sendable {
    case nilLiteral
    case boolean(Bool)
    case number(Double)
    case string([UInt8])
    case variable(slot: Int)
    /// A name that isn't a local variable, and its value if the library defines it.
    case global(String, LibraryMember?)
    case index(Expression, Expression, line: Int)
    case call(Expression, [Expression], line: Int)
    /// A method call, such as `text:sub(1, 2)`, which passes the receiver as the first argument.
    case methodCall(Expression, [UInt8], [Expression], line: Int)
    /// A parenthesized expression, which truncates multiple values to the first.
    case parenthesized(Expression)
    case unary(LuaSymbol, Expression, line: Int)
    case binary(LuaSymbol, Expression, Expression, line: Int)
    case and(Expression, Expression)
    case or(Expression, Expression)
    case table([(key: Expression?, value: Expression)])
    case function(FunctionBody)
    case varargs
  }

  struct FunctionBody: Sendable {
    let parameterCount: Int
    let isVariadic: Bool
    let body: [Statement]
  }

  indirect enum Statement: Sendable {
    case local(count: Int, [Expression])
    case localFunction(FunctionBody)
    case assign([Expression], [Expression], line: Int)
    case call(Expression)
    case ifElse([(condition: Expression, body: [Statement])], otherwise: [Statement])
    case whileLoop(Expression, [Statement])
    case repeatUntil([Statement], Expression)
    case numericFor(from: Expression, to: Expression, by: Expression?, [Statement], line: Int)
    case genericFor(variableCount: Int, [Expression], [Statement], line: Int)
    case block([Statement])
    case returnStatement([Expression])
    case breakStatement
  }
}

/// An error in compiling a script.
struct ScriptError: Error, Hashable, Sendable {
  let message: String
  let line: Int

  init(_ message: String, line: Int) {
    self.message = message
    self.line = line
  }

  var interruption: CommandInterruption {
    .failure("ERR Error compiling script (new function): user_script:\(line): \(message)")
  }
}

extension String {
  /// Creates a status or error message from text that a script supplied, truncating it.
  init(scriptMessage text: [UInt8]) {
    self.init(decoding: text.prefix(RedisLimits.maxScriptMessageBytes), as: UTF8.self)
  }
}
