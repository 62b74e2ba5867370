import RoostBase

/// Bugs that can be planted into ``Consensus``, to see that the tests find them.
///
/// The rules of the protocol know nothing of them. Each is a change around the rules: of a message before it is taken in, or of the
/// node's state and effects after an input. A plain release build contains none of it.
package enum ConsensusBug: String, CaseIterable, Sendable {
  /// A vote is sent before term and vote are on the disk.
  case voteBeforeSync
  /// A candidate counts itself and asks others before its own vote is on the disk.
  case campaignBeforeSync
  /// A follower acknowledges what it has in memory only.
  case acknowledgeBeforeSync
  /// A leader counts its own copy before it is on the disk.
  case countOwnBeforeSync
  /// A vote is granted to a candidate whose log is behind.
  case voteWithoutLogCheck
  /// A second candidate gets a vote in the same term.
  case voteTwice
  /// A leader commits an entry of an older term because a majority has it (Raft figure 8).
  case commitOlderTerm
  /// A follower commits what the leader has, though it has not compared its log so far.
  case commitUnverified
  /// A learner's copy counts like a voter's.
  case countLearner
  /// A majority of the new voters is enough to commit in a joint membership.
  case ignoreOldVoters
  /// The joint phase is left before it is committed.
  case leaveJointEarly
  /// A higher term in a reply is ignored.
  case ignoreTermOfReplies
  /// Entries are accepted without a look at what should precede them.
  case skipPreviousCheck
  /// An append cuts the log although nothing conflicts.
  case truncateWithoutConflict
  /// A write that completes counts for entries that came after a cut.
  case forgetTruncationInLedger
  /// Reads are confirmed by answers to a round that began before they came.
  case reuseReadRound
  /// A leader answers reads before it has committed anything in its term.
  case readBeforeOpening
  /// A leader answers reads without asking anyone.
  case readWithoutQuorum
  /// A lease lasts for two election timeouts.
  case overstayLease
  /// A member that lost its journal counts under its old identity.
  case ignoreIncarnation
  /// A leader takes a membership for committed as soon as it is in its log.
  case changeBeforeCommit
}

#if INJECTED_BUGS

extension Consensus {
  /// The same node with a planted bug.
  package func injecting(_ bug: ConsensusBug) -> Consensus {
    var copy = self
    copy.injectedBug = bug
    return copy
  }

  /// Takes a message as a node with the planted bug does.
  mutating func applyInjectedBug(
    to message: Message,
    from sender: NodeID,
    into effects: inout Effects
  ) -> Message {
    guard let bug = injectedBug else { return message }
    if bug == .forgetTruncationInLedger { durabilityBefore = durability }
    switch (bug, message.body) {
    case (.ignoreTermOfReplies, _) where message.isReply && message.term > term:
      return Message(term: term, incarnation: message.incarnation, body: .newerTerm)
    case (.ignoreIncarnation, _) where message.isReply:
      let known = leadership?.progress.first { $0.id == sender }?.incarnation
      let expected = known ?? membership[sender]?.incarnation ?? message.incarnation
      return Message(term: message.term, incarnation: expected, body: message.body)
    case (.voteWithoutLogCheck, .voteRequest(let request)):
      let newest = LogPosition(term: Term(.max), index: LogIndex(.max))
      return message.withBody(
        .voteRequest(VoteRequest(last: newest, isTransfer: request.isTransfer))
      )
    case (.voteTwice, .voteRequest(let request))
    where message.term == term && !isLeader && request.last.isAtLeastAsNew(as: log.last):
      hardState.vote = .zero
    case (.skipPreviousCheck, .append(let request)):
      guard let term = log.term(at: request.previous.index) else { break }
      let previous = LogPosition(term: term, index: request.previous.index)
      return message.withBody(
        .append(AppendRequest(previous: previous, commit: request.commit, entries: request.entries))
      )
    case (.truncateWithoutConflict, .append(let request)) where message.term == term:
      truncateAnyway(before: request.entries, into: &effects)
    case (.commitUnverified, _) where message.term == term && following?.leader == sender:
      commit(through: message.committed ?? .zero, into: &effects)
    default: break
    }
    return message
  }

  private mutating func truncateAnyway(before entries: [LogEntry], into effects: inout Effects) {
    guard let first = entries.first?.index, first > commitIndex, first <= log.lastIndex else {
      return
    }
    stageTruncation(from: first, into: &effects)
    if let following { self.following?.verified = min(following.verified, first.previous) }
  }

