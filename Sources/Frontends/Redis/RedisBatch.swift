import RoostBase
import RoostCodec
import RoostWire

/// The state of a group of pipelined commands that execute as one transaction.
///
/// An attempt runs the commands against the data fetched so far. If they need more, the batch
/// fetches it and makes another attempt. Otherwise, it commits their writes.
struct RedisBatch: Sendable {
  /// The effects of an attempt, which apply only if it turns out to be the last.
  struct Outcome: Sendable {
    /// The replies, each with the RESP version in effect for its command.
    let replies: [(RedisReply, version: Int)]
    let session: RedisSession
    /// The IDs of the watches that no subscription needs anymore.
    let unusedWatches: [UInt64]
    /// The results of the committed operations.
    var results: [Reply] = []
  }

  private struct Commit: Sendable {
    let correlationID: UInt64
    let operations: [Operation]
    /// The user whose scripts the commit deletes, if it is a SCRIPT FLUSH.
    let flushedUser: RedisUser?
    let storesCursor: Bool
    let outcome: Outcome
  }

  private enum Phase: Sendable {
    case ready
    case reading
    case backingOff(until: Instant)
    case committing(Commit)
    case completed(Outcome)
  }

  /// The delay before rereading a key that has expired but hasn't been deleted yet.
  private static let retryDelay = Duration.milliseconds(10)
  /// The cost after which an attempt leaves the remaining commands to the next batch.
  private static let targetCost = WorkBudget.maxAtomicCost / 8
  /// The number of bytes that a batch of several commands may read, or return before it ends.
  private static let targetByteCount = 2 << 20
  /// The maximum cost of all attempts, which a script can multiply by reading one key at a time.
  private static let maxTotalCost = 64 * WorkBudget.maxAtomicCost

  private var commands: [RedisCommand]
  /// The time after which the commands fail instead of being retried.
  private let deadline: Instant
  private var phase = Phase.ready
  private var queries: QueryScheduler
  private var canDefer = true
  private var isStoreFull = false
  /// The error for commands that access the store in the next attempt.
  private var failure: RedisError?
  /// The number of commands that the last attempt ran.
  private var commandCount = 0
  private var totalCost = 0
  /// The size of the last attempt's replies, queries, and writes.
  private var attemptByteCount = 0
  /// Whether commands were left to a later batch because of a limit or a failure.
  private(set) var wasCutShort = false

  init(commands: [RedisCommand], deadline: Instant, firstCorrelationID: UInt64) {
    self.commands = commands
    self.deadline = deadline
    queries = QueryScheduler(firstCorrelationID: firstCorrelationID)
  }

  var heldByteCount: Int { queries.heldByteCount + attemptByteCount }
  var nextCorrelationID: UInt64 { queries.nextCorrelationID }

  var nextDeadline: Instant {
    if case .backingOff(let deadline) = phase { deadline } else { .distantFuture }
  }

  /// Whether ``advance(from:_:_:)`` would make progress.
  var isRunnable: Bool {
    switch phase {
    case .ready, .completed: true
    case .reading: queries.hasPageToFilter
    case .backingOff, .committing: false
    }
  }

  /// Takes one step and returns the outcome if the batch is complete.
  mutating func advance(
    from session: RedisSession,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) -> Outcome? {
    switch phase {
    case .ready: attempt(from: session, &context, &output)
    case .reading:
      queries.filterPage(&context.budget, &output)
      finishReadingIfIdle(now: context.now)
    case .completed(let outcome): return outcome
    case .backingOff, .committing: break
    }
    return nil
  }

  mutating func tick(now: Instant) { if now >= nextDeadline { phase = .ready } }

  // MARK: Attempts

