import RoostBase
import RoostCodec
import RoostWire

/// The execution context for one attempt at running a batch of commands.
///
/// The dispatcher charges for every command and its arguments, and the transaction buffer charges
/// for every store access. A command charges only for work that isn't proportional to those.
struct RedisScope: Sendable {
  /// The cost per byte of building an error or status message.
  static let messageByteCost = 16
  /// The cost of a read that a script waits for, including the check of the key's TTL.
  private static let scriptReadCost = 8 * WorkBudget.requestCost

  var session: RedisSession
  var transaction: TransactionBuffer
  var random: OpaqueRandom
  /// The node's Unix time in milliseconds, used only for TIME and absolute expiration times.
  var wallTime: Int64
  var node = NodeInfo()
  var scripts = ScriptCache()
  /// The scripts that commands have compiled, which the node caches after the last attempt.
  var newScripts = ScriptCache()
  /// The total cost at which a script yields.
  var yieldCost = 0
  // Each has at most one element. Optionals would enlarge the scope, which each script moves.
  var suspendedScripts: [ScriptCommands.Run] = []
  var suspendedExecs: [TransactionCommands.Run] = []
  /// The savepoints of the suspended commands, with the outermost last.
  var suspendedSavepoints: [TransactionBuffer.Savepoint] = []
  /// The limit on the session's ``RedisSession/retainedByteCount``.
  var sessionByteLimit = Int.max
  /// The number of commands that ran before the current one.
  var commandCount = 0
  /// Whether the batch must end after the current command.
  var isComplete = false
  /// Whether a script is running, which disallows deferred replies and control commands.
  var isInScript = false
  var isInReadOnlyScript = false
  /// The last script that was hashed, because the clients of a hot key all send the same one.
  var lastScript: (source: [UInt8], digest: HashedBytes)?
  var subscribers = SubscriberCounts()
  /// In a shared batch, the final sessions of the clients that ran before the current one.
  var earlierSessions: [RedisSession] = []
  var localCursors = ScanCursorCache()
  /// The key and the value of each new cursor that the store couldn't hold.
  var newCursors: [ScanCursorCache.Cursor] = []
  /// The watch IDs of the subscriptions that commands have removed.
  var endedWatches: [UInt64] = []

  var meter: WorkMeter {
    get { transaction.meter }
    set { transaction.meter = newValue }
  }

  var isSuspended: Bool { !suspendedScripts.isEmpty }

  /// Whether the attempt can still lead to a commit that validates everything it has read.
  ///
  /// A suspended script doesn't qualify, because it may be too costly to run twice.
  var mayValidateReads: Bool {
    !transaction.needsCurrentState && !meter.isExceeded && !isSuspended
      && (!transaction.pendingQueries.isEmpty || transaction.isReadyToCommit)
  }

  /// Provides the query results and the node's caches, before commands run or continue.
  mutating func attach(_ results: [RedisQuery: RedisQueryResult], _ context: CodecContext) {
    transaction.queryResults = results
    node = context.node
    scripts = context.shared[ScriptCache.self] ?? ScriptCache()
    localCursors = context.shared[ScanCursorCache.self] ?? ScanCursorCache()
    subscribers = context.shared[SubscriberCounts.self] ?? SubscriberCounts()
    yieldCost = meter.spent + min(max(context.budget.remaining, 1), WorkBudget.maxAtomicCost)
    // When memory is short, let a short script finish instead of failing when it is suspended.
    if context.freeStateByteCount < RedisLimits.maxScriptMemoryBytes {
      yieldCost = max(yieldCost, WorkBudget.maxAtomicCost)
    }
  }

  /// Releases what ``attach(_:_:)`` provided, so that changing the originals doesn't copy them.
  ///
  /// - Returns: The approximate size of the suspended commands' state.
  mutating func detach(_ budget: inout WorkBudget) -> Int {
    transaction.queryResults = [:]
    scripts = ScriptCache()
    localCursors = ScanCursorCache()
    subscribers = SubscriberCounts()
    let earlierCost = budget.spent
    let stateByteCount = suspendedScripts.last?.state.measure(&budget) ?? 0
    let readCost = Self.scriptReadCost * transaction.pendingQueries.count
    meter.chargeSuspension(budget.spent - earlierCost + readCost)
    return MemoryLayout<Self>.stride + transaction.indexByteCount + newScripts.byteCount
      + stateByteCount + (suspendedExecs.last?.byteCount ?? 0)
  }

