import RoostBase

/// A bug that can be injected into ``Consensus`` to verify that the tests detect it.
///
/// Injection is kept out of the protocol logic. Each bug alters either a message before it is
/// handled, or the node's state and effects after an input. Normal release builds omit the
/// injection code.
package enum ConsensusBug: String, CaseIterable, Sendable {
  /// A node sends its vote before the term and vote are durable.
  case voteBeforeSync
  /// A candidate counts its own vote and requests others before its vote is durable.
  case campaignBeforeSync
  /// A follower acknowledges entries that aren't durable yet.
  case acknowledgeBeforeSync
  /// The leader counts its own copy of an entry before it is durable.
  case countLeaderBeforeSync
  /// A node votes for a candidate whose log is out of date.
  case voteWithoutLogCheck
  /// A node votes for two candidates in the same term.
  case voteTwice
  /// The leader commits an entry from an earlier term by counting replicas (Raft Figure 8).
  case commitOlderTerm
  /// A follower adopts the leader's commit index without verifying that their logs match that far.
  case commitUnverified
  /// The leader counts learners toward the commit quorum.
  case countLearner
  /// The leader commits with only a majority of the new voters during joint consensus.
  case ignoreOldVoters
  /// The leader leaves joint consensus before the joint membership is committed.
  case leaveJointEarly
  /// A node ignores a higher term in a reply.
  case ignoreReplyTerm
  /// A follower accepts entries without checking the term of the previous entry.
  case skipPreviousTermCheck
  /// A follower truncates its log on an append that doesn't conflict with it.
  case truncateWithoutConflict
  /// A write issued before a truncation marks the replacement entries as durable.
  case staleWriteMarkedDurable
  /// The leader confirms reads with a heartbeat round that started before they arrived.
  case reuseReadRound
  /// The leader serves reads before committing an entry in its term.
  case readBeforeNoOpCommit
  /// The leader serves reads without confirming its leadership with a quorum.
  case readWithoutQuorum
  /// Replies from a member that lost its journal are attributed to its previous incarnation.
  case ignoreIncarnation
  /// The leader treats a membership as committed as soon as it is appended.
  case commitMembershipEarly
  /// The leader resends entries for replies that predate its last resend.
  case resendForStaleReplies
}

#if INJECTED_BUGS

extension Consensus {
  /// Returns a copy of this node with `bug` injected.
  package func injecting(_ bug: ConsensusBug) -> Consensus {
    var copy = self
    copy.injectedBug = bug
    return copy
  }

  /// Applies the injected bug before `message` is handled, and returns the message to handle.
  mutating func applyInjectedBug(
    to message: Message,
    from sender: NodeID,
    into effects: inout Effects
  ) -> Message {
    guard let bug = injectedBug else { return message }
    if bug == .staleWriteMarkedDurable { previousDurability = durability }
    switch (bug, message.body) {
    case (.ignoreReplyTerm, _) where message.isReply && message.term > term:
      return Message(term: term, incarnation: message.incarnation, body: .newerTerm)
    case (.ignoreIncarnation, _) where message.isReply:
      let trackedIncarnation = leaderState?.progress.first { $0.id == sender }?.incarnation
      let expected = trackedIncarnation ?? membership[sender]?.incarnation ?? message.incarnation
      return Message(term: message.term, incarnation: expected, body: message.body)
    case (.voteWithoutLogCheck, .voteRequest(let request)):
      let newest = LogPosition(term: Term(.max), index: LogIndex(.max))
      return message.withBody(
        .voteRequest(VoteRequest(last: newest, isTransfer: request.isTransfer))
      )
    case (.voteTwice, .voteRequest(let request))
    where message.term == term && !isLeader && request.last.isAtLeastAsUpToDate(as: log.last):
      hardState.vote = .zero
    case (.skipPreviousTermCheck, .append(let request)):
      guard let term = log.term(at: request.previous.index) else { break }
      let previous = LogPosition(term: term, index: request.previous.index)
      return message.withBody(
        .append(AppendRequest(previous: previous, commit: request.commit, entries: request.entries))
      )
    case (.truncateWithoutConflict, .append(let request)) where message.term == term:
      forceTruncation(before: request.entries, into: &effects)
    case (.commitUnverified, _) where message.term == term && followerState?.leader == sender:
      commit(through: message.leaderCommit ?? .zero, into: &effects)
    case (.resendForStaleReplies, _) where message.term == term:
      treatAsCurrent(message, from: sender)
    default: break
    }
    return message
  }

  /// Changes a follower's progress so that the leader acts on a stale reply.
  private mutating func treatAsCurrent(_ reply: Message, from sender: NodeID) {
    guard let slot = leaderState?.slot(of: sender), let progress = leaderState?.progress[slot]
    else { return }
    switch (reply.body, progress.mode) {
    case (.accepted(let ack), .probe) where ack.received.next >= progress.next:
      leaderState?.progress[slot].probeRound = nil
    case (.rejected(let rejection), .replicate) where rejection.previous > progress.match:
      leaderState?.progress[slot].becomeProbe(next: rejection.previous.next)
    default: break
    }
  }

  private mutating func forceTruncation(before entries: [LogEntry], into effects: inout Effects) {
    guard let first = entries.first?.index, first > commitIndex, first <= log.lastIndex else {
      return
    }
    stageTruncation(from: first, into: &effects)
    if let followerState {
      self.followerState?.verifiedIndex = min(followerState.verifiedIndex, first.previous)
    }
  }

