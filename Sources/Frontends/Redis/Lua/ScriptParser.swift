/// A recursive descent parser for Lua 5.1.
struct ScriptParser {
  typealias Expression = Script.Expression
  typealias Statement = Script.Statement

  private var lexer: ScriptLexer
  private var token = ScriptLexer.Token.end
  private var lookahead: ScriptLexer.Token?
  /// The line number of the current token.
  private var line = 1
  private var depth = 0
  /// An upper bound on the depth of the deepest node in the subtree being parsed.
  private var treeDepth = 0

  init(_ source: [UInt8]) throws(ScriptError) {
    lexer = ScriptLexer(source)
    try advance()
  }

  // MARK: Tokens

  private mutating func advance() throws(ScriptError) {
    if let next = lookahead.take() {
      token = next
    } else {
      token = try lexer.next()
    }
    line = lexer.line
  }

  private func isAt(_ symbol: String) -> Bool { token == .symbol(symbol) }

  private mutating func consumeIfPresent(_ symbol: String) throws(ScriptError) -> Bool {
    guard isAt(symbol) else { return false }
    try advance()
    return true
  }

  private mutating func expect(_ symbol: String) throws(ScriptError) {
    guard try consumeIfPresent(symbol) else {
      throw syntaxError("'\(symbol)' expected near \(tokenDescription)")
    }
  }

  private mutating func parseName() throws(ScriptError) -> String {
    guard case .name(let name) = token else {
      throw syntaxError("<name> expected near \(tokenDescription)")
    }
    try advance()
    return name
  }

  private func syntaxError(_ reason: String) -> ScriptError { ScriptError(reason, line: line) }

  private var tokenDescription: String {
    switch token {
    case .name(let lexeme), .symbol(let lexeme): "'\(lexeme)'"
    case .number(let number): "'\(number)'"
    case .string(let text): "'\(String(decoding: text, as: UTF8.self))'"
    case .end: "'<eof>'"
    }
  }

  /// Runs `body` one nesting level deeper, throwing at the limit to prevent a stack overflow.
  private mutating func withNesting<Value>(
    _ body: (inout ScriptParser) throws(ScriptError) -> Value
  ) throws(ScriptError) -> Value {
    depth += 1
    let outerTreeDepth = treeDepth
    treeDepth = depth
    defer {
      depth -= 1
      treeDepth = max(treeDepth, outerTreeDepth)
    }
    guard depth <= RedisLimits.maxScriptDepth else {
      throw syntaxError("script is nested too deeply")
    }
    return try body(&self)
  }

  /// Records that the current subtree became the child of a new node.
  ///
  /// Chains such as `a + b + c` and `a.b.c` are parsed in a loop, but the resulting tree is
  /// deallocated recursively. Limiting its depth prevents a stack overflow.
  private mutating func extendChain() throws(ScriptError) {
    treeDepth += 1
    guard treeDepth <= RedisLimits.maxSyntaxTreeDepth else {
      throw syntaxError("script is nested too deeply")
    }
  }

  // MARK: Statements

  mutating func parseScript() throws(ScriptError) -> [Statement] {
    let body = try parseBlock()
    guard token == .end else { throw syntaxError("'<eof>' expected near \(tokenDescription)") }
    return body
  }

  private var isAtEndOfBlock: Bool {
    token == .end || isAt("end") || isAt("else") || isAt("elseif") || isAt("until")
  }

  private mutating func parseBlock() throws(ScriptError) -> [Statement] {
    var statements: [Statement] = []
    while !isAtEndOfBlock {
      if try consumeIfPresent(";") { continue }
      let isLast = isAt("return") || isAt("break")
      statements.append(
        try withNesting { (parser) throws(ScriptError) in try parser.parseStatement() }
      )
      guard isLast else { continue }
      _ = try consumeIfPresent(";")
      guard isAtEndOfBlock else { throw syntaxError("'end' expected near \(tokenDescription)") }
    }
    return statements
  }

  private mutating func parseBlockAndEnd() throws(ScriptError) -> [Statement] {
    let body = try parseBlock()
    try expect("end")
    return body
  }

