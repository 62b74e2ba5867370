/// A recursive descent parser for Lua 5.1 that emits instructions as it goes.
struct ScriptCompiler {
  /// The kind of an expression, which can change the last instruction that was emitted for it.
  private enum ExpressionKind {
    case value
    case call
    case assignable(LuaInstruction.AssignmentTarget)
    case varargs
  }

  private struct Loop {
    /// The number of variables in scope outside the loop.
    let variableCount: Int
    /// The addresses of the jumps that leave the loop.
    var exits: [Int] = []
  }

  private struct Function {
    /// The number of variables in scope outside the function.
    let base: Int
    /// The positions of the outer variables that the function uses.
    var captures: [Int] = []
    private var captureIndices: [Int: Int] = [:]

    init(base: Int) { self.base = base }

    /// Returns the slot of the variable at `position`, capturing it if it is an outer one.
    mutating func slot(at position: Int) -> Int {
      guard position < base else { return position - base }
      if let index = captureIndices[position] { return ~index }
      captureIndices[position] = captures.count
      captures.append(position)
      return ~(captures.count - 1)
    }
  }

  private var function = Function(base: 0)
  private var code: [LuaInstruction] = [.continueLibraryCall]
  /// The innermost loop of the current function.
  private var loop: Loop?
  private var lexer: ScriptLexer
  private var token = ScriptLexer.Token.end
  private var lookahead: ScriptLexer.Token?
  /// The line number of the current token.
  private var line = 1
  private var depth = 0
  /// The variables in scope, each with the position of the variable that it shadows.
  private var variables: [(name: String, shadowed: Int?)] = []
  private var positions: [String: Int] = [:]
  private let maxTokenCount: Int
  /// The number of tokens, plus one for each variable that each function captures.
  private(set) var tokenCount = 0

  init(_ source: [UInt8], maxTokenCount: Int) {
    lexer = ScriptLexer(source)
    self.maxTokenCount = maxTokenCount
  }

  // MARK: Instructions

  private mutating func emit(_ instruction: LuaInstruction) { code.append(instruction) }

  /// Emits a forward jump and returns its address, which must be passed to ``land(_:)``.
  private mutating func emitJump(_ condition: LuaInstruction.JumpCondition) -> Int {
    emit(.jump(condition, to: 0))
    return code.count - 1
  }

  /// Points a forward jump at the next instruction.
  private mutating func land(_ address: Int) {
    guard case .jump(let condition, _) = code[address] else { preconditionFailure("not a jump") }
    code[address] = .jump(condition, to: code.count)
  }

  /// Makes the expression that ends a list yield all of its values.
  private mutating func expand(_ kind: ExpressionKind) {
    switch (kind, code[code.count - 1]) {
    case (.call, .call(_, let line)): code[code.count - 1] = .call(isExpanded: true, line: line)
    case (.varargs, _): code[code.count - 1] = .varargs(isExpanded: true)
    default: break
    }
  }

  /// Turns the expression that was just parsed into the target of an assignment.
  private mutating func makeTarget(
    _ kind: ExpressionKind
  ) throws(ScriptError) -> LuaInstruction.AssignmentTarget {
    guard case .assignable(let target) = kind else {
      throw syntaxError("invalid assignment target")
    }
    code.removeLast()
    return target
  }

  // MARK: Variables

  private mutating func declare(_ names: [String]) {
    for name in names {
      variables.append((name, positions.updateValue(variables.count, forKey: name)))
    }
  }

  /// Ends the scope of all but the first `count` variables.
  private mutating func endScope(keeping count: Int) {
    if variables.count > count { emit(.endScope(keeping: count - function.base)) }
    while variables.count > count, let (name, shadowed) = variables.popLast() {
      positions[name] = shadowed
    }
  }

  private mutating func parseVariable() throws(ScriptError) -> ExpressionKind {
    let name = try parseName()
    if let position = positions[name] {
      let slot = function.slot(at: position)
      emit(.variable(slot: slot))
      return .assignable(.variable(slot: slot))
    }
    emit(LibraryMember.all[name].map { .constant($0.value) } ?? .undefinedGlobal(name))
    return .assignable(.global(name))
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
    _ body: (inout ScriptCompiler) throws(ScriptError) -> Value
  ) throws(ScriptError) -> Value {
    depth += 1
    defer { depth -= 1 }
    guard depth <= RedisLimits.maxScriptDepth else {
      throw syntaxError("script is nested too deeply")
    }
    return try body(&self)
  }

