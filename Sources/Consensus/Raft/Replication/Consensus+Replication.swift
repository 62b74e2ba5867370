package import RoostBase

// The leader side of log replication (Raft §5.3 and §5.4.2), with pipelining and local writes in
// parallel with replication (thesis §10.2).

/// An error indicating that a proposal was rejected.
///
/// The log is unchanged.
package enum ProposalError: Error, Equatable {
  /// This node isn't the leader, and `hint` is the current leader or 0 if unknown.
  case notLeader(hint: NodeID)
  /// A leadership transfer is in progress, so the caller should retry on the new leader.
  case transferring(to: NodeID)
  /// Too many bytes are uncommitted because the quorum is slow or unreachable.
  case tooManyUncommittedBytes(limit: Int)
  /// The payload exceeds the maximum entry size.
  case tooLarge(limit: Int)
}

extension Consensus {
  /// Appends a batch of requests to the leader's log and returns its position.
  ///
  /// Success doesn't guarantee that the entry will commit. Once the commit index reaches the
  /// returned index, the proposal has committed if the term there matches, and is lost otherwise.
  package mutating func propose(
    _ payload: [UInt8],
    as kind: EntryKind = .requests,
    now: Instant,
    into effects: inout Effects
  ) throws(ProposalError) -> LogPosition {
    guard isLeader else { throw .notLeader(hint: leader) }
    if let transfer = leaderState?.transfer { throw .transferring(to: transfer.target) }
    guard payload.count <= LogEntry.payloadLimit else {
      throw .tooLarge(limit: LogEntry.payloadLimit)
    }
    let uncommitted = uncommittedByteCount
    // Always allow one uncommitted entry, or an entry above the limit could never be proposed.
    guard uncommitted == 0 || uncommitted + payload.count <= settings.uncommittedByteLimit else {
      throw .tooManyUncommittedBytes(limit: settings.uncommittedByteLimit)
    }
    defer { endInput(now: now, into: &effects) }
    return appendAsLeader(kind, payload, now: now, into: &effects)
  }

  /// Returns the cluster time at `now` on the leader, or the last known cluster time on other
  /// nodes.
  package mutating func clusterTime(now: Instant) -> ClusterTime {
    let limit = isClockPaused ? .zero : settings.minElectionTimeout
    return leaderState?.clock.read(at: now, limit: limit) ?? lastKnownTime
  }

  /// The latest cluster time known to this node.
  ///
  /// The time from the last heartbeat is ignored once the log has entries from a later term. The
  /// later term's leader may never have seen that heartbeat, so its cluster time may be lower.
  /// Resuming from the heartbeat's time would then make that leader's leases expire early.
  private var lastKnownTime: ClusterTime {
    lastLeaderTimeTerm >= log.lastTerm ? max(lastLeaderTime, log.lastTime) : log.lastTime
  }

  mutating func becomeLeader(now: Instant, into effects: inout Effects) {
    precondition(followerState == nil, "cannot become leader while following another node")
    precondition(isLogComplete, "cannot become leader without all acknowledged entries")
    precondition(!isDisplaced, "cannot become leader after being replaced")
    candidateState = nil
    let clock = ClusterClock(time: lastKnownTime, now: now)
    leaderState = LeaderState(
      noOpIndex: log.lastIndex.next,
      clock: clock,
      heartbeatDeadline: now.advanced(by: settings.heartbeatInterval),
      now: now
    )
    effects.leaderChanged = true
    rebuildProgress(now: now)
    // Committing a no-op in the new term also commits all earlier entries (Raft §5.4.2, §8).
    _ = appendAsLeader(.opening, [], now: now, into: &effects)
  }

  @discardableResult
  mutating func appendAsLeader(
    _ kind: EntryKind,
    _ payload: [UInt8],
    now: Instant,
    into effects: inout Effects
  ) -> LogPosition {
    let entry = LogEntry(
      term: term,
      index: log.lastIndex.next,
      time: clusterTime(now: now),
      kind: kind,
      payload: payload
    )
    stage(entry, into: &effects)
    if leaderState?.localWrite == nil {
      leaderState?.localWrite = LocalWrite(last: entry.index, startedAt: now)
    }
    if kind == .membership { rebuildProgress(now: now) }
    replicate(now: now, into: &effects)
    return entry.position
  }

