import RoostBase

/// A command's arity, flags, and implementation.
struct CommandSpec: Sendable {
  typealias Body =
    @Sendable (RedisCommand, inout RedisTurn) throws(CommandInterruption) -> RedisReply

  /// The number of arguments including the command name, where `-n` means at least `n`.
  let arity: Int
  /// Whether the command runs immediately inside MULTI instead of being queued.
  var runsImmediately = false
  var isAllowedInScripts = true
  /// Whether EVAL_RO and EVALSHA_RO may call the command.
  var isReadOnly = false
  /// Whether a RESP2 client may call the command in subscriber mode.
  var isAllowedWhileSubscribed = false
  /// Whether the command must run in its own batch because it can change the client's credential.
  var requiresOwnBatch = false
  /// Whether a client may send the command before it has authenticated.
  var isPublic = false
  /// The cost of the command's own work, if it is constant but unusually high.
  var extraCost = 0
  let body: Body

  init(_ arity: Int, _ body: @escaping Body) {
    self.arity = arity
    self.body = body
  }

  /// Returns the spec for a command that neither modifies a database nor publishes.
  static func readOnly(_ arity: Int, _ body: @escaping Body) -> CommandSpec {
    var spec = CommandSpec(arity, body)
    spec.isReadOnly = true
    return spec
  }

  /// Returns the spec for a control command, such as MULTI or AUTH, which scripts can't call.
  static func control(
    _ arity: Int,
    runsImmediately: Bool = true,
    _ body: @escaping Body
  ) -> CommandSpec {
    var spec = CommandSpec(arity, body)
    spec.runsImmediately = runsImmediately
    spec.isAllowedInScripts = false
    return spec
  }

  /// Returns a copy of the spec with an ``extraCost`` of `count` requests.
  func costing(requests count: Int) -> CommandSpec {
    var spec = self
    spec.extraCost = count * WorkBudget.requestCost
    return spec
  }

  /// All supported commands, keyed by uppercase name.
  static let all: [String: CommandSpec] = [
    StringCommands.specs, NumberCommands.specs, HashCommands.specs, KeyCommands.specs,
    ExpirationCommands.specs, TransactionCommands.specs, ScriptCommands.specs,
    ConnectionCommands.specs, ServerCommands.specs, ChannelCommands.specs,
  ].reduce(into: [:]) { all, specs in
    all.merge(specs) { _, _ in preconditionFailure("duplicate command spec") }
  }

  /// Returns the Redis "unknown command" error, followed by a list of the supported features.
  static func unknownCommandError(_ command: RedisCommand) -> RedisError {
    func truncated(_ argument: [UInt8]) -> String {
      String(decoding: argument.prefix(128), as: UTF8.self)
    }
    let arguments = command.arguments.dropFirst().prefix(8).map { "'\(truncated($0))' " }.joined()
    return RedisError(
      "ERR unknown command '\(truncated(command[0]))', with args beginning with: \(arguments)"
        + "(Roost supports strings, hashes, expiration, transactions, scripts, and pub/sub)"
    )
  }
}
