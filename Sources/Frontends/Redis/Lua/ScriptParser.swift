/// Reads a script by the grammar of Lua 5.1.
struct ScriptParser {
  typealias Expression = Script.Expression
  typealias Statement = Script.Statement

  private var lexer: ScriptLexer
  private var token = ScriptLexer.Token.end
  private var lookahead: ScriptLexer.Token?
  /// Where the present word stands.
  private var line = 1
  private var depth = 0
  /// An upper bound on the depth of the deepest node in the subtree being parsed.
  private var treeDepth = 0

  init(_ text: [UInt8]) throws(ScriptError) {
    lexer = ScriptLexer(text)
    try advance()
  }

  // MARK: Words

  private mutating func advance() throws(ScriptError) {
    if let next = lookahead.take() {
      token = next
    } else {
      token = try lexer.next()
    }
    line = lexer.line
  }

  private func isAt(_ mark: String) -> Bool { token == .mark(mark) }

  private mutating func consumeIfPresent(_ mark: String) throws(ScriptError) -> Bool {
    guard isAt(mark) else { return false }
    try advance()
    return true
  }

  private mutating func expect(_ mark: String) throws(ScriptError) {
    guard try consumeIfPresent(mark) else {
      throw failure("'\(mark)' expected near \(tokenDescription)")
    }
  }

  private mutating func name() throws(ScriptError) -> String {
    guard case .name(let name) = token else {
      throw failure("<name> expected near \(tokenDescription)")
    }
    try advance()
    return name
  }

  private func failure(_ reason: String) -> ScriptError { ScriptError(reason, line: line) }

  private var tokenDescription: String {
    switch token {
    case .name(let word), .mark(let word): "'\(word)'"
    case .number(let number): "'\(number)'"
    case .text(let text): "'\(String(decoding: text, as: UTF8.self))'"
    case .end: "'<eof>'"
    }
  }

