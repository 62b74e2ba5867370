import RoostBase
import RoostWire

/// A cache of parsed scripts, keyed by hexadecimal SHA-1 digest.
///
/// All connections on a node share the cache. An evicted script is parsed again from the command or
/// from the copy stored in the cluster.
struct ScriptCache: Sendable {
  private static let capacity = 256

  private var scripts: [[UInt8]: Script] = [:]
  private var insertionOrder: [[UInt8]] = []

  subscript(digest: [UInt8]) -> Script? { scripts[digest] }

  mutating func insert(_ script: Script, as digest: [UInt8]) {
    guard scripts[digest] == nil else { return }
    scripts[digest] = script
    insertionOrder.append(digest)
    if insertionOrder.count > Self.capacity { scripts[insertionOrder.removeFirst()] = nil }
  }
}

/// Scripting commands: EVAL, its variants, and SCRIPT.
///
/// Scripts are shared by all users and need no key permissions. The node reads and stores them with
/// its own credential, so every command here must call `requireAuthentication` first.
///
/// A script is stored under a key derived from its text. The commands that a script calls run with
/// the client's permissions.
enum ScriptCommands {
  static let specs: [String: CommandSpec] = [
    "EVAL": .control(-3, runsImmediately: false, evaluate),
    "EVALSHA": .control(-3, runsImmediately: false, evaluate),
    "EVAL_RO": .control(-3, runsImmediately: false, evaluate),
    "EVALSHA_RO": .control(-3, runsImmediately: false, evaluate),
    "SCRIPT": .control(-2, runsImmediately: false, runSubcommand),
  ]

  /// Returns the client's user, or `nil` if auth is disabled.
  @discardableResult
  private static func requireAuthentication(
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> UserInfo? {
    let result = try turn.transaction.result(of: .user(turn.session.credential))
    guard case .user(let isAuthEnabled, let user) = result, !isAuthEnabled || user != nil else {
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

  private static func compile(_ text: [UInt8]) throws(CommandInterruption) -> Script {
    do throws(ScriptError) {
      return try Script(text)
    } catch {
      throw .failure(
        "ERR Error compiling script (new function): user_script:\(error.line): \(error.message)"
      )
    }
  }

  /// Returns the parsed script and its digest for an EVAL or EVALSHA command.
  private static func script(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> (Script, digest: [UInt8]) {
    let isEvalSHA = command.name.hasPrefix("EVALSHA")
    let digest =
      isEvalSHA
      ? Array(String(decoding: command[1], as: UTF8.self).lowercased().utf8)
      : SHA1.hexDigest(of: command[1])
    if let script = turn.scripts[digest] { return (script, digest) }
    var text = command[1]
    if isEvalSHA {
      guard let source = try storedSource(digest, &turn) else { throw .failure(.noScript) }
      text = source
    }
    let script = try compile(text)
    turn.scripts.insert(script, as: digest)
    return (script, digest)
  }

  /// Returns the source that SCRIPT LOAD stored in the cluster, or `nil` if there is none.
  private static func storedSource(
    _ digest: [UInt8],
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> [UInt8]? {
    guard digest.count == 40,
      case .script(let text) = try turn.transaction.result(of: .script(digest: digest))
    else { return nil }
    return text
  }

  @Sendable private static func evaluate(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let keyCount = try command.integer(2)
    guard keyCount >= 0 else { throw .failure("ERR Number of keys can't be negative") }
    guard keyCount <= command.count - 3 else {
      throw .failure("ERR Number of keys can't be greater than number of args")
    }
    let keys = Array(command.arguments.dropFirst(3).prefix(Int(keyCount)))
    // Check the credential in the same round trip as the keys.
    turn.transaction.prefetch(.user(turn.session.credential))
    try turn.transaction.fetch(try turn.keys(keys))
    try requireAuthentication(&turn)
    let (script, digest) = try script(command, &turn)
    let previousCanDefer = turn.transaction.canDefer
    turn.transaction.canDefer = false
    turn.isInScript = true
    turn.isInReadOnlyScript = command.name.hasSuffix("_RO")
    var interpreter = LuaInterpreter(turn)
    defer {
      turn.transaction.canDefer = previousCanDefer
      turn.isInScript = false
      turn.isInReadOnlyScript = false
    }
    do throws(LuaInterpreter.ExecutionError) {
      let arguments = Array(command.arguments.dropFirst(3 + Int(keyCount)))
      let reply = try interpreter.run(script, keys: keys, arguments: arguments)
      turn = interpreter.turn
      return reply
    } catch {
      turn = interpreter.turn
      switch error {
      case .interrupted(let interruption): throw interruption
      case .raised(let text, let line):
        let message = String(decoding: text, as: UTF8.self)
        let code = message.split(separator: " ").first ?? ""
        let hasCode = code.allSatisfy { $0.isUppercase } && !code.isEmpty
        throw .failure(
          """
          \(hasCode ? "" : "ERR ")\(message) script: \(String(decoding: digest, as: UTF8.self)), \
          on @user_script:\(line).
          """
        )
      }
    }
  }

  @Sendable private static func runSubcommand(
    _ command: RedisCommand,
    _ turn: inout RedisTurn
  ) throws(CommandInterruption) -> RedisReply {
    let user = try requireAuthentication(&turn)
    switch (command.keyword(1), command.count) {
    case ("LOAD", 3):
      let script = try compile(command[2])
      let digest = SHA1.hexDigest(of: command[2])
      // Store the script in the cluster so that it's available on every node and survives restarts.
      if user.map(canStoreScripts) ?? true, try storedSource(digest, &turn) == nil {
        _ = try turn.transaction.result(of: .storeScript(digest: digest, source: command[2]))
      }
      turn.scripts.insert(script, as: digest)
      return .bulk(digest)
    case ("EXISTS", 3...):
      let digests = command.arguments.dropFirst(2).map {
        Array(String(decoding: $0, as: UTF8.self).lowercased().utf8)
      }
      for digest in digests where digest.count == 40 && turn.scripts[digest] == nil {
        turn.transaction.prefetch(.script(digest: digest))
      }
      var replies: [RedisReply] = []
      for digest in digests {
        var exists = turn.scripts[digest] != nil
        if !exists { exists = try storedSource(digest, &turn) != nil }
        replies.append(.integer(exists ? 1 : 0))
      }
      return .array(replies)
    case ("FLUSH", 2...3):
      try turn.transaction.removeAll(in: KeyRange(prefix: RedisKeys.scriptPrefix))
      turn.flushesScripts = true
      return .ok
    default:
      throw .failure(
        """
        ERR unknown subcommand or wrong number of arguments for '\(command.keyword(1))'. Try \
        SCRIPT HELP.
        """
      )
    }
  }
}
