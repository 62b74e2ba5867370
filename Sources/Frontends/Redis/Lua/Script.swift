/// A parsed script in the supported subset of Lua 5.1.
struct Script: Sendable {
  let body: [Statement]

  init(_ source: [UInt8]) throws(ScriptError) {
    guard source.count <= RedisLimits.maxScriptBytes else {
      throw ScriptError("script exceeds \(RedisLimits.maxScriptBytes >> 10) KiB", line: 1)
    }
    var parser = try ScriptParser(source)
    body = try parser.parseScript()
  }

  indirect enum Expression: Sendable {
    case nilLiteral
    case boolean(Bool)
    case number(Double)
    case string([UInt8])
    case name(String)
    case index(Expression, Expression, line: Int)
    case call(Expression, [Expression], line: Int)
    /// A method call, such as `text:sub(1, 2)`, which passes the receiver as the first argument.
    case methodCall(Expression, String, [Expression], line: Int)
    /// A parenthesized expression, which truncates multiple values to the first.
    case parenthesized(Expression)
    case unary(String, Expression, line: Int)
    case binary(String, Expression, Expression, line: Int)
    case and(Expression, Expression)
    case or(Expression, Expression)
    case table([(key: Expression?, value: Expression)])
    case function(FunctionBody)
    case varargs
  }

  struct FunctionBody: Sendable {
    let parameters: [String]
    let isVariadic: Bool
    let body: [Statement]
  }

  indirect enum Statement: Sendable {
    case local([String], [Expression])
    case localFunction(String, FunctionBody)
    case assign([Expression], [Expression], line: Int)
    case call(Expression)
    case ifElse([(condition: Expression, body: [Statement])], otherwise: [Statement])
    case whileLoop(Expression, [Statement])
    case repeatUntil([Statement], Expression)
    case numericFor(
      String,
      from: Expression,
      to: Expression,
      by: Expression?,
      [Statement],
      line: Int
    )
    case genericFor([String], [Expression], [Statement], line: Int)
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
}