  /// Guards the stack against what is nested without end.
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
    guard depth <= RedisLimits.scriptDepth else { throw failure("the script is nested too deeply") }
    return try body(&self)
  }

  /// Records that the current subtree became the child of a new node.
  ///
  /// Chains such as `a + b + c` and `a.b.c` are parsed iteratively but deallocated recursively.
  private mutating func extendChain() throws(ScriptError) {
    treeDepth += 1
    guard treeDepth <= RedisLimits.maxSyntaxTreeDepth else {
      throw failure("the script is nested too deeply")
    }
  }

  // MARK: Statements

  mutating func parseScript() throws(ScriptError) -> [Statement] {
    let body = try block()
    guard token == .end else { throw failure("'<eof>' expected near \(tokenDescription)") }
    return body
  }

  private var isAtEndOfBlock: Bool {
    token == .end || isAt("end") || isAt("else") || isAt("elseif") || isAt("until")
  }

  private mutating func block() throws(ScriptError) -> [Statement] {
    var statements: [Statement] = []
    while !isAtEndOfBlock {
      if try consumeIfPresent(";") { continue }
      let isLast = isAt("return") || isAt("break")
      statements.append(
        try withNesting { (parser) throws(ScriptError) in try parser.statement() }
      )
      guard isLast else { continue }
      _ = try consumeIfPresent(";")
      guard isAtEndOfBlock else { throw failure("'end' expected near \(tokenDescription)") }
    }
    return statements
  }

  private mutating func blockToEnd() throws(ScriptError) -> [Statement] {
    let body = try block()
    try expect("end")
    return body
  }

  private mutating func statement() throws(ScriptError) -> Statement {
    guard case .mark(let mark) = token, mark != "(" else { return try expressionStatement() }
    try advance()
    switch mark {
    case "local": return try local()
    case "function":
      let name = try name()
      return .assign([.name(name)], [.function(try functionBody())], line: line)
    case "if": return try ifStatement()
    case "while":
      let condition = try expression()
      try expect("do")
      return .whileTrue(condition, try blockToEnd())
    case "repeat":
      let body = try block()
      try expect("until")
      return .repeatUntil(body, try expression())
    case "for": return try loop()
    case "do": return .block(try blockToEnd())
    case "return": return .leave(isAtEndOfBlock || isAt(";") ? [] : try list())
    case "break": return .stop
    default: throw failure("unexpected symbol near '\(mark)'")
    }
  }

  private mutating func local() throws(ScriptError) -> Statement {
    if try consumeIfPresent("function") {
      let name = try name()
      return .localFunction(name, try functionBody())
    }
    var names = [try name()]
    while try consumeIfPresent(",") { names.append(try name()) }
    return .local(names, try consumeIfPresent("=") ? try list() : [])
  }

  private mutating func ifStatement() throws(ScriptError) -> Statement {
    var branches: [(condition: Expression, body: [Statement])] = []
    repeat {
      let condition = try expression()
      try expect("then")
      branches.append((condition, try block()))
    } while try consumeIfPresent("elseif")
    let otherwise = try consumeIfPresent("else") ? try block() : []
    try expect("end")
    return .choose(branches, otherwise: otherwise)
  }

  private mutating func loop() throws(ScriptError) -> Statement {
    let start = line
    var names = [try name()]
    if try consumeIfPresent("=") {
      let first = try expression()
      try expect(",")
      let last = try expression()
      let step = try consumeIfPresent(",") ? try expression() : nil
      try expect("do")
      let body = try blockToEnd()
      return .count(names[0], from: first, to: last, by: step, body, line: start)
    }
    while try consumeIfPresent(",") { names.append(try name()) }
    try expect("in")
    let values = try list()
    try expect("do")
    return .each(names, values, try blockToEnd(), line: start)
  }

  private mutating func expressionStatement() throws(ScriptError) -> Statement {
    let start = line
    let first = try suffixed()
    if isAt("=") || isAt(",") {
      var targets = [first]
      while try consumeIfPresent(",") { targets.append(try suffixed()) }
      try expect("=")
      for target in targets {
        switch target {
        case .name, .element: break
        default: throw failure("cannot assign to this")
        }
      }
      return .assign(targets, try list(), line: start)
    }
    switch first {
    case .call, .method: return .call(first)
    default: throw failure("syntax error near \(tokenDescription)")
    }
  }

  // MARK: Expressions

  private mutating func list() throws(ScriptError) -> [Expression] {
    var expressions = [try expression()]
    while try consumeIfPresent(",") { expressions.append(try expression()) }
    return expressions
  }

  /// How strongly the operators bind, to their left and to their right.
  private static let precedences: [String: (left: Int, right: Int)] = [
    "or": (1, 1), "and": (2, 2), "<": (3, 3), ">": (3, 3), "<=": (3, 3), ">=": (3, 3),
    "~=": (3, 3), "==": (3, 3), "..": (5, 4), "+": (6, 6), "-": (6, 6), "*": (7, 7), "/": (7, 7),
    "%": (7, 7), "^": (10, 9),
  ]
  private static let unaryPrecedence = 8

  private mutating func expression(above strength: Int = 0) throws(ScriptError) -> Expression {
    try withNesting { (parser) throws(ScriptError) in try parser.operation(above: strength) }
  }

  private mutating func operation(above strength: Int) throws(ScriptError) -> Expression {
    var left: Expression
    if case .mark(let mark) = token, ["not", "-", "#"].contains(mark) {
      let start = line
      try advance()
      left = .unary(mark, try expression(above: Self.unaryPrecedence), line: start)
    } else {
      left = try simple()
    }
    while case .mark(let mark) = token, let binding = Self.precedences[mark],
      binding.left > strength
    {
      let start = line
      try advance()
      let right = try expression(above: binding.right)
      try extendChain()
      left =
        switch mark {
        case "and": .and(left, right)
        case "or": .or(left, right)
        default: .binary(mark, left, right, line: start)
        }
    }
    return left
  }

  private mutating func simple() throws(ScriptError) -> Expression {
    switch token {
    case .number(let number):
      try advance()
      return .number(number)
    case .text(let text):
      try advance()
      return .text(text)
    case .mark("nil"), .mark("true"), .mark("false"), .mark("..."):
      let word = token
      try advance()
      if word == .mark("...") { return .rest }
      return word == .mark("nil") ? .absent : .boolean(word == .mark("true"))
    case .mark("function"):
      try advance()
      return .function(try functionBody())
    case .mark("{"): return try table()
    default: return try suffixed()
    }
  }

  /// A name or something in brackets, and all that follows: elements and calls.
  private mutating func suffixed() throws(ScriptError) -> Expression {
    var value: Expression
    if try consumeIfPresent("(") {
      value = try expression()
      try expect(")")
      value = .first(of: value)
    } else {
      value = .name(try name())
    }
    while true {
      let start = line
      if try consumeIfPresent(".") {
        value = .element(value, .text(Array(try name().utf8)), line: start)
      } else if try consumeIfPresent("[") {
        value = .element(value, try expression(), line: start)
        try expect("]")
      } else if try consumeIfPresent(":") {
        let name = try name()
        guard let arguments = try arguments() else {
          throw failure("function arguments expected near \(tokenDescription)")
        }
        value = .method(value, name, arguments, line: start)
      } else if let arguments = try arguments() {
        value = .call(value, arguments, line: start)
      } else {
        return value
      }
      try extendChain()
    }
  }

  private mutating func arguments() throws(ScriptError) -> [Expression]? {
    switch token {
    case .text(let text):
      try advance()
      return [.text(text)]
    case .mark("{"): return [try table()]
    case .mark("("):
      try advance()
      if try consumeIfPresent(")") { return [] }
      let arguments = try list()
      try expect(")")
      return arguments
    default: return nil
    }
  }

  private mutating func table() throws(ScriptError) -> Expression {
    try expect("{")
    var fields: [(key: Expression?, value: Expression)] = []
    while !isAt("}") {
      if try consumeIfPresent("[") {
        let key = try expression()
        try expect("]")
        try expect("=")
        fields.append((key, try expression()))
      } else if case .name(let name) = token, try isFollowedByEqualSign() {
        try advance()
        try expect("=")
        fields.append((.text(Array(name.utf8)), try expression()))
      } else {
        fields.append((nil, try expression()))
      }
      guard isAt(",") || isAt(";") else { break }
      try advance()
    }
    try expect("}")
    return .table(fields)
  }

  private mutating func isFollowedByEqualSign() throws(ScriptError) -> Bool {
    if lookahead == nil { lookahead = try lexer.next() }
    return lookahead == .mark("=")
  }

  private mutating func functionBody() throws(ScriptError) -> Script.FunctionBody {
    try expect("(")
    var parameters: [String] = []
    var takesMore = false
    while !isAt(")") {
      if try consumeIfPresent("...") {
        takesMore = true
        break
      }
      parameters.append(try name())
      guard try consumeIfPresent(",") else { break }
    }
    try expect(")")
    return Script.FunctionBody(
      parameters: parameters,
      takesMore: takesMore,
      body: try blockToEnd()
    )
  }
}
