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
  /// The variables in scope, indexed by slot, each with the slot of the variable that it shadows.
  private var variables: [(name: String, shadowedSlot: Int?)] = []
  private var slots: [String: Int] = [:]
  private let maxTokenCount: Int
  private(set) var tokenCount = 0

  init(_ source: [UInt8], maxTokenCount: Int) {
    lexer = ScriptLexer(source)
    self.maxTokenCount = maxTokenCount
  }

  // MARK: Variables

  private mutating func declare(_ names: [String]) {
    for name in names { variables.append((name, slots.updateValue(variables.count, forKey: name))) }
  }

  /// Ends the scope of all but the first `count` variables.
  private mutating func endScope(keeping count: Int) {
    while variables.count > count, let (name, shadowedSlot) = variables.popLast() {
      slots[name] = shadowedSlot
    }
  }

  private mutating func parseVariable() throws(ScriptError) -> Expression {
    let name = try parseName()
    return slots[name].map { .variable(slot: $0) } ?? .global(name, LibraryMember.all[name])
  }

  // MARK: Tokens

  private mutating func advance() throws(ScriptError) {
    tokenCount += 1
    guard tokenCount <= maxTokenCount else { throw syntaxError("script has too many tokens") }
    if let next = lookahead.take() {
      token = next
    } else {
      token = try lexer.next()
    }
    line = lexer.line
  }

  private func isAt(_ symbol: LuaSymbol) -> Bool {
    if case .symbol(let current) = token { current == symbol } else { false }
  }

  private mutating func consumeIfPresent(_ symbol: LuaSymbol) throws(ScriptError) -> Bool {
    guard isAt(symbol) else { return false }
    try advance()
    return true
  }

  private mutating func expect(_ symbol: LuaSymbol) throws(ScriptError) {
    guard try consumeIfPresent(symbol) else {
      throw syntaxError("'\(symbol.rawValue)' expected near \(tokenDescription)")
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
    case .name(let name): "'\(name)'"
    case .symbol(let symbol): "'\(symbol.rawValue)'"
    case .number(let number): "'\(number)'"
    case .string(let text): "'\(String(scriptMessage: text))'"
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
    declare(["KEYS", "ARGV"])
    try advance()
    let body = try parseBlock()
    guard token == .end else { throw syntaxError("'<eof>' expected near \(tokenDescription)") }
    return body
  }

  private var isAtEndOfBlock: Bool {
    switch token {
    case .end, .symbol(.end), .symbol(.else), .symbol(.elseif), .symbol(.until): true
    default: false
    }
  }

  /// Parses a block in which `names` are declared as its first variables.
  private mutating func parseBlock(
    declaring names: [String] = []
  ) throws(ScriptError) -> [Statement] {
    let outerCount = variables.count
    defer { endScope(keeping: outerCount) }
    declare(names)
    return try parseStatements()
  }

  private mutating func parseStatements() throws(ScriptError) -> [Statement] {
    var statements: [Statement] = []
    while !isAtEndOfBlock {
      if try consumeIfPresent(.semicolon) { continue }
      let isLast = isAt(.return) || isAt(.break)
      statements.append(
        try withNesting { (parser) throws(ScriptError) in try parser.parseStatement() }
      )
      guard isLast else { continue }
      _ = try consumeIfPresent(.semicolon)
      guard isAtEndOfBlock else { throw syntaxError("'end' expected near \(tokenDescription)") }
    }
    return statements
  }

  private mutating func parseBlockAndEnd(
    declaring names: [String] = []
  ) throws(ScriptError) -> [Statement] {
    let body = try parseBlock(declaring: names)
    try expect(.end)
    return body
  }

  private mutating func parseStatement() throws(ScriptError) -> Statement {
    guard case .symbol(let symbol) = token, symbol != .openParen else {
      return try parseExpressionStatement()
    }
    try advance()
    switch symbol {
    case .local: return try parseLocal()
    case .function: return try parseFunctionStatement()
    case .if: return try parseIfStatement()
    case .while:
      let condition = try parseExpression()
      try expect(.do)
      return .whileLoop(condition, try parseBlockAndEnd())
    case .repeat:
      // Locals declared in the body are in scope in the `until` condition.
      let outerCount = variables.count
      defer { endScope(keeping: outerCount) }
      let body = try parseStatements()
      try expect(.until)
      return .repeatUntil(body, try parseExpression())
    case .for: return try parseForLoop()
    case .do: return .block(try parseBlockAndEnd())
    case .return:
      return .returnStatement(isAtEndOfBlock || isAt(.semicolon) ? [] : try parseExpressionList())
    case .break: return .breakStatement
    default: throw syntaxError("unexpected symbol near '\(symbol.rawValue)'")
    }
  }

  private mutating func parseLocal() throws(ScriptError) -> Statement {
    if try consumeIfPresent(.function) {
      declare([try parseName()])
      return .localFunction(try parseFunctionBody())
    }
    var names = [try parseName()]
    while try consumeIfPresent(.comma) { names.append(try parseName()) }
    let values = try consumeIfPresent(.assign) ? try parseExpressionList() : []
    declare(names)
    return .local(count: names.count, values)
  }

  private mutating func parseFunctionStatement() throws(ScriptError) -> Statement {
    var target = try parseVariable()
    var isMethod = false
    while !isMethod, isAt(.dot) || isAt(.colon) {
      isMethod = isAt(.colon)
      try advance()
      target = .index(target, .string(Array(try parseName().utf8)), line: line)
      try extendChain()
    }
    return .assign([target], [.function(try parseFunctionBody(isMethod: isMethod))], line: line)
  }

  private mutating func parseIfStatement() throws(ScriptError) -> Statement {
    var branches: [(condition: Expression, body: [Statement])] = []
    repeat {
      let condition = try parseExpression()
      try expect(.then)
      branches.append((condition, try parseBlock()))
    } while try consumeIfPresent(.elseif)
    let elseBody = try consumeIfPresent(.else) ? try parseBlock() : []
    try expect(.end)
    return .ifElse(branches, otherwise: elseBody)
  }

  private mutating func parseForLoop() throws(ScriptError) -> Statement {
    let startLine = line
    var names = [try parseName()]
    if try consumeIfPresent(.assign) {
      let first = try parseExpression()
      try expect(.comma)
      let last = try parseExpression()
      let step = try consumeIfPresent(.comma) ? try parseExpression() : nil
      try expect(.do)
      let body = try parseBlockAndEnd(declaring: names)
      return .numericFor(from: first, to: last, by: step, body, line: startLine)
    }
    while try consumeIfPresent(.comma) { names.append(try parseName()) }
    try expect(.in)
    let values = try parseExpressionList()
    try expect(.do)
    let body = try parseBlockAndEnd(declaring: names)
    return .genericFor(variableCount: names.count, values, body, line: startLine)
  }

  private mutating func parseExpressionStatement() throws(ScriptError) -> Statement {
    let startLine = line
    let first = try parseSuffixedExpression()
    if isAt(.assign) || isAt(.comma) {
      var targets = [first]
      while try consumeIfPresent(.comma) { targets.append(try parseSuffixedExpression()) }
      try expect(.assign)
      for target in targets {
        switch target {
        case .variable, .global, .index: break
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
    while try consumeIfPresent(.comma) { expressions.append(try parseExpression()) }
    return expressions
  }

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
    if case .symbol(let symbol) = token, symbol == .not || symbol == .minus || symbol == .length {
      let startLine = line
      try advance()
      left = .unary(symbol, try parseExpression(above: Self.unaryPrecedence), line: startLine)
    } else {
      left = try parseSimpleExpression()
    }
    while case .symbol(let symbol) = token, let binding = symbol.precedence,
      binding.left > precedence
    {
      let startLine = line
      try advance()
      let right = try parseExpression(above: binding.right)
      try extendChain()
      left =
        switch symbol {
        case .and: .and(left, right)
        case .or: .or(left, right)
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
    case .symbol(.nil), .symbol(.true), .symbol(.false), .symbol(.ellipsis):
      let literal = token
      try advance()
      if literal == .symbol(.ellipsis) { return .varargs }
      return literal == .symbol(.nil) ? .nilLiteral : .boolean(literal == .symbol(.true))
    case .symbol(.function):
      try advance()
      return .function(try parseFunctionBody())
    case .symbol(.openBrace): return try parseTable()
    default: return try parseSuffixedExpression()
    }
  }

  /// Parses a name or parenthesized expression, followed by any index and call suffixes.
  private mutating func parseSuffixedExpression() throws(ScriptError) -> Expression {
    var value: Expression
    if try consumeIfPresent(.openParen) {
      value = try parseExpression()
      try expect(.closeParen)
      value = .parenthesized(value)
    } else {
      value = try parseVariable()
    }
    while true {
      let startLine = line
      if try consumeIfPresent(.dot) {
        value = .index(value, .string(Array(try parseName().utf8)), line: startLine)
      } else if try consumeIfPresent(.openBracket) {
        value = .index(value, try parseExpression(), line: startLine)
        try expect(.closeBracket)
      } else if try consumeIfPresent(.colon) {
        let name = try parseName()
        guard let arguments = try parseArguments() else {
          throw syntaxError("function arguments expected near \(tokenDescription)")
        }
        value = .methodCall(value, Array(name.utf8), arguments, line: startLine)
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
    case .symbol(.openBrace): return [try parseTable()]
    case .symbol(.openParen):
      try advance()
      if try consumeIfPresent(.closeParen) { return [] }
      let arguments = try parseExpressionList()
      try expect(.closeParen)
      return arguments
    default: return nil
    }
  }

  private mutating func parseTable() throws(ScriptError) -> Expression {
    try expect(.openBrace)
    var fields: [(key: Expression?, value: Expression)] = []
    while !isAt(.closeBrace) {
      if try consumeIfPresent(.openBracket) {
        let key = try parseExpression()
        try expect(.closeBracket)
        try expect(.assign)
        fields.append((key, try parseExpression()))
      } else if case .name(let name) = token, try isFollowedByEqualSign() {
        try advance()
        try expect(.assign)
        fields.append((.string(Array(name.utf8)), try parseExpression()))
      } else {
        fields.append((nil, try parseExpression()))
      }
      guard isAt(.comma) || isAt(.semicolon) else { break }
      try advance()
    }
    try expect(.closeBrace)
    return .table(fields)
  }

  private mutating func isFollowedByEqualSign() throws(ScriptError) -> Bool {
    if lookahead == nil { lookahead = try lexer.next() }
    return lookahead == .symbol(.assign)
  }

  private mutating func parseFunctionBody(
    isMethod: Bool = false
  ) throws(ScriptError) -> Script.FunctionBody {
    try expect(.openParen)
    var parameters = isMethod ? ["self"] : []
    var isVariadic = false
    while !isAt(.closeParen) {
      if try consumeIfPresent(.ellipsis) {
        isVariadic = true
        break
      }
      parameters.append(try parseName())
      guard try consumeIfPresent(.comma) else { break }
    }
    try expect(.closeParen)
    return Script.FunctionBody(
      parameterCount: parameters.count,
      isVariadic: isVariadic,
      body: try parseBlockAndEnd(declaring: parameters)
    )
  }
}