  /// Advances the leader's own match index to its last durable entry.
  mutating func didPersistOwnEntries(now: Instant, into effects: inout Effects) {
    if let write = leaderState?.localWrite, write.last <= durability.durableIndex {
      let isDone = log.lastIndex == durability.durableIndex
      leaderState?.localWrite = isDone ? nil : LocalWrite(last: log.lastIndex, startedAt: now)
    }
    guard let slot = leaderState?.slot(of: id) else { return }
    let match = durability.durableIndex
    guard let previousMatch = leaderState?.progress[slot].match, match > previousMatch else {
      return
    }
    leaderState?.progress[slot].didMatch(match)
    advanceCommit(now: now, into: &effects)
  }

  // MARK: Follower replies

  mutating func handleAck(
    _ ack: AppendAck,
    from follower: NodeID,
    now: Instant,
    into effects: inout Effects
  ) {
    guard let slot = leaderState?.slot(of: follower) else { return }
    guard ack.match <= ack.received else { return }
    guard ack.received <= log.lastIndex else {
      // The follower has committed entries that this leader lacks, so some disk has lost synced
      // data. A heartbeat doesn't reveal that to the follower. Send it an append, which it checks
      // against its committed entries (see `Effects.conflict`).
      leaderState?.progress[slot].expireProbe(before: ack.round)
      return replicate(to: slot, now: now, into: &effects)
    }
    leaderState?.progress[slot].lastContact = now
    leaderState?.progress[slot].updateReport(from: ack)
    confirm(ack.round, by: slot)
    let previousMatch = leaderState?.progress[slot].match ?? .zero
    leaderState?.progress[slot].didMatch(ack.match)
    let firstIndex = log.firstIndex
    if let round = leaderState?.round {
      leaderState?.progress[slot].updateMode(after: ack, in: round, firstIndex: firstIndex)
    }
    if ack.match > previousMatch { advanceCommit(now: now, into: &effects) }
    releaseReads(now: now, into: &effects)
    // Look up the slot again, because the calls above may have caused a step-down or membership
    // change.
    guard let slot = leaderState?.slot(of: follower) else { return }
    replicate(to: slot, now: now, into: &effects)
    repairState(of: slot, now: now, into: &effects)
    didProgress(slot, now: now, into: &effects)
  }

  mutating func handleRejection(
    _ rejection: AppendRejection,
    from follower: NodeID,
    now: Instant,
    into effects: inout Effects
  ) {
    guard let slot = leaderState?.slot(of: follower), let progress = leaderState?.progress[slot]
    else {
      return
    }
    leaderState?.progress[slot].lastContact = now
    switch progress.mode {
    case .probe: guard rejection.previous == progress.next.previous else { return }
    case .replicate:
      // A follower rejects every append after a gap. Those from before the last resend are stale.
      // The rejection of the first append in flight is ignored too, because nothing in flight
      // precedes it. `Progress.hasLostEntries` detects that loss at the next heartbeat.
      guard progress.inFlight.contains(where: { $0.last == rejection.previous }) else { return }
    case .snapshot: return
    }
    // Find the last entry whose index and term don't exceed the hint's. The logs may match there.
    let limit = min(rejection.hint.index, rejection.previous.previous)
    let probeIndex =
      limit < log.base.index
      ? limit : log.lastPosition(atOrBefore: limit, maxTerm: rejection.hint.term).index
    // If the follower lacks entries that it acknowledged in this term, it lost them to corruption
    // and restarted. Earlier commits remain safe, because the follower votes as if it still had
    // those entries until it catches up. If the rejection is merely stale, lowering the match index
    // costs one extra message.
    recordLostEntries(of: slot, after: probeIndex, now: now)
    leaderState?.progress[slot].becomeProbe(next: probeIndex.next)
    if probeIndex < progress.match { sendHeartbeats(into: &effects) { $0.id == follower } }
    replicate(to: slot, now: now, into: &effects)
  }