  // MARK: Statements

  mutating func compile() throws(ScriptError) -> [LuaInstruction] {
    declare(["KEYS", "ARGV"])
    try advance()
    try parseBlock()
    guard token == .end else { throw syntaxError("'<eof>' expected near \(tokenDescription)") }
    return code + [.mark, .returnValues]
  }

  private var isAtEndOfBlock: Bool {
    switch token {
    case .end, .symbol(.end), .symbol(.else), .symbol(.elseif), .symbol(.until): true
    default: false
    }
  }

  /// Parses a block in which `names` are declared as its first variables.
  private mutating func parseBlock(declaring names: [String] = []) throws(ScriptError) {
    let outerCount = variables.count
    declare(names)
    try parseStatements()
    endScope(keeping: outerCount)
  }

  private mutating func parseStatements() throws(ScriptError) {
    while !isAtEndOfBlock {
      if try consumeIfPresent(.semicolon) { continue }
      let isLast = isAt(.return) || isAt(.break)
      try withNesting { (compiler) throws(ScriptError) in try compiler.parseStatement() }
      guard isLast else { continue }
      _ = try consumeIfPresent(.semicolon)
      guard isAtEndOfBlock else { throw syntaxError("'end' expected near \(tokenDescription)") }
    }
  }

  private mutating func parseStatement() throws(ScriptError) {
    guard case .symbol(let symbol) = token, symbol != .openParen else {
      return try parseExpressionStatement()
    }
    try advance()
    switch symbol {
    case .local: try parseLocal()
    case .function: try parseFunctionStatement()
    case .if: try parseIfStatement()
    case .while:
      let start = code.count
      try parseExpression()
      try parseLoopBody(from: start, exit: .ifFalse)
    case .repeat: try parseRepeatLoop()
    case .for: try parseForLoop()
    case .do:
      try parseBlock()
      try expect(.end)
    case .return:
      emit(.mark)
      if !isAtEndOfBlock, !isAt(.semicolon) { try parseExpressionList() }
      emit(.returnValues)
    case .break:
      guard let count = loop?.variableCount else { throw syntaxError("no loop to break") }
      emit(.endScope(keeping: count - function.base))
      let exit = emitJump(.always)
      loop?.exits.append(exit)
    default: throw syntaxError("unexpected symbol near '\(symbol.rawValue)'")
    }
  }

  private mutating func parseLocal() throws(ScriptError) {
    emit(.mark)
    if try consumeIfPresent(.function) {
      declare([try parseName()])
      code += [.declare(count: 1), .mark]
      try parseFunctionBody()
      return emit(.assign([.variable(slot: variables.count - 1 - function.base)], line: line))
    }
    var names = [try parseName()]
    while try consumeIfPresent(.comma) { names.append(try parseName()) }
    if try consumeIfPresent(.assign) { try parseExpressionList() }
    declare(names)
    emit(.declare(count: names.count))
  }

  private mutating func parseFunctionStatement() throws(ScriptError) {
    var kind = try parseVariable()
    var isMethod = false
    while !isMethod, isAt(.dot) || isAt(.colon) {
      isMethod = isAt(.colon)
      try advance()
      kind = try parseField(of: kind, at: line)
    }
    let target = try makeTarget(kind)
    emit(.mark)
    try parseFunctionBody(isMethod: isMethod)
    emit(.assign([target], line: line))
  }

  private mutating func parseIfStatement() throws(ScriptError) {
    var exits: [Int] = []
    repeat {
      try parseExpression()
      try expect(.then)
      let skip = emitJump(.ifFalse)
      try parseBlock()
      if !isAt(.end) { exits.append(emitJump(.always)) }
      land(skip)
    } while try consumeIfPresent(.elseif)
    if try consumeIfPresent(.else) { try parseBlock() }
    try expect(.end)
    for exit in exits { land(exit) }
  }

  private mutating func parseExpressionStatement() throws(ScriptError) {
    let startLine = line
    let first = try parseSuffixedExpression()
    guard isAt(.assign) || isAt(.comma) else {
      guard case .call = first else { throw syntaxError("syntax error near \(tokenDescription)") }
      return emit(.discard(count: 1))
    }
    var targets = [try makeTarget(first)]
    while try consumeIfPresent(.comma) {
      targets.append(try makeTarget(try parseSuffixedExpression()))
    }
    try expect(.assign)
    emit(.mark)
    try parseExpressionList()
    emit(.assign(targets, line: startLine))
  }

