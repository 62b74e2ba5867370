package import RoostBase

// Leadership transfer (thesis §3.10), triggered by a request, a higher-priority voter, or a stalled
// disk on the leader.

/// An error that prevents a leadership transfer from starting.
package enum LeadershipTransferError: Error, Equatable {
  case notLeader(hint: NodeID)
  /// A transfer to the given node is already in progress.
  case transferring(to: NodeID)
  /// The target is unknown, isn't a voter, has priority 0, has diverged, or hasn't responded
  /// recently.
  case noTransferTarget
}

extension Consensus {
  /// Starts transferring leadership to `target`, or to the most suitable voter if `target` is
  /// `nil`.
  ///
  /// Proposals are rejected until the target takes over or an election timeout elapses.
  package mutating func transferLeadership(
    to target: NodeID? = nil,
    now: Instant,
    into effects: inout Effects
  ) throws(LeadershipTransferError) {
    guard let leaderState else { throw .notLeader(hint: leader) }
    if let transfer = leaderState.transfer { throw .transferring(to: transfer.target) }
    guard let transferee = target ?? bestTransferTarget(now), canTransfer(to: transferee, now)
    else {
      throw .noTransferTarget
    }
    defer { endInput(now: now, into: &effects) }
    let deadline = now.advanced(by: settings.electionTimeout.upperBound)
    self.leaderState?.transfer = LeadershipTransfer(target: transferee, deadline: deadline)
    if let slot = leaderState.slot(of: transferee) { replicate(to: slot, now: now, into: &effects) }
    sendTimeoutNowIfReady(now: now, into: &effects)
  }

  /// Whether this node is transferring its leadership.
  package var isTransferring: Bool { leaderState?.transfer != nil }

  private func canTransfer(to transferee: NodeID, _ now: Instant) -> Bool {
    guard transferee != id, let member = membership[transferee], member.priority > 0 else {
      return false
    }
    // Exclude a member whose state has diverged or is still loading. Also exclude a voter that is
    // being demoted or removed, because it would have to transfer leadership again.
    guard let slot = leaderState?.slot(of: transferee),
      let report = leaderState?.progress[slot].report, report.minRepairIndex == nil,
      !report.isLoadingSnapshot
    else { return false }
    return membership.isVoter(transferee) && member.targetRole == .voter && isAlive(transferee, now)
  }

  /// Returns the best eligible voter, ranked by penalty, then match index, then priority.
  func bestTransferTarget(_ now: Instant) -> NodeID? {
    guard let leaderState else { return nil }
    var best: (id: NodeID, rank: (UInt8, LogIndex, UInt8))?
    for progress in leaderState.progress where canTransfer(to: progress.id, now) {
      let priority = membership[progress.id]?.priority ?? 0
      let rank = (UInt8.max - progress.report.leadershipPenalty, progress.match, priority)
      if let best, best.rank >= rank { continue }
      best = (progress.id, rank)
    }
    return best?.id
  }

  /// Returns whether this leader could hand over to a member with a lower penalty.
  package func hasBetterLeader(_ now: Instant) -> Bool {
    guard let leaderState, let best = bestTransferTarget(now), let slot = leaderState.slot(of: best)
    else { return false }
    return leaderState.progress[slot].report.leadershipPenalty < report.leadershipPenalty
  }

  /// Whether this node is the leader and any member, including itself, has a leadership penalty.
  package var isAnyMemberPenalized: Bool {
    guard let progress = leaderState?.progress else { return false }
    return report.leadershipPenalty > 0
      || progress.indices.contains { progress[$0].report.leadershipPenalty > 0 }
  }

  /// Sends `timeoutNow` to the transfer target once it has caught up.
  mutating func sendTimeoutNowIfReady(now: Instant, into effects: inout Effects) {
    guard let transfer = leaderState?.transfer, let slot = leaderState?.slot(of: transfer.target),
      leaderState?.progress[slot].match == log.lastIndex, !transfer.sentTimeoutNow
    else { return }
    leaderState?.transfer?.sentTimeoutNow = true
    send(.timeoutNow, to: transfer.target, into: &effects)
  }

  /// Aborts a transfer that has timed out, and steps down if the local disk is stalled.
  mutating func expireTransfer(now: Instant, into effects: inout Effects) {
    guard let transfer = leaderState?.transfer, now >= transfer.deadline else { return }
    if isDiskStalled(now) { return becomeFollower(in: term, now: now, into: &effects) }
    leaderState?.transfer = nil
    leaderState?.preferred = nil
  }

