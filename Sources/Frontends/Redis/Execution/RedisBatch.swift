import RoostBase
import RoostCodec
import RoostWire

/// The state of a group of pipelined commands that execute as one transaction.
///
/// An attempt runs the commands against the data fetched so far. If they need more, the batch
/// fetches it and makes another attempt. Otherwise, it commits their writes. A script that
/// needs more, or that uses up its budget, suspends the attempt instead of ending it.
///
/// A batch that may write is *speculative* at first: it reads the node's own state, which the
/// commit validates. If it ends in any other way, it starts over with linearizable reads.
///
/// A client's batch that runs into contention hands its commands to a ``RedisWorker``, which runs
/// those of many clients in a *shared* batch.
struct RedisBatch: Sendable {
  private struct Commit: Sendable {
    let correlationID: UInt64
    let operations: [Operation]
    /// The user whose scripts the commit deletes, if it is a SCRIPT FLUSH.
    let flushedUser: RedisUser?
    let outcome: Outcome
  }

  private struct Suspension: Sendable {
    let start: Instant
    /// The size of everything that the batch held when it was suspended.
    let byteCount: Int
    /// The part of `byteCount` that otherwise counts as buffers.
    ///
    /// Other clients wait for buffers, so a script must not occupy them for as long as it runs.
    let bufferByteCount: Int
  }

  private enum Phase: Sendable {
    case ready
    case reading
    /// A script has yielded or is waiting for a read.
    indirect case suspended(BatchAttempt, Suspension)
    case backingOff(until: Instant)
    /// A worker is running this client's commands.
    case delegated(worker: UInt64)
    /// This shared batch is waiting until other workers have released their reservations.
    case waitingInLine
    /// This shared batch has ended without effect, because its first client may not list keys.
    case declined
    indirect case committing(Commit)
    indirect case completed(Outcome)
  }

  /// The delay before rereading a key that has expired but hasn't been deleted yet.
  private static let retryDelay = Duration.milliseconds(10)
  /// The size up to which a script may be suspended even if its user has no memory left.
  private static let scriptAllowance = 16 << 10
  /// The number of conflicts after which a client's batch starts a worker.
  private static let maxConflictCount = 2

  private var commands: [RedisCommand]
  /// The clients of a shared batch.
  private var clients: [BatchAttempt.Client] = []
  /// The number of commands that were in the batch before its reads began, or `nil` if all were.
  private var earlyCommandCount: Int?
  private var attemptCount = 0
  private(set) var conflictCount = 0
  /// The first reads of the last commit, which reveal the contended key after a conflict.
  private var committedReads: [TransactionBuffer.Read] = []
  /// The keys of a shared batch's last attempt.
  private var sharedKeys: [RedisKey] = []
  private var hasWaitedInLine = false
  /// Whether commands may list keys, which the worker decides for a shared batch.
  var allowsListing = true
  /// The time until which the commands stay out of workers, if one has declined them.
  private var declinedUntil: Instant?
  /// The time after which the commands fail instead of being retried.
  ///
  /// The time for which the first run is suspended doesn't count, because it depends on the load.
  private var deadline: Instant
  private var isFirstRun = true
  private var phase = Phase.ready
  private var queries: QueryScheduler
  private var canDefer = true
  /// The generator that each attempt starts with, so that a script picks the same random keys.
  private var random: OpaqueRandom?
  /// The error for commands that access the store in the next attempt.
  private var failure: RedisError?
  /// The number of commands that the last attempt ran.
  private var commandCount = 0
  /// The size of the last attempt's replies, queries, and writes.
  private var attemptByteCount = 0
  /// Whether commands were left to a later batch because of a limit or a failure.
  private(set) var wasCutShort = false
  /// The first command's name and the hot key, if the client's last commands went to a worker.
  var delegation: (command: String, key: RedisKey)?

  init(commands: [RedisCommand], deadline: Instant, firstCorrelationID: UInt64) {
    self.commands = commands
    self.deadline = deadline
    queries = QueryScheduler(firstCorrelationID: firstCorrelationID)
  }