  private mutating func parseStatement() throws(ScriptError) -> Statement {
    guard case .symbol(let symbol) = token, symbol != "(" else {
      return try parseExpressionStatement()
    }
    try advance()
    switch symbol {
    case "local": return try parseLocal()
    case "function":
      let name = try parseName()
      return .assign([.name(name)], [.function(try parseFunctionBody())], line: line)
    case "if": return try parseIfStatement()
    case "while":
      let condition = try parseExpression()
      try expect("do")
      return .whileLoop(condition, try parseBlockAndEnd())
    case "repeat":
      let body = try parseBlock()
      try expect("until")
      return .repeatUntil(body, try parseExpression())
    case "for": return try parseForLoop()
    case "do": return .block(try parseBlockAndEnd())
    case "return":
      return .returnStatement(isAtEndOfBlock || isAt(";") ? [] : try parseExpressionList())
    case "break": return .breakStatement
    default: throw syntaxError("unexpected symbol near '\(symbol)'")
    }
  }

  private mutating func parseLocal() throws(ScriptError) -> Statement {
    if try consumeIfPresent("function") {
      let name = try parseName()
      return .localFunction(name, try parseFunctionBody())
    }
    var names = [try parseName()]
    while try consumeIfPresent(",") { names.append(try parseName()) }
    return .local(names, try consumeIfPresent("=") ? try parseExpressionList() : [])
  }

  private mutating func parseIfStatement() throws(ScriptError) -> Statement {
    var branches: [(condition: Expression, body: [Statement])] = []
    repeat {
      let condition = try parseExpression()
      try expect("then")
      branches.append((condition, try parseBlock()))
    } while try consumeIfPresent("elseif")
    let elseBody = try consumeIfPresent("else") ? try parseBlock() : []
    try expect("end")
    return .ifElse(branches, otherwise: elseBody)
  }

  private mutating func parseForLoop() throws(ScriptError) -> Statement {
    let startLine = line
    var names = [try parseName()]
    if try consumeIfPresent("=") {
      let first = try parseExpression()
      try expect(",")
      let last = try parseExpression()
      let step = try consumeIfPresent(",") ? try parseExpression() : nil
      try expect("do")
      let body = try parseBlockAndEnd()
      return .numericFor(names[0], from: first, to: last, by: step, body, line: startLine)
    }
    while try consumeIfPresent(",") { names.append(try parseName()) }
    try expect("in")
    let values = try parseExpressionList()
    try expect("do")
    return .genericFor(names, values, try parseBlockAndEnd(), line: startLine)
  }

  private mutating func parseExpressionStatement() throws(ScriptError) -> Statement {
    let startLine = line
    let first = try parseSuffixedExpression()
    if isAt("=") || isAt(",") {
      var targets = [first]
      while try consumeIfPresent(",") { targets.append(try parseSuffixedExpression()) }
      try expect("=")
      for target in targets {
        switch target {
        case .name, .index: break
        default: throw syntaxError("invalid assignment target")
        }
      }
      return .assign(targets, try parseExpressionList(), line: startLine)
    }
    switch first {
    case .call, .methodCall: return .call(first)
    default: throw syntaxError("syntax error near \(tokenDescription)")
    }
  }

  // MARK: Expressions

  private mutating func parseExpressionList() throws(ScriptError) -> [Expression] {
    var expressions = [try parseExpression()]
    while try consumeIfPresent(",") { expressions.append(try parseExpression()) }
    return expressions
  }

  /// The left and right binding power of each binary operator.
  private static let precedences: [String: (left: Int, right: Int)] = [
    "or": (1, 1), "and": (2, 2), "<": (3, 3), ">": (3, 3), "<=": (3, 3), ">=": (3, 3),
    "~=": (3, 3), "==": (3, 3), "..": (5, 4), "+": (6, 6), "-": (6, 6), "*": (7, 7), "/": (7, 7),
    "%": (7, 7), "^": (10, 9),
  ]
  private static let unaryPrecedence = 8

  private mutating func parseExpression(above precedence: Int = 0) throws(ScriptError) -> Expression
  {
    try withNesting { (parser) throws(ScriptError) in
      try parser.parseOperatorExpression(above: precedence)
    }
  }

