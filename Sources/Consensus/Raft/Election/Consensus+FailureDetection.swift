package import RoostBase

// Adjustments to the election timeout. A *failure hint*, which is the driver's guess that a
// member's process has exited, shortens the timeout. A slow network or scheduling delays on this
// host lengthen it. The adjustments affect only when an election starts, and never safety.

extension Consensus {
  // MARK: Failure hints

  /// Whether this node has a failure hint for the leader and hasn't heard from a leader since.
  package var suspectsLeader: Bool { earlyPreVoteTime != nil }

  /// Handles a hint that a member's process has exited.
  ///
  /// If the member is the leader, this node starts and grants pre-votes as soon as a heartbeat is
  /// overdue. The hint may be wrong, so any message from the leader cancels it. Nodes without a
  /// hint still ignore pre-votes, which protects a leader that a majority can reach.
  ///
  /// If the member is the target of a leadership transfer, the transfer times out immediately.
  package mutating func suspectFailure(of member: NodeID, now: Instant) {
    if leaderState?.transfer?.target == member { leaderState?.transfer?.deadline = now }
    guard let followerState, followerState.leader == member, !suspectsLeader else { return }
    guard let priority = membership[id]?.priority, priority > 0, membership.isVoter(id) else {
      earlyPreVoteTime = .distantFuture
      return
    }
    // All followers get the hint at the same time, so they take turns to avoid a split vote.
    let rank = membership.members.count { other in
      other.id != member && membership.isVoter(other.id)
        && (other.priority > priority || other.priority == priority && other.id < id)
    }
    let step = settings.heartbeatInterval / 5
    // A leader that is still running needs time to reconnect and to send its next heartbeat.
    let nextHeartbeat = followerState.lastContact.advanced(by: settings.heartbeatInterval)
    let start = max(nextHeartbeat, now.advanced(by: step * 3))
    earlyPreVoteTime = start.advanced(by: step * (rank + 1))
  }

  /// Sends a heartbeat on a new connection, which cancels the member's failure hint if it has one.
  package mutating func didConnect(to member: NodeID, into effects: inout Effects) {
    sendHeartbeats(into: &effects) { $0.id == member }
  }

  /// Starts a pre-vote for a failure hint, and repeats it until the regular election timeout.
  mutating func startEarlyPreVoteIfDue(now: Instant, into effects: inout Effects) {
    guard let earlyPreVoteTime, now >= earlyPreVoteTime else { return }
    self.earlyPreVoteTime = now.advanced(by: settings.heartbeatInterval)
    startPreVote(now: now, into: &effects)
  }

  // MARK: Slow networks

  /// The size from which a transfer can take most of an election timeout on a link of 1 Mbit/s.
  package static let largeTransferByteCount = 16 << 10

  /// The additional silence that is tolerated in the middle of a large transfer.
  ///
  /// A saturated link drops packets, and TCP then pauses for 200 ms or more.
  package static let transferGracePeriod = Duration.milliseconds(600)

  /// Sets the election timeout to ten round trips, between the configured timeout and 2 seconds.
  package mutating func didMeasure(roundTrip: Duration) {
    guard settings.adaptsElectionTimeout else { return }
    let configured = configuredElectionTimeout
    let previous = settings.minElectionTimeout
    let timeout = max(min(roundTrip * 10, .seconds(2)), configured.lowerBound)
    settings.electionTimeout =
      timeout...(configured.upperBound + (timeout - configured.lowerBound) * 2)
    let end = electionDeadline.advanced(by: timeout).nanoseconds
    electionDeadline = Instant(nanoseconds: end - min(previous.wholeNanoseconds, end))
  }

  /// Handles the arrival of more bytes of an incomplete message, given all of its bytes so far.
  ///
  /// Heartbeats wait behind entries, so a part of an append or a snapshot chunk counts as contact
  /// with the leader. The reply repeats the last heartbeat round, so it confirms no read.
  package mutating func didReceivePart(
    of message: borrowing Span<UInt8>,
    from sender: NodeID,
    now: Instant,
    into effects: inout Effects
  ) {
    guard Message.leaderTerm(ofTransferStartingWith: message) == term,
      follow(sender, now: now, into: &effects)
    else { return }
    followerState?.isMidMessage = true
    acknowledgePart(now: now, into: &effects)
  }

  /// Handles progress of any slow transfer to or from the leader, which may delay its heartbeats.
  ///
  /// Unlike a message from the leader, this doesn't reset the election timer, because moving bytes
  /// doesn't show that the other node is still the leader.
  package mutating func didObserveSlowTransfer(now: Instant, into effects: inout Effects) {
    followerState?.congestedUntil = now.advanced(by: Self.transferGracePeriod)
    acknowledgePart(now: now, into: &effects)
  }