  /// Creates an empty shared batch, which needs a client before it can advance.
  init(sharedUntil deadline: Instant, firstCorrelationID: UInt64) {
    self.init(commands: [], deadline: deadline, firstCorrelationID: firstCorrelationID)
  }

  private var isShared: Bool { !clients.isEmpty }
  private var isSuspended: Bool { suspension != nil }
  private var suspension: Suspension? {
    if case .suspended(_, let suspension) = phase { suspension } else { nil }
  }
  var hasFailed: Bool { failure != nil }
  var retainedByteCount: Int { suspension?.byteCount ?? 0 }
  var nextCorrelationID: UInt64 { queries.nextCorrelationID }

  var heldByteCount: Int {
    max(queries.heldByteCount + attemptByteCount - (suspension?.bufferByteCount ?? 0), 0)
  }

  var nextDeadline: Instant {
    if case .backingOff(let deadline) = phase { deadline } else { .distantFuture }
  }

  /// Whether ``advance(from:_:_:reservation:)`` would make progress.
  var isRunnable: Bool {
    switch phase {
    case .ready, .completed: true
    case .reading: queries.hasPageToFilter
    case .suspended: queries.hasPageToFilter || queries.isIdle
    case .backingOff, .delegated, .waitingInLine, .declined, .committing: false
    }
  }

  /// Takes one step and returns the outcome if the batch is complete.
  ///
  /// For a shared batch, `session` is that of the first client and `reservation` is the worker's.
  mutating func advance(
    from session: RedisSession,
    _ context: inout CodecContext,
    _ output: inout CodecOutput,
    reservation: KeyReservation? = nil
  ) -> Outcome? {
    if case .completed(let outcome) = phase { return outcome }
    if queries.hasPageToFilter {
      queries.filterPage(&context.budget, &output)
      finishReadingIfIdle(now: context.now)
    } else if isRunnable {
      attempt(from: session, reservation, &context, &output)
    }
    return nil
  }

  mutating func tick(now: Instant) { if now >= nextDeadline { phase = .ready } }

  // MARK: Attempts

  /// Takes the suspended attempt, or starts a new one.
  private mutating func takeAttempt(
    from session: RedisSession,
    _ context: inout CodecContext
  ) -> BatchAttempt {
    defer { phase = .ready }
    if case .suspended(let attempt, let suspension) = phase {
      let wait = Duration.nanoseconds(context.now.nanoseconds(since: suspension.start))
      if isFirstRun { deadline = deadline.advanced(by: wait) }
      return attempt
    }
    attemptCount += 1
    let random = self.random ?? OpaqueRandom(&context.random)
    self.random = random
    let sessionByteLimit = min(context.freeStateByteCount, .max / 2) + session.retainedByteCount
    return BatchAttempt(
      RedisScope(
        session: session,
        transaction: TransactionBuffer(failure: failure, canDefer: canDefer),
        random: random,
        wallTime: context.wallTime,
        sessionByteLimit: sessionByteLimit
      )
    )
  }

  private mutating func attempt(
    from session: RedisSession,
    _ reservation: KeyReservation?,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) {
    if attemptCount == 0, delegateIfRepeated(session, &context, &output) {
      attemptCount = 1
      return
    }
    var attempt = takeAttempt(from: session, &context)
    let earlierCost = attempt.scope.meter.spent
    attempt.scope.attach(queries.results, context)
    attempt.run(commands, of: clients)
    context.budget.charge(bytes: attempt.scope.meter.spent - earlierCost)
    commandCount = attempt.replies.count + (attempt.scope.isSuspended ? 1 : 0)
    attemptByteCount = attempt.heldByteCount
    if attempt.wasCutShort { wasCutShort = true }
    if attempt.scope.transaction.isListing {
      // A range may never stop changing, so other clients and later commands don't share its fate.
      let client = attempt.scope.earlierSessions.count
      guard client == 0 else { return keepCommands(clients[client].start) }
      guard allowsListing else {
        phase = .declined
        return
      }
      if commandCount < commands.count { keepCommands(commandCount) }
    }
    if attemptCount == 1, queries.results.isEmpty, canSpeculate(attempt.scope, context.node) {
      queries.isSpeculative = true
    }
    if queries.isSpeculative, !attempt.scope.mayValidateReads { return queries.discardReads() }
    if attempt.scope.isSuspended {
      suspend(&attempt, from: session, &context, &output)
    } else {
      finish(attempt, from: session, reservation, &context, &output)
    }
  }