  /// Commits up to the highest index that is durable on a quorum, provided that entry is from the
  /// current term (Raft §5.3, §5.4.2, Figure 8).
  mutating func advanceCommit(now: Instant, into effects: inout Effects) {
    let quorumIndex = LogIndex(leaderState?.quorumValue { $0.match.rawValue } ?? 0)
    guard quorumIndex > commitIndex else { return }
    guard log.term(at: quorumIndex) == term else { return }
    assertInvariant(
      ownMatchIndex <= max(durableIndex, commitIndex) || hasInjectedBug,
      "leader must not count its own copy of an entry before it is durable"
    )
    commitAsLeader(through: quorumIndex, now: now, into: &effects)
  }

  private var ownMatchIndex: LogIndex {
    leaderState?.progress.first { $0.id == id }?.match ?? .zero
  }

  /// Advances the commit index, and starts whatever was waiting for it.
  mutating func commitAsLeader(through index: LogIndex, now: Instant, into effects: inout Effects) {
    let wasMembershipCommitted = isMembershipCommitted
    commit(through: index, into: &effects)
    if leaderState?.commitNoticeDeadline == nil {
      leaderState?.commitNoticeDeadline = now.advanced(by: settings.commitNoticeDelay)
    }
    if !wasMembershipCommitted, isMembershipCommitted {
      didCommitMembership(now: now, into: &effects)
    }
    advanceMembership(now: now, into: &effects)
  }

  // MARK: Sending

  mutating func replicate(now: Instant, into effects: inout Effects) {
    guard let count = leaderState?.progress.count else { return }
    for slot in 0..<count { replicate(to: slot, now: now, into: &effects) }
  }

  /// Sends the follower as many missing entries as flow control allows.
  mutating func replicate(to slot: Int, now: Instant, into effects: inout Effects) {
    guard leaderState?.progress[slot].id != id else { return }
    switch leaderState?.progress[slot].mode {
    case .probe:
      guard let progress = leaderState?.progress[slot], progress.probeRound == nil,
        !isReplacementPending(progress)
      else { return }
      sendAppend(to: slot, into: &effects)
    case .replicate:
      while leaderState?.progress[slot].next ?? LogIndex(.max) <= log.lastIndex,
        leaderState?.progress[slot].canPipeline(within: settings) == true
      {
        sendAppend(to: slot, into: &effects)
      }
    case .snapshot, nil: break
    }
  }

  private mutating func sendAppend(to slot: Int, into effects: inout Effects) {
    guard let next = leaderState?.progress[slot].next else { return }
    guard let term = log.term(at: next.previous) else {
      return readEntries(for: slot, into: &effects)
    }
    let (entries, byteCount) = log.entries(from: next, byteLimit: settings.messageByteLimit)
    let previous = LogPosition(term: term, index: next.previous)
    sendAppend(to: slot, entries, byteCount, after: previous, into: &effects)
  }

  private mutating func sendAppend(
    to slot: Int,
    _ entries: [LogEntry],
    _ byteCount: Int,
    after previous: LogPosition,
    into effects: inout Effects
  ) {
    guard let round = leaderState?.round, let follower = leaderState?.progress[slot].id else {
      return
    }
    let request = AppendRequest(previous: previous, commit: commitIndex, entries: entries)
    send(.append(request), to: follower, into: &effects)
    leaderState?.progress[slot].announcedCommit = commitIndex
    if leaderState?.progress[slot].mode == .probe {
      leaderState?.progress[slot].probeRound = round
      leaderState?.progress[slot].probeEnd = request.last.index
    } else {
      assertInvariant(
        leaderState?.progress[slot].inFlight.count ?? 0 < settings.inFlightMessageLimit,
        "append exceeds the replication window"
      )
      let last = request.last.index
      leaderState?.progress[slot].didSend(through: last, byteCount: byteCount, in: round)
    }
  }

  // MARK: Reading entries from disk

  /// Requests a disk read of the follower's next entries, which are no longer in memory.
  private mutating func readEntries(for slot: Int, into effects: inout Effects) {
    guard let progress = leaderState?.progress[slot], progress.pendingReadIndex == nil else {
      return
    }
    leaderState?.progress[slot].pendingReadIndex = progress.next
    effects.entryReads.append(
      EntryRead(
        follower: progress.id,
        first: progress.next,
        last: log.base.index,
        byteLimit: settings.messageByteLimit
      )
    )
  }