  private mutating func attempt(
    from session: RedisSession,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) {
    var turn = RedisTurn(
      session: session,
      transaction: TransactionBuffer(
        queryResults: queries.results,
        failure: failure,
        canDefer: canDefer
      ),
      scripts: context.shared[ScriptCache.self] ?? ScriptCache(),
      random: OpaqueRandom(&context.random),
      node: context.node,
      wallTime: context.wallTime
    )
    turn.keepsCursorsLocally = isStoreFull
    turn.localCursors = context.shared[ScanCursorCache.self] ?? ScanCursorCache()
    let replies = run(on: &turn)
    let transaction = turn.transaction
    context.budget.charge(bytes: transaction.meter.spent)
    totalCost += transaction.meter.spent
    commandCount = replies.count
    attemptByteCount = replies.reduce(transaction.heldByteCount) { $0 + $1.0.byteCount }
    if transaction.meter.isExceeded {
      // Only a command that has the whole limit to itself fails. Its writes are rolled back.
      guard commandCount == 1 else { return keepCommands(commandCount - 1) }
      return phase = .completed(makeOutcome(replies, turn))
    }
    if !transaction.pendingQueries.isEmpty {
      return read(transaction.pendingQueries, at: .zero, &context, &output)
    }
    // Saving the cache any earlier would let the next attempt's first commands see scripts that its
    // later commands loaded.
    if turn.didCacheScript { context.shared[ScriptCache.self] = turn.scripts }
    if isStoreFull {
      turn.localCursors.insert(turn.newCursors)
      context.shared[ScanCursorCache.self] = turn.localCursors
    }
    if let error = transaction.commitError {
      splitOrFail(error)
    } else if let command = transaction.commitCommand {
      commit(command, of: turn, makeOutcome(replies, turn), now: context.now, &output)
    } else if let (revision, staleReads) = transaction.rereads {
      read(staleReads, at: revision, &context, &output)
    } else {
      phase = .completed(makeOutcome(replies, turn))
    }
  }

  /// Runs as many of the commands as can share one transaction, and returns their replies.
  private mutating func run(on turn: inout RedisTurn) -> [(RedisReply, version: Int)] {
    var replies: [(RedisReply, version: Int)] = []
    var replyByteCount = 0
    for command in commands {
      guard replyByteCount < Self.targetByteCount, turn.transaction.meter.spent < Self.targetCost,
        !turn.transaction.isFull
      else {
        wasCutShort = true
        break
      }
      let reply: RedisReply
      do throws(CommandInterruption) {
        reply = try turn.run(command)
      } catch {
        switch error {
        case .failure(let failure): reply = .failure(failure)
        // Run the remaining commands to collect their queries into the same round trip.
        case .needsQuery: reply = .null
        case .needsOwnBatch:
          guard replies.isEmpty else { return replies }
          reply = .failure(TransactionCommands.notAllowedInTransaction(command))
        }
      }
      replies.append((reply, turn.session.version))
      replyByteCount += reply.byteCount
      turn.commandCount += 1
      if turn.isComplete || turn.session.hasQuit { break }
    }
    return replies
  }

  private func makeOutcome(_ replies: [(RedisReply, version: Int)], _ turn: RedisTurn) -> Outcome {
    let unusedWatches = Set(queries.startedWatches + turn.endedWatches).filter {
      turn.session.subscriptions.channels[$0] == nil
    }
    return Outcome(replies: replies, session: turn.session, unusedWatches: unusedWatches.sorted())
  }

  /// Discards the query results in preparation for another attempt.
  ///
  /// If `failure` isn't `nil`, commands that access the store fail with it in the next attempt.
  private mutating func restart(_ failure: RedisError? = nil) {
    queries.discardReads()
    self.failure = failure
    totalCost = 0
    phase = .ready
  }

  /// Leaves all but the first `count` commands to a later batch.
  private mutating func keepCommands(_ count: Int) {
    commands.removeLast(commands.count - count)
    wasCutShort = true
  }

  /// Bisects the batch to isolate the command that caused `error`, and then fails that command.
  private mutating func splitOrFail(_ error: RedisError) {
    guard commands.count > 1 else { return restart(error) }
    keepCommands(max(commandCount / 2, 1))
    restart()
  }

  private func retryTimeout(at now: Instant) -> Duration {
    .nanoseconds(Int64(max(deadline.nanoseconds(since: now), 1_000_000)))
  }

  // MARK: Reads

  private mutating func read(
    _ pendingQueries: [RedisQuery],
    at revision: Revision,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) {
    guard totalCost <= Self.maxTotalCost else { return splitOrFail(.tooManyRoundTrips) }
    phase = .reading
    let round = QueryScheduler.Round(
      queries: pendingQueries[...],
      revision: revision,
      retryTimeout: retryTimeout(at: context.now),
      maxResultBytes: commands.count > 1 ? Self.targetByteCount : RedisLimits.maxReadBytes
    )
    queries.submit(round, &context.budget, &output)
  }

