import RoostBase
import RoostWire

/// Scripts that this node has read, by the 40 digits of their sums.
///
/// All connections share them. What is forgotten is read again, from the command or from the cluster.
struct ScriptCache: Sendable {
  private static let limit = 256

  private var scripts: [[UInt8]: Script] = [:]
  private var order: [[UInt8]] = []

  subscript(name: [UInt8]) -> Script? { scripts[name] }

  mutating func insert(_ script: Script, as name: [UInt8]) {
    guard scripts[name] == nil else { return }
    scripts[name] = script
    order.append(name)
    if order.count > Self.limit { scripts[order.removeFirst()] = nil }
  }
}

/// EVAL and what belongs to it.
///
/// Scripts are shared by all users and need no key permissions. The node reads and stores them
/// with its own credential, so every command here must call `requireAuthentication` first. A
/// script's key is derived from its text, and the commands it calls run as the client.
enum ScriptCommands {
  static let specs: [String: CommandSpec] = [
    "EVAL": .control(-3, runsImmediately: false, evaluate),
    "EVALSHA": .control(-3, runsImmediately: false, evaluate),
    "EVAL_RO": .control(-3, runsImmediately: false, evaluate),
    "EVALSHA_RO": .control(-3, runsImmediately: false, evaluate),
    "SCRIPT": .control(-2, runsImmediately: false, manage),
  ]

  /// Returns the client's user, or `nil` if auth is disabled.
  @discardableResult
  private static func requireAuthentication(
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> UserInfo? {
    let answer = try turn.workspace.result(of: .user(turn.session.credential))
    guard case .user(let isAuthEnabled, let user) = answer, !isAuthEnabled || user != nil else {
      throw .failure(RedisError(Failure(.notAuthenticated)))
    }
    return isAuthEnabled ? user : nil
  }

  /// Returns whether a user's scripts are stored durably.
  ///
  /// A read-only user must not grow the store.
  private static func canStoreScripts(_ user: UserInfo) -> Bool {
    user.rules.contains { rule in
      if case .write = rule { true } else { rule == .admin }
    }
  }

  private static func read(_ text: [UInt8]) throws(CommandInterruption) -> Script {
    do throws(ScriptError) {
      return try Script(text)
    } catch {
      throw .failure(
        "ERR Error compiling script (new function): user_script:\(error.line): \(error.text)"
      )
    }
  }

  /// The script that a command names or brings along, and its sum.
  private static func script(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> (Script, name: [UInt8]) {
    let isNamed = command.name.hasPrefix("EVALSHA")
    let name =
      isNamed
      ? Array(String(decoding: command[1], as: UTF8.self).lowercased().utf8)
      : SHA1.hexDigest(of: command[1])
    if let script = turn.scripts[name] { return (script, name) }
    var text = command[1]
    if isNamed {
      guard let stored = try stored(name, &turn) else { throw .failure(.noScript) }
      text = stored
    }
    let script = try read(text)
    turn.scripts.insert(script, as: name)
    return (script, name)
  }

  /// A script that some client has loaded, at whatever node.
  private static func stored(
    _ name: [UInt8],
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> [UInt8]? {
    guard name.count == 40,
      case .script(let text) = try turn.workspace.result(of: .script(name: name))
    else { return nil }
    return text
  }

  @Sendable private static func evaluate(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let count = try command.integer(2)
    guard count >= 0 else { throw .failure("ERR Number of keys can't be negative") }
    guard count <= command.count - 3 else {
      throw .failure("ERR Number of keys can't be greater than number of args")
    }
    let keys = Array(command.words.dropFirst(3).prefix(Int(count)))
    // Check the credential in the same round trip as the keys.
    turn.workspace.prefetch(.user(turn.session.credential))
    try turn.workspace.prepare(try turn.keys(keys))
    try requireAuthentication(&turn)
    let (script, name) = try script(command, &turn)
    let mayDefer = turn.workspace.canDefer
    turn.workspace.canDefer = false
    turn.isInScript = true
    turn.isInReadOnlyScript = command.name.hasSuffix("_RO")
    var run = LuaInterpreter(turn)
    defer {
      turn.workspace.canDefer = mayDefer
      turn.isInScript = false
      turn.isInReadOnlyScript = false
    }
    do throws(LuaInterpreter.Stop) {
      let arguments = Array(command.words.dropFirst(3 + Int(count)))
      let reply = try run.run(script, keys: keys, arguments: arguments)
      turn = run.turn
      return reply
    } catch {
      turn = run.turn
      switch error {
      case .interrupted(let interruption): throw interruption
      case .raised(let text, let line):
        let words = String(decoding: text, as: UTF8.self)
        let code = words.split(separator: " ").first ?? ""
        let hasCode = code.allSatisfy { $0.isUppercase } && !code.isEmpty
        throw .failure(
          "\(hasCode ? "" : "ERR ")\(words) script: \(String(decoding: name, as: UTF8.self)), on @user_script:\(line)."
        )
      }
    }
  }

  @Sendable private static func manage(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let user = try requireAuthentication(&turn)
    switch (command.keyword(1), command.count) {
    case ("LOAD", 3):
      let script = try read(command[2])
      let name = SHA1.hexDigest(of: command[2])
      // The cluster keeps it, so it can be called at every node, and after a restart.
      if user.map(canStoreScripts) ?? true, try stored(name, &turn) == nil {
        _ = try turn.workspace.result(of: .storeScript(name: name, text: command[2]))
      }
      turn.scripts.insert(script, as: name)
      return .bulk(name)
    case ("EXISTS", 3...):
      let names = command.words.dropFirst(2).map {
        Array(String(decoding: $0, as: UTF8.self).lowercased().utf8)
      }
      for name in names where name.count == 40 && turn.scripts[name] == nil {
        turn.workspace.prefetch(.script(name: name))
      }
      var replies: [RedisReply] = []
      for name in names {
        var isKnown = turn.scripts[name] != nil
        if !isKnown { isKnown = try stored(name, &turn) != nil }
        replies.append(.integer(isKnown ? 1 : 0))
      }
      return .array(replies)
    case ("FLUSH", 2...3):
      try turn.workspace.removeAll(in: KeyRange(prefix: RedisKeys.scripts))
      turn.flushesScripts = true
      return .ok
    default:
      throw .failure(
        "ERR unknown subcommand or wrong number of arguments for '\(command.keyword(1))'. Try SCRIPT HELP."
      )
    }
  }
}
