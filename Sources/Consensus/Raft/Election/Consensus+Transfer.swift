package import RoostBase

// Thesis §3.10: leadership is handed over: on demand, to a preferred node, or because the leader's disk has
// stalled.

/// Why leadership was not handed over.
package enum LeadershipTransferError: Error, Equatable {
  case notLeader(hint: NodeID)
  /// A transfer to this node is under way.
  case transferring(to: NodeID)
  /// The node is no voter, should not lead, or was not heard of lately; or there is no such node.
  case noTransferTarget
}

extension Consensus {
  /// Hands leadership to a voter: to `target`, or to the one that is best placed.
  ///
  /// Until the other has taken over, or an election timeout has passed, proposals are refused.
  package mutating func transferLeadership(
    to target: NodeID? = nil,
    now: Instant,
    into effects: inout Effects
  ) throws(LeadershipTransferError) {
    guard let leadership else { throw .notLeader(hint: leader) }
    if let transfer = leadership.transfer { throw .transferring(to: transfer.target) }
    guard let transferee = target ?? bestTransferTarget(now), canTransfer(to: transferee, now)
    else {
      throw .noTransferTarget
    }
    defer { endInput(now: now, into: &effects) }
    let deadline = now.advanced(by: settings.electionTimeout.upperBound)
    self.leadership?.transfer = LeadershipTransfer(target: transferee, deadline: deadline)
    if let slot = leadership.slot(of: transferee) { replicate(to: slot, now: now, into: &effects) }
    sendTimeoutNowIfReady(now: now, into: &effects)
  }

  /// Whether this node leads and another is about to take over.
  package var isTransferring: Bool { leadership?.transfer != nil }

  private func canTransfer(to transferee: NodeID, _ now: Instant) -> Bool {
    guard transferee != id, let member = membership[transferee], member.priority > 0 else {
      return false
    }
    // Who leaves with the change under way would have to hand over again.
    guard let slot = leadership?.slot(of: transferee),
      leadership?.progress[slot].report.minRepairIndex == nil
    else { return false }
    return membership.isVoter(transferee) && member.goal == .voter && isAlive(transferee, now)
  }

  /// The voter that could lead best: one with room on its disk, then one that has most of the log, then the most preferred one.
  func bestTransferTarget(_ now: Instant) -> NodeID? {
    guard let leadership else { return nil }
    var best: (id: NodeID, room: UInt8, match: LogIndex, priority: UInt8)?
    for progress in leadership.progress where canTransfer(to: progress.id, now) {
      let priority = membership[progress.id]?.priority ?? 0
      let room: UInt8 = progress.report.hasDiskSpace ? 1 : 0
      if let best, (best.room, best.match, best.priority) >= (room, progress.match, priority) {
        continue
      }
      best = (progress.id, room, progress.match, priority)
    }
    return best?.id
  }

  /// The voter that could take over from a leader without room on its disk, if that would help.
  package func transferTargetWithDiskSpace(_ now: Instant) -> NodeID? {
    guard let leadership, let best = bestTransferTarget(now), let slot = leadership.slot(of: best)
    else {
      return nil
    }
    return leadership.progress[slot].report.hasDiskSpace ? best : nil
  }

  /// Lets the transferee campaign as soon as it has all of the log.
  mutating func sendTimeoutNowIfReady(now: Instant, into effects: inout Effects) {
    guard let leadership, let transfer = leadership.transfer,
      let slot = leadership.slot(of: transfer.target)
    else { return }
    guard leadership.progress[slot].match == log.lastIndex else { return }
    guard !transfer.sentTimeoutNow else { return }
    self.leadership?.transfer?.sentTimeoutNow = true
    self.leadership?.hasForfeitedLease = true
    send(.timeoutNow, to: transfer.target, into: &effects)
  }

  /// The transferee did not take over in time: goes on to lead, if its disk lets it.
  mutating func expireTransfer(now: Instant, into effects: inout Effects) {
    guard let transfer = leadership?.transfer, now >= transfer.deadline else { return }
    if isDiskStalled(now) { return becomeFollower(in: term, now: now, into: &effects) }
    leadership?.transfer = nil
    leadership?.preferred = nil
  }

  /// Hands leadership over if this node's disk has stalled while the others commit without it.
  ///
  /// They would have to wait for it once the leader's memory is full of entries for its disk.
  mutating func checkLocalDisk(now: Instant, into effects: inout Effects) {
    guard let write = leadership?.localWrite else { return }
    if write.committedAt == nil, write.last <= commitIndex {
      leadership?.localWrite?.committedAt = now
    }
    guard isDiskStalled(now), leadership?.transfer == nil else { return }
    do throws(LeadershipTransferError) {
      try transferLeadership(now: now, into: &effects)
    } catch {
      // Only nodes that should not lead are left. They wait long before they campaign, so a disk that is
      // merely slow is the lesser evil.
      guard isDiskStalled(now, for: settings.electionTimeout.upperBound * 4) else { return }
      becomeFollower(in: term, now: now, into: &effects)
    }
  }

  private func isDiskStalled(_ now: Instant, for shortest: Duration? = nil) -> Bool {
    leadership?.localWrite?.isStalled(now, for: shortest ?? settings.minElectionTimeout) ?? false
  }

  /// The leader asks this node to take over: it campaigns at once, without asking whether it may.
  mutating func handleTimeoutNow(from sender: NodeID, now: Instant, into effects: inout Effects) {
    guard following?.leader == sender, canCampaign else { return }
    campaign(isTransfer: true, now: now, into: &effects)
  }

  /// Hands over to a more preferred voter that has been healthy for a while.
  mutating func considerPreferred(now: Instant, into effects: inout Effects) {
    guard let leadership, leadership.transfer == nil, isEstablished else { return }
    guard let better = preferredNode(now) else {
      self.leadership?.preferred = nil
      return
    }
    guard let known = leadership.preferred, known.id == better else {
      self.leadership?.preferred = PreferredNode(id: better, since: now)
      return
    }
    let isStopgap = membership[id]?.priority == 0
    let delay = isStopgap ? Duration.zero : settings.priorityDelay
    guard now >= known.since.advanced(by: delay) else { return }
    self.leadership?.preferred = nil
    try? transferLeadership(to: better, now: now, into: &effects)
  }

  private func preferredNode(_ now: Instant) -> NodeID? {
    guard let leadership else { return nil }
    var best: (id: NodeID, priority: UInt8) = (.zero, membership[id]?.priority ?? 0)
    for progress in leadership.progress where canTransfer(to: progress.id, now) {
      guard let priority = membership[progress.id]?.priority, priority > best.priority else {
        continue
      }
      // Only who is nearly up to date: the hand-over waits for the rest, and clients with it.
      guard progress.mode == .replicate, progress.match >= commitIndex, progress.report.hasDiskSpace
      else { continue }
      best = (progress.id, priority)
    }
    return best.id == .zero ? nil : best.id
  }
}
