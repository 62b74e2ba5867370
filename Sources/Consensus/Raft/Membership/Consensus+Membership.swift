package import RoostBase

// Membership changes (thesis §4.2 and §4.3). The caller supplies the complete target membership,
// and the leader moves through `catchingUp`, `joint`, and `settled`, with one log entry per phase.

/// A membership and the index of the log entry that introduced it.
struct IndexedMembership: Hashable, Sendable {
  let index: LogIndex
  let membership: Membership

  /// Returns the snapshot's membership followed by the memberships in later entries.
  static func all(in initialState: InitialState) -> [IndexedMembership] {
    var memberships = [
      IndexedMembership(
        index: initialState.metadata.index,
        membership: initialState.metadata.membership
      )
    ]
    for entry in initialState.entries where entry.index > initialState.metadata.index {
      guard let membership = entry.membership else { continue }
      memberships.append(IndexedMembership(index: entry.index, membership: membership))
    }
    return memberships
  }
}

/// An error that prevents a membership change from starting.
///
/// The log is unchanged.
package enum MembershipChangeError: Error, Equatable {
  case notLeader(hint: NodeID)
  case transferring(to: NodeID)
  /// The leader is too new to decide, so the caller should retry shortly.
  ///
  /// It hasn't committed an entry in its term, or hasn't had time to hear from every member.
  case notEstablished
  /// The current membership is uncommitted or joint.
  ///
  /// A change can only be replaced during its catch-up phase.
  case changeInProgress
  /// The current membership version differs from the expected one.
  case versionMismatch(current: UInt64)
  /// Too few of the future voters are reachable to form a quorum.
  case wouldLoseQuorum
  /// The ID belongs to a member with a different incarnation.
  ///
  /// Replace that member, or use a new ID.
  case idInUse(NodeID)
  /// The requested membership is invalid for the given reason.
  case invalidMembership(String)
  /// The requested membership equals the current one.
  case nothingToChange
}

extension Consensus {
  /// The latest membership in the log, which is in effect even if uncommitted (thesis §4.1).
  package var membership: Membership { memberships[memberships.count - 1].membership }

  package var isMembershipCommitted: Bool {
    memberships[memberships.count - 1].index <= commitIndex
  }

  package var isMember: Bool { membership.contains(id, incarnation) }

  /// The result of ``report(of:)`` for each member, including this node.
  package var reports: [(member: Member, report: PeerReport?)] {
    membership.members.map { ($0, report(of: $0.id)) }
  }

  /// Returns a member's latest report, or `nil` if it hasn't sent one to this leader.
  package func report(of member: NodeID) -> PeerReport? {
    guard member != id else { return report }
    guard let slot = leaderState?.slot(of: member), let report = leaderState?.progress[slot].report
    else { return nil }
    return report.featureLevel > 0 ? report : nil
  }

  /// Starts changing the membership to `members`, removing any node that isn't listed.
  ///
  /// The change proceeds automatically, even across leader changes. Future voters first catch up on
  /// the log. Another change can replace this one until the joint phase begins.
  ///
  /// - Parameters:
  ///   - members: The desired members, each with a target role of voter or learner.
  ///   - version: The expected version of the current membership.
  ///   - now: The current time.
  ///   - effects: The effects to append to.
  /// - Returns: The position of the change's first log entry.
  /// - Throws: ``MembershipChangeError`` if the change can't be started.
  @discardableResult
  package mutating func changeMembership(
    to members: [Member],
    ifVersion version: UInt64,
    now: Instant,
    into effects: inout Effects
  ) throws(MembershipChangeError) -> LogPosition {
    try checkCanChangeMembership()
    guard membership.version == version else { throw .versionMismatch(current: membership.version) }
    let next = try planChange(members)
    // Require a reachable quorum of future voters only if the change starts to promote a learner,
    // or to demote or remove a voter. Otherwise, if several new members were unreachable, the
    // remaining ones would cause the change that cancels one of them to be rejected. Skipping the
    // check is safe, because `advanceMembership` checks the future voters before the joint phase.
    let promotesOrDemotes = membership.members.contains { member in
      member.isCurrentVoter == (member.targetRole == .voter)
        && member.isCurrentVoter != (next[member.id]?.targetRole == .voter)
    }
    if promotesOrDemotes,
      !next.hasFutureQuorum(where: { isAlive($0, now) || membership[$0] == nil })
    {
      throw missingQuorumError(now)
    }
    defer { endInput(now: now, into: &effects) }
    return propose(next, now: now, into: &effects)
  }