  private mutating func parseOperatorExpression(
    above precedence: Int
  ) throws(ScriptError) -> Expression {
    var left: Expression
    if case .symbol(let symbol) = token, ["not", "-", "#"].contains(symbol) {
      let startLine = line
      try advance()
      left = .unary(symbol, try parseExpression(above: Self.unaryPrecedence), line: startLine)
    } else {
      left = try parseSimpleExpression()
    }
    while case .symbol(let symbol) = token, let binding = Self.precedences[symbol],
      binding.left > precedence
    {
      let startLine = line
      try advance()
      let right = try parseExpression(above: binding.right)
      try extendChain()
      left =
        switch symbol {
        case "and": .and(left, right)
        case "or": .or(left, right)
        default: .binary(symbol, left, right, line: startLine)
        }
    }
    return left
  }

  private mutating func parseSimpleExpression() throws(ScriptError) -> Expression {
    switch token {
    case .number(let number):
      try advance()
      return .number(number)
    case .string(let text):
      try advance()
      return .string(text)
    case .symbol("nil"), .symbol("true"), .symbol("false"), .symbol("..."):
      let literal = token
      try advance()
      if literal == .symbol("...") { return .varargs }
      return literal == .symbol("nil") ? .nilLiteral : .boolean(literal == .symbol("true"))
    case .symbol("function"):
      try advance()
      return .function(try parseFunctionBody())
    case .symbol("{"): return try parseTable()
    default: return try parseSuffixedExpression()
    }
  }

  /// Parses a name or parenthesized expression, followed by any index and call suffixes.
  private mutating func parseSuffixedExpression() throws(ScriptError) -> Expression {
    var value: Expression
    if try consumeIfPresent("(") {
      value = try parseExpression()
      try expect(")")
      value = .parenthesized(value)
    } else {
      value = .name(try parseName())
    }
    while true {
      let startLine = line
      if try consumeIfPresent(".") {
        value = .index(value, .string(Array(try parseName().utf8)), line: startLine)
      } else if try consumeIfPresent("[") {
        value = .index(value, try parseExpression(), line: startLine)
        try expect("]")
      } else if try consumeIfPresent(":") {
        let name = try parseName()
        guard let arguments = try parseArguments() else {
          throw syntaxError("function arguments expected near \(tokenDescription)")
        }
        value = .methodCall(value, name, arguments, line: startLine)
      } else if let arguments = try parseArguments() {
        value = .call(value, arguments, line: startLine)
      } else {
        return value
      }
      try extendChain()
    }
  }

  private mutating func parseArguments() throws(ScriptError) -> [Expression]? {
    switch token {
    case .string(let text):
      try advance()
      return [.string(text)]
    case .symbol("{"): return [try parseTable()]
    case .symbol("("):
      try advance()
      if try consumeIfPresent(")") { return [] }
      let arguments = try parseExpressionList()
      try expect(")")
      return arguments
    default: return nil
    }
  }

  private mutating func parseTable() throws(ScriptError) -> Expression {
    try expect("{")
    var fields: [(key: Expression?, value: Expression)] = []
    while !isAt("}") {
      if try consumeIfPresent("[") {
        let key = try parseExpression()
        try expect("]")
        try expect("=")
        fields.append((key, try parseExpression()))
      } else if case .name(let name) = token, try isFollowedByEqualSign() {
        try advance()
        try expect("=")
        fields.append((.string(Array(name.utf8)), try parseExpression()))
      } else {
        fields.append((nil, try parseExpression()))
      }
      guard isAt(",") || isAt(";") else { break }
      try advance()
    }
    try expect("}")
    return .table(fields)
  }

  private mutating func isFollowedByEqualSign() throws(ScriptError) -> Bool {
    if lookahead == nil { lookahead = try lexer.next() }
    return lookahead == .symbol("=")
  }

  private mutating func parseFunctionBody() throws(ScriptError) -> Script.FunctionBody {
    try expect("(")
    var parameters: [String] = []
    var isVariadic = false
    while !isAt(")") {
      if try consumeIfPresent("...") {
        isVariadic = true
        break
      }
      parameters.append(try parseName())
      guard try consumeIfPresent(",") else { break }
    }
    try expect(")")
    return Script.FunctionBody(
      parameters: parameters,
      isVariadic: isVariadic,
      body: try parseBlockAndEnd()
    )
  }
}
