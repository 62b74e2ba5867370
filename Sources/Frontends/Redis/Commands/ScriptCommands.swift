import RoostBase

/// Scripting commands: EVAL, its variants, and SCRIPT.
///
/// A script belongs to the user who loaded it, and other users can't run, detect, or remove it. It
/// needs no key permissions, because the node reads and stores it with its own credential. The
/// commands that a script calls run with the client's permissions.
enum ScriptCommands {
  /// A script that has started.
  struct Run: Sendable {
    var state: LuaState
    let digest: HashedBytes
    let isReadOnly: Bool
  }

  static let specs: [String: CommandSpec] = [
    "EVAL": .control(-3, runsImmediately: false, evaluate),
    "EVALSHA": .control(-3, runsImmediately: false, evaluate),
    "EVAL_RO": .control(-3, runsImmediately: false, evaluate),
    "EVALSHA_RO": .control(-3, runsImmediately: false, evaluate),
    "SCRIPT": .control(-2, runsImmediately: false, runSubcommand)
      .with(subcommands: ["LOAD": 3, "EXISTS": -3, "FLUSH": -2]),
  ]

  private static let digestByteCount = 40

  /// Parses a digest argument, or returns `nil` if no script can have that digest.
  private static func parseDigest(
    _ argument: [UInt8],
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> HashedBytes? {
    guard argument.count == digestByteCount else { return nil }
    try scope.meter.charge(steps: 2)
    return try HashedBytes(argument.map(\.lowercased), &scope.meter)
  }

  private static func digest(
    of source: [UInt8],
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> HashedBytes {
    guard source.count <= RedisLimits.maxScriptBytes else {
      let message = "script exceeds \(RedisLimits.maxScriptBytes >> 10) KiB"
      throw ScriptError(message, line: 1).interruption
    }
    try scope.meter.charge(bytes: Script.digestCost(of: source))
    if let last = scope.lastScript, last.source == source { return last.digest }
    let digest = HashedBytes(SHA1.hexDigest(of: source))
    scope.lastScript = (source, digest)
    return digest
  }

  /// Returns the script, compiling and caching it if necessary.
  private static func compile(
    _ source: [UInt8],
    as digest: HashedBytes,
    of user: RedisUser,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> Script {
    if let script = scope.cachedScript(digest, of: user) { return script }
    let script = try Script(source, &scope.meter)
    let copyCount = scope.scripts.copyCount(for: user)
    try scope.meter.charge(steps: copyCount)
    scope.newScripts.insert(script, as: digest, in: user.directory)
    return script
  }

  private static func key(
    of digest: HashedBytes,
    _ user: RedisUser,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisKey {
    try scope.meter.charge(steps: 2, bytes: user.directory.bytes.count)
    return try RedisKey(prefix: user.scriptPrefix, name: digest.bytes, &scope.meter)
  }

  /// Returns the source that SCRIPT LOAD stored in the cluster, or `nil` if there is none.
  private static func storedSource(
    at key: RedisKey,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> [UInt8]? {
    guard case .script(let text) = try scope.transaction.result(of: .script(key)) else {
      return nil
    }
    return text
  }

  // MARK: EVAL

  /// Returns the script and its digest for an EVAL or EVALSHA command.
  private static func script(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> (Script, digest: HashedBytes) {
    let user = try scope.user()
    guard command.name.hasPrefix("EVALSHA") else {
      let digest = try digest(of: command[1], &scope)
      return (try compile(command[1], as: digest, of: user, &scope), digest)
    }
    guard let digest = try parseDigest(command[1], &scope) else { throw .failure(.noScript) }
    if let script = scope.cachedScript(digest, of: user) { return (script, digest) }
    let key = try key(of: digest, user, &scope)
    guard let source = try storedSource(at: key, &scope) else { throw .failure(.noScript) }
    return (try compile(source, as: digest, of: user, &scope), digest)
  }

  private static func start(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> Run {
    let keyCount = try command.integer(2)
    guard keyCount >= 0 else { throw .failure("ERR Number of keys can't be negative") }
    guard keyCount <= command.count - 3 else {
      throw .failure("ERR Number of keys can't be greater than number of args")
    }
    let keys = command.arguments.dropFirst(3).prefix(Int(keyCount))
    // Look up the user in the same round trip as the keys.
    try scope.transaction.prefetch(.user(scope.session.credential))
    try scope.transaction.fetch(try scope.keys(keys))
    let (script, digest) = try script(command, &scope)
    let isReadOnlyCommand = command.name.hasSuffix("_RO")
    if isReadOnlyCommand, script.header?.isReadOnly == false {
      throw .failure("ERR Can not execute a script with write flag using *_ro command.")
    }
    // An earlier command lacks data, so this attempt can't be the last.
    guard scope.transaction.pendingQueries.isEmpty else { throw .needsQuery }
    try scope.meter.charge(keys: 6, steps: command.count / 2)
    var state = LuaState(script)
    state.begin(keys: keys, arguments: command.arguments[keys.endIndex...])
    let isReadOnly = isReadOnlyCommand || script.header?.isReadOnly == true
    return Run(state: state, digest: digest, isReadOnly: isReadOnly)
  }

  @Sendable private static func evaluate(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    var run =
      if let run = scope.suspendedScripts.popLast() { run } else { try start(command, &scope) }
    let previousCanDefer = scope.transaction.canDefer
    scope.transaction.canDefer = false
    scope.isInScript = true
    scope.isInReadOnlyScript = run.isReadOnly
    // Move the scope and the state, because the script's first change to a copy would copy it all.
    var interpreter = LuaInterpreter(scope: consume scope, state: run.state)
    run.state = LuaState(run.state.script)
    let result = interpreter.run()
    scope = interpreter.scope
    scope.transaction.canDefer = previousCanDefer
    scope.isInScript = false
    scope.isInReadOnlyScript = false
    switch result {
    case .success(let reply): return reply
    case .failure(.interrupted(.suspended)):
      run.state = interpreter.state
      scope.suspendedScripts.append(run)
      throw .suspended
    case .failure(.interrupted(let interruption)): throw interruption
    case .failure(.raised(let text, let line)):
      let code = text.prefix(RedisLimits.maxScriptMessageBytes).prefix { $0 != UInt8(ascii: " ") }
      let hasCode = !code.isEmpty && code.allSatisfy { (65...90).contains($0) }
      throw .failure(
        """
        \(hasCode ? "" : "ERR ")\(String(scriptMessage: text)) script: \
        \(String(decoding: run.digest.bytes, as: UTF8.self)), on @user_script:\(line).
        """
      )
    }
  }

  // MARK: SCRIPT

  @Sendable private static func runSubcommand(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let user = try scope.user()
    switch command.keyword(1) {
    case "LOAD": return try load(command[2], for: user, &scope)
    case "EXISTS": return try exists(command.arguments.dropFirst(2), for: user, &scope)
    default:
      let mode = command.count > 2 ? command.keyword(2) : "SYNC"
      guard command.count <= 3, ["SYNC", "ASYNC"].contains(mode) else {
        throw .failure("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
      }
      try scope.transaction.removeScripts(of: user)
      return .ok
    }
  }

  private static func load(
    _ source: [UInt8],
    for user: RedisUser,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    let digest = try digest(of: source, &scope)
    _ = try compile(source, as: digest, of: user, &scope)
    // Store the script in the cluster so that it's available on every node and survives restarts.
    let key = try key(of: digest, user, &scope)
    guard user.canStoreScripts, try storedSource(at: key, &scope) == nil else {
      return .bulk(digest.bytes)
    }
    let write = RedisQuery.storeScript(key, source: try HashedBytes(source, &scope.meter))
    guard case .script(.some) = try scope.transaction.result(of: write) else {
      throw .failure(
        """
        ERR too many stored scripts (limit is \(RedisLimits.maxStoredScriptsPerUser) per user): \
        remove them with SCRIPT FLUSH
        """
      )
    }
    return .bulk(digest.bytes)
  }

  private static func exists(
    _ arguments: ArraySlice<[UInt8]>,
    for user: RedisUser,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    var replies = AggregateReplyBuilder()
    var hasPendingQuery = false
    for argument in arguments {
      var exists = false
      if let digest = try parseDigest(argument, &scope) {
        do throws(CommandInterruption) {
          exists = scope.cachedScript(digest, of: user) != nil
          if !exists {
            exists = try storedSource(at: try key(of: digest, user, &scope), &scope) != nil
          }
        } catch {
          // Collect the remaining digests' queries into the same round trip.
          guard error == .needsQuery else { throw error }
          hasPendingQuery = true
        }
      }
      try replies.append(.integer(exists ? 1 : 0), &scope.meter)
    }
    if hasPendingQuery { throw .needsQuery }
    return replies.reply()
  }
}
