/// A script in the part of Lua 5.1 that is served, ready to be run.
struct Script: Sendable {
  let body: [Statement]

  init(_ text: [UInt8]) throws(ScriptError) {
    guard text.count <= RedisLimits.scriptByteCount else {
      throw ScriptError("a script may have 64 KiB", line: 1)
    }
    var parser = try ScriptParser(text)
    body = try parser.parseScript()
  }

  indirect enum Expression: Sendable {
    case absent
    case boolean(Bool)
    case number(Double)
    case text([UInt8])
    case name(String)
    case element(Expression, Expression, line: Int)
    case call(Expression, [Expression], line: Int)
    /// A function that belongs to a value, which is its first argument: `text:sub(1, 2)`.
    case method(Expression, String, [Expression], line: Int)
    /// What stands in brackets: of several values they leave the first.
    case first(of: Expression)
    case unary(String, Expression, line: Int)
    case binary(String, Expression, Expression, line: Int)
    case and(Expression, Expression)
    case or(Expression, Expression)
    case table([(key: Expression?, value: Expression)])
    case function(FunctionBody)
    case rest
  }

  struct FunctionBody: Sendable {
    let parameters: [String]
    let takesMore: Bool
    let body: [Statement]
  }

  indirect enum Statement: Sendable {
    case local([String], [Expression])
    case localFunction(String, FunctionBody)
    case assign([Expression], [Expression], line: Int)
    case call(Expression)
    case choose([(condition: Expression, body: [Statement])], otherwise: [Statement])
    case whileTrue(Expression, [Statement])
    case repeatUntil([Statement], Expression)
    case count(String, from: Expression, to: Expression, by: Expression?, [Statement], line: Int)
    case each([String], [Expression], [Statement], line: Int)
    case block([Statement])
    case leave([Expression])
    case stop
  }
}

/// Why a script can't be read or run.
struct ScriptError: Error, Hashable, Sendable {
  let text: String
  let line: Int

  init(_ text: String, line: Int) {
    self.text = text
    self.line = line
  }
}