  private mutating func finishReadingIfIdle(now: Instant) {
    guard queries.isIdle else { return }
    if let error = queries.failure {
      if error.isCommandSpecific { splitOrFail(error) } else { restart(error) }
    } else if !queries.isStale {
      phase = .ready
    } else if now < deadline {
      // An expired key hasn't been deleted through the log yet. Back off, because retrying
      // immediately would starve the event loop.
      restart()
      phase = .backingOff(until: now.advanced(by: Self.retryDelay))
    } else {
      restart(.contentionTimeout)
    }
  }

  // MARK: Commits

  private mutating func commit(
    _ command: Command,
    of turn: RedisTurn,
    _ outcome: Outcome,
    now: Instant,
    _ output: inout CodecOutput
  ) {
    let commit = Commit(
      correlationID: queries.allocateCorrelationID(),
      operations: turn.transaction.operations,
      flushedUser: turn.transaction.flushedUser,
      storesCursor: !isStoreFull && !turn.newCursors.isEmpty,
      outcome: outcome
    )
    output.appendWrite(
      command,
      correlationID: commit.correlationID,
      retryTimeout: retryTimeout(at: now),
      runsAsOwner: commit.flushedUser != nil
    )
    phase = .committing(commit)
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to correlationID: UInt64,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) {
    context.budget.charge(bytes: reply.count)
    switch phase {
    case .reading:
      queries.handleReply(reply, to: correlationID, &context.budget, &output)
      finishReadingIfIdle(now: context.now)
    case .committing(let commit) where commit.correlationID == correlationID:
      context.budget.charge(steps: commit.operations.count)
      handleReply(try? Reply(decodingAll: reply), to: commit, &context)
    default: break
    }
  }

  private mutating func handleReply(
    _ reply: Reply?,
    to commit: Commit,
    _ context: inout CodecContext
  ) {
    switch reply {
    case .transaction(let result)? where result.succeeded:
      complete(commit, result.results, &context)
    case .transaction?:
      // Another client modified a key in the read set. Rerun the commands on the current values.
      restart(context.now < deadline ? nil : .contentionTimeout)
    case .failure(let failure)?:
      if canDefer, [.notANumber, .numberOverflow].contains(failure.code) {
        // Retry, reading each counter before incrementing it, to find out which command failed.
        canDefer = false
        restart()
      } else if commit.storesCursor, failure.code.isStorageError {
        isStoreFull = true
        restart()
      } else if failure.code.execution == .notExecuted, !failure.code.isClusterError {
        splitOrFail(RedisError(failure))
      } else {
        restart(RedisError(failure))
      }
    case let result?: complete(commit, [result], &context)
    case nil: restart(.unexpectedReply)
    }
  }

  /// Completes the batch if each operation has a result of the expected kind.
  ///
  /// A mismatch can occur if a native client already used the same request ID, because the store
  /// then returns the cached reply to that client's request.
  private mutating func complete(
    _ commit: Commit,
    _ results: [Reply],
    _ context: inout CodecContext
  ) {
    let isExpected = commit.operations.elementsEqual(results) { operation, result in
      switch (operation, result) {
      case (.put, .written), (.update, .written), (.deleteRange, .deleted): true
      case (.delete, .deleted(let deleted)): deleted.count <= 1
      default: false
      }
    }
    guard isExpected else { return restart(.unexpectedReply) }
    if let user = commit.flushedUser { context.shared[ScriptCache.self]?.removeAll(of: user) }
    var outcome = commit.outcome
    outcome.results = results
    phase = .completed(outcome)
  }
}

extension ErrorCode {
  fileprivate var isStorageError: Bool {
    self == .storageQuotaExceeded || self == .diskFull || self == .outOfMemory
  }

  /// Whether the error is caused by the cluster's state rather than by a particular command.
  fileprivate var isClusterError: Bool {
    switch self {
    case .notLeader, .noQuorum, .shuttingDown, .busy, .overloaded, .notMember,
      .diverged, .halted, .windowExceeded:
      true
    default: false
    }
  }
}
