import RoostBase

/// A command's arity, flags, and implementation.
struct CommandSpec: Sendable {
  typealias Body =
    @Sendable (RedisCommand, inout RedisScope) throws(CommandInterruption) -> RedisReply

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
  /// The arity of each subcommand, keyed by uppercase name, or empty if there are none.
  private var subcommands: [String: Int] = [:]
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

  /// Returns a copy of the spec that ``isAllowedWhileSubscribed``.
  func allowingSubscribers() -> CommandSpec {
    var spec = self
    spec.isAllowedWhileSubscribed = true
    return spec
  }

  /// Returns a copy of the spec that accepts only the given subcommands, each with its arity.
  func with(subcommands: [String: Int]) -> CommandSpec {
    var spec = self
    spec.subcommands = subcommands
    return spec
  }

  /// Returns the error for a wrong number of arguments or an unknown subcommand, if any.
  func usageError(in command: RedisCommand, isInScript: Bool) -> RedisError? {
    var name = command.name
    var arity = self.arity
    if !subcommands.isEmpty, command.count > 1 {
      let subcommand = command.keyword(1)
      guard let subcommandArity = subcommands[subcommand] else {
        if isInScript { return .unknownCommandInScript }
        return RedisError("ERR unknown subcommand '\(command.excerpt(1))'. Try \(name) HELP.")
      }
      name = "\(name)|\(subcommand)"
      arity = subcommandArity
    }
    if arity < 0 ? command.count >= -arity : command.count == arity { return nil }
    return isInScript
      ? RedisError("ERR Wrong number of args calling Redis command from script")
      : .wrongNumberOfArguments(name)
  }

  /// All supported commands, keyed by uppercase name.
  static let all: [String: CommandSpec] = [
    StringCommands.specs, NumberCommands.specs, HashCommands.specs, KeyCommands.specs,
    ListCommands.specs, SetCommands.specs, SortedSetCommands.specs,
    ExpirationCommands.specs, TransactionCommands.specs, ScriptCommands.specs,
    ConnectionCommands.specs, ServerCommands.specs, ChannelCommands.specs, SentinelCommands.specs,
  ].reduce(into: [:]) { all, specs in
    all.merge(specs) { _, _ in preconditionFailure("duplicate command spec") }
  }

  /// Returns the Redis "unknown command" error, followed by a list of the supported features.
  static func unknownCommandError(_ command: RedisCommand) -> RedisError {
    let indices = command.arguments.indices.dropFirst().prefix(8)
    let arguments = indices.map { "'\(command.excerpt($0))' " }.joined()
    return RedisError(
      "ERR unknown command '\(command.excerpt(0))', with args beginning with: \(arguments)"
        + "(Roost supports the commands for locks, semaphores, and rate limiters)"
    )
  }
}

extension RedisCommand {
  var mayWrite: Bool {
    CommandSpec.all[name]?.isReadOnly == false && name != "WATCH" && !name.hasSuffix("_RO")
  }
}
