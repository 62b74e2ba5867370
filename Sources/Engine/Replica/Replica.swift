// RoostReplica: one node without I/O.
//
// Owns how the parts meet: `Consensus` orders batches of requests, `ReplicatedState` says what they mean, and those
// who asked get their answers. Requests of one turn become one log entry, reads of one turn one question for the read
// index.
//
// Leaves bytes on connections to `Node`, files to `Journal`; the simulator performs the same effects with virtual ones.

package import RoostBase
package import RoostRaft
package import RoostStore
package import RoostWire

/// How much a replica takes on for its clients.
package struct ReplicaLimits: Sendable {
  /// Watches of all clients of this node.
  package var maxWatches = 100_000
  package var maxWatchesPerConnection = 10_000

  package init() {}
}

/// One node without I/O: inputs in, ``ReplicaEffects`` out.
///
/// Inputs of a turn only gather; ``finishTurn(now:into:)`` lets them take effect: one proposal for all requests, one question
/// for all reads. Then ``applyCommitted(now:into:)`` applies and answers what is committed.
package struct Replica: Sendable {
  /// How many bytes of entries one turn applies; the last entry may go beyond.
  ///
  /// Between two such steps the node looks at its sockets and its disk: followers acknowledge, replies leave and the
  /// next requests come in while a long batch is applied.
  package static let applyByteLimit = 64 << 10
  /// How many bytes of entries are applied before the next snapshot is written, unless a node is told otherwise.
  ///
  /// Above it the size of the newest snapshot decides. A restart goes through so much log in about a second.
  package static let defaultSnapshotByteCount = 256 << 20
  /// How many bytes of applied entries stay in memory for followers that are a little behind.
  static let retainedByteCount = 32 << 20
  /// How many changes are looked at in one turn for watches that are behind.
  static let catchUpSteps = 1000
  /// How many steps one turn tells those who keep up, about five an event for all watches of a connection that want the same: a
  /// thousand connections are told in one turn.
  static let watchDeliverySteps = 5000
  /// The most bytes of committed entries that wait here to be applied, while a snapshot is loaded for example; the leader
  /// sends on once half of them are.
  static let unappliedByteLimit = 256 << 20

  package internal(set) var consensus: Consensus
  package internal(set) var state: ReplicatedState
  var applier: EntryApplier
  /// What the consensus has asked for since the last turn's end.
  var raftEffects = Effects()

  var proposals = ProposalPipeline()
  var reads = ReadTable()
  var forwards: ForwardTable
  var snapshotScheduler: SnapshotScheduler
  var snapshotCoordinator = SnapshotCoordinator()
  var evictor: ValueEvictor
  var throttle: WriteThrottle
  /// Whether the members hold the same state.
  var divergenceDetector = DivergenceDetector()
  /// How snapshots that found no room are tried again.
  var snapshotBackoff = SnapshotBackoff()
  /// Operators whose requests are not fulfilled yet.
  var pendingAdminRequests: [PendingAdminRequest] = []
  /// The watches of this node's clients, beside ``state``.
  var watches: WatchTable
  /// When watches that are behind were last told something.
  var caughtUpAt = Instant(nanoseconds: 0)
  package var admission = AdmissionControl()
  /// Queries whose answers need values from the disk.
  var coldQueries = ColdQueries()
  var leaderTracker: LeaderTracker
  #if INJECTED_BUGS
  var injectedBug: ReplicaBug?
  #endif

  package init(
    id: NodeID,
    settings: RaftConfiguration,
    restored: InitialState,
    state: ReplicatedState,
    random: SplitMix64,
    now: Instant,
    snapshotByteCount: Int = Replica.defaultSnapshotByteCount
  ) {
    precondition(state.appliedIndex <= restored.mark.index, "the state is that of the mark")
    var random = random
    forwards = ForwardTable(random: &random)
    consensus = Consensus(id: id, settings: settings, restored: restored, random: random, now: now)
    self.state = state
    watches = WatchTable(beside: state)
    snapshotScheduler = SnapshotScheduler(threshold: snapshotByteCount)
    applier = EntryApplier(applied: restored.mark.index)
    throttle = WriteThrottle(baseline: state.memoryByteCount)
    leaderTracker = LeaderTracker(now: now)
    evictor = ValueEvictor(reloading: state.snapshotsInUse)
  }

  package var id: NodeID { consensus.id }
  /// The last entry that ``state`` contains.
  package var applied: LogIndex { applier.applied }
  var committed: LogIndex { applier.committed }
  /// The log features that this binary supports.
  package var features: Features {
    get { state.features }
    set { state.features = newValue }
  }
  /// The leader, or 0 while none is known.
  package var leader: NodeID { consensus.leader }
  /// Who leads, as this node knows it.
  package var leaderReport: LeaderReport {
    LeaderReport(term: consensus.term, leader: consensus.leader, role: consensus.role)
  }

  /// The cluster's time as this node knows it.
  package mutating func clusterTime(now: Instant) -> ClusterTime {
    state.presentTime = consensus.clusterTime(now: now)
    return state.presentTime
  }

  /// When ``tick(now:)`` and ``finishTurn(now:into:)`` are due at the latest.
  package var nextDeadline: Instant {
    // What is committed and not applied is work that waits for nothing, and so is what watches have missed.
    let mayApply = applier.canApply && !coldQueries.holdsEntry
    let hasWork = mayApply || watches.hasWork || isTimeDue || evictor.isDefragmenting
    if hasWork, !isDiverged, !isOutdated { return Instant(nanoseconds: 0) }
    let next = min(consensus.nextDeadline, forwards.nextExpiry)
    guard let end = throttle.pausedUntil, proposals.hasBatch, consensus.isLeader else {
      return next
    }
    return min(next, end)
  }

  /// Lets time pass.
  package mutating func tick(now: Instant) {
    if now >= consensus.nextDeadline { consensus.tick(now: now, into: &raftEffects) }
  }

  /// Takes in a message of the protocol.
  package mutating func receive(_ message: Message, from member: NodeID, now: Instant) {
    // A lost message is always possible, and the leader offers the snapshot again.
    if case .snapshotChunk = message.body, now < snapshotBackoff.until { return }
    consensus.step(message, from: member, now: now, into: &raftEffects)
    if case .stateCheck(let check) = message.body,
      consensus.isFromCurrentPeer(message, from: member)
    {
      handleStateCheck(check, from: member, now: now)
    }
    guard member == consensus.leader else { return }
    leaderTracker.recordContact(now: now)
    guard message.term == consensus.term, let index = message.committed else { return }
    leaderTracker.recordCommit(index, at: now, applied: applied)
  }

  /// Lets everything that the turn brought take effect on the protocol: what is to be sent and written comes out.
  ///
  /// ``applyCommitted(now:into:)`` is the turn's other half. The shell sends and begins to write before it calls that, so that disks and
  /// other members work meanwhile.
  package mutating func finishTurn(now: Instant, into effects: inout ReplicaEffects) {
    applyInjectedBug()
    let kept = min(
      snapshotScheduler.threshold,
      Self.retainedByteCount,
      max(memory.byteCount / 8, 1 << 20)
    )
    consensus.trimLog(keeping: kept, through: applied, now: now)
    discardUnapplied(keeping: kept * 8, now: now)
    let report = PeerReport(
      hasDiskSpace: admitsRequests,
      minRepairIndex: divergenceDetector.minRepairIndex,
      isBehind: isBehind || awaitsMemory,
      snapshot: snapshotProgress,
      level: features.level.rawValue
    )
    consensus.updateReport(report, into: &raftEffects)
    if raftEffects.leaderChanged { leadershipChanged(into: &effects) }
    expireForwards(now: now, into: &effects)
    checkDiskSpace(now: now, into: &effects)
    compareStates(now: now)
    coordinateSnapshots(now: now)
    updateFeatureLevel(now: now, into: &effects)
    effects.warnings += divergenceDetector.warnings
    divergenceDetector.warnings = []
    proposeTime(now: now)
    proposeBatch(now: now, into: &effects)
    requestReadIndex(now: now)
    if raftEffects.leaderChanged { leadershipChanged(into: &effects) }
    drainRaftEffects(into: &effects)
    if consensus.isLeader {
      leaderTracker.recordContact(now: now)
      recordOwnCommit(now: now)
    }
  }

  /// Applies what is committed, as far as one turn may, and answers those who waited for it.
  ///
  /// What is left is due at once (``nextDeadline``).
  package mutating func applyCommitted(
    now: Instant,
    byteLimit: Int = Replica.applyByteLimit,
    into effects: inout ReplicaEffects
  ) {
    if !isDiverged { applyEntries(byteLimit: byteLimit, into: &effects) }
    reportStateHash(now: now)
    leaderTracker.didApply(through: applied)
    advanceEviction(into: &effects)
    planSnapshot(now: now, into: &effects)
    advanceWatches(now: now, into: &effects)
    // Behind the events: a read may begin a watch that takes the place of another.
    serveReads(now: now, into: &effects)
    completeAdminRequests(into: &effects)
  }

  /// Whether so much waits to be applied that the leader should send no more.
  ///
  /// A node whose state is wrong applies nothing: it drops entries instead.
  private var isBehind: Bool {
    guard !isDiverged, committed > applied else { return false }
    let limit = Self.unappliedByteLimit / (consensus.report.isBehind ? 2 : 1)
    return consensus.committedByteCount(after: applied) > limit
  }

  /// Moves what the consensus asked for to where it is performed.
  private mutating func drainRaftEffects(into effects: inout ReplicaEffects) {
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
      write.committed = consensus.commitIndex
      effects.enqueue(.write(write))
    }
    reads.didConfirm(raftEffects.readsReady)
    for id in raftEffects.readsFailed { fail(reads.take(id), .noQuorum, into: &effects) }
    raftEffects.removeAll()
  }

  // MARK: Proposing

  /// Proposes the requests that have gathered, unless enough of this node's own entries are under way already.
  private mutating func proposeBatch(now: Instant, into effects: inout ReplicaEffects) {
    guard proposals.hasBatch else { return }
    guard consensus.isLeader else {
      return failBatch(Failure(.notLeader, detail: leader.rawValue), into: &effects)
    }
    guard hasSpaceToCommit else { return failBatch(Failure(.diskFull), into: &effects) }
    guard !divergenceDetector.isSplit else { return failBatch(Failure(.diverged), into: &effects) }
    guard throttle.admit(now: now),
      proposals.canPropose(commitIndex: consensus.commitIndex, now: now)
    else { return }
    let (pieces, hasAuthChange) = proposals.takeBatch()
    var byteCount = 0
    for piece in pieces {
      do throws(ProposalError) {
        let position = try consensus.propose(piece.bytes, now: now, into: &raftEffects)
        proposals.didPropose(piece, at: position)
        byteCount += piece.bytes.count
      } catch {
        for waiter in piece.waiters { respond(waiter, Self.failure(for: error), into: &effects) }
      }
    }
    if hasAuthChange { proposals.markAuthChange(through: consensus.lastIndex) }
    throttle.didPropose(
      byteCount: byteCount,
      memoryUsed: state.memoryByteCount,
      limits: memory,
      now: now
    )
    // All pieces are one write.
    guard !raftEffects.write.isEmpty else { return }
    proposals.didStartWrite(
      raftEffects.write.ticket,
      through: consensus.lastIndex,
      byteCount: byteCount,
      now: now
    )
  }

  private mutating func failBatch(_ failure: Failure, into effects: inout ReplicaEffects) {
    for piece in proposals.takeBatch().pieces {
      for waiter in piece.waiters { respond(waiter, failure, into: &effects) }
    }
  }

  private static func failure(for refusal: ProposalError) -> Failure {
    switch refusal {
    case .notLeader(let hint): Failure(.notLeader, detail: hint.rawValue)
    case .transferring(let target): Failure(.notLeader, detail: target.rawValue)
    case .tooManyUncommittedBytes: Failure(.busy)
    case .tooLarge(let limit): Failure(.tooLarge, detail: UInt64(limit))
    }
  }

  /// Leases end by the log's time alone: when the next end is due, an entry must carry the time there.
  private mutating func proposeTime(now: Instant) {
    guard canProposeTime else { return }
    let isDue = state.nextDeadline.map { consensus.clusterTime(now: now) >= $0 } ?? false
    guard isDue || consensus.needsEntryForSnapshot else { return }
    guard let position = try? consensus.propose([], now: now, into: &raftEffects) else { return }
    proposals.didPropose(OpenBatch.Piece(), at: position)
  }

  private var canProposeTime: Bool {
    consensus.isEstablished && !consensus.isTransferring && proposals.isEmpty && hasSpaceToCommit
  }

  /// Whether the last entry left something that the next one works off, and no request will bring that one.
  private var isTimeDue: Bool {
    guard canProposeTime, let due = state.nextDeadline else { return false }
    return due <= state.time
  }

  // MARK: Applying

  private mutating func applyEntries(byteLimit: Int, into effects: inout ReplicaEffects) {
    var byteCount = 0
    defer { recordAwaitedStateHash() }
    while applier.canApply, !coldQueries.holdsEntry, byteCount < byteLimit {
      recordAwaitedStateHash()
      if applier.hasLongEntry {
        guard let entry = applier.resumeLongEntry(on: &state) else { return }
        didApply(entry, into: &effects)
        if watchesComeFirst { return }
        continue
      }
      let index = LogIndex(applied.rawValue + 1)
      guard let held = consensus.entry(at: index) else {
        preconditionFailure("a committed entry that is not applied is in the log")
      }
      let entry = applyInjectedBug(to: held)
      if entry.kind == .level, !adoptLevel(of: entry, into: &effects) { return }
      if let reason = incompatibility(with: entry) {
        effects.outdated = reason
        return
      }
      let payload = entry.requests
      if state.isLongRunning(payload) {
        applier.beginLongEntry(entry, on: state)
        continue
      }
      if coldQueries.heldEntry != index, let values = state.valuesToAwait(for: payload) {
        return effects.enqueue(.readValues(coldQueries.hold(index, values)))
      }
      applier.apply(entry, to: &state)
      byteCount += entry.byteCount
      didApply(entry, into: &effects)
      if watchesComeFirst { return }
    }
  }

  /// Whether the next entry forgets changes: then whoever watches is told them before it.
  private var watchesComeFirst: Bool { state.hasTooMuchHistory && watches.count > 0 }

  private mutating func didApply(_ entry: LogEntry, into effects: inout ReplicaEffects) {
    snapshotScheduler.didApply(byteCount: entry.byteCount)
    routeReplies(to: entry, into: &effects)
    if !applier.output.events.isEmpty { emitLockEvents(into: &effects) }
  }

  /// Hands the replies to those who asked here, if the entry is the one that they were proposed in.
  private mutating func routeReplies(to entry: LogEntry, into effects: inout ReplicaEffects) {
    guard let first = proposals.takeProposal(through: entry.index) else { return }
    guard first.position == entry.position else {
      for waiter in first.waiters { respond(waiter, Failure(.leadershipLost), into: &effects) }
      return
    }
    precondition(first.waiters.count <= applier.output.replyCount, "every request has a reply")
    for (place, waiter) in first.waiters.enumerated() {
      let bytes = applier.output.replyBytes.span.extracting(applier.output.replyRange(place))
      respond(waiter, bytes, into: &effects)
    }
  }

  // MARK: Leadership

  /// Nobody here will hear any more what became of requests that this node proposed or handed on.
  ///
  /// They may be committed all the same; whoever asks again under the same identity gets the one reply.
  private mutating func leadershipChanged(into effects: inout ReplicaEffects) {
    let report = leaderReport
    guard leaderTracker.update(report) else { return }
    proposals.markAuthChange(through: consensus.lastIndex)
    effects.changes.append(report)
    if !consensus.isLeader {
      for waiter in proposals.abandonProposals() {
        respond(waiter, Failure(.leadershipLost), into: &effects)
      }
    }
    for forward in forwards.takeAll(exceptTo: leader) {
      respond(.client(forward), Failure(.leadershipLost), into: &effects)
    }
  }

  /// Whether nobody waits here for an answer that is still to come.
  package var isIdle: Bool {
    proposals.isEmpty && forwards.isEmpty && reads.isEmpty && coldQueries.isEmpty
  }

  /// Hands leadership to whoever is best placed; false if this node leads and nobody can take over.
  ///
  /// If the disk is full that is a member that has room.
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

  /// Writes the first entry of a new cluster's log and stands for election.
  package mutating func bootstrap(_ membership: Membership, now: Instant) {
    consensus.bootstrap(membership, now: now, into: &raftEffects)
  }

  /// Begins to make `members` the whole cluster; only a leader can, and it may refuse.
  package mutating func change(to members: [Member], now: Instant) throws(MembershipChangeError) {
    let version = consensus.membership.version
    try consensus.change(to: members, ifVersion: version, now: now, into: &raftEffects)
  }

  // MARK: Status

  /// How this node is; addresses and what only the shell knows are left empty.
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
    if isNonMember { status.role = .outsider }
    status[.membershipVersion] = consensus.membership.version
    status[.membershipPhase] = UInt64(consensus.membership.phase.rawValue)
    status[.incarnation] = consensus.incarnation.rawValue
    status[.membershipCommitted] = consensus.isMembershipCommitted ? 1 : 0
    status[.hasDiverged] = isDiverged ? 1 : 0
    status[.supportedFeatureLevel] = UInt64(features.level.rawValue)
    status[.logLevel] = UInt64(state.level.rawValue)
    status[.isLevelHeld] = state.isLevelHeld ? 1 : 0
    status[.vote] = consensus.vote.rawValue
    status[.fault] = UInt64(ownFault(now: now)?.rawValue ?? 0)
    describeState(in: &status)
    status.nanosecondsSinceContact = nanosecondsSinceLeaderContact(now: now)
    let progress = consensus.memberStatus
    status.members = consensus.membership.members.map { member in
      var summary = MemberSummary(
        id: member.id,
        isVoter: consensus.membership.isVoter(member.id),
        address: String(decoding: member.contact.prefix(MemberSummary.addressLimit), as: UTF8.self),
        matched: progress.first { $0.id == member.id }?.match ?? .zero
      )
      summary.goal = MemberGoal(member.goal)
      summary.priority = member.priority
      summary.incarnation = member.incarnation.rawValue
      if consensus.isLeader { summary.fault = fault(of: member.id, now: now) }
      return summary
    }
    return status
  }

  /// The time a member may take to persist an entry before it is reported as lagging.
  private var maxLag: Duration { consensus.settings.electionTimeout.upperBound * 5 }

  private func ownFault(now: Instant) -> MemberFault? {
    if !admitsRequests { return .diskFull }
    if !consensus.isLogComplete { return .incompleteLog }
    if let start = proposals.oldestUnsyncedWriteTime, now > start.advanced(by: maxLag) {
      return .lagging
    }
    return isDiverged ? .diverged : nil
  }

  /// Returns a member's fault as observed by this leader, or `nil` if it is healthy.
  ///
  /// Only Raft responses from the member's current incarnation count. A node that lost its disk
  /// still responds to probes and status requests.
  private func fault(of member: NodeID, now: Instant) -> MemberFault? {
    guard member != id else { return ownFault(now: now) }
    guard consensus.isAlive(member, now),
      let progress = consensus.memberStatus.first(where: { $0.id == member })
    else { return .notReplicating }
    if let report = consensus.reports.first(where: { $0.member.id == member })?.report {
      if !report.hasDiskSpace { return .diskFull }
      if report.minRepairIndex != nil { return .diverged }
    }
    if progress.isReceivingSnapshot { return .lagging }
    guard progress.match < consensus.lastIndex else { return nil }
    guard let oldest = consensus.entry(at: LogIndex(progress.match.rawValue + 1)) else {
      return .lagging
    }
    let deadline = oldest.time.rawValue + maxLag.wholeNanoseconds
    return state.presentTime.rawValue > deadline ? .lagging : nil
  }

  /// How long no leader was heard, or as leader no quorum.
  package func nanosecondsSinceLeaderContact(now: Instant) -> UInt64 {
    now.nanoseconds(since: leaderTracker.lastContact)
  }

  private func describeState(in status: inout NodeStatus) {
    let sizes = state.status
    status[.stateHash] = sizes.stateHash
    status[.keys] = sizes.keys
    status[.stateBytes] = sizes.keyBytes
    status[.stateMemoryBytes] = UInt64(state.memoryByteCount)
    status[.storedValueBytes] = state.evictedByteCount
    status[.sessions] = sizes.sessions
    let acquires = state.acquires
    status[.heldLocks] = UInt64(acquires.holding)
    status[.waitingAcquires] = UInt64(acquires.waiting)
  }
}

extension LogEntry {
  /// What a state executes of the entry: of what the protocol itself wrote, only the time means something to it.
  package var requests: [UInt8] { kind == .requests ? payload : [] }
}
