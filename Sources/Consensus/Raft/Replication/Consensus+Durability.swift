package import RoostBase

// Staging writes and sending the messages that depend on their durability (thesis §3.8, §10.2.1).

extension Consensus {
  /// Records that all writes up to and including `ticket` are durable.
  package mutating func didPersist(
    through ticket: WriteTicket,
    now: Instant,
    into effects: inout Effects
  ) {
    defer { endInput(now: now, into: &effects) }
    let wasHardStateDurable = durability.isHardStateDurable
    durability.complete(through: ticket)
    if !wasHardStateDurable, durability.isHardStateDurable {
      didPersistVote(now: now, into: &effects)
    }
    if isLeader {
      didPersistOwnEntries(now: now, into: &effects)
    } else {
      acknowledge(into: &effects)
    }
  }

  /// Sends an acknowledgment to the leader if more entries have become durable since the last one.
  mutating func acknowledge(into effects: inout Effects) {
    guard let followerState, durableMatchIndex > followerState.acknowledgedIndex else { return }
    sendAck(into: &effects)
  }

  mutating func sendAck(into effects: inout Effects) {
    guard let followerState else { return }
    let ack = AppendAck(
      match: durableMatchIndex,
      received: followerState.verifiedIndex,
      round: followerState.round,
      report: report
    )
    self.followerState?.acknowledgedIndex = ack.match
    send(.accepted(ack), to: followerState.leader, into: &effects)
  }

  /// Updates this node's report, notifying the leader immediately if its ability to accept entries
  /// or to lead changed.
  package mutating func updateReport(_ report: PeerReport, into effects: inout Effects) {
    guard report != self.report else { return }
    let isUrgent =
      report.leadershipPenalty != self.report.leadershipPenalty
      || report.isBacklogged != self.report.isBacklogged
    self.report = report
    if isUrgent { sendAck(into: &effects) }
  }

  /// A value that the leader's driver sets and that heartbeats distribute, or 0 without a leader.
  package var attachment: UInt64 {
    get { leaderState?.attachment ?? followerState?.attachment ?? 0 }
    set { leaderState?.attachment = newValue }
  }

  /// The last index that is both durable and known to match the current leader's log.
  private var durableMatchIndex: LogIndex {
    guard let verified = followerState?.verifiedIndex else { return .zero }
    return min(durability.durableIndex, verified)
  }

  // MARK: Staging

  mutating func stageHardState(into effects: inout Effects) {
    beginWriteIfNeeded(in: &effects)
    effects.write.hardState = hardState
    durability.didStageHardState()
  }

  /// Appends `entry` to the in-memory log and the pending write.
  mutating func stage(_ entry: LogEntry, into effects: inout Effects) {
    log.append(entry)
    beginWriteIfNeeded(in: &effects)
    effects.write.entries.append(entry)
    durability.didStage(through: entry.index)
    if let membership = entry.membership {
      memberships.append(IndexedMembership(index: entry.index, membership: membership))
      didChangeMembership(into: &effects)
    }
  }

  /// Removes the entries at and after `index` from memory and adds the truncation to the pending
  /// write.
  mutating func stageTruncation(from index: LogIndex, into effects: inout Effects) {
    guard requireUnlessBugInjected(index > commitIndex, "cannot truncate committed entries") else {
      return
    }
    log.truncate(from: index)
    beginWriteIfNeeded(in: &effects)
    durability.didTruncate(from: index)
    effects.write.entries.removeAll { $0.index >= index }
    effects.write.truncateFrom = min(effects.write.truncateFrom ?? index, index)
    while memberships.count > 1, let last = memberships.last, last.index >= index {
      memberships.removeLast()
      didChangeMembership(into: &effects)
    }
  }

  /// Resets the log to start after `snapshot` and adds the reset to the pending write.
  mutating func stageRestart(after snapshot: SnapshotDescriptor, into effects: inout Effects) {
    let metadata = snapshot.metadata
    log = Log(base: metadata.position, time: metadata.time)
    memberships = [IndexedMembership(index: metadata.index, membership: metadata.membership)]
    beginWriteIfNeeded(in: &effects)
    effects.write.restart = snapshot
    effects.write.truncateFrom = nil
    effects.write.entries.removeAll(keepingCapacity: true)
    durability.didRestart(after: metadata.index)
    didChangeMembership(into: &effects)
  }

  private mutating func beginWriteIfNeeded(in effects: inout Effects) {
    if effects.write.isEmpty { effects.write.ticket = durability.beginWrite() }
    precondition(
      effects.write.ticket == durability.newestTicket,
      "effects contain a stale write from an earlier turn"
    )
  }
}