  /// Transfers leadership if the local disk has stalled and the followers can commit without it.
  ///
  /// Otherwise, the cluster would block once the leader's memory fills with unwritten entries, or
  /// as soon as the quorum needs a follower that is catching up from the leader's disk.
  mutating func checkLocalDisk(now: Instant, into effects: inout Effects) {
    if let write = leaderState?.localWrite, write.overtakenAt == nil {
      if isOvertaken(write, now) {
        leaderState?.localWrite?.overtakenAt = now
      } else if !membership.hasQuorum(where: { $0 != id && isAlive($0, now) }) {
        // The time for which followers are down says nothing about the speed of their disks.
        leaderState?.localWrite?.restart(now)
      }
    }
    guard isDiskStalled(now), leaderState?.transfer == nil else { return }
    do throws(LeadershipTransferError) {
      try transferLeadership(now: now, into: &effects)
    } catch {
      // There is no eligible target. Nodes with priority 0 are slow to campaign, so tolerate a
      // longer stall before stepping down.
      guard isDiskStalled(now, for: settings.electionTimeout.upperBound * 4) else { return }
      becomeFollower(in: term, now: now, into: &effects)
    }
  }

  private func isDiskStalled(_ now: Instant, for minDuration: Duration? = nil) -> Bool {
    let minDuration = minDuration ?? settings.minElectionTimeout
    return leaderState?.localWrite?.isStalled(now, for: minDuration) == true
  }

  /// Returns whether a write is committed, or the followers could commit it if they weren't waiting
  /// for the leader's disk.
  ///
  /// A follower that is waiting for entries or a snapshot from the leader's disk can't catch up
  /// while that disk is stalled, so it counts toward the quorum. A follower that is still busy with
  /// earlier data doesn't count, because a new leader would only restart its transfer. At least one
  /// other voter must have stored the write, which shows that its disk is faster than the leader's.
  private func isOvertaken(_ write: LocalWrite, _ now: Instant) -> Bool {
    guard write.last > commitIndex else { return true }
    let followers = leaderState?.progress.filter {
      $0.id != id && membership.isVoter($0.id) && isAlive($0.id, now)
    }
    guard let followers, followers.contains(where: { $0.match >= write.last }) else { return false }
    return membership.hasQuorum { voter in
      guard let follower = followers.first(where: { $0.id == voter }) else { return false }
      return follower.match >= write.last || follower.match < log.base.index && follower.isDrained
    }
  }

  /// Starts an election immediately at the leader's request, skipping the pre-vote.
  mutating func handleTimeoutNow(from sender: NodeID, now: Instant, into effects: inout Effects) {
    guard followerState?.leader == sender, canCampaign else { return }
    campaign(isTransfer: true, now: now, into: &effects)
  }

  /// Transfers leadership to a higher-priority voter that has been healthy for `priorityDelay`.
  mutating func transferToPreferredNodeIfReady(now: Instant, into effects: inout Effects) {
    guard let leaderState, leaderState.transfer == nil, isEstablished else { return }
    guard let target = preferredNode(now) else {
      self.leaderState?.preferred = nil
      return
    }
    guard let preferred = leaderState.preferred, preferred.id == target else {
      self.leaderState?.preferred = PreferredNode(id: target, since: now)
      return
    }
    let isFallbackLeader = membership[id]?.priority == 0
    let delay = isFallbackLeader ? Duration.zero : settings.priorityDelay
    guard now >= preferred.since.advanced(by: delay) else { return }
    self.leaderState?.preferred = nil
    try? transferLeadership(to: target, now: now, into: &effects)
  }

  private func preferredNode(_ now: Instant) -> NodeID? {
    guard let leaderState else { return nil }
    var best: (id: NodeID, priority: UInt8) = (.zero, membership[id]?.priority ?? 0)
    for progress in leaderState.progress where canTransfer(to: progress.id, now) {
      guard let priority = membership[progress.id]?.priority, priority > best.priority else {
        continue
      }
      // Require a nearly up-to-date target, because writes are blocked while it catches up.
      guard progress.mode == .replicate, progress.match >= commitIndex,
        progress.report.leadershipPenalty == 0
      else { continue }
      best = (progress.id, priority)
    }
    return best.id == .zero ? nil : best.id
  }
}