  /// Completes a read requested in ``Effects/entryReads``.
  ///
  /// Pass `nil` as `result` if the first entry isn't on disk.
  package mutating func didReadEntries(
    _ read: EntryRead,
    result: EntryReadResult?,
    now: Instant,
    into effects: inout Effects
  ) {
    defer { endInput(now: now, into: &effects) }
    guard let slot = leaderState?.slot(of: read.follower),
      let progress = leaderState?.progress[slot],
      progress.pendingReadIndex == read.first
    else { return }
    leaderState?.progress[slot].pendingReadIndex = nil
    // The follower's next index may have changed during the read.
    guard progress.next == read.first else {
      return replicate(to: slot, now: now, into: &effects)
    }
    guard let result, let last = result.entries.last, last.index <= log.lastIndex else {
      return startSnapshot(for: slot, now: now, into: &effects)
    }
    let byteCount = result.entries.reduce(0) { $0 + $1.byteCount }
    sendAppend(to: slot, result.entries, byteCount, after: result.previous, into: &effects)
    // Read the next batch while this one is in flight.
    replicate(to: slot, now: now, into: &effects)
  }

  // MARK: Heartbeats

  mutating func tickLeader(now: Instant, into effects: inout Effects) {
    expireTransfer(now: now, into: &effects)
    guard let deadline = leaderState?.heartbeatDeadline else { return }
    if now >= deadline {
      if now >= deadline.advanced(by: settings.minElectionTimeout) {
        // The process was paused, so the I/O may have completed without being reported yet.
        leaderState?.localWrite?.restart(now)
      }
      guard isQuorumActive(now) else { return becomeFollower(in: term, now: now, into: &effects) }
      // Only reset the deadline here, so that rounds started by reads don't delay the tasks below.
      leaderState?.heartbeatDeadline = now.advanced(by: settings.heartbeatInterval)
      beginRound(now: now, into: &effects)
      tickSnapshots(now: now, into: &effects)
      checkCatchUp(now: now, into: &effects)
      checkLocalDisk(now: now, into: &effects)
      transferToPreferredNodeIfReady(now: now, into: &effects)
    } else if let noticeDeadline = leaderState?.commitNoticeDeadline, now >= noticeDeadline {
      announceCommit(into: &effects)
    }
  }

  /// Starts a new heartbeat round to confirm this node's leadership.
  mutating func beginRound(now: Instant, into effects: inout Effects) {
    guard let last = leaderState?.round else { return }
    leaderState?.round = max(last &+ 1, now.nanoseconds)
    leaderState?.commitNoticeDeadline = nil
    _ = clusterTime(now: now)
    sendHeartbeats(into: &effects) { _ in true }
  }

  /// Sends the commit index to followers that haven't been sent it yet.
  private mutating func announceCommit(into effects: inout Effects) {
    leaderState?.commitNoticeDeadline = nil
    let commit = commitIndex
    sendHeartbeats(into: &effects) { $0.announcedCommit < commit }
  }

  mutating func sendHeartbeats(into effects: inout Effects, where shouldSend: (Progress) -> Bool) {
    guard let round = leaderState?.round, let time = leaderState?.clock.time,
      let slots = leaderState?.progress.indices
    else { return }
    var heartbeat = Heartbeat(commit: commitIndex, round: round, time: time, attachment: attachment)
    for slot in slots {
      guard let follower = leaderState?.progress[slot].id, follower != id,
        leaderState.map({ shouldSend($0.progress[slot]) }) == true
      else { continue }
      heartbeat.lostThrough = leaderState?.progress[slot].lostThrough
      send(.heartbeat(heartbeat), to: follower, into: &effects)
      leaderState?.progress[slot].announcedCommit = commitIndex
    }
  }

  /// The replication status of each member, or an empty array if this node isn't the leader.
  package var memberStatus: [MemberStatus] {
    guard let leaderState else { return [] }
    return leaderState.progress.map { progress in
      MemberStatus(
        id: progress.id,
        match: progress.match,
        next: progress.next,
        byteCountBehind: log.byteCount(after: progress.match),
        byteCountInFlight: progress.byteCountInFlight,
        isReceivingSnapshot: progress.mode == .snapshot
      )
    }
  }
}