  /// Corrupts the state or effects that an input produced, according to the injected bug.
  mutating func applyInjectedBugAfterInput(now: Instant, into effects: inout Effects) {
    switch injectedBug {
    case nil: break
    case .voteBeforeSync: if owesVoteReply { didPersistVote(now: now, into: &effects) }
    case .campaignBeforeSync: if !owesVoteReply { didPersistVote(now: now, into: &effects) }
    case .acknowledgeBeforeSync: acknowledgeMemory(into: &effects)
    case .forgetTruncationInLedger: forgetTruncation(effects)
    case .changeBeforeCommit: believeMembership()
    default: if isLeader { applyInjectedLeaderBug(now: now, into: &effects) }
    }
  }

  private mutating func acknowledgeMemory(into effects: inout Effects) {
    guard let following, following.verified > following.acknowledged else { return }
    self.following?.acknowledged = following.verified
    let acceptance = Acceptance(
      match: following.verified,
      received: following.verified,
      round: following.round,
      report: report
    )
    send(.accepted(acceptance), to: following.leader, into: &effects)
  }

  /// Puts the ledger back as it was before the log was cut, with what was staged since.
  private mutating func forgetTruncation(_ effects: Effects) {
    guard var kept = durabilityBefore.take() else { return }
    guard effects.write.truncateFrom != nil else { return }
    if kept.newestTicket != durability.newestTicket { _ = kept.open() }
    kept.didStage(through: log.lastIndex)
    if effects.write.hardState != nil { kept.didStageHardState() }
    durability = kept
  }

  private mutating func believeMembership() {
    guard isLeader, !isMembershipCommitted, membership.phase != .joint else { return }
    memberships[memberships.count - 1] = IndexedMembership(
      index: commitIndex,
      membership: membership
    )
  }

  /// What a leader does wrong.
  private mutating func applyInjectedLeaderBug(now: Instant, into effects: inout Effects) {
    guard let leadership else { return }
    switch injectedBug {
    case .countOwnBeforeSync:
      guard let slot = leadership.slot(of: id) else { return }
      self.leadership?.progress[slot].didMatch(log.lastIndex)
      advanceCommit(now: now, into: &effects)
    case .commitOlderTerm:
      commit(through: LogIndex(leadership.quorumValue { $0.match.rawValue }), into: &effects)
    case .countLearner:
      let copies = leadership.progress.map(\.match).sorted(by: >)
      let agreed = copies[leadership.progress.count { $0.votes } / 2]
      if log.term(at: agreed) == term { commit(through: agreed, into: &effects) }
    case .ignoreOldVoters where membership.phase == .joint:
      for slot in leadership.progress.indices {
        self.leadership?.progress[slot].votes = leadership.progress[slot].isIncomingVoter
      }
      advanceCommit(now: now, into: &effects)
    case .leaveJointEarly where membership.phase == .joint && !isMembershipCommitted:
      appendAsLeader(.membership, membership.settled().encoded(), now: now, into: &effects)
    case .reuseReadRound:
      for place in leadership.reads.indices.dropFirst(readsBefore) {
        let read = leadership.reads[place]
        self.leadership?.reads[place] = PendingRead(
          source: read.source,
          index: read.index,
          round: read.round - 1
        )
      }
      releaseReads(now: now, into: &effects)
      readsBefore = self.leadership?.reads.count ?? 0
    case .readBeforeOpening:
      changeReads { [commitIndex] in
        PendingRead(source: $0.source, index: min($0.index, commitIndex), round: $0.round)
      }
    case .readWithoutQuorum:
      answerAllReads(now: now, into: &effects)
    case .overstayLease:
      guard settings.leaseReads, isEstablished, !leadership.hasForfeitedLease,
        now
          < Instant(nanoseconds: leadership.quorumRound).advanced(
            by: settings.minElectionTimeout * 2
          )
      else { return }
      answerAllReads(now: now, into: &effects)
    default: break
    }
  }

  private mutating func answerAllReads(now: Instant, into effects: inout Effects) {
    changeReads { PendingRead(source: $0.source, index: $0.index, round: 0) }
    releaseReads(now: now, into: &effects)
  }

  private mutating func changeReads(_ change: (PendingRead) -> PendingRead) {
    let reads = leadership?.reads.map(change) ?? []
    leadership?.reads = reads
  }

  private var hasInjectedBug: Bool { injectedBug != nil }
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

  private var hasInjectedBug: Bool { false }
}

#endif

extension Consensus {
  /// Stops the process if `condition` is false, or answers so if that is a planted bug's doing.
  @discardableResult
  func requireUnlessBugInjected(_ condition: Bool, _ sentence: String) -> Bool {
    precondition(condition || hasInjectedBug, sentence)
    return condition
  }
}