  /// Validates a command and runs it, or queues it if a transaction is open.
  ///
  /// After `suspended` is thrown, the next call must pass the same command, which then continues.
  mutating func run(_ command: RedisCommand) throws(CommandInterruption) -> RedisReply {
    let resumedSavepoint = suspendedSavepoints.popLast()
    let savepoint = resumedSavepoint ?? transaction.savepoint
    do throws(CommandInterruption) {
      if resumedSavepoint != nil, let spec = CommandSpec.all[command.name] {
        return try spec.body(command, &self)
      }
      try meter.charge(steps: 6, bytes: command.byteCount / 4)
      let spec = try validate(command)
      if session.isInTransaction, !spec.runsImmediately {
        try session.enqueue(command, byteLimit: sessionByteLimit)
        return .status("QUEUED")
      }
      if spec.requiresOwnBatch {
        guard commandCount == 0 else { throw .needsOwnBatch }
        isComplete = true
      }
      try meter.charge(bytes: spec.extraCost)
      return try spec.body(command, &self)
    } catch {
      switch error {
      case .suspended: suspendedSavepoints.append(savepoint)
      case .needsQuery: break
      // Roll back commands that failed or will run again in the next batch.
      case .failure, .needsOwnBatch: transaction.rollBack(to: savepoint)
      }
      if case .failure(let failure) = error {
        try meter.charge(bytes: Self.messageByteCost * failure.message.utf8.count)
      }
      throw error
    }
  }

  private mutating func validate(
    _ command: RedisCommand
  ) throws(CommandInterruption) -> CommandSpec {
    guard let spec = CommandSpec.all[command.name] else {
      session.didReject(command)
      throw .failure(
        isInScript ? .unknownCommandInScript : CommandSpec.unknownCommandError(command)
      )
    }
    if let error = spec.usageError(in: command, isInScript: isInScript) {
      session.didReject(command)
      guard command.name == "EXEC", !isInScript else { throw .failure(error) }
      session.endTransaction()
      let reason = error.message.dropFirst("ERR ".count)
      throw .failure("EXECABORT Transaction discarded because of: \(reason)")
    }
    guard !session.isInSubscriberMode || spec.isAllowedWhileSubscribed else {
      throw .failure(
        """
        ERR Can't execute '\(command.name.lowercased())': only (P|S)SUBSCRIBE / \
        (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context
        """
      )
    }
    guard !isInScript || spec.isAllowedInScripts else {
      throw .failure("ERR This Redis command is not allowed from script")
    }
    guard !isInReadOnlyScript || spec.isReadOnly else {
      throw .failure("ERR Write commands are not allowed from read-only scripts.")
    }
    return spec
  }

  func cachedScript(_ digest: HashedBytes, of user: RedisUser) -> Script? {
    scripts[digest, of: user] ?? newScripts[digest, of: user]
  }

  /// Returns the owner of the client's scripts and cursors.
  mutating func user() throws(CommandInterruption) -> RedisUser {
    let result = try transaction.result(of: .user(session.credential))
    // The token may have been revoked since the command passed the gate.
    guard case .user(let isAuthEnabled, let user) = result, !isAuthEnabled || user != nil else {
      throw .failure(RedisError(Failure(.notAuthenticated)))
    }
    try meter.charge(keys: 2, bytes: 8 * (user?.name.count ?? 0))
    return (isAuthEnabled ? user : nil) ?? RedisUser(nil)
  }

  mutating func nextRandomNumber() throws(CommandInterruption) -> UInt64 {
    try meter.charge(keys: 4)
    return random.next()
  }

  // MARK: Keys

  /// Returns the store key for `name` in `database`, which defaults to the selected one.
  mutating func key(
    _ name: [UInt8],
    inDatabase database: Int? = nil
  ) throws(CommandInterruption) -> RedisKey {
    guard name.count <= RedisLimits.maxNameBytes else { throw .failure(.tooLarge) }
    let prefix = RedisKeys.prefix(forDatabase: database ?? session.database)
    return try RedisKey(prefix: prefix, name: name, &meter)
  }

  mutating func keys(_ names: some Sequence<[UInt8]>) throws(CommandInterruption) -> [RedisKey] {
    var keys: [RedisKey] = []
    keys.reserveCapacity(names.underestimatedCount)
    for name in names { keys.append(try key(name)) }
    return keys
  }

  /// The key range of the selected database.
  var databaseRange: KeyRange { KeyRange(prefix: RedisKeys.prefix(forDatabase: session.database)) }

  /// Returns the value stored at `key`, or `nil` if the key doesn't exist.
  mutating func value(at key: RedisKey) throws(CommandInterruption) -> StoredValue? {
    guard let entry = try transaction.entry(at: key) else { return nil }
    let (value, cost) = StoredValue.decode(entry.value)
    try meter.charge(bytes: cost)
    return value
  }

  /// Returns the string stored at `key`, or `nil` if the key doesn't exist.
  mutating func string(at key: RedisKey) throws(CommandInterruption) -> [UInt8]? {
    guard let value = try value(at: key) else { return nil }
    guard case .string(let text) = value else { throw .failure(.wrongType) }
    return text
  }

  /// Stores a collection of `count` elements, keeping its TTL, or deletes the key if it is empty.
  mutating func putCollection(
    _ encoded: [UInt8],
    count: Int,
    at key: RedisKey
  ) throws(CommandInterruption) {
    guard count == 0 else { return try transaction.putCoalescing(encoded, at: key) }
    _ = try transaction.remove([key])
  }

  /// Stores a string at `key`, keeping the current TTL if `lifetime` is `nil`.
  mutating func put(
    _ text: [UInt8],
    at key: RedisKey,
    _ lifetime: RedisEntry.Lifetime? = .unbounded
  ) throws(CommandInterruption) {
    try transaction.put(StoredValue.encode(string: text), at: key, lifetime)
  }
}
