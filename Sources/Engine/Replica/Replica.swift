// RoostReplica: the sans-I/O replica.
//
// This module connects `Consensus`, which orders batches of requests, to `ReplicatedState`, which
// executes them, and routes the replies. Each turn's writes are proposed as one batch, and its
// reads share one ReadIndex request.
//
// `Node` performs network I/O and `Journal` manages files. The simulator performs the same effects
// on a simulated network and disk.

package import RoostBase
package import RoostRaft
package import RoostStore
package import RoostWire

/// Limits on the resources that a replica's clients can use.
package struct ReplicaLimits: Sendable {
  /// The maximum number of changes scanned per turn for lagging watches.
  package var catchUpSteps = 1000
  /// The per-turn work budget for delivering events to up-to-date watches.
  ///
  /// Delivering an event to a connection costs about five steps, no matter how many identical
  /// watches the connection has. One turn can therefore notify about 1,000 connections.
  package var watchDeliverySteps = 5000
  /// The limit of ``Replica/waiterBudget``, which covers more requests than a turn can receive.
  package var waiterWork = 4 << 20

  package init() {}
}

/// A sans-I/O replica that consumes inputs and produces ``ReplicaEffects``.
///
/// Inputs are buffered until ``finishTurn(now:into:)``, which proposes the writes as one batch and
/// issues one ReadIndex request for the reads. ``applyCommitted(now:budget:into:)`` then applies
/// committed entries and produces the replies.
package struct Replica: Sendable {
  /// The default minimum number of log bytes between snapshots.
  ///
  /// The actual interval grows with the snapshot size. Replaying this much log takes about a
  /// second.
  package static let defaultSnapshotByteCount = 256 << 20
  /// The number of bytes of applied entries kept in memory for slightly lagging followers.
  static let retainedByteCount = 32 << 20
  /// The number of bytes kept even if every member has them.
  static let minRetainedByteCount = 2 << 20
  /// The backlog of committed but unapplied bytes at which replication to this node pauses.
  ///
  /// A backlog can build up while a snapshot loads, for example. Replication resumes at half this
  /// size.
  private static let maxUnappliedByteCount = 256 << 20
  /// The time after which a turn runs maintenance even if nothing has called for it.
  private static let maintenanceInterval = Duration.milliseconds(10)

  package internal(set) var consensus: Consensus
  package internal(set) var state: ReplicatedState
  var applier: EntryApplier
  /// The Raft effects accumulated since the end of the last turn.
  var raftEffects = Effects()
  /// The time from which a turn runs maintenance, or `nil` if an event has made it due.
  private var maintenanceDeadline: Instant?

  package var proposals = ProposalPipeline()
  var writeMonitor = WriteStallMonitor()
  var reads = ReadTable()
  var forwards: ForwardTable
  var electionHold = ElectionHold()
  /// The writes that have failed but haven't been answered.
  ///
  /// Each element holds the waiters of at most one log entry.
  var failedWrites = ReleasingQueue<(waiters: ArraySlice<Waiter>, failure: Failure)>()
  /// The current turn's budget for answering or resubmitting requests whose wait has ended.
  ///
  /// One event, such as an election, can end the wait of every request in flight. If that exhausts
  /// the budget, ``nextDeadline`` requests another turn immediately.
  package var waiterBudget = WorkBudget.unlimited
  /// Whether a membership with removed addresses has committed since the last empty entry.
  ///
  /// A node saves its commit index only with a log write. Without another entry, it would accept
  /// those addresses again after a restart.
  private var needsEntryAfterRemoval = false
  var snapshotScheduler: SnapshotScheduler
  var snapshotCoordinator = SnapshotCoordinator()
  var disk = DiskSpaceMonitor()
  var clusterDisk = ClusterDiskSpace()
  var divergenceDetector = DivergenceDetector()
  /// The warnings to log at the end of the turn.
  var pendingWarnings: [String] = []
  var pendingAdminRequests: [PendingAdminRequest] = []
  /// The last entry that held or released the feature level, or the snapshot that may include it.
  var lastHoldChange: LogIndex
  var replacement = ReplacementTracker()
  /// The watches of this node's clients, which aren't replicated.
  package var watches: WatchTable
  /// The time of the last turn that advanced the watches.
  var watchesAdvancedAt = Instant(nanoseconds: 0)
  package var policy = RequestPolicy()
  /// The memory that this process may use.
  package var memory = MemoryBudget.unlimited {
    didSet {
      proposals.limitEntryWork(to: memory.bufferByteCount)
      scheduleMaintenance()
    }
  }
  /// The driver's latest measurement of the process's memory.
  package var memoryPressure = MemoryPressure.normal { didSet { scheduleMaintenance() } }
  package var defragmenter = Defragmenter()
  var quotaMonitor = QuotaMonitor()
  var leaderTracker: LeaderTracker
  var serviceMonitor: ServiceMonitor
  /// The last entry that could change permissions and was still unapplied at startup, if any.
  var lastRecoveredAuthChange = LogPosition.start
  /// The last entry that was missing at startup because of corruption, if any.
  let lastLostEntry: LogPosition
  /// The newest membership that was known to be committed but was still unapplied at startup.
  package let recoveredMembership: Membership
  #if INJECTED_BUGS
  package internal(set) var injectedBug: ReplicaBug?
  #endif

  package init(
    id: NodeID,
    settings: RaftConfiguration,
    initialState: InitialState,
    state: ReplicatedState,
    random: SplitMix64,
    now: Instant,
    snapshotByteCount: Int = Replica.defaultSnapshotByteCount
  ) {
    precondition(
      state.appliedIndex <= initialState.metadata.index,
      "state is ahead of the snapshot"
    )
    var random = random
    forwards = ForwardTable(random: &random)
    consensus = Consensus(
      id: id,
      settings: settings,
      initialState: initialState,
      random: random,
      now: now
    )
    self.state = state
    lastHoldChange = initialState.metadata.index
    watches = WatchTable(state: state)
    snapshotScheduler = SnapshotScheduler(threshold: snapshotByteCount)
    applier = EntryApplier(applied: initialState.metadata.index)
    leaderTracker = LeaderTracker(heartbeatInterval: settings.heartbeatInterval, now: now)
    serviceMonitor = ServiceMonitor(
      heartbeatInterval: settings.heartbeatInterval,
      isMember: consensus.isMember,
      now: now
    )
    let entry = initialState.entries.last {
      $0.kind == .membership && $0.index > initialState.metadata.index
        && $0.index <= initialState.commitHint
    }
    recoveredMembership = entry?.membership ?? .none
    lastLostEntry = initialState.lastPositionBeforeCorruption
    noteAuthChanges(in: initialState.entries)
  }

  package var id: NodeID { consensus.id }
  /// The index of the last entry applied to ``state``.
  package var applied: LogIndex { applier.applied }
  var committed: LogIndex { applier.committed }
  /// The log features that this binary supports.
  package var features: Features {
    get { state.features }
    set {
      state.features = newValue
      scheduleMaintenance()
    }
  }
  /// The changes to report in ``ReplicaEffects/auditRecords``.
  package var auditLevel: AuditLevel {
    get { applier.auditLevel }
    set { applier.auditLevel = newValue }
  }
  /// The leader's ID, or 0 if no leader is known.
  package var leader: NodeID { consensus.leader }
  /// The current term, leader, and local role.
  package var leaderReport: LeaderReport {
    LeaderReport(term: consensus.term, leader: consensus.leader, role: consensus.role)
  }

  /// The application's state machine after every command that its observer has seen.
  package var machine: (any ReplicatedMachine)? { applier.workingMachine ?? state.machine }

  /// Updates and returns this node's estimate of the cluster time.
  package mutating func clusterTime(now: Instant) -> ClusterTime {
    state.estimatedTime = consensus.clusterTime(now: now)
    return state.estimatedTime
  }

  /// The latest time at which to call ``tick(now:)`` and ``finishTurn(now:into:)``.
  ///
  /// Periodic maintenance shares the turns of heartbeats and of the server's housekeeping, so that
  /// it doesn't wake an idle node.
  package var nextDeadline: Instant {
    if maintenanceDeadline == nil || waiterBudget.isExhausted { return Instant(nanoseconds: 0) }
    // Unapplied entries and undelivered watch events can be processed immediately.
    let hasWork = applier.canApply || watches.hasWork && !isLoadingState || defragmenter.hasWork
    if hasWork, !isDiverged, !isOutdated { return Instant(nanoseconds: 0) }
    let next = min(
      consensus.nextDeadline,
      electionHold.deadline ?? .distantFuture,
      min(forwards.nextExpiry, proposals.batchDeadline ?? .distantFuture)
    )
    guard proposals.hasBatch, consensus.isLeader else { return next }
    // If Raft rejected the previous batch, no write completion will start the next turn.
    let isReady = proposals.oldestUnsyncedWriteTime == nil && proposals.hasProposableRequests
    return isReady ? Instant(nanoseconds: 0) : next
  }

  /// Returns whether ``finishTurn(now:into:)`` has input that it can process now.
  package func hasPendingInput(now: Instant) -> Bool {
    if maintenanceDeadline == nil || !raftEffects.isEmpty { return true }
    let canResubmit = !electionHold.writes.isEmpty && !waiterBudget.isExhausted
    if electionHold.deadline == nil, reads.hasOpenGroup || canResubmit { return true }
    return proposals.hasBatch && (!consensus.isLeader || canProposeBatch(now: now))
  }

  /// Renews ``waiterBudget`` for a new turn, and fires any Raft timers that are due.
  package mutating func tick(now: Instant) {
    waiterBudget = WorkBudget(limit: policy.limits.waiterWork)
    if now >= consensus.nextDeadline { consensus.tick(now: now, into: &raftEffects) }
  }

  /// Handles a turn that started `delay` later than requested.
  ///
  /// The delay extends the election timers, but it still counts toward staleness.
  package mutating func didRunLate(by delay: Duration, now: Instant) {
    consensus.didRunLate(by: delay, now: now)
  }

  /// Handles a Raft message from a member.
  package mutating func receive(_ message: Message, from member: NodeID, now: Instant) {
    // Dropping a chunk is safe because the leader will resend it. Another snapshot must not replace
    // the file of one whose load hasn't started.
    if case .snapshotChunk = message.body,
      now < snapshotScheduler.receiveBackoff.retryAt || applier.hasSnapshotToLoad
    {
      return
    }
    if case .append(let request) = message.body, proposesUnsupportedLevel(request) { return }
    if !isRoutine(message, from: member) { scheduleMaintenance() }
    step(message, from: member, now: now)
    if case .notice(let bytes) = message.body, consensus.isFromCurrentPeer(message, from: member),
      let check = try? StateCheck(decodingAll: bytes)
    {
      handle(check, from: member, now: now)
    }
    guard member == consensus.leader else { return recordOwnCommit(now: now) }
    let isCurrentTerm = message.term == consensus.term
    if isCurrentTerm, case .heartbeat(let heartbeat) = message.body {
      leaderTracker.didReceive(round: heartbeat.round, in: message.term, now: now)
    }
    let commit = isCurrentTerm ? message.leaderCommit : nil
    leaderTracker.didReceive(commit: commit, applied: applied, now: now)
  }

  /// Returns whether a message only advances the log or a read, which needs no maintenance.
  private func isRoutine(_ message: Message, from member: NodeID) -> Bool {
    switch message.body {
    case .append, .readRequest, .readReply: true
    case .heartbeat(let heartbeat): heartbeat.attachment == consensus.attachment
    // While space is short, it also matters whether the member is reachable again.
    case .accepted(let ack):
      ack.report == consensus.report(of: member) && !clusterDisk.isAnyMemberShort
    default: false
    }
  }

  /// Passes a message to Raft, and warns if it reveals that a member lost acknowledged entries.
  private mutating func step(_ message: Message, from member: NodeID, now: Instant) {
    switch message.body {
    case .rejected where !consensus.hasLostEntries(member):
      consensus.step(message, from: member, now: now, into: &raftEffects)
      guard consensus.hasLostEntries(member) else { return }
      pendingWarnings.append(
        "member \(member) lost log entries that it had acknowledged; sending them again"
      )
    case .heartbeat(let heartbeat) where heartbeat.lostThrough != nil && consensus.isLogComplete:
      consensus.step(message, from: member, now: now, into: &raftEffects)
      guard !consensus.isLogComplete else { return }
      pendingWarnings.append(
        """
        this node lost log entries that it had acknowledged: its log ends at index \
        \(consensus.lastIndex). Until the leader has sent them again, it will not campaign or vote \
        for a candidate that lacks them. Check whether the disk was rolled back or ignores fsync
        """
      )
    default: consensus.step(message, from: member, now: now, into: &raftEffects)
    }
  }

  /// Submits the turn's input to Raft and emits the resulting messages and writes.
  ///
  /// The driver should send the messages and start the writes before calling
  /// ``applyCommitted(now:budget:into:)``, so that I/O overlaps with applying entries.
  package mutating func finishTurn(now: Instant, into effects: inout ReplicaEffects) {
    applyInjectedBug()
    settleWaitingRequests(now: now, into: &effects)
    if now >= maintenanceDeadline ?? now || defragmenter.hasWork {
      runMaintenance(now: now, into: &effects)
    }
    // The previous phases may have added requests, or found a reason to reject them.
    proposeBatch(now: now)
    requestReadIndex(now: now)
    // Any phase may have ended this node's leadership.
    if raftEffects.leaderChanged { leadershipChanged(into: &effects) }
    drainRaftEffects(now: now, into: &effects)
    replyToFailedWrites(now: now, into: &effects)
    if consensus.isLeader { leaderTracker.didLead(now: now) }
    guard !pendingWarnings.isEmpty else { return }
    effects.warnings += pendingWarnings
    pendingWarnings = []
  }

  /// Fails the requests that waited for an old leader, and resubmits those held for a new one.
  private mutating func settleWaitingRequests(now: Instant, into effects: inout ReplicaEffects) {
    if raftEffects.leaderChanged { leadershipChanged(into: &effects) }
    updateElectionHold(now: now, into: &effects)
  }

  /// Applies committed entries until the budget is exhausted, and replies to their waiters.
  ///
  /// If entries remain, ``nextDeadline`` requests another turn immediately. The queries that can
  /// now be served are added to ``ReplicaEffects/readyQueries``.
  package mutating func applyCommitted(
    now: Instant,
    budget: inout WorkBudget,
    into effects: inout ReplicaEffects
  ) {
    if committed > applied {
      let previous = applied
      if !isDiverged { applyEntries(budget: &budget, into: &effects) }
      leaderTracker.didApply(through: applied)
      updateCondition(now: now, into: &effects)
      if applied > previous, needsTimeAdvance { scheduleMaintenance() }
    }
    if !isDiverged { recordPendingStateHash(into: &effects) }
    reportStateHash(now: now)
    // This follows `finishTurn`, so that storage frees the old state before the load starts.
    loadSnapshotIfNeeded(into: &effects)
    advanceWatches(now: now, into: &effects)
    // Release reads after emitting events, because a read may start a watch that replaces another.
    releaseReads(now: now, into: &effects)
    completeAdminRequests(into: &effects)
  }

  // MARK: Maintenance

  /// Makes the next call to ``finishTurn(now:into:)`` run maintenance.
  ///
  /// Everything but routine requests, messages, and log writes must call this method.
  mutating func scheduleMaintenance() {
    #if INJECTED_BUGS
    if injectedBug == .maintenanceNotScheduled { return }
    #endif
    maintenanceDeadline = nil
  }

  /// Performs the duties that no request waits for, most of which only a leader has.
  private mutating func runMaintenance(now: Instant, into effects: inout ReplicaEffects) {
    maintenanceDeadline = now.advanced(by: Self.maintenanceInterval)
    let retainedBytes = min(
      snapshotScheduler.threshold,
      Self.retainedByteCount,
      memory.bufferByteCount / 2
    )
    let neededBytes = max(consensus.byteCount(after: replicatedIndex), Self.minRetainedByteCount)
    consensus.trimLog(keeping: min(neededBytes, retainedBytes), through: applied, now: now)
    discardUnapplied(keeping: retainedBytes * 8, now: now)
    defragmenter.step(on: &state, isBusy: !applier.isBetweenEntries, now: now)
    // The leader's duties read its own report, and propose entries only if a quorum has space.
    updateCondition(now: now, into: &effects)
    relieveDiskShortage(now: now, into: &effects)
    checkStates(now: now)
    coordinateSnapshots(now: now)
    updateFeatureLevel(now: now, into: &effects)
    reviewQuota(now: now, into: &effects)
    reviewClaims(now: now)
    recordOwnCommit(now: now)
    proposeTimeAdvance(now: now)
    proposals.listPendingRequests(now: now, workLimit: policy.limits.waiterWork)
  }

  /// Updates the disk space levels, this node's report to the leader, and the Raft settings that
  /// depend on the state.
  ///
  /// Also starts a snapshot if one is due.
  ///
  /// The checks of new requests and Raft's decisions depend on these values, so applying entries
  /// updates them without waiting for maintenance.
  private mutating func updateCondition(now: Instant, into effects: inout ReplicaEffects) {
    // A halted leader rejects renewals, so sessions and leases would expire if cluster time kept
    // advancing.
    consensus.isClockPaused = isHalted
    if state.level != .first { consensus.minFeatureLevel = state.level.rawValue }
    updateDiskSpace(now: now, into: &effects)
    if applier.isBetweenEntries { saveSnapshotIfNeeded(now: now, into: &effects) }
    var report = PeerReport(
      minRepairIndex: divergenceDetector.minRepairIndex,
      isBacklogged: isBacklogged,
      featureLevel: features.level.rawValue
    )
    report.diskSpace = disk.level
    report.isLoadingSnapshot = applier.isRecoveringFromSnapshot
    let isOutOfMemory = memoryPressure == .exhausted
    report.attach(snapshotProgress, isOutOfMemory: isOutOfMemory, supportedQuota: supportedQuota)
    report = applyInjectedBug(to: report)
    if report != consensus.report { scheduleMaintenance() }
    consensus.updateReport(report, into: &raftEffects)
    updateClusterDiskSpace(now: now, into: &effects)
  }

  /// Whether an event has changed this node's condition without scheduling maintenance.
  ///
  /// That is always a bug. The simulator checks for it after each turn.
  package var hasMissedMaintenance: Bool {
    guard maintenanceDeadline != nil, raftEffects.isEmpty else { return false }
    var copy = self
    var effects = ReplicaEffects()
    // Repeat the last update at its own time, so that only events can make a difference.
    copy.updateCondition(now: disk.now, into: &effects)
    return !effects.isEmpty || copy.consensus.report != consensus.report
      || copy.clusterDisk.quorumLevel != clusterDisk.quorumLevel
      || copy.consensus.isClockPaused != consensus.isClockPaused
      || copy.consensus.minFeatureLevel != consensus.minFeatureLevel
  }

  /// Whether the apply backlog is large enough that the leader should pause replication.
  ///
  /// This is never true on a diverged node, which discards entries instead of applying them.
  /// A halted node must keep receiving entries, or a new leader could never commit its first one.
  private var isBacklogged: Bool {
    guard committed > applied, !isDiverged, !isHalted else { return false }
    let limit = min(Self.maxUnappliedByteCount, memory.bufferByteCount)
    let backlog = consensus.committedByteCount(after: applied)
    return backlog > limit / (consensus.report.isBacklogged ? 2 : 1)
  }

  /// Converts the accumulated Raft effects into replica effects and local updates.
  private mutating func drainRaftEffects(now: Instant, into effects: inout ReplicaEffects) {
    guard !raftEffects.isEmpty else { return }
    for read in raftEffects.entryReads { effects.enqueue(.readEntries(read)) }
    for read in raftEffects.snapshotReads { effects.enqueue(.read(read)) }
    for chunk in raftEffects.snapshotChunks { effects.enqueue(.receive(chunk)) }
    if raftEffects.membershipChanged {
      effects.membershipChanged = true
      needsEntryAfterRemoval = !consensus.committedMembership.removedContacts.isEmpty
    }
    if let entry = raftEffects.conflict { effects.exitError = .logConflict(entry) }
    if raftEffects.needsSnapshot { snapshotScheduler.request() }
    if raftEffects.membershipChanged || raftEffects.needsSnapshot { scheduleMaintenance() }
    if let index = raftEffects.commitIndex { applier.commit(through: index) }
    effects.messages += raftEffects.messages
    if !raftEffects.write.isEmpty {
      var write = raftEffects.write
      write.commitIndex = consensus.commitIndex
      writeMonitor.didStartWrite(write.ticket, now: now)
      effects.enqueue(.write(write))
    }
    leaderTracker.didFinishReads(
      ready: raftEffects.readsReady,
      failed: raftEffects.readsFailed,
      applied: applied,
      now: now
    )
    if !raftEffects.readsFailed.isEmpty { reads.didFail(raftEffects.readsFailed) }
    reads.didConfirm(raftEffects.readsReady)
    raftEffects.removeAll()
  }

  // MARK: Proposing

  /// Proposes the batched requests, unless too many writes are in flight.
  private mutating func proposeBatch(now: Instant) {
    guard proposals.hasBatch else { return }
    guard consensus.isLeader else { return failBatch(Failure(.notLeader, detail: leader.rawValue)) }
    guard hasSpaceToCommit else { return failBatch(noSpaceFailure) }
    guard !divergenceDetector.knowsOfSplit else { return failBatch(Failure(.diverged)) }
    proposals.endWaitIfDue(now: now)
    guard canProposeBatch(now: now) else { return }
    let (chunks, hasAuthChange) = proposals.takeBatch()
    var byteCount = 0
    for chunk in chunks {
      do throws(ProposalError) {
        let position = try consensus.propose(chunk.bytes, now: now, into: &raftEffects)
        proposals.didPropose(chunk, at: position)
        byteCount += chunk.bytes.count
      } catch {
        fail([chunk.waiters[...]], with: Self.failure(for: error))
      }
    }
    if hasAuthChange { proposals.markAuthChange(through: consensus.lastIndex) }
    // All chunks share one log write.
    guard !raftEffects.write.isEmpty else { return }
    proposals.didStartWrite(
      raftEffects.write.ticket,
      through: consensus.lastIndex,
      byteCount: byteCount,
      now: now
    )
  }

  private func canProposeBatch(now: Instant) -> Bool {
    proposals.hasProposableRequests
      && proposals.canPropose(commitIndex: consensus.commitIndex, now: now)
  }

  mutating func failBatch(_ failure: Failure) {
    fail(proposals.abandonBatch(), with: failure)
  }

  private static func failure(for error: ProposalError) -> Failure {
    switch error {
    case .notLeader(let hint): Failure(.notLeader, detail: hint.rawValue)
    case .transferring(let target): Failure(.notLeader, detail: target.rawValue)
    case .tooManyUncommittedBytes: Failure(.busy)
    case .tooLarge(let limit): Failure(.tooLarge, detail: UInt64(limit))
    }
  }

  /// Proposes empty entries when cleanup or an expiration is due, or something needs a new entry.
  ///
  /// Leases expire only when an entry's timestamp advances the state's clock.
  private mutating func proposeTimeAdvance(now: Instant) {
    guard canProposeTimeAdvance else { return }
    let hasBacklog = hasCleanupBacklog
    let demand = state.cleanupDemand
    var count = proposals.takeCleanupEntryCount(hasBacklog: hasBacklog, demand: demand)
    if needsEntryAfterRemoval { count = max(count, 1) }
    // Any pending proposal advances the clock too.
    if count == 0, proposals.isEmpty {
      let isDue = state.nextDeadline.map { consensus.clusterTime(now: now) >= $0 } ?? false
      if isDue || consensus.needsEntryForSnapshot { count = 1 }
    }
    var last: LogPosition?
    for _ in 0..<count {
      guard let position = try? consensus.propose([], now: now, into: &raftEffects) else { break }
      last = position
    }
    guard let last else { return }
    proposals.didProposeEmptyEntries(through: last)
    needsEntryAfterRemoval = false
  }

  private var canProposeTimeAdvance: Bool {
    consensus.isEstablished && !consensus.isTransferring && hasSpaceToCommit && !isHalted
      && !proposals.hasEmptyEntries(after: applied)
  }

  private var hasCleanupBacklog: Bool { needsEntryToFreeSpace || state.hasCleanupBacklog }

  /// Whether the leader must propose empty entries so that the state can finish overdue work, such
  /// as expiring leases.
  private var needsTimeAdvance: Bool { canProposeTimeAdvance && hasCleanupBacklog }

  // MARK: Applying

  private mutating func applyEntries(budget: inout WorkBudget, into effects: inout ReplicaEffects) {
    while applier.canApply, !budget.isExhausted {
      recordPendingStateHash(into: &effects)
      let resumedEntry = applier.currentEntry
      guard let entry = resumedEntry ?? prepareNextEntry(into: &effects) else { return }
      // Allow twice the budget, so that an ordinary entry finishes without pausing.
      var stepBudget = WorkBudget(
        limit: budget.remaining + min(budget.limit, .max - budget.remaining)
      )
      let isFinished = applier.step(entry, on: &state, budget: &stepBudget)
      budget.charge(requests: 1)
      budget.spent += stepBudget.spent
      proposals.didApply(work: stepBudget.spent, at: entry.position, isFinished: isFinished)
      routeReplies(to: entry, isFinished: isFinished, into: &effects)
      if !applier.output.events.isEmpty { emitLockEvents(into: &effects) }
      if auditLevel != .off {
        effects.auditRecords += applier.output.auditRecords
        if isFinished, let record = entry.auditRecord { effects.auditRecords.append(record) }
      }
      guard isFinished else { return }
      snapshotScheduler.didApply(byteCount: entry.byteCount)
      disk.didApply(byteCount: entry.byteCount)
      if entry.kind != .requests || isHalted { scheduleMaintenance() }
      // Snapshots and backups can start only between entries. Exhaust the budget after an entry
      // that took several steps, so that they can start before the next one does.
      if resumedEntry != nil { budget.spent = max(budget.spent, budget.limit) }
      if shouldYieldToWatches { return }
    }
  }

  /// Returns the entry after ``applied``, or `nil` if it can't be applied yet.
  private mutating func prepareNextEntry(into effects: inout ReplicaEffects) -> LogEntry? {
    let index = LogIndex(applied.rawValue + 1)
    assertInvariant(index <= consensus.commitIndex, "only committed entries may be applied")
    guard let storedEntry = consensus.entry(at: index) else {
      preconditionFailure("committed entry \(index) is missing from the log")
    }
    let entry = applyInjectedBug(to: storedEntry)
    if entry.kind == .level, !adoptLevel(of: entry, into: &effects) { return nil }
    if let reason = incompatibility(with: entry) {
      effects.exitError = .outdated(reason)
      return nil
    }
    return entry
  }

  /// Whether the entry after ``applied`` has been started but not finished.
  package var isApplyingEntry: Bool { !applier.isBetweenEntries }

  /// The state hash at ``applied``, which ignores a partially applied entry.
  ///
  /// The value is `nil` while a snapshot is loading.
  package var appliedStateHash: UInt64? {
    isLoadingState ? nil : applier.hashBeforeCurrentEntry ?? state.stateHash
  }

  /// Whether watches must be advanced before the next entry compacts the history.
  private var shouldYieldToWatches: Bool { state.isHistoryOverLimit && watches.count > 0 }

  /// Sends the last step's replies to their waiters, or fails a proposal that was overwritten.
  private mutating func routeReplies(
    to entry: LogEntry,
    isFinished: Bool,
    into effects: inout ReplicaEffects
  ) {
    let waiters = proposals.takeWaiters(applier.output.replyCount, at: entry.position)
    let replies = applier.output.replyBytes
    for (index, waiter) in waiters.enumerated() {
      if let request = applier.output.deniedRequests[index] {
        let requests = entry.requests
        respond(waiter, state.denial(of: requests.span.extracting(request)), into: &effects)
        continue
      }
      respond(waiter, replies.span.extracting(applier.output.replyRange(index)), into: &effects)
    }
    guard isFinished, let proposal = proposals.takeProposal(through: entry.index) else { return }
    precondition(
      proposal.position != entry.position || proposal.waiters.isEmpty,
      "fewer replies than waiters"
    )
    for waiter in proposal.waiters { respond(waiter, Failure(.leadershipLost), into: &effects) }
  }

  // MARK: Leadership

  /// Fails this node's proposals, whose outcome is unknown after a leader change.
  ///
  /// These requests may still commit. A retry with the same request ID receives the original reply.
  private mutating func leadershipChanged(into effects: inout ReplicaEffects) {
    let report = leaderReport
    guard leaderTracker.update(report) else { return }
    scheduleMaintenance()
    proposals.markAuthChange(through: consensus.lastIndex)
    proposals.markLevelChange(at: consensus.lastIndex)
    effects.leaderChanges.append(report)
    if !consensus.isLeader { fail(proposals.abandonProposals(), with: Failure(.leadershipLost)) }
  }

  /// Whether no client requests are in flight, including admin requests.
  package var isIdle: Bool { isDataPathIdle && pendingAdminRequests.isEmpty }

  /// Whether no reads, writes, or forwarded requests are in flight.
  package var isDataPathIdle: Bool {
    proposals.isEmpty && forwards.isEmpty && reads.isEmpty && electionHold.writes.isEmpty
      && failedWrites.isEmpty
  }

  /// Starts a leadership transfer, returning `false` if this leader has no eligible target.
  package mutating func transferLeadership(now: Instant) -> Bool {
    do throws(LeadershipTransferError) {
      try consensus.transferLeadership(now: now, into: &raftEffects)
      return true
    } catch {
      return error != .noTransferTarget
    }
  }

  /// Writes the first log entry of a new cluster and starts an election.
  package mutating func bootstrap(_ membership: Membership, now: Instant) {
    consensus.bootstrap(membership, now: now, into: &raftEffects)
  }

  /// Starts changing the membership to `members`, which only the leader can do.
  package mutating func changeMembership(
    to members: [Member],
    now: Instant
  ) throws(MembershipChangeError) {
    let version = consensus.membership.version
    try consensus.changeMembership(to: members, ifVersion: version, now: now, into: &raftEffects)
  }
}

extension LogEntry {
  /// The request batch to execute, which is empty for Raft's internal entries.
  ///
  /// Applying an internal entry still advances the state's clock.
  package var requests: [UInt8] { kind == .requests ? payload : [] }
}