  // MARK: Loops

  /// Parses `do ... end` as a loop that tests `exit` first and jumps back to `start`.
  private mutating func parseLoopBody(
    from start: Int,
    exit: LuaInstruction.JumpCondition,
    declaring names: [String] = []
  ) throws(ScriptError) {
    let outerLoop = loop
    loop = Loop(variableCount: variables.count, exits: [emitJump(exit)])
    try expect(.do)
    try parseBlock(declaring: names)
    try expect(.end)
    emit(.jump(.always, to: start))
    endLoop(restoring: outerLoop)
  }

  private mutating func endLoop(restoring outerLoop: Loop?) {
    for exit in loop?.exits ?? [] { land(exit) }
    loop = outerLoop
  }

  private mutating func parseRepeatLoop() throws(ScriptError) {
    let outerLoop = loop
    let outerCount = variables.count
    let start = code.count
    loop = Loop(variableCount: outerCount)
    try parseStatements()
    try expect(.until)
    // Locals declared in the body are in scope in the `until` condition.
    try parseExpression()
    endScope(keeping: outerCount)
    emit(.jump(.ifFalse, to: start))
    endLoop(restoring: outerLoop)
  }

  private mutating func parseForLoop() throws(ScriptError) {
    let startLine = line
    var names = [try parseName()]
    if try consumeIfPresent(.assign) {
      try parseExpression()
      try expect(.comma)
      try parseExpression()
      if try consumeIfPresent(.comma) { try parseExpression() } else { emit(.constant(.number(1))) }
      emit(.beginNumericFor(line: startLine))
      try parseLoopBody(from: code.count, exit: .ifPastLimit, declaring: names)
      return emit(.discard(count: 3))
    }
    while try consumeIfPresent(.comma) { names.append(try parseName()) }
    try expect(.in)
    emit(.mark)
    try parseExpressionList()
    code += [.adjust(count: 3), .constant(.number(0)), .constant(.number(0))]
    let start = code.count
    emit(.callIterator(line: startLine))
    try parseLoopBody(from: start, exit: .ifExhausted(variableCount: names.count), declaring: names)
    emit(.discard(count: LuaInterpreter.iteratorValueCount))
  }

  // MARK: Expressions

  /// Parses a list of expressions, of which only the last can yield multiple values.
  private mutating func parseExpressionList() throws(ScriptError) {
    var kind = try parseExpression()
    while try consumeIfPresent(.comma) { kind = try parseExpression() }
    expand(kind)
  }

  private static let unaryPrecedence = 8

  @discardableResult
  private mutating func parseExpression(
    above precedence: Int = 0
  ) throws(ScriptError) -> ExpressionKind {
    try withNesting { (compiler) throws(ScriptError) in
      try compiler.parseOperatorExpression(above: precedence)
    }
  }

  private mutating func parseOperatorExpression(
    above precedence: Int
  ) throws(ScriptError) -> ExpressionKind {
    var kind = ExpressionKind.value
    if case .symbol(let symbol) = token, symbol == .not || symbol == .minus || symbol == .length {
      let startLine = line
      try advance()
      try parseExpression(above: Self.unaryPrecedence)
      emit(.unary(symbol, line: startLine))
    } else {
      kind = try parseSimpleExpression()
    }
    while case .symbol(let symbol) = token, let binding = symbol.precedence,
      binding.left > precedence
    {
      let startLine = line
      try advance()
      let skip = symbol == .and || symbol == .or ? emitJump(.shortCircuit(symbol == .or)) : nil
      try parseExpression(above: binding.right)
      if let skip { land(skip) } else { emit(.binary(symbol, line: startLine)) }
      kind = .value
    }
    return kind
  }

  private mutating func parseSimpleExpression() throws(ScriptError) -> ExpressionKind {
    switch token {
    case .number(let number): try parseLiteral(.number(number))
    case .string(let text): try parseLiteral(.text(text))
    case .symbol(.nil): try parseLiteral(.nilValue)
    case .symbol(.true), .symbol(.false): try parseLiteral(.boolean(isAt(.true)))
    case .symbol(.ellipsis):
      try advance()
      emit(.varargs(isExpanded: false))
      return .varargs
    case .symbol(.function):
      try advance()
      try parseFunctionBody()
    case .symbol(.openBrace): try parseTable()
    default: return try parseSuffixedExpression()
    }
    return .value
  }