  /// Throws unless this node is a leader that may append a new membership.
  func checkCanChangeMembership() throws(MembershipChangeError) {
    guard let leaderState else { throw .notLeader(hint: leader) }
    if let transfer = leaderState.transfer { throw .transferring(to: transfer.target) }
    // The leader must first commit an entry in its own term (thesis §4.1 and its 2015 erratum).
    guard isEstablished else { throw .notEstablished }
    guard isMembershipCommitted, membership.phase != .joint else {
      throw .changeInProgress
    }
  }

  /// Returns the error for a change that needs voters from which this leader hasn't heard lately.
  func missingQuorumError(_ now: Instant) -> MembershipChangeError {
    awaitsFirstContact(now) ? .notEstablished : .wouldLoseQuorum
  }

  /// Validates `members` and returns the membership for the first phase of the change.
  private func planChange(_ members: [Member]) throws(MembershipChangeError) -> Membership {
    guard members.count <= Membership.memberLimit else {
      throw .invalidMembership("too many members (limit \(Membership.memberLimit))")
    }
    var newMembers: [Member] = []
    for requested in members.sorted(by: { $0.id < $1.id }) {
      guard requested.targetRole != .removed else {
        throw .invalidMembership("omit member \(requested.id) from the list to remove it")
      }
      guard requested.id != newMembers.last?.id else {
        throw .invalidMembership("duplicate member ID \(requested.id)")
      }
      var member = requested
      if let existing = membership[requested.id] {
        guard existing.incarnation == requested.incarnation else { throw .idInUse(requested.id) }
        member.isCurrentVoter = existing.isCurrentVoter
      }
      newMembers.append(member)
    }
    for existing in membership.members where !members.contains(where: { $0.id == existing.id }) {
      guard existing.isCurrentVoter else { continue }
      var member = existing
      member.targetRole = .removed
      newMembers.append(member)
    }
    newMembers.sort { $0.id < $1.id }
    guard newMembers.contains(where: { $0.targetRole == .voter && $0.priority > 0 }) else {
      throw .invalidMembership("at least one voter must have a priority greater than 0")
    }
    guard newMembers != membership.members else { throw .nothingToChange }
    let next = Membership(
      version: membership.version &+ 1,
      phase: Membership.initialPhase(for: newMembers),
      members: newMembers
    )
    guard newMembers.count <= Membership.memberLimit else {
      throw .invalidMembership("too many members (limit \(Membership.memberLimit))")
    }
    if let problem = next.validationError { throw .invalidMembership(problem) }
    return next
  }

  /// Returns whether `member` is this node or has responded within the maximum election timeout.
  package func isAlive(_ member: NodeID, _ now: Instant) -> Bool {
    if member == id { return true }
    guard let leaderState, let slot = leaderState.slot(of: member),
      let lastContact = leaderState.progress[slot].lastContact
    else { return false }
    return now < lastContact.advanced(by: settings.electionTimeout.upperBound)
  }

  /// Returns whether this leader hasn't had time to hear from `member` (default: any member).
  ///
  /// Such a member isn't alive according to ``isAlive(_:_:)``, but it may well be healthy.
  package func awaitsFirstContact(with member: NodeID? = nil, _ now: Instant) -> Bool {
    guard let leaderState,
      now < leaderState.quorumCheckStart.advanced(by: settings.electionTimeout.upperBound)
    else { return false }
    return leaderState.progress.contains {
      $0.lastContact == nil && $0.id != id && (member == nil || $0.id == member)
    }
  }

  @discardableResult
  mutating func propose(
    _ next: Membership,
    now: Instant,
    into effects: inout Effects
  ) -> LogPosition {
    precondition(
      isEstablished && isMembershipCommitted,
      "a new membership requires that the previous one and an entry of this term are committed"
    )
    var next = next
    next.succeed(membership)
    return appendAsLeader(.membership, next.encoded(), now: now, into: &effects)
  }

  // MARK: Phase transitions

