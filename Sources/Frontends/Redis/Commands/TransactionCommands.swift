import RoostBase
import RoostWire

/// Transaction commands: MULTI, EXEC, DISCARD, WATCH, and UNWATCH.
enum TransactionCommands {
  /// An EXEC that has started.
  struct Run: Sendable {
    /// The session before EXEC, which has the queue and the watches.
    fileprivate let session: RedisSession
    fileprivate let savepoint: TransactionBuffer.Savepoint
    /// The commands that haven't completed, with the next one last.
    fileprivate var commands: [RedisCommand]
    fileprivate var replies = AggregateReplyBuilder()
    fileprivate var replyByteCount = 0

    var byteCount: Int { replyByteCount + session.queuedByteCount }
  }

  static let specs: [String: CommandSpec] = [
    "MULTI": .control(1, begin), "EXEC": .control(1, execute), "DISCARD": .control(1, discard),
    "WATCH": .control(-2, watch), "UNWATCH": .control(1, runsImmediately: false, unwatch),
  ]

  @Sendable private static func begin(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    guard !scope.session.isInTransaction else {
      throw .failure("ERR MULTI calls can not be nested")
    }
    scope.session.beginTransaction()
    return .ok
  }

  @Sendable private static func discard(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    guard scope.session.isInTransaction else { throw .failure("ERR DISCARD without MULTI") }
    scope.session.endTransaction()
    return .ok
  }

  @Sendable private static func watch(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    guard !scope.session.isInTransaction else {
      throw .failure("ERR WATCH inside MULTI is not allowed")
    }
    do throws(CommandInterruption) { try addWatches(command, &scope) } catch {
      // A client that pipelines its transaction sees this error only after it has sent EXEC.
      if case .failure = error { scope.session.watches.isIncomplete = true }
      throw error
    }
    return .ok
  }

  private static func addWatches(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) {
    try scope.transaction.requireNoWrites()
    let keys = try scope.keys(command.arguments.dropFirst())
    try scope.transaction.fetch(keys)
    var watches = scope.session.watches
    try scope.meter.charge(steps: keys.count + watches.entries.count)
    for key in keys where !watches.contains(key) {
      try watches.insert(try scope.transaction.read(key))
    }
    let growth = watches.retainedByteCount - scope.session.watches.retainedByteCount
    guard scope.session.retainedByteCount + growth <= scope.sessionByteLimit else {
      throw .failure(.outOfConnectionMemory)
    }
    scope.session.watches = watches
  }

  @Sendable private static func unwatch(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    scope.session.watches = WatchedKeys()
    return .ok
  }

  @Sendable private static func execute(
    _ command: RedisCommand,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    var resumed = scope.suspendedExecs.popLast()
    guard resumed != nil || scope.session.isInTransaction else {
      throw .failure("ERR EXEC without MULTI")
    }
    let session = resumed?.session ?? scope.session
    if resumed == nil { scope.session.endTransaction() }
    guard !session.hasQueueError, !session.watches.isIncomplete else {
      throw .failure("EXECABORT Transaction discarded because of previous errors.")
    }
    do throws(CommandInterruption) {
      if var run = resumed.take() { return try runQueue(&run, &scope) }
      guard try areUnchanged(session.watches.entries, &scope) else { return .nullArray }
      let commands = session.queue.reversed()
      var run = Run(session: session, savepoint: scope.transaction.savepoint, commands: commands)
      return try runQueue(&run, &scope)
    } catch {
      // Restore the session. If EXEC was postponed to the next batch, it needs its queue again. If
      // it failed, session changes made by commands such as SELECT must be undone.
      if error != .needsQuery, error != .suspended { scope.session = session }
      if case .failure = error { scope.session.endTransaction() }
      throw error
    }
  }

  private static func areUnchanged(
    _ watches: [TransactionBuffer.Read],
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> Bool {
    // Earlier commands in the pipeline may have modified a watched key.
    if !watches.isEmpty { try scope.transaction.requireNoWrites() }
    try scope.transaction.fetch(watches.map(\.key))
    for watch in watches {
      let modRevision = try scope.transaction.committedValue(of: watch.key)?.modified ?? .zero
      guard modRevision == watch.modified else { return false }
    }
    return true
  }

  private static func runQueue(
    _ run: inout Run,
    _ scope: inout RedisScope
  ) throws(CommandInterruption) -> RedisReply {
    var hasPendingQuery = false
    while let queuedCommand = run.commands.popLast() {
      var reply = RedisReply.null
      do throws(CommandInterruption) {
        reply = try scope.run(queuedCommand)
      } catch {
        switch error {
        case .failure(let failure) where failure.abortsTransaction: throw error
        case .failure(let failure): reply = .failure(failure)
        // Run the remaining commands to collect their queries into the same round trip.
        case .needsQuery: hasPendingQuery = true
        case .suspended:
          run.commands.append(queuedCommand)
          scope.suspendedExecs.append(run)
          throw error
        case .needsOwnBatch:
          guard scope.commandCount == 0 else { throw error }
          reply = .failure(notAllowedInTransaction(queuedCommand))
        }
      }
      try run.replies.append(reply, &scope.meter)
      run.replyByteCount += reply.heldByteCount
    }
    if hasPendingQuery { throw .needsQuery }
    // This check comes last, so that it covers the time of the reads even if nothing is committed.
    let missingKeys = run.session.watches.entries.filter { $0.modified == .zero }
    guard try scope.transaction.requireNeverCreated(since: missingKeys) else {
      scope.transaction.rollBack(to: run.savepoint)
      scope.session = run.session
      scope.session.endTransaction()
      return .nullArray
    }
    return run.replies.reply()
  }

  static func notAllowedInTransaction(_ command: RedisCommand) -> RedisError {
    RedisError(
      "ERR \(command.name) cannot run after uncommitted writes: send it separately"
    )
  }
}
