package import RoostBase

// Leader election (Raft §5.2 and §5.4.1), pre-vote (thesis §9.6), and leader stickiness (thesis
// §4.2.3).

extension Consensus {
  mutating func handleElectionTimeout(now: Instant, into effects: inout Effects) {
    resetElectionTimer(now)
    startPreVote(now: now, into: &effects)
  }

  /// Clears the current leader and starts a pre-vote if this node can campaign.
  mutating func startPreVote(now: Instant, into effects: inout Effects) {
    clearLeader(into: &effects)
    // Don't campaign with writes in flight, because a node with a stalled disk can't lead. Also, if
    // an fsync takes longer than the election timeout, the node would keep starting new terms
    // without ever persisting its vote in time.
    guard canCampaign, durability.isIdle else { return }

    candidateState = CandidateState(.preVote, round: now.nanoseconds)
    effects.leaderChanged = true
    let request = PreVoteRequest(proposedTerm: term.next, last: log.last, round: now.nanoseconds)
    broadcastToVoters(.preVoteRequest(request), into: &effects)
    countPreVote(in: now.nanoseconds, from: id, now: now, into: &effects)
  }

  /// Whether the log contains every entry that this node may have acknowledged.
  package var isLogComplete: Bool { log.last.isAtLeastAsUpToDate(as: lastPositionBeforeCorruption) }

  /// Whether this node is eligible to become leader.
  ///
  /// Its log must be complete and its state must not have diverged. It must also be a voter, a
  /// departing voter whose removal isn't known to be committed (thesis §4.2.2), or a future voter.
  ///
  /// Departing and future voters are eligible because, when nodes disagree on the membership, they
  /// may hold entries that no other node has. They would then reject every other candidate. A
  /// candidate counts its own vote only if the candidate is a voter.
  ///
  /// A replaced incarnation is never eligible, because its vote and its copy of the log would count
  /// for its successor.
  var canCampaign: Bool {
    guard isLogComplete, report.minRepairIndex == nil, !isDisplaced, !isLoadingState else {
      return false
    }
    return possibleMemberships.contains { indexed in
      guard let member = indexed.membership[id], member.incarnation == incarnation else {
        return false
      }
      return member.isCurrentVoter || member.targetRole == .voter
    }
  }

  /// The position that a candidate's log must reach to get this node's vote.
  ///
  /// The position includes entries that this node may have acknowledged and then lost to
  /// corruption.
  private var lastPositionForVoting: LogPosition {
    isLogComplete ? log.last : lastPositionBeforeCorruption
  }

  /// Returns whether vote requests must be ignored because a leader was recently active.
  func ignoresVoteRequests(at now: Instant) -> Bool {
    if isLeader { return true }
    guard let followerState else { return false }
    let lastContact = followerState.lastContact
    if suspectsLeader { return now < lastContact.advanced(by: settings.heartbeatInterval) }
    return now < extendingForFollower(lastContact.advanced(by: settings.minElectionTimeout))
  }

  mutating func handlePreVote(
    _ request: PreVoteRequest,
    from sender: NodeID,
    now: Instant,
    into effects: inout Effects
  ) {
    guard !ignoresVoteRequests(at: now) else { return }
    let granted =
      request.proposedTerm > term && request.last.isAtLeastAsUpToDate(as: lastPositionForVoting)
    send(.preVoteReply(round: request.round, granted: granted), to: sender, into: &effects)
    if granted { yieldPreVote(to: sender, now: now, into: &effects) }
  }

  /// Avoids a split vote with a node whose pre-vote this node has granted.
  ///
  /// Timers can fire at the same time after a failure hint or a shared pause. If both nodes have
  /// started a pre-vote, the one with the lower ID continues.
  private mutating func yieldPreVote(
    to candidate: NodeID,
    now: Instant,
    into effects: inout Effects
  ) {
    if let time = earlyPreVoteTime {
      earlyPreVoteTime = max(time, now.advanced(by: settings.heartbeatInterval))
    }
    guard role == .preCandidate, candidate < id else { return }
    candidateState = nil
    effects.leaderChanged = true
  }

  mutating func countPreVote(
    in round: UInt64,
    from voter: NodeID,
    now: Instant,
    into effects: inout Effects
  ) {
    guard let candidateState, candidateState.kind == .preVote, candidateState.round == round else {
      return
    }
    if recordVoteAndCheckQuorum(from: voter) {
      campaign(isTransfer: false, now: now, into: &effects)
    }
  }

  /// Increments the term and votes for this node (Raft §5.2).
  ///
  /// Vote requests are sent only once the self-vote is durable. Otherwise:
  ///
  /// 1. The node requests votes based on entries that aren't durable.
  /// 2. It crashes, restarts with a shorter log, and campaigns in the same term.
  /// 3. Votes granted for the longer log elect it.
  mutating func campaign(isTransfer: Bool, now: Instant, into effects: inout Effects) {
    becomeFollower(in: term.next, now: now, into: &effects)
    hardState.vote = id
    stageHardState(into: &effects)
    candidateState = CandidateState(.vote(isTransfer: isTransfer), round: now.nanoseconds)
    resetElectionTimer(now)
  }

  func requestVotes(isTransfer: Bool, into effects: inout Effects) {
    let request = VoteRequest(last: log.last, isTransfer: isTransfer)
    broadcastToVoters(.voteRequest(request), into: &effects)
  }

  private func broadcastToVoters(_ body: Message.Body, into effects: inout Effects) {
    for member in membership.members where member.id != id && membership.isVoter(member.id) {
      send(body, to: member.id, into: &effects)
    }
  }