  private func canSpeculate(_ scope: RedisScope, _ node: NodeInfo) -> Bool {
    // A follower that hasn't applied its clients' last writes would probably waste a commit.
    !scope.transaction.pendingQueries.isEmpty && scope.mayValidateReads && !isShared
      && node.service == .serving
      && node.revision >= node.reportedRevision
      && commands.prefix(commandCount).contains { $0.mayWrite && !$0.isPublic }
  }

  /// Keeps an attempt whose script is within its limits, and starts the reads that it waits for.
  private mutating func suspend(
    _ attempt: inout BatchAttempt,
    from session: RedisSession,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) {
    let bufferByteCount = heldByteCount
    let byteCount = attempt.scope.detach(&context.budget) + bufferByteCount
    if let error = limitError(cost: attempt.scope.meter.spent, byteCount: byteCount, context) {
      // Only a command that has the limits to itself fails. The ones before it go first.
      context.budget.charge(bytes: byteCount / 8)
      keepCommands(max(commandCount - 1, 1))
      return restart(commandCount == 1 ? error : nil)
    }
    if !attempt.scope.transaction.pendingQueries.isEmpty, !attempt.hasWaited {
      attempt.hasWaited = true
      if !isShared, context.now < deadline,
        delegateIfContended(attempt.scope, session, &context, &output)
      {
        return
      }
    }
    // Read at the revision of the earlier reads, so that the script sees one snapshot.
    read(
      attempt.scope.transaction.takePendingQueries(),
      at: queries.newestRevision,
      &context,
      &output
    )
    phase = .suspended(
      attempt,
      Suspension(start: context.now, byteCount: byteCount, bufferByteCount: bufferByteCount)
    )
  }

  private func limitError(cost: Int, byteCount: Int, _ context: CodecContext) -> RedisError? {
    guard cost <= RedisLimits.maxScriptWork else { return .scriptTimedOut }
    guard byteCount <= RedisLimits.maxScriptMemoryBytes else { return .scriptTooLarge }
    // Comparing the whole size, not just the growth, leaves as much again for other connections.
    let freeByteCount = max(context.freeStateByteCount, Self.scriptAllowance)
    return byteCount <= freeByteCount ? nil : .outOfConnectionMemory
  }

  /// Decides what follows an attempt that has run all the commands that it can.
  private mutating func finish(
    _ attempt: BatchAttempt,
    from session: RedisSession,
    _ reservation: KeyReservation?,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) {
    if attempt.scope.transaction.needsDeferredValue { canDefer = false }
    if attempt.scope.transaction.meter.isExceeded {
      // Only a command that has the whole limit to itself fails. Its writes are rolled back.
      guard commandCount == 1 else { return keepCommands(commandCount - 1) }
      phase = .completed(makeOutcome(attempt))
      return
    }
    if failure == nil, context.now < deadline {
      let isDeferred =
        isShared
        ? waitIfReserved(attempt.scope.transaction, reservation, &context)
        : delegateIfContended(attempt.scope, session, &context, &output)
      if isDeferred { return }
    }
    if !attempt.scope.transaction.pendingQueries.isEmpty {
      return read(attempt.scope.transaction.pendingQueries, at: .zero, &context, &output)
    }
    if let count = earlyCommandCount, commandCount > count,
      attempt.scope.transaction.operations.isEmpty
    {
      // Without a commit, nothing verifies that the reads are current for the later commands.
      return commands.removeLast(commands.count - count)
    }
    // Saving the cache any earlier would let the next attempt's first commands see scripts that its
    // later commands loaded.
    if !attempt.scope.newScripts.isEmpty {
      var scripts = attempt.scope.scripts
      scripts.merge(attempt.scope.newScripts)
      context.shared[ScriptCache.self] = scripts
    }
    if !attempt.scope.newCursors.isEmpty {
      var cursors = attempt.scope.localCursors
      cursors.insert(attempt.scope.newCursors)
      context.shared[ScanCursorCache.self] = cursors
    }
    if let error = attempt.scope.transaction.commitError {
      splitOrFail(error)
    } else if let command = attempt.scope.transaction.commitCommand {
      commit(command, of: attempt.scope, makeOutcome(attempt), context, &output)
    } else if let (revision, staleReads) = attempt.scope.transaction.rereads {
      read(staleReads, at: revision, &context, &output)
    } else {
      phase = .completed(makeOutcome(attempt))
    }
  }

