import RoostBase

// The receiver side of AppendEntries (Raft Figure 2).

extension Consensus {
  /// Accepts `sender` as the leader and resets the election timer, or returns `false` if the term
  /// has a different leader.
  mutating func follow(_ sender: NodeID, now: Instant, into effects: inout Effects) -> Bool {
    // Raft allows only one leader per term, so ignore any other node that claims to be one.
    guard !isLeader, followerState.map({ $0.leader == sender }) ?? true else { return false }
    if followerState == nil {
      candidateState = nil
      // By Leader Completeness (Raft §5.4), the leader has every entry that is committed locally.
      followerState = FollowerState(leader: sender, lastContact: now, verifiedIndex: commitIndex)
      effects.leaderChanged = true
    }
    followerState?.lastContact = now
    followerState?.isMidMessage = false
    resetElectionTimer(now)
    return true
  }

  mutating func handleAppend(
    _ request: AppendRequest,
    from sender: NodeID,
    now: Instant,
    into effects: inout Effects
  ) {
    guard follow(sender, now: now, into: &effects) else { return }
    if let conflict = conflictWithCommittedEntries(in: request) {
      effects.conflict = conflict
      return
    }
    guard logMatches(at: request.previous) else { return reject(request, into: &effects) }

    let result = merge(request.entries, into: &effects)
    guard result != .invalid else { return }
    followerState?.verify(through: request.last.index)
    let verified = followerState?.verifiedIndex ?? .zero
    commit(through: request.commit, verified: verified, into: &effects)

    // New entries are acknowledged later, once per fsync.
    if result == .unchanged { sendAck(into: &effects) }
  }

  /// Returns a position in the request at which this node has committed an entry of another term.
  ///
  /// By Log Matching (Raft §5.3), it is enough to compare the last such index.
  private func conflictWithCommittedEntries(in request: AppendRequest) -> LogPosition? {
    guard request.previous.index <= commitIndex else { return nil }
    let count = min(
      request.entries.count,
      Int(clamping: commitIndex.rawValue - request.previous.index.rawValue)
    )
    let position = count == 0 ? request.previous : request.entries[count - 1].position
    return contradictsCommittedEntry(position) ? position : nil
  }

  func contradictsCommittedEntry(_ position: LogPosition) -> Bool {
    guard position.index <= commitIndex, let term = log.term(at: position.index) else {
      return false
    }
    return term != position.term
  }

  private enum MergeResult {
    case unchanged, appended, invalid
  }

  /// Returns whether the log matches the leader's at `previous`.
  ///
  /// Entries that were already verified match even if they have since been compacted.
  private func logMatches(at previous: LogPosition) -> Bool {
    if let followerState, previous.index <= followerState.verifiedIndex { return true }
    return log.contains(previous)
  }

  /// Appends the entries that aren't already in the log.
  ///
  /// Only a term conflict truncates the log, because a delayed or duplicate message must not remove
  /// later entries (Raft §5.3).
  private mutating func merge(_ entries: [LogEntry], into effects: inout Effects) -> MergeResult {
    var outcome = MergeResult.unchanged
    let maxTime = MessageBounds.maxTime(after: log.lastTime)
    for entry in entries where entry.index > (followerState?.verifiedIndex ?? .zero) {
      guard entry.time <= maxTime else { return .invalid }
      if let term = log.term(at: entry.index) {
        if term == entry.term { continue }
        // A valid leader never conflicts with a committed entry, so ignore the message.
        guard entry.index > commitIndex else { return .invalid }
        stageTruncation(from: entry.index, into: &effects)
      }
      guard entry.index == log.lastIndex.next, entry.term >= log.lastTerm,
        entry.time >= log.lastTime
      else { return .invalid }
      stage(entry, into: &effects)
      outcome = .appended
    }
    return outcome
  }

  /// Rejects an append, with a hint that lets the leader backtrack a whole term at a time.
  private func reject(_ request: AppendRequest, into effects: inout Effects) {
    guard let followerState else { return }
    let hint = log.lastPosition(atOrBefore: request.previous.index, maxTerm: request.previous.term)
    let rejection = AppendRejection(previous: request.previous.index, hint: hint)
    send(.rejected(rejection), to: followerState.leader, into: &effects)
  }

  mutating func handleHeartbeat(
    _ heartbeat: Heartbeat,
    from sender: NodeID,
    now: Instant,
    into effects: inout Effects
  ) {
    guard follow(sender, now: now, into: &effects), let followerState else { return }
    self.followerState?.round = max(followerState.round, heartbeat.round)
    self.followerState?.attachment = heartbeat.attachment
    if let position = heartbeat.lostThrough {
      handleLostEntries(through: position, from: sender, into: &effects)
    }
    // If the heartbeat's time is implausibly high, use the time of the last entry instead. That is
    // safe, because resuming from an earlier cluster time can only delay expirations.
    let time = heartbeat.time.rawValue <= MessageBounds.threshold ? heartbeat.time : log.lastTime
    lastLeaderTime = lastLeaderTimeTerm == term ? max(lastLeaderTime, time) : time
    lastLeaderTimeTerm = term
    commit(through: heartbeat.commit, verified: followerState.verifiedIndex, into: &effects)
    sendAck(into: &effects)
  }

  /// Advances to the leader's commit index, but not past the last verified entry (Raft Figure 2).
  private mutating func commit(
    through leaderCommit: LogIndex,
    verified: LogIndex,
    into effects: inout Effects
  ) {
    commit(through: min(leaderCommit, verified), into: &effects)
  }

  /// Advances the commit index to `index`, clamped to the end of the log.
  mutating func commit(through index: LogIndex, into effects: inout Effects) {
    let index = min(index, log.lastIndex)
    guard index > commitIndex else { return }
    let wasMembershipCommitted = isMembershipCommitted
    commitIndex = index
    effects.commitIndex = index
    if !wasMembershipCommitted, isMembershipCommitted { effects.membershipChanged = true }
  }
}
