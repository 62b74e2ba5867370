/// How a command is called, and what it does.
struct CommandSpec: Sendable {
  typealias Body =
    @Sendable (RedisCommand, inout RedisTurn) throws(CommandInterruption) -> RedisReply

  /// How many words a call has, the name included; below 0: at least so many.
  let arity: Int
  /// MULTI does not put it off.
  var runsImmediately = false
  var isAllowedInScripts = true
  /// Whether EVAL_RO and EVALSHA_RO may call the command.
  var isReadOnly = false
  /// A client that listens to channels over RESP2 may still call it.
  var isAllowedWhileSubscribed = false
  /// It runs apart from the commands around it, since it may change for whom these run.
  var requiresOwnBatch = false
  let body: Body

  init(_ arity: Int, _ body: @escaping Body) {
    self.arity = arity
    self.body = body
  }

  /// Returns the rule for a command that neither modifies a database nor publishes.
  static func readOnly(_ arity: Int, _ body: @escaping Body) -> CommandSpec {
    var rule = CommandSpec(arity, body)
    rule.isReadOnly = true
    return rule
  }

  /// A command about the connection, or about transactions themselves.
  static func control(
    _ arity: Int,
    runsImmediately: Bool = true,
    _ body: @escaping Body
  ) -> CommandSpec {
    var rule = CommandSpec(arity, body)
    rule.runsImmediately = runsImmediately
    rule.isAllowedInScripts = false
    return rule
  }

  /// Every command that is served, by its name.
  static let all: [String: CommandSpec] = [
    StringCommands.specs, NumberCommands.specs, HashCommands.specs, KeyCommands.specs,
    ExpirationCommands.specs, TransactionCommands.specs, ScriptCommands.specs,
    ConnectionCommands.specs, ServerCommands.specs, ChannelCommands.specs,
  ].reduce(into: [:]) { all, rules in
    all.merge(rules) { _, _ in preconditionFailure("a command has one rule") }
  }

  /// The error of Redis, and what to do.
  static func unknown(_ command: RedisCommand) -> RedisError {
    func text(_ word: [UInt8]) -> String { String(decoding: word.prefix(128), as: UTF8.self) }
    let arguments = command.words.dropFirst().prefix(8).map { "'\(text($0))' " }.joined()
    return RedisError(
      "ERR unknown command '\(text(command[0]))', with args beginning with: \(arguments)"
        + "(Roost serves strings, hashes, expiry, transactions, scripts and channels)"
    )
  }
}