  /// Corrupts the state or effects that an input produced, according to the injected bug.
  mutating func applyInjectedBugAfterInput(now: Instant, into effects: inout Effects) {
    switch injectedBug {
    case nil: break
    case .voteBeforeSync: if hasPendingVoteReply { didPersistVote(now: now, into: &effects) }
    case .campaignBeforeSync: if !hasPendingVoteReply { didPersistVote(now: now, into: &effects) }
    case .acknowledgeBeforeSync: acknowledgeUnsyncedEntries(into: &effects)
    case .staleWriteMarkedDurable: ignoreTruncation(effects)
    case .commitMembershipEarly: markMembershipCommitted()
    default: if isLeader { applyInjectedLeaderBug(now: now, into: &effects) }
    }
  }

  private mutating func acknowledgeUnsyncedEntries(into effects: inout Effects) {
    guard let followerState, followerState.verifiedIndex > followerState.acknowledgedIndex else {
      return
    }
    self.followerState?.acknowledgedIndex = followerState.verifiedIndex
    let acceptance = AppendAck(
      match: followerState.verifiedIndex,
      received: followerState.verifiedIndex,
      round: followerState.round,
      report: report
    )
    send(.accepted(acceptance), to: followerState.leader, into: &effects)
  }

  /// Makes the durability tracker overlook a truncation while keeping the changes staged after it.
  private mutating func ignoreTruncation(_ effects: Effects) {
    guard var tracker = previousDurability.take() else { return }
    guard effects.write.truncateFrom != nil else { return }
    if tracker.newestTicket != durability.newestTicket { _ = tracker.beginWrite() }
    tracker.didStage(through: log.lastIndex)
    if effects.write.hardState != nil { tracker.didStageHardState() }
    durability = tracker
  }

  private mutating func markMembershipCommitted() {
    guard isLeader, !isMembershipCommitted, membership.phase != .joint else { return }
    memberships[memberships.count - 1] = IndexedMembership(
      index: commitIndex,
      membership: membership
    )
  }

  private mutating func applyInjectedLeaderBug(now: Instant, into effects: inout Effects) {
    guard let leaderState else { return }
    switch injectedBug {
    case .countLeaderBeforeSync:
      guard let slot = leaderState.slot(of: id) else { return }
      self.leaderState?.progress[slot].didMatch(log.lastIndex)
      advanceCommit(now: now, into: &effects)
    case .commitOlderTerm:
      let quorumIndex = LogIndex(leaderState.quorumValue { $0.match.rawValue })
      guard quorumIndex > commitIndex else { return }
      commitAsLeader(through: quorumIndex, now: now, into: &effects)
    case .countLearner:
      let matchIndexes = leaderState.progress.map(\.match).sorted(by: >)
      let quorumIndex = matchIndexes[leaderState.progress.count { $0.isCurrentVoter } / 2]
      guard quorumIndex > commitIndex, log.term(at: quorumIndex) == term else { return }
      commitAsLeader(through: quorumIndex, now: now, into: &effects)
    case .ignoreOldVoters where membership.phase == .joint:
      for slot in leaderState.progress.indices {
        self.leaderState?.progress[slot].isCurrentVoter = leaderState.progress[slot].isIncomingVoter
      }
      advanceCommit(now: now, into: &effects)
    case .leaveJointEarly where membership.phase == .joint && !isMembershipCommitted:
      appendAsLeader(.membership, membership.settled().encoded(), now: now, into: &effects)
    case .reuseReadRound:
      for readSlot in leaderState.reads.indices.dropFirst(previousReadCount) {
        let read = leaderState.reads[readSlot]
        self.leaderState?.reads[readSlot] = PendingRead(
          source: read.source,
          index: read.index,
          round: read.round - 1
        )
      }
      releaseReads(now: now, into: &effects)
      previousReadCount = self.leaderState?.reads.count ?? 0
    case .readBeforeNoOpCommit:
      updateReads { [commitIndex] in
        PendingRead(source: $0.source, index: min($0.index, commitIndex), round: $0.round)
      }
    case .readWithoutQuorum:
      releaseAllReads(now: now, into: &effects)
    default: break
    }
  }

  private mutating func releaseAllReads(now: Instant, into effects: inout Effects) {
    updateReads { PendingRead(source: $0.source, index: $0.index, round: 0) }
    releaseReads(now: now, into: &effects)
  }

  private mutating func updateReads(_ transform: (PendingRead) -> PendingRead) {
    let reads = leaderState?.reads.map(transform) ?? []
    leaderState?.reads = reads
  }

  var hasInjectedBug: Bool { injectedBug != nil }
}

extension Message {
  fileprivate func withBody(_ body: Body) -> Message {
    Message(term: term, incarnation: incarnation, body: body)
  }
}

#else

extension Consensus {
  @inline(__always)
  func applyInjectedBug(
    to message: Message,
    from sender: NodeID,
    into effects: inout Effects
  ) -> Message {
    message
  }

  @inline(__always)
  func applyInjectedBugAfterInput(now: Instant, into effects: inout Effects) {}

  var hasInjectedBug: Bool { false }
}

#endif

extension Consensus {
  /// Returns `condition`, trapping if it is false and no bug is injected.
  @discardableResult
  func requireUnlessBugInjected(_ condition: Bool, _ message: String) -> Bool {
    precondition(condition || hasInjectedBug, message)
    return condition
  }
}
