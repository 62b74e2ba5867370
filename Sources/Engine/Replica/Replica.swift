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
  /// The maximum number of watches across all clients of this node.
  package var maxWatches = 100_000
  package var maxWatchesPerConnection = 50_000
  /// The maximum number of changes scanned per turn for lagging watches.
  package var catchUpSteps = 1000
  /// The per-turn work budget for delivering events to up-to-date watches.
  ///
  /// Delivering an event to a connection costs about five steps, no matter how many identical
  /// watches the connection has. One turn can therefore notify about 1,000 connections.
  package var watchDeliverySteps = 5000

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

  package internal(set) var consensus: Consensus
  package internal(set) var state: ReplicatedState
  var applier: EntryApplier
  /// The Raft effects accumulated since the end of the last turn.
  var raftEffects = Effects()

  package var proposals = ProposalPipeline()
  var writeMonitor = WriteStallMonitor()
  var reads = ReadTable()
  var forwards: ForwardTable
  var electionHold = ElectionHold()
  var snapshotScheduler: SnapshotScheduler
  var snapshotCoordinator = SnapshotCoordinator()
  var disk = DiskSpaceMonitor()
  var clusterDisk = ClusterDiskSpace()
  /// The value of the last ``StorageRequest/conserveSpace(_:)`` request.
  var isConservingSpace = false
  var evictor: ValueEvictor
  var throttle: WriteThrottle
  var divergenceDetector = DivergenceDetector()
  var halt = HaltState()
  /// The warnings to log at the end of the turn.
  var pendingWarnings: [String] = []
  /// The backoff for incoming snapshots after one is rejected.
  var snapshotBackoff = SnapshotBackoff()
  var pendingAdminRequests: [PendingAdminRequest] = []
  var replacement = ReplacementState()
  /// The watches of this node's clients, which aren't replicated.
  package var watches: WatchTable
  /// The time of the last turn that advanced the watches.
  var watchesAdvancedAt = Instant(nanoseconds: 0)
  package var admission = AdmissionControl()
  /// The largest quotas that this node can support, from which the leader derives the defaults.
  package var capacity = MemberCapacity()
  /// The driver's latest measurement of the process's memory.
  package var memoryPressure = MemoryPressure.normal
  var quotaReview = QuotaReview()
  /// The queries waiting for evicted values to be read from disk.
  var coldQueries = ColdQueries()
  var valueRepair = ValueRepair()
  var leaderTracker: LeaderTracker
  /// The last entry that could change permissions and was still unapplied at startup, if any.
  var lastRecoveredAuthChange: LogPosition?
  #if INJECTED_BUGS
  var injectedBug: ReplicaBug?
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
    watches = WatchTable(state: state)
    snapshotScheduler = SnapshotScheduler(threshold: snapshotByteCount)
    applier = EntryApplier(applied: initialState.metadata.index)
    throttle = WriteThrottle(baseline: state.memoryByteCount)
    leaderTracker = LeaderTracker(now: now)
    evictor = ValueEvictor(reloading: state.snapshotsInUse)
    noteAuthChanges(in: initialState.entries)
  }

  package var id: NodeID { consensus.id }
  /// The index of the last entry applied to ``state``.
  package var applied: LogIndex { applier.applied }
  var committed: LogIndex { applier.committed }
  /// The log features that this binary supports.
  package var features: Features {
    get { state.features }
    set { state.features = newValue }
  }
  /// The leader's ID, or 0 if no leader is known.
  package var leader: NodeID { consensus.leader }
  /// The current term, leader, and local role.
  package var leaderReport: LeaderReport {
    LeaderReport(term: consensus.term, leader: consensus.leader, role: consensus.role)
  }

  /// Updates and returns this node's estimate of the cluster time.
  package mutating func clusterTime(now: Instant) -> ClusterTime {
    state.estimatedTime = consensus.clusterTime(now: now)
    return state.estimatedTime
  }

  /// The latest time at which to call ``tick(now:)`` and ``finishTurn(now:into:)``.
  package var nextDeadline: Instant {
    // Unapplied entries and undelivered watch events can be processed immediately.
    let hasWork = canApplyEntries || watches.hasWork || needsTimeAdvance || evictor.isDefragmenting
    if hasWork, !isDiverged, !isOutdated { return Instant(nanoseconds: 0) }
    let next = min(
      min(consensus.nextDeadline, electionHold.deadline ?? .distantFuture),
      min(forwards.nextExpiry, valueRepair.nextDeadline)
    )
    guard proposals.hasBatch, consensus.isLeader else { return next }
    if let resumeTime = throttle.pausedUntil { return min(next, resumeTime) }
    // If Raft rejected the previous batch, no write completion will start the next turn.
    let isReady = proposals.oldestUnsyncedWriteTime == nil && proposals.hasProposableRequests
    return isReady ? Instant(nanoseconds: 0) : next
  }

  /// Fires any Raft timers that are due.
  package mutating func tick(now: Instant) {
    if now >= consensus.nextDeadline { consensus.tick(now: now, into: &raftEffects) }
  }

  /// Handles a turn that started `delay` later than requested.
  ///
  /// The delay extends the election timers, but it still counts toward staleness.
  package mutating func didRunLate(by delay: Duration, now: Instant) {
    consensus.didRunLate(by: delay, now: now)
  }

  /// Handles a hint, which may be wrong, that a member's process has exited.
  package mutating func suspectFailure(of member: NodeID, now: Instant) {
    consensus.suspectFailure(of: member, now: now)
  }

  /// Handles a new connection for sending Raft messages to a member.
  package mutating func didConnect(to member: NodeID) {
    consensus.didConnect(to: member, into: &raftEffects)
  }

  /// Handles a Raft message from a member.
  package mutating func receive(_ message: Message, from member: NodeID, now: Instant) {
    if case .valueRepair(let bytes) = message.body {
      guard consensus.membership.contains(member, message.incarnation) else { return }
      return handleValueRepair(bytes, from: member)
    }
    // Dropping the chunk during backoff is safe because the leader will resend the snapshot.
    if case .snapshotChunk = message.body, now < snapshotBackoff.retryAt { return }
    if case .append(let request) = message.body, proposesUnsupportedLevel(request) { return }
    step(message, from: member, now: now)
    if case .stateCheck(let check) = message.body,
      consensus.isFromCurrentPeer(message, from: member)
    {
      handleStateCheck(check, from: member, now: now)
    }
    guard member == consensus.leader else { return }
    leaderTracker.didReceive(
      commit: message.term == consensus.term ? message.leaderCommit : nil,
      applied: applied,
      maxGap: consensus.settings.heartbeatInterval * 2,
      now: now
    )
  }

  /// Submits the turn's input to Raft and emits the resulting messages and writes.
  ///
  /// The driver should send the messages and start the writes before calling
  /// ``applyCommitted(now:budget:into:)``, so that I/O overlaps with applying entries.
  package mutating func finishTurn(now: Instant, into effects: inout ReplicaEffects) {
    applyInjectedBug()
    advanceRepair(now: now, into: &effects)
    let retainedBytes = min(
      snapshotScheduler.threshold,
      Self.retainedByteCount,
      max(memory.byteCount / 8, 1 << 20)
    )
    consensus.trimLog(keeping: retainedBytes, through: applied, now: now)
    discardUnapplied(keeping: retainedBytes * 8, now: now)
    updateDiskSpace(now: now, into: &effects)
    var report = PeerReport(
      diskSpace: disk.level,
      minRepairIndex: divergenceDetector.minRepairIndex,
      isBacklogged: isBacklogged || isWaitingForMemory,
      snapshot: snapshotProgress,
      featureLevel: features.level.rawValue
    )
    if !admitsRequests { report.freeByteCount = UInt64(disk.usage.availableByteCount) }
    report.capacity = capacity
    report.isOutOfMemory = memoryPressure == .exhausted
    report.isLoadingSnapshot = applier.isRecoveringFromSnapshot || raftEffects.snapshotToLoad != nil
    consensus.updateReport(applyInjectedBug(to: report), into: &raftEffects)
    if raftEffects.leaderChanged { leadershipChanged(into: &effects) }
    updateElectionHold(now: now, into: &effects)
    expireForwards(now: now, into: &effects)
    checkDiskSpace(now: now, into: &effects)
    compareStates(now: now)
    announceHalt(now: now)
    coordinateSnapshots(now: now)
    updateFeatureLevel(now: now, into: &effects)
    reviewQuotas(now: now, into: &effects)
    reviewClaims(now: now)
    effects.warnings += divergenceDetector.warnings + pendingWarnings
    divergenceDetector.warnings = []
    pendingWarnings = []
    proposeTimeAdvance(now: now)
    proposeBatch(now: now, into: &effects)
    requestReadIndex(now: now)
    if raftEffects.leaderChanged { leadershipChanged(into: &effects) }
    drainRaftEffects(now: now, into: &effects)
    if consensus.isLeader {
      leaderTracker.didLead(now: now)
      recordOwnCommit(now: now)
    }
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
    if !isDiverged { applyEntries(budget: &budget, into: &effects) }
    reportStateHash(now: now)
    startMachineHash(into: &effects)
    leaderTracker.didApply(through: applied)
    advanceEviction(into: &effects)
    if applier.currentEntry == nil { saveSnapshotIfNeeded(now: now, into: &effects) }
    advanceWatches(now: now, into: &effects)
    // Release reads after emitting events, because a read may start a watch that replaces another.
    releaseReads(into: &effects)
    completeAdminRequests(into: &effects)
  }

  /// Whether the apply backlog is large enough that the leader should pause replication.
  ///
  /// This is never true on a diverged node, which discards entries instead of applying them.
  /// A halted node must keep receiving entries, or a new leader could never commit its first one.
  private var isBacklogged: Bool {
    guard committed > applied, !isDiverged, !isHalted else { return false }
    let limit = memory.maxUnappliedByteCount / (consensus.report.isBacklogged ? 2 : 1)
    return consensus.committedByteCount(after: applied) > limit
  }

  /// Converts the accumulated Raft effects into replica effects and local updates.
  private mutating func drainRaftEffects(now: Instant, into effects: inout ReplicaEffects) {
    guard !raftEffects.isEmpty else { return }
    for read in raftEffects.entryReads { effects.enqueue(.readEntries(read)) }
    for read in raftEffects.snapshotReads { effects.enqueue(.read(read)) }
    for chunk in raftEffects.snapshotChunks { effects.enqueue(.receive(chunk)) }
    if let snapshot = raftEffects.snapshotToLoad {
      applier.awaitSnapshot(snapshot)
      effects.enqueue(.load(snapshot))
    }
    if raftEffects.membershipChanged { effects.membershipChanged = true }
    if raftEffects.needsSnapshot { snapshotScheduler.request() }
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
      applied: applied
    )
    reads.didConfirm(raftEffects.readsReady)
    for id in raftEffects.readsFailed { fail(reads.take(id), .noQuorum, into: &effects) }
    raftEffects.removeAll()
  }

  // MARK: Proposing

  /// Proposes the batched requests, unless writes are throttled or too many are in flight.
  private mutating func proposeBatch(now: Instant, into effects: inout ReplicaEffects) {
    guard proposals.hasBatch else { return }
    guard consensus.isLeader else {
      return failBatch(Failure(.notLeader, detail: leader.rawValue), into: &effects)
    }
    guard hasSpaceToCommit else { return failBatch(noSpaceFailure, into: &effects) }
    guard !divergenceDetector.isSplit else { return failBatch(Failure(.diverged), into: &effects) }
    proposals.isThrottled = !throttle.admit(now: now)
    guard proposals.hasProposableRequests,
      proposals.canPropose(commitIndex: consensus.commitIndex, now: now)
    else { return }
    let (chunks, hasAuthChange) = proposals.takeBatch()
    var byteCount = 0
    for chunk in chunks {
      do throws(ProposalError) {
        let position = try consensus.propose(chunk.bytes, now: now, into: &raftEffects)
        proposals.didPropose(chunk, at: position)
        byteCount += chunk.bytes.count
      } catch {
        for waiter in chunk.waiters { respond(waiter, Self.failure(for: error), into: &effects) }
      }
    }
    if hasAuthChange { proposals.markAuthChange(through: consensus.lastIndex) }
    if !proposals.isThrottled {
      throttle.didPropose(byteCount: byteCount, memoryUsed: memoryLoad, limits: memory, now: now)
      proposals.isThrottled = throttle.pausedUntil != nil
    }
    // All chunks share one log write.
    guard !raftEffects.write.isEmpty else { return }
    proposals.didStartWrite(
      raftEffects.write.ticket,
      through: consensus.lastIndex,
      byteCount: byteCount,
      now: now
    )
  }

  private mutating func failBatch(_ failure: Failure, into effects: inout ReplicaEffects) {
    for waiter in proposals.abandonBatch() { respond(waiter, failure, into: &effects) }
  }

  private static func failure(for error: ProposalError) -> Failure {
    switch error {
    case .notLeader(let hint): Failure(.notLeader, detail: hint.rawValue)
    case .transferring(let target): Failure(.notLeader, detail: target.rawValue)
    case .tooManyUncommittedBytes: Failure(.busy)
    case .tooLarge(let limit): Failure(.tooLarge, detail: UInt64(limit))
    }
  }

  /// Proposes an empty entry when an expiration is due or a snapshot needs a new entry.
  ///
  /// Leases expire only when an entry's timestamp advances the state's clock.
  private mutating func proposeTimeAdvance(now: Instant) {
    guard canProposeTimeAdvance else { return }
    let isDue = state.nextDeadline.map { consensus.clusterTime(now: now) >= $0 } ?? false
    guard
      isDue || consensus.needsEntryForSnapshot || needsEntryToFreeSpace || valueRepair.needsEntry
    else { return }
    valueRepair.needsEntry = false
    guard let position = try? consensus.propose([], now: now, into: &raftEffects) else { return }
    proposals.didPropose(OpenBatch.Chunk(), at: position)
  }

  private var canProposeTimeAdvance: Bool {
    consensus.isEstablished && !consensus.isTransferring && proposals.isEmpty && hasSpaceToCommit
      && !isHalted
  }

  /// Whether the leader must propose an empty entry so that the state can finish overdue work, such
  /// as expiring leases.
  ///
  /// This is false while a request is pending, because applying any entry triggers that work.
  private var needsTimeAdvance: Bool {
    guard canProposeTimeAdvance else { return false }
    return needsEntryToFreeSpace || state.nextDeadline.map { $0 <= state.time } ?? false
  }

  // MARK: Applying

  /// Whether a committed entry is ready and isn't waiting for an evicted value.
  private var canApplyEntries: Bool {
    applier.canApply && !coldQueries.isEntryBlocked && valueRepair.queue.blockingValue == nil
      && !isApplyingPausedForMemory && !isHalted
  }

  private mutating func applyEntries(budget: inout WorkBudget, into effects: inout ReplicaEffects) {
    defer { recordPendingStateHash() }
    while canApplyEntries, !budget.isExhausted {
      recordPendingStateHash()
      let resumedEntry = applier.currentEntry
      guard let entry = resumedEntry ?? prepareNextEntry(into: &effects) else { return }
      // Allow twice the budget, so that an ordinary entry finishes without pausing.
      var stepBudget = WorkBudget(
        limit: budget.remaining + min(budget.limit, .max - budget.remaining)
      )
      let writtenByteCount = state.writtenByteCount
      let isFinished = applier.step(entry, on: &state, budget: &stepBudget)
      // An update copies its value, so an entry can take far more memory than log space.
      let copiedByteCount =
        Int(clamping: state.writtenByteCount &- writtenByteCount) - entry.byteCount
      if copiedByteCount > 0, memoryLoad > memory.byteCount {
        snapshotScheduler.didApply(byteCount: copiedByteCount)
      }
      budget.charge(requests: 1)
      budget.spent += stepBudget.spent
      proposals.didApply(work: stepBudget.spent, at: entry.position, isFinished: isFinished)
      routeReplies(to: entry, isFinished: isFinished, into: &effects)
      if !applier.output.events.isEmpty { emitLockEvents(into: &effects) }
      emitAuditRecords(of: entry, isFinished: isFinished, into: &effects)
      guard isFinished else {
        awaitRepair(of: applier.corruptValues)
        if let value = applier.corruptValues.first { valueRepair.queue.blockEntry(on: value) }
        return
      }
      snapshotScheduler.didApply(byteCount: entry.byteCount)
      disk.didApply(byteCount: entry.byteCount)
      // Snapshots and backups need a turn that ends between two entries.
      if resumedEntry != nil { budget.spent = max(budget.spent, budget.limit) }
      if shouldYieldToWatches { return }
    }
  }

  /// Returns the entry after ``applied``, or `nil` if it can't be applied yet.
  private mutating func prepareNextEntry(into effects: inout ReplicaEffects) -> LogEntry? {
    let index = LogIndex(applied.rawValue + 1)
    guard let storedEntry = consensus.entry(at: index) else {
      preconditionFailure("committed entry \(index) is missing from the log")
    }
    let entry = applyInjectedBug(to: storedEntry)
    if entry.kind == .level, !adoptLevel(of: entry, into: &effects) { return nil }
    if let reason = incompatibility(with: entry) {
      effects.outdatedReason = reason
      return nil
    }
    if coldQueries.lastBlockedIndex != index, let values = state.valuesToAwait(for: entry.requests)
    {
      effects.enqueue(.readValues(coldQueries.blockEntry(index, values)))
      return nil
    }
    return entry
  }

  /// The state hash at ``applied``, which ignores a partially applied entry.
  package var appliedStateHash: UInt64 { applier.hashBeforeCurrentEntry ?? state.stateHash }

  /// Whether watches must be advanced before the next entry compacts the history.
  private var shouldYieldToWatches: Bool { state.isHistoryOverLimit && watches.count > 0 }

  /// Sends the last step's replies to their waiters, or fails a proposal that was overwritten.
  private mutating func routeReplies(
    to entry: LogEntry,
    isFinished: Bool,
    into effects: inout ReplicaEffects
  ) {
    let waiters = proposals.takeWaiters(applier.output.replyCount, at: entry.position)
    for (index, waiter) in waiters.enumerated() {
      if let request = applier.output.deniedRequests[index] {
        let requests = entry.requests
        respond(waiter, state.denial(of: requests.span.extracting(request)), into: &effects)
        continue
      }
      let bytes = applier.output.replyBytes.span.extracting(applier.output.replyRange(index))
      respond(waiter, bytes, into: &effects)
    }
    guard isFinished, let proposal = proposals.takeProposal(through: entry.index) else { return }
    precondition(
      proposal.position != entry.position || proposal.waiters.isEmpty,
      "fewer replies than waiters"
    )
    for waiter in proposal.waiters { respond(waiter, Failure(.leadershipLost), into: &effects) }
  }

  // MARK: Leadership

  /// Fails the pending requests whose outcome is unknown after a leader change, whether this node
  /// proposed or forwarded them.
  ///
  /// These requests may still commit. A retry with the same request ID receives the original reply.
  private mutating func leadershipChanged(into effects: inout ReplicaEffects) {
    let report = leaderReport
    guard leaderTracker.update(report) else { return }
    proposals.markAuthChange(through: consensus.lastIndex)
    effects.leaderChanges.append(report)
    if !consensus.isLeader {
      for waiter in proposals.abandonProposals() {
        respond(waiter, Failure(.leadershipLost), into: &effects)
      }
    }
    for forward in forwards.takeAll(exceptTo: leader) {
      respond(.client(forward), Failure(.leadershipLost), into: &effects)
    }
  }

  /// Whether no client requests are in flight, including admin requests.
  package var isIdle: Bool { isDataPathIdle && pendingAdminRequests.isEmpty }

  /// Whether no reads, writes, or forwarded requests are in flight.
  package var isDataPathIdle: Bool {
    proposals.isEmpty && forwards.isEmpty && reads.isEmpty && coldQueries.isEmpty
      && electionHold.writes.isEmpty
  }

  /// Starts a leadership transfer, returning `false` if this leader has no eligible target.
  ///
  /// If the local disk is full, the target must have more space unless this node is shutting down.
  package mutating func transferLeadership(now: Instant) -> Bool {
    if consensus.isLeader, !admitsRequests, !admission.isStopping,
      consensus.transferTargetWithDiskSpace(now) == nil
    {
      return false
    }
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

  // MARK: Status

  /// Returns the replica's status, leaving the server and driver fields empty.
  package func status(now: Instant) -> NodeStatus {
    var status = NodeStatus()
    status.node = id
    status.role =
      switch consensus.role {
      case .leader: .leader
      case .candidate, .preCandidate: .candidate
      case .follower: consensus.membership.isVoter(id) ? .follower : .learner
      }
    status.term = consensus.term
    status.leader = leader
    status.firstIndex = consensus.firstIndex
    status.lastIndex = consensus.lastIndex
    status.committed = committed
    status.applied = applied
    status.revision = state.revision
    status.clusterTime = state.time
    if isNonMember { status.role = .nonMember }
    status[.membershipVersion] = consensus.membership.version
    status[.membershipPhase] = UInt64(consensus.membership.phase.rawValue)
    status[.incarnation] = consensus.incarnation.rawValue
    status[.membershipCommitted] = consensus.isMembershipCommitted ? 1 : 0
    status[.hasDiverged] = isDiverged ? 1 : 0
    if divergenceDetector.isSplit { status[.isStateSplit] = 1 }
    if let index = haltedEntry { status[.haltedEntry] = index.rawValue }
    status[.supportedFeatureLevel] = UInt64(features.level.rawValue)
    status[.featureLevel] = UInt64(state.level.rawValue)
    status[.isLevelHeld] = state.isLevelHeld ? 1 : 0
    status[.vote] = consensus.vote.rawValue
    status[.fault] = UInt64(localFault(now: now)?.rawValue ?? 0)
    describeState(in: &status)
    status.nanosecondsSinceContact = nanosecondsSinceLeaderContact(now: now)
    let progress = consensus.memberStatus
    status.members = consensus.membership.members.map { member in
      var summary = MemberSummary(
        id: member.id,
        isVoter: consensus.membership.isVoter(member.id),
        address: String(
          decoding: member.contact.prefix(MemberSummary.maxAddressLength),
          as: UTF8.self
        ),
        matchIndex: progress.first { $0.id == member.id }?.match ?? .zero
      )
      summary.targetRole = MemberTargetRole(member.targetRole)
      summary.priority = member.priority
      summary.incarnation = member.incarnation.rawValue
      if consensus.isLeader { summary.fault = fault(of: member.id, now: now) }
      return summary
    }
    return status
  }

  /// The time a member may take to persist an entry before it is reported as lagging.
  private var maxLag: Duration { consensus.settings.electionTimeout.upperBound * 5 }

  private func localFault(now: Instant) -> MemberFault? {
    if isReplaced { return .replacedData }
    if isHalted { return .halted }
    if !admitsRequests { return .diskFull }
    if !consensus.isLogComplete { return .incompleteLog }
    if writeMonitor.isStalled(for: maxLag, now: now) { return .lagging }
    return isDiverged ? .diverged : nil
  }

  /// Returns a member's fault as observed by this leader, or `nil` if it is healthy.
  ///
  /// Only Raft responses from the member's current incarnation count. A node that lost its disk
  /// still responds to probes and status requests.
  func fault(of member: NodeID, now: Instant) -> MemberFault? {
    guard member != id else { return localFault(now: now) }
    guard consensus.isAlive(member, now),
      let progress = consensus.memberStatus.first(where: { $0.id == member })
    else {
      guard let claim = activeClaim(to: member, now: now) else { return .notReplicating }
      return claim.isEmpty ? .lostData : .replacedData
    }
    if let report = consensus.reports.first(where: { $0.member.id == member })?.report {
      if report.diskSpace != .available { return .diskFull }
      if report.minRepairIndex != nil { return .diverged }
    }
    if consensus.hasLostEntries(member) { return .incompleteLog }
    if progress.isReceivingSnapshot { return .lagging }
    guard progress.match < consensus.lastIndex else { return nil }
    guard let oldest = consensus.entry(at: LogIndex(progress.match.rawValue + 1)) else {
      return .lagging
    }
    let deadline = oldest.time.rawValue + maxLag.wholeNanoseconds
    return state.estimatedTime.rawValue > deadline ? .lagging : nil
  }

  /// Returns the applied index if it covered every committed entry within the last few heartbeats.
  package func upToDateIndex(now: Instant) -> LogIndex? {
    let limit = consensus.settings.heartbeatInterval * 3
    return Duration.nanoseconds(leaderTracker.staleness(now: now)) <= limit ? applied : nil
  }

  /// Returns the nanoseconds since this node last heard from a leader or was the leader itself.
  package func nanosecondsSinceLeaderContact(now: Instant) -> UInt64 {
    now.nanoseconds(since: leaderTracker.lastContact)
  }

  private func describeState(in status: inout NodeStatus) {
    let sizes = state.status
    status[.stateHash] = appliedStateHash
    status[.keys] = sizes.keys
    status[.stateBytes] = sizes.keyBytes
    status[.stateMemoryBytes] = UInt64(state.memoryByteCount)
    status[.evictedValueBytes] = state.evictedByteCount
    status[.isOutOfMemory] = memoryPressure == .exhausted ? 1 : 0
    status[.supportedDiskQuotaBytes] = capacity.diskByteCount
    state.describeStorage(in: &status)
    status[.corruptValues] = UInt64(corruptValueCount)
    status[.logBytes] = UInt64(disk.usage.logByteCount)
    status[.snapshotFileBytes] = UInt64(disk.usage.snapshotByteCount)
    status[.sessions] = sizes.sessions
    let acquires = state.lockRequestCounts
    status[.heldLocks] = UInt64(acquires.holding)
    status[.waitingAcquires] = UInt64(acquires.waiting)
  }
}

extension LogEntry {
  /// The request batch to execute, which is empty for Raft's internal entries.
  ///
  /// Applying an internal entry still advances the state's clock.
  package var requests: [UInt8] { kind == .requests ? payload : [] }
}