  /// Handles a RequestVote RPC (Raft Figure 2).
  ///
  /// If the vote is granted, ``didPersistVote(now:into:)`` sends the reply.
  mutating func handleVoteRequest(
    _ request: VoteRequest,
    from candidate: NodeID,
    now: Instant,
    into effects: inout Effects
  ) {
    let canVote = vote == .zero || vote == candidate
    let isUpToDate = request.last.isAtLeastAsUpToDate(as: lastPositionForVoting)
    guard canVote, isUpToDate, !isLeader else {
      return send(.voteReply(granted: false), to: candidate, into: &effects)
    }
    if vote != candidate {
      hardState.vote = candidate
      stageHardState(into: &effects)
    }
    candidateState = nil
    resetElectionTimer(now)
    hasPendingVoteReply = true
    if durability.isHardStateDurable { didPersistVote(now: now, into: &effects) }
  }

  /// Sends the pending vote reply, or a candidate's vote requests, now that the vote is durable.
  mutating func didPersistVote(now: Instant, into effects: inout Effects) {
    assertInvariant(durability.isHardStateDurable || hasInjectedBug, "vote is not durable yet")
    if hasPendingVoteReply {
      hasPendingVoteReply = false
      send(.voteReply(granted: true), to: vote, into: &effects)
    } else if let candidateState, case .vote(let isTransfer) = candidateState.kind,
      candidateState.grantedVotes.isEmpty
    {
      extendElectionDeadline(
        syncLatency: now.nanoseconds(since: Instant(nanoseconds: candidateState.round))
      )
      requestVotes(isTransfer: isTransfer, into: &effects)
      countVote(from: id, now: now, into: &effects)
    }
  }

  /// Extends the election deadline on the assumption that other nodes take as long to persist a
  /// vote as this one did.
  ///
  /// `syncLatency` is in nanoseconds. The extension is capped because the measurement may include a
  /// process pause.
  private mutating func extendElectionDeadline(syncLatency: UInt64) {
    let limit = settings.electionTimeout.upperBound.wholeNanoseconds * 4
    electionDeadline = electionDeadline.advanced(byNanoseconds: min(2 * syncLatency, limit))
  }

  mutating func countVote(from voter: NodeID, now: Instant, into effects: inout Effects) {
    guard case .vote = candidateState?.kind else { return }
    if recordVoteAndCheckQuorum(from: voter) { becomeLeader(now: now, into: &effects) }
  }

  private mutating func recordVoteAndCheckQuorum(from voter: NodeID) -> Bool {
    candidateState?.grant(by: voter)
    guard let granted = candidateState?.grantedVotes else { return false }
    return hasQuorum { granted.contains($0) }
  }

  /// Becomes a follower with no known leader in `newTerm`, which may equal the current term.
  mutating func becomeFollower(in newTerm: Term, now: Instant, into effects: inout Effects) {
    precondition(newTerm >= term, "term must not decrease")
    if isLeader { resetElectionTimer(now) }
    clearLeader(into: &effects)
    failLeaderReads(into: &effects)
    leaderState = nil
    candidateState = nil
    effects.leaderChanged = true
    guard newTerm > term else { return }
    hardState = HardState(term: newTerm)
    hasPendingVoteReply = false
    earlyPreVoteTime = nil
    stageHardState(into: &effects)
  }

  /// Steps down as leader or candidate without changing the term.
  ///
  /// The driver calls this method when it can no longer make progress.
  package mutating func stepDown(now: Instant, into effects: inout Effects) {
    guard isLeader || candidateState != nil else { return }
    becomeFollower(in: term, now: now, into: &effects)
    checkInvariants()
  }

  /// Steps down because this node's applied state is wrong and must be replaced with a snapshot.
  ///
  /// The node doesn't campaign until its report shows that the state is repaired. The driver must
  /// call this method as soon as it detects the divergence. If it waited for its next call to
  /// ``updateReport(_:into:)``, a message such as `timeoutNow` could start an election first.
  package mutating func didDiverge(
    minRepairIndex: LogIndex,
    now: Instant,
    into effects: inout Effects
  ) {
    report.minRepairIndex = minRepairIndex
    stepDown(now: now, into: &effects)
  }

  private mutating func clearLeader(into effects: inout Effects) {
    guard let followerState else { return }
    for read in followerState.reads { effects.readsFailed.append(read.id) }
    self.followerState = nil
    effects.leaderChanged = true
  }

  /// Restarts the election timer with a random timeout to make split votes unlikely (Raft §5.2).
  ///
  /// Non-voters and nodes with priority 0 wait much longer, so they campaign only as a last resort.
  mutating func resetElectionTimer(_ now: Instant) {
    electionDeadline = now.advanced(byNanoseconds: drawElectionTimeout())
    earlyPreVoteTime = nil
    pauseGraceDeadline = nil
    if membership[id]?.priority == 0 || !membership.isVoter(id) {
      electionDeadline = electionDeadline.advanced(by: settings.electionTimeout.upperBound * 4)
    }
  }

  /// Returns a random election timeout in nanoseconds.
  mutating func drawElectionTimeout() -> UInt64 {
    let minTimeout = settings.electionTimeout.lowerBound.wholeNanoseconds
    let maxTimeout = min(settings.electionTimeout.upperBound.wholeNanoseconds, minTimeout / 4 * 5)
    return minTimeout == maxTimeout ? minTimeout : random.draw(from: minTimeout...maxTimeout)
  }
}