  private func makeOutcome(_ attempt: BatchAttempt) -> Outcome {
    let unusedWatches = Set(queries.startedWatches + attempt.scope.endedWatches).filter {
      attempt.scope.session.subscriptions.channels[$0] == nil
    }
    return Outcome(
      replies: attempt.replies,
      session: attempt.scope.session,
      unusedWatches: unusedWatches.sorted(),
      earlierSessions: attempt.scope.earlierSessions
    )
  }

  /// Discards the query results in preparation for another attempt.
  ///
  /// If `failure` isn't `nil`, commands that access the store fail with it in the next attempt.
  private mutating func restart(_ failure: RedisError? = nil) {
    queries.discardReads()
    self.failure = failure
    earlyCommandCount = nil
    isFirstRun = false
    phase = .ready
  }

  /// Leaves all but the first `count` commands to a later batch.
  private mutating func keepCommands(_ count: Int) {
    commands.removeLast(commands.count - count)
    wasCutShort = true
  }

  /// Bisects the batch to isolate the command that caused `error`, and then fails that command.
  private mutating func splitOrFail(_ error: RedisError) {
    guard !queries.isSpeculative else { return restart() }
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
    phase = .reading
    let round = QueryScheduler.Round(
      queries: pendingQueries[...],
      revision: revision,
      retryTimeout: retryTimeout(at: context.now),
      maxResultBytes: commands.count > 1 ? BatchAttempt.targetByteCount : RedisLimits.maxReadBytes
    )
    queries.submit(round, &context.budget, &output)
  }