  private mutating func acknowledgePart(now: Instant, into effects: inout Effects) {
    guard let nextAck = followerState?.nextPartialAck, now >= nextAck else { return }
    followerState?.nextPartialAck = now.advanced(by: settings.heartbeatInterval)
    sendAck(into: &effects)
  }

  /// Returns whether a quorum has replied recently enough to remain leader (CheckQuorum, thesis
  /// §6.2).
  ///
  /// A reply counts as contact at the time it arrives, not at the time its heartbeat was sent. On a
  /// slow link, the heartbeat may have waited behind entries, which would make a healthy follower
  /// look silent.
  func isQuorumActive(_ now: Instant) -> Bool {
    guard let leaderState else { return false }
    if let pauseGraceDeadline, now < pauseGraceDeadline { return true }
    let quorumContact = leaderState.quorumValue { progress in
      guard progress.id != id else { return now.nanoseconds }
      let isReceiving =
        progress.transfer != nil
        || log.byteCount(after: progress.match) > Self.largeTransferByteCount
      let grace = isReceiving ? Self.transferGracePeriod : .zero
      return progress.lastContact?.advanced(by: grace).nanoseconds ?? 0
    }
    let lastContact = max(Instant(nanoseconds: quorumContact), leaderState.quorumCheckStart)
    return now < recentDelay.extending(lastContact.advanced(by: settings.minElectionTimeout))
  }

  // MARK: Scheduling delays

  /// Records that this node ran `delay` later than it asked to, such as on an overloaded host.
  ///
  /// Call this method before ``tick(now:into:)``. The delay extends the election and CheckQuorum
  /// timers. It also counts for later timers, because peers that share the host have similar
  /// delays at other times.
  package mutating func didRunLate(by delay: Duration, now: Instant) {
    // The limit keeps the time to replace a silent leader bounded.
    let limit = configuredElectionTimeout.upperBound
    // Don't record a delay far above the limit. The timers are extended by at most the limit, which
    // wouldn't outlast a peer's pause of this length, so the extension would only slow a failover.
    if delay <= limit * 2 { recentDelay.add(delay, limit: limit, now: now) }
    guard delay > limit else { return }
    // The process was paused. Its peers' messages may be waiting, or they may have been paused too.
    if isLeader {
      pauseGraceDeadline = now.advanced(by: settings.minElectionTimeout)
    } else if pauseGraceDeadline == nil {
      // Allow this once per timeout, or repeated pauses would prevent elections.
      pauseGraceDeadline = now.advanced(byNanoseconds: drawElectionTimeout())
    }
  }

  /// Returns `deadline` extended for slow transfers and recent scheduling delays.
  ///
  /// The extension keeps a follower from replacing a healthy leader whose messages are late, so the
  /// deadline is unchanged if this node isn't following a leader.
  func extendingForFollower(_ deadline: Instant) -> Instant {
    guard let state = followerState else { return deadline }
    let isReceiving = state.isMidMessage || state.lastContact < state.congestedUntil
    return recentDelay.extending(
      isReceiving ? deadline.advanced(by: Self.transferGracePeriod) : deadline
    )
  }

  /// The time at which the election timer fires.
  var effectiveElectionDeadline: Instant {
    let deadline = extendingForFollower(electionDeadline)
    return max(deadline, pauseGraceDeadline ?? deadline)
  }
}

/// The total of a node's recent scheduling delays, which decays to zero once they stop.
struct RecentDelay: Hashable, Sendable {
  /// The time that it takes to forget a delay, as a multiple of the delay.
  private static let decayFactor: UInt64 = 50

  /// The time at which the total reaches zero.
  private var expiry = Instant(nanoseconds: 0)

  /// Returns the total in nanoseconds.
  private func total(at time: Instant) -> UInt64 {
    time < expiry ? expiry.nanoseconds(since: time) / Self.decayFactor : 0
  }

  mutating func add(_ delay: Duration, limit: Duration, now: Instant) {
    let sum = min(total(at: now) + min(delay, limit).wholeNanoseconds, limit.wholeNanoseconds)
    expiry = now.advanced(byNanoseconds: sum * Self.decayFactor)
  }

  /// Returns `deadline` extended by the total at that time.
  func extending(_ deadline: Instant) -> Instant {
    deadline.advanced(byNanoseconds: total(at: deadline))
  }
}