  /// Starts the next phase of a membership change once the current phase is committed.
  mutating func advanceMembership(now: Instant, into effects: inout Effects) {
    guard isLeader, isEstablished, isMembershipCommitted else { return }
    switch membership.phase {
    case .settled:
      if !membership.isVoter(id) { stepDownAfterRemoval(now: now, into: &effects) }
    case .catchingUp:
      let pendingVoters = membership.members.filter {
        $0.targetRole == .voter && !$0.isCurrentVoter
      }
      guard pendingVoters.allSatisfy({ isCaughtUp($0.id, now) }) else {
        return promoteWaitingMember(now: now, into: &effects)
      }
      // Joint consensus can't be rolled back and can't finish without a majority of the future
      // voters. Check them again, because one may have failed since the change started.
      guard membership.hasFutureQuorum(where: { hasPersistedMembership($0) && isAlive($0, now) })
      else { return }
      propose(membership.advanced(to: .joint), now: now, into: &effects)
    case .joint:
      propose(membership.settled(), now: now, into: &effects)
    }
  }

  /// Promotes a future voter that has waited five election timeouts for the others to catch up.
  ///
  /// Adding a single voter needs no joint phase (thesis §4.1), so the rest of the change stays in
  /// `catchingUp`, where it can still finish or be canceled.
  private mutating func promoteWaitingMember(now: Instant, into effects: inout Effects) {
    let waiting = leaderState?.progress.first { progress in
      guard let catchUp = progress.catchUp, isCaughtUp(progress.id, now) else { return false }
      return now >= catchUp.startedAt.advanced(by: settings.minElectionTimeout * 5)
    }
    guard let index = membership.members.firstIndex(where: { $0.id == waiting?.id }) else { return }
    var next = membership.advanced(to: .catchingUp)
    next.members[index].isCurrentVoter = true
    guard next.hasQuorum(where: { hasPersistedMembership($0) && isAlive($0, now) }) else { return }
    propose(next, now: now, into: &effects)
  }

  private func isCaughtUp(_ member: NodeID, _ now: Instant) -> Bool {
    if member == id { return true }
    guard let leaderState, let slot = leaderState.slot(of: member) else { return false }
    let progress = leaderState.progress[slot]
    // Don't promote a member that doesn't support the log's feature level.
    let level = FeatureLevel(rawValue: progress.report.featureLevel)
    guard level.covers(FeatureLevel(rawValue: minFeatureLevel)) else { return false }
    // A member that has the log but can't load or apply it would weaken the quorum.
    guard !progress.report.isLoadingSnapshot, progress.report.minRepairIndex == nil else {
      return false
    }
    return progress.catchUp?.isDone == true && isAlive(member, now)
  }

  /// Returns whether `member` has persisted the current membership entry.
  private func hasPersistedMembership(_ member: NodeID) -> Bool {
    guard let leaderState, let slot = leaderState.slot(of: member) else { return false }
    return leaderState.progress[slot].match >= memberships[memberships.count - 1].index
  }

  /// Transfers leadership and steps down once this node's removal from the voters is committed
  /// (thesis §4.2.2).
  private mutating func stepDownAfterRemoval(now: Instant, into effects: inout Effects) {
    if let transferee = bestTransferTarget(now) {
      send(.timeoutNow, to: transferee, into: &effects)
    }
    becomeFollower(in: term, now: now, into: &effects)
  }

  /// Advances any leadership transfer or membership change that was waiting for this member's
  /// reply.
  mutating func didProgress(_ slot: Int, now: Instant, into effects: inout Effects) {
    sendTimeoutNowIfReady(now: now, into: &effects)
    guard isLeader, membership.phase == .catchingUp else { return }
    finishCatchUpRound(slot, now: now)
    advanceMembership(now: now, into: &effects)
  }

  /// Ends a future voter's catch-up round if it has reached the target index (thesis §4.2.1).
  ///
  /// The member is caught up if the round took no longer than the minimum election timeout.
  private mutating func finishCatchUpRound(_ slot: Int, now: Instant) {
    guard let progress = leaderState?.progress[slot], var catchUp = progress.catchUp else { return }
    guard !catchUp.isDone, progress.match >= catchUp.target else { return }
    let elapsed = now.nanoseconds(since: catchUp.startedAt)
    catchUp.isDone = elapsed <= settings.minElectionTimeout.wholeNanoseconds
    catchUp.target = log.lastIndex
    catchUp.startedAt = now
    leaderState?.progress[slot].catchUp = catchUp
  }

  /// Restarts catch-up for future voters that have stopped responding.
  ///
  /// Called on every heartbeat.
  mutating func checkCatchUp(now: Instant, into effects: inout Effects) {
    guard let leaderState, membership.phase == .catchingUp else { return }
    for slot in leaderState.progress.indices {
      guard let catchUp = leaderState.progress[slot].catchUp, catchUp.isDone else { continue }
      if !isAlive(leaderState.progress[slot].id, now) {
        self.leaderState?.progress[slot].catchUp = CatchUp(target: log.lastIndex, startedAt: now)
      }
    }
    advanceMembership(now: now, into: &effects)
  }

