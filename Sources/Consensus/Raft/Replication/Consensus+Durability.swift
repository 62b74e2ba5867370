package import RoostBase

// What is to be written, and what may be said once it is on the disk (thesis §3.8, §10.2.1).

extension Consensus {
  /// Takes note that the write with this ticket, and all before it, are on the disk for good.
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

  /// Tells the leader what is on the disk, if it is more than it was told before.
  mutating func acknowledge(into effects: inout Effects) {
    guard let following, acknowledgeable > following.acknowledged else { return }
    sendAcceptance(into: &effects)
  }

  mutating func sendAcceptance(into effects: inout Effects) {
    guard let following else { return }
    let acceptance = Acceptance(
      match: acknowledgeable,
      received: following.verified,
      round: following.round,
      report: report
    )
    self.following?.acknowledged = acceptance.match
    send(.accepted(acceptance), to: following.leader, into: &effects)
  }

  /// Takes note of what this node is like; its leader hears at once whether it may send entries.
  package mutating func updateReport(_ report: PeerReport, into effects: inout Effects) {
    guard report != self.report else { return }
    let isUrgent =
      report.hasDiskSpace != self.report.hasDiskSpace || report.isBehind != self.report.isBehind
    self.report = report
    if isUrgent { sendAcceptance(into: &effects) }
  }

  /// On the disk, and compared with this term's leader: only both together make a promise.
  private var acknowledgeable: LogIndex {
    guard let verified = following?.verified else { return .zero }
    return min(durability.durableIndex, verified)
  }

  // MARK: Staging

  mutating func stageHardState(into effects: inout Effects) {
    openWrite(in: &effects)
    effects.write.hardState = hardState
    durability.didStageHardState()
  }

  /// Appends to the log in memory and to the write.
  mutating func stage(_ entry: LogEntry, into effects: inout Effects) {
    log.append(entry)
    openWrite(in: &effects)
    effects.write.entries.append(entry)
    durability.didStage(through: entry.index)
    if let membership = entry.membership {
      memberships.append(IndexedMembership(index: entry.index, membership: membership))
      didChangeMembership(into: &effects)
    }
  }

  /// Cuts the tail off, in memory and in the write.
  mutating func stageTruncation(from index: LogIndex, into effects: inout Effects) {
    guard requireUnlessBugInjected(index > commitIndex, "what is committed is never cut off") else {
      return
    }
    log.truncate(from: index)
    openWrite(in: &effects)
    durability.didTruncate(from: index)
    effects.write.entries.removeAll { $0.index >= index }
    effects.write.truncateFrom = min(effects.write.truncateFrom ?? index, index)
    while memberships.count > 1, let last = memberships.last, last.index >= index {
      memberships.removeLast()
      didChangeMembership(into: &effects)
    }
  }

  /// Starts the log anew behind a snapshot, in memory and in the write.
  mutating func stageRestart(after snapshot: SnapshotDescriptor, into effects: inout Effects) {
    let mark = snapshot.mark
    log = Log(base: mark.position, time: mark.time)
    memberships = [IndexedMembership(index: mark.index, membership: mark.membership)]
    openWrite(in: &effects)
    effects.write.restart = snapshot
    effects.write.truncateFrom = nil
    effects.write.entries.removeAll(keepingCapacity: true)
    durability.didRestart(after: mark.index)
    didChangeMembership(into: &effects)
  }

  private mutating func openWrite(in effects: inout Effects) {
    if effects.write.isEmpty { effects.write.ticket = durability.open() }
    precondition(
      effects.write.ticket == durability.newestTicket,
      "effects of an earlier turn were kept"
    )
  }
}
