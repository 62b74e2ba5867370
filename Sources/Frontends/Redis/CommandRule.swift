/// How a command is called, and what it does.
struct CommandRule: Sendable {
  typealias Body =
    @Sendable (RedisCommand, inout RedisTurn) throws(Interruption) -> RedisReply

  /// How many words a call has, the name included; below 0: at least so many.
  let arity: Int
  /// MULTI does not put it off.
  var isDoneAtOnce = false
  var isForScripts = true
  /// Whether EVAL_RO and EVALSHA_RO may call the command.
  var isReadOnly = false
  /// A client that listens to channels over RESP2 may still call it.
  var isForListeners = false
  /// It runs apart from the commands around it, since it may change for whom these run.
  var isAlone = false
  let body: Body

  init(_ arity: Int, _ body: @escaping Body) {
    self.arity = arity
    self.body = body
  }

  /// Returns the rule for a command that neither modifies a database nor publishes.
  static func readOnly(_ arity: Int, _ body: @escaping Body) -> CommandRule {
    var rule = CommandRule(arity, body)
    rule.isReadOnly = true
    return rule
  }

  /// A command about the connection, or about transactions themselves.
  static func control(
    _ arity: Int,
    isDoneAtOnce: Bool = true,
    _ body: @escaping Body
  ) -> CommandRule {
    var rule = CommandRule(arity, body)
    rule.isDoneAtOnce = isDoneAtOnce
    rule.isForScripts = false
    return rule
  }

  /// Every command that is served, by its name.
  static let all: [String: CommandRule] = [
    StringCommands.rules, NumberCommands.rules, HashCommands.rules, KeyCommands.rules,
    LifetimeCommands.rules, TransactionCommands.rules, ScriptCommands.rules,
    ConnectionCommands.rules, ServerCommands.rules, ChannelCommands.rules,
  ].reduce(into: [:]) { all, rules in
    all.merge(rules) { _, _ in preconditionFailure("a command has one rule") }
  }

  /// The error of Redis, and what to do.
  static func unknown(_ command: RedisCommand) -> RedisFailure {
    func text(_ word: [UInt8]) -> String { String(decoding: word.prefix(128), as: UTF8.self) }
    let arguments = command.words.dropFirst().prefix(8).map { "'\(text($0))' " }.joined()
    return RedisFailure(
      "ERR unknown command '\(text(command[0]))', with args beginning with: \(arguments)"
        + "(Roost serves strings, hashes, expiry, transactions, scripts and channels)"
    )
  }
}