  private mutating func parseLiteral(_ value: LuaValue) throws(ScriptError) {
    try advance()
    emit(.constant(value))
  }

  /// Parses a name or parenthesized expression, followed by any index and call suffixes.
  private mutating func parseSuffixedExpression() throws(ScriptError) -> ExpressionKind {
    var kind = ExpressionKind.value
    if try consumeIfPresent(.openParen) {
      try parseExpression()
      try expect(.closeParen)
    } else {
      kind = try parseVariable()
    }
    while true {
      let startLine = line
      switch token {
      case .symbol(.dot):
        try advance()
        kind = try parseField(of: kind, at: startLine)
      case .symbol(.openBracket):
        try advance()
        try parseExpression()
        try expect(.closeBracket)
        emit(.index(line: startLine))
        kind = .assignable(.field(line: startLine))
      case .symbol(.colon):
        try advance()
        emit(.method(Array(try parseName().utf8), line: startLine))
        kind = try parseArguments(ofCallAt: startLine)
      case .string, .symbol(.openBrace), .symbol(.openParen):
        emit(.mark)
        kind = try parseArguments(ofCallAt: startLine)
      default: return kind
      }
    }
  }

  /// Parses the name in `receiver.name`, which is a constant if it belongs to the library.
  private mutating func parseField(
    of receiver: ExpressionKind,
    at line: Int
  ) throws(ScriptError) -> ExpressionKind {
    let name = try parseName()
    if case .assignable(.global(let table)) = receiver,
      let member = LibraryMember.all["\(table).\(name)"]
    {
      code[code.count - 1] = .constant(member.value)
      return .assignable(.global("\(table).\(name)"))
    }
    code += [.constant(.text(name)), .index(line: line)]
    return .assignable(.field(line: line))
  }

  private mutating func parseArguments(ofCallAt line: Int) throws(ScriptError) -> ExpressionKind {
    switch token {
    case .string(let text): try parseLiteral(.text(text))
    case .symbol(.openBrace): try parseTable()
    case .symbol(.openParen):
      try advance()
      if !isAt(.closeParen) { try parseExpressionList() }
      try expect(.closeParen)
    default: throw syntaxError("function arguments expected near \(tokenDescription)")
    }
    emit(.call(isExpanded: false, line: line))
    return .call
  }

  private mutating func parseTable() throws(ScriptError) {
    try expect(.openBrace)
    emit(.newTable)
    while !isAt(.closeBrace) {
      let hasKey = try parseFieldKey()
      if !hasKey { emit(.mark) }
      let kind = try parseExpression()
      let hasSeparator = isAt(.comma) || isAt(.semicolon)
      if hasSeparator { try advance() }
      if !hasKey, isAt(.closeBrace) { expand(kind) }
      emit(hasKey ? .setField : .appendElements)
      guard hasSeparator else { break }
    }
    try expect(.closeBrace)
    emit(.endTable)
  }

  /// Parses `[key] =` or `name =`, and returns whether there was either.
  private mutating func parseFieldKey() throws(ScriptError) -> Bool {
    if try consumeIfPresent(.openBracket) {
      try parseExpression()
      try expect(.closeBracket)
    } else if case .name(let name) = token, try isFollowedByEqualSign() {
      try parseLiteral(.text(name))
    } else {
      return false
    }
    try expect(.assign)
    return true
  }

  private mutating func isFollowedByEqualSign() throws(ScriptError) -> Bool {
    if lookahead == nil { lookahead = try lexer.next() }
    return lookahead == .symbol(.assign)
  }

  private mutating func parseFunctionBody(isMethod: Bool = false) throws(ScriptError) {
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
    let skip = emitJump(.always)
    let outerLoop = loop.take()
    var other = Function(base: variables.count)
    swap(&function, &other)
    try parseBlock(declaring: parameters)
    swap(&function, &other)
    tokenCount += other.captures.count
    try expect(.end)
    code += [.mark, .returnValues]
    loop = outerLoop
    land(skip)
    let prototype = LuaInstruction.FunctionPrototype(
      address: skip + 1,
      parameterCount: parameters.count,
      isVariadic: isVariadic,
      capturedSlots: other.captures.map { function.slot(at: $0) }
    )
    emit(.function(prototype))
  }
}