  private mutating func finishReadingIfIdle(now: Instant) {
    guard queries.isIdle else { return }
    if queries.isSpeculative, queries.failure != nil || queries.isStale {
      restart()
    } else if let error = queries.failure {
      if error.isCommandSpecific { splitOrFail(error) } else { restart(error) }
    } else if !queries.isStale {
      if !isSuspended { phase = .ready }
    } else if now < deadline {
      // A script whose keys keep changing may never get as far as a commit.
      if isSuspended { conflictCount += 1 }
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
    of scope: RedisScope,
    _ outcome: Outcome,
    _ context: borrowing CodecContext,
    _ output: inout CodecOutput
  ) {
    switch context.node.service {
    case .serving, .leaderless: break
    case .unavailable(let code, _, _): return restart(RedisError(Failure(code)))
    }
    let commit = Commit(
      correlationID: queries.allocateCorrelationID(),
      operations: scope.transaction.operations,
      flushedUser: scope.transaction.flushedUser,
      outcome: outcome
    )
    output.appendWrite(
      command,
      correlationID: commit.correlationID,
      retryTimeout: retryTimeout(at: context.now),
      isDelegated: commit.flushedUser != nil
    )
    committedReads = scope.transaction.firstReads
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
    case .reading, .suspended:
      queries.handleReply(reply, to: correlationID, &context.budget, &output)
      finishReadingIfIdle(now: context.now)
    case .committing(let commit) where commit.correlationID == correlationID:
      context.budget.charge(steps: commit.operations.count)
      var input = reply.extracting(...)
      if let revision = try? Reply.revision(in: &input) {
        context.node.reportedRevision = max(context.node.reportedRevision, revision)
      }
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
      conflictCount += 1
      restart(context.now < deadline ? nil : .contentionTimeout)
    case .failure(let failure)?:
      if canDefer, [.notANumber, .numberOverflow].contains(failure.code) {
        // Retry, reading each counter before incrementing it, to find out which command failed.
        canDefer = false
        restart()
      } else if failure.code.execution == .notExecuted, !failure.code.isClusterError {
        splitOrFail(RedisError(failure))
      } else {
        // Only the commands in the commit share its fate.
        commands.removeLast(commands.count - commandCount)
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

// MARK: - A client's batch under contention

extension RedisBatch {
  /// The name of the worker that is running the commands, if any.
  var worker: UInt64? { if case .delegated(let name) = phase { name } else { nil } }

  mutating func handleResponse(_ response: RedisWorker.Response) {
    precondition(worker != nil, "response from a worker that has no job")
    switch response {
    case .completed(let outcome):
      attemptByteCount = outcome.replies.reduce(0) { $0 + $1.0.heldByteCount }
      attemptByteCount += MemoryLayout<Reply>.stride * outcome.results.count
      phase = .completed(outcome)
    case .declined(let time):
      declinedUntil = time
      delegation = nil
      phase = .ready
    case .stopped(let isOutcomeUnknown): restart(isOutcomeUnknown ? .unknownOutcome : nil)
    }
  }

  /// Hands the attempt's commands to a worker if they may write and one of their keys is hot.
  private mutating func delegateIfContended(
    _ scope: RedisScope,
    _ session: RedisSession,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) -> Bool {
    let credential = session.credential ?? context.gate.connection.credential
    let wildcard = scope.transaction.firstWildcard
    if scope.transaction.isListing || declinedUntil != nil {
      // A listing waits in line only if it writes, or if conflicts keep it from getting that far.
      let isStarved = wildcard != nil && conflictCount >= Self.maxConflictCount
      guard scope.transaction.isReadyToCommit || isStarved else { return false }
      if let declinedUntil, context.now < declinedUntil { return false }
    }
    guard let key = hotKey(of: scope, credential, &context) else { return false }
    let queue = WorkerDirectory.Queue(credential: credential, key: wildcard ?? key)
    return delegate(to: queue, session, &context, &output)
  }

  /// Hands a single command to the worker that ran the client's last one, if it names the same key.
  ///
  /// This saves the attempt that would find the key. A wrong guess costs only time, because a
  /// worker can run commands on any key.
  private mutating func delegateIfRepeated(
    _ session: RedisSession,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) -> Bool {
    guard let (name, key) = delegation.take(), commands.count == 1, commands[0].name == name,
      !session.isInTransaction, commands[0].arguments.prefix(4).contains(key.name.bytes)
    else { return false }
    let credential = session.credential ?? context.gate.connection.credential
    let queue = WorkerDirectory.Queue(credential: credential, key: key)
    guard context.shared[WorkerDirectory.self]?[queue] != nil else { return false }
    commandCount = 1
    return delegate(to: queue, session, &context, &output)
  }

  private mutating func delegate(
    to queue: WorkerDirectory.Queue,
    _ session: RedisSession,
    _ context: inout CodecContext,
    _ output: inout CodecOutput
  ) -> Bool {
    let jobCommands = Array(commands.prefix(commandCount))
    let allCommands = jobCommands + session.queue
    context.budget.charge(steps: 2 * allCommands.count)
    guard jobCommands.contains(where: \.mayWrite),
      !allCommands.contains(where: { RedisWorker.connectionCommands.contains($0.name) })
    else { return false }
    let job = RedisWorker.Job(
      address: context.address,
      commands: jobCommands,
      session: session,
      deadline: deadline
    )
    guard let name = WorkerDirectory.submit(job, to: queue, &context, &output) else { return false }
    commands = jobCommands
    delegation = (commands[0].name, queue.key)
    restart()
    attemptByteCount = 0
    committedReads = []
    phase = .delegated(worker: name)
    return true
  }

  /// Returns a key that has a worker, is reserved, or keeps causing conflicts.
  private func hotKey(
    of scope: RedisScope,
    _ credential: Credential,
    _ context: inout CodecContext
  ) -> RedisKey? {
    if let directory = context.shared[WorkerDirectory.self], !directory.isEmpty {
      let keys = scope.transaction.firstKeys
      context.budget.charge(steps: 2 * keys.count)
      let key = keys.first { directory[.init(credential: credential, key: $0)] != nil }
      if let key { return key }
    }
    guard scope.transaction.isReadyToCommit || scope.isSuspended else { return nil }
    if conflictCount >= Self.maxConflictCount {
      let reads = scope.transaction.firstReads
      let changed = zip(reads, committedReads).first {
        $0.key == $1.key && $0.modified != $1.modified
      }
      if let key = changed?.0.key ?? reads.first?.key ?? scope.transaction.firstWildcard {
        return key
      }
    }
    guard !context.mirroredKeys.isEmpty else { return nil }
    return KeyReservation.firstReserved(of: scope.transaction.firstKeys, aheadOf: nil, &context)
  }
}

// MARK: - Shared batches

extension RedisBatch {
  /// Whether clients can be added, which they can before and right after the first reads.
  ///
  /// The second chance lets the clients of the previous batch rejoin without missing a commit. The
  /// commit validates the keys that were read before they arrived, but not other query results.
  var acceptsClients: Bool {
    guard case .ready = phase, attemptCount <= 1, !wasCutShort, failure == nil else { return false }
    return queries.results.keys.allSatisfy { query in
      switch query {
      case .key, .remainingTTL, .user: true
      default: false
      }
    }
  }

  var isDeclined: Bool { if case .declined = phase { true } else { false } }
  var isWaitingInLine: Bool { if case .waitingInLine = phase { true } else { false } }

  /// The keys that the worker should reserve, or `nil` if the batch has had no competition.
  ///
  /// It is also `nil` while a script is suspended, so that a slow one lets its reservation expire.
  var contendedKeys: [RedisKey]? {
    !isSuspended && (conflictCount > 0 || hasWaitedInLine) ? sharedKeys : nil
  }

  mutating func addClient(_ clientCommands: [RedisCommand], session: RedisSession) {
    if attemptCount > 0, earlyCommandCount == nil { earlyCommandCount = commands.count }
    clients.append((commands.count, session))
    commands += clientCommands
  }

  /// Keeps later attempts from popping an element for a client that has disconnected.
  ///
  /// Its commands from the first blocking pop on become no-ops, so that each still has a reply.
  mutating func cancelBlockingPops(ofClient index: Int) {
    let end = index + 1 < clients.count ? clients[index + 1].start : Int.max
    let indices = (clients[index].start..<end).clamped(to: commands.indices)
    for index in indices.drop(while: { !["BLPOP", "BRPOP"].contains(commands[$0].name) }) {
      commands[index] = RedisCommand([Array("PING".utf8)])
      // A suspended attempt may have popped already, so start over once its reads have arrived.
      if isSuspended { phase = queries.isIdle ? .ready : .reading }
    }
  }

  /// Restarts a waiting batch if no reservation is ahead of its own, or if its time is up.
  mutating func resumeIfFirstInLine(_ reservation: KeyReservation, _ context: inout CodecContext) {
    guard isWaitingInLine else { return }
    let key = KeyReservation.firstReserved(of: sharedKeys, aheadOf: reservation, &context)
    if key == nil || context.now >= deadline { restart() }
  }

  private mutating func waitIfReserved(
    _ transaction: TransactionBuffer,
    _ reservation: KeyReservation?,
    _ context: inout CodecContext
  ) -> Bool {
    guard transaction.isReadyToCommit else { return false }
    sharedKeys = transaction.firstKeys
    guard KeyReservation.firstReserved(of: sharedKeys, aheadOf: reservation, &context) != nil else {
      return false
    }
    hasWaitedInLine = true
    phase = .waitingInLine
    return true
  }
}