  /// Rebuilds the leader's progress list to match the current membership.
  ///
  /// Removed members stay in the list until the membership commits, so that they learn of their
  /// removal and stop campaigning.
  mutating func rebuildProgress(now: Instant) {
    guard let leaderState else { return }
    var progress: [Progress] = []
    for member in membership.members {
      var peer = Progress(member, next: log.lastIndex.next)
      if let slot = leaderState.slot(of: member.id),
        leaderState.progress[slot].incarnation == member.incarnation
      {
        peer = leaderState.progress[slot]
      }
      peer.isCurrentVoter = member.isCurrentVoter
      peer.isIncomingVoter = membership.isIncomingVoter(member)
      if member.id == id {
        peer.confirmedRound = .max
        peer.didMatch(durability.durableIndex)
      } else if member.targetRole == .voter, !member.isCurrentVoter, membership.phase == .catchingUp
      {
        if peer.catchUp == nil { peer.catchUp = CatchUp(target: log.lastIndex, startedAt: now) }
      } else {
        peer.catchUp = nil
      }
      progress.append(peer)
    }
    if !isMembershipCommitted {
      for var peer in leaderState.progress where !progress.contains(where: { $0.id == peer.id }) {
        peer.isCurrentVoter = false
        peer.isIncomingVoter = false
        progress.append(peer)
      }
      progress.sort { $0.id < $1.id }
    }
    self.leaderState?.progress = progress
    // Restart the quorum check, because new voters may not have acknowledged a heartbeat yet.
    self.leaderState?.quorumCheckStart = now
  }

  func hasQuorum(where predicate: (NodeID) -> Bool) -> Bool {
    assertInvariant(
      memberships[memberships.count - 1].index <= log.lastIndex,
      "a membership must not outlast its log entry"
    )
    return membership.hasQuorum(where: predicate)
  }

  /// Handles a change of membership caused by an append, truncation, or snapshot.
  mutating func didChangeMembership(into effects: inout Effects) {
    effects.membershipChanged = true
    if candidateState != nil, !canCampaign {
      candidateState = nil
      effects.leaderChanged = true
    }
  }

  /// The latest committed membership and all later ones, any of which may determine the next
  /// quorum.
  var possibleMemberships: ArraySlice<IndexedMembership> {
    let newest = memberships.lastIndex { $0.index <= commitIndex } ?? 0
    return memberships[newest...]
  }

  /// Discards memberships that apply only to compacted entries.
  mutating func compactMemberships() {
    let base = min(log.base.index, commitIndex)
    if let newest = memberships.lastIndex(where: { $0.index <= base }), newest > 0 {
      memberships.removeFirst(newest)
    }
  }

  /// Notifies removed members that the membership has committed, then stops tracking them.
  mutating func didCommitMembership(now: Instant, into effects: inout Effects) {
    sendHeartbeats(into: &effects) { !$0.isCurrentVoter && !$0.isIncomingVoter }
    rebuildProgress(now: now)
  }
}

extension Membership {
  /// Returns the initial phase of a change to `members`.
  ///
  /// Any change to the voters starts in `catchingUp`, even if it adds no voter. That phase lets the
  /// leader confirm that the future voters are reachable.
  static func initialPhase(for members: [Member]) -> MembershipPhase {
    members.contains { $0.isCurrentVoter != ($0.targetRole == .voter) } ? .catchingUp : .settled
  }

  /// Returns whether a majority of the future voters satisfies `predicate`.
  func hasFutureQuorum(where predicate: (NodeID) -> Bool) -> Bool {
    var tally = VoteTally()
    for member in members where member.targetRole == .voter { tally.record(predicate(member.id)) }
    return tally.isMajority
  }

  func advanced(to phase: MembershipPhase) -> Membership {
    Membership(version: version &+ 1, phase: phase, members: members)
  }

  /// Returns the final membership that follows this joint membership.
  func settled() -> Membership {
    var next = advanced(to: .settled)
    next.members.removeAll { $0.targetRole == .removed }
    for index in next.members.indices {
      next.members[index].isCurrentVoter = next.members[index].targetRole == .voter
    }
    return next
  }
}
