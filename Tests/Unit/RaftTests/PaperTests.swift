import RoostBase
import Testing
@testable import RoostRaft

/// Tests the rules in Figure 2 of the Raft paper, in the order they appear there.
@Suite struct PaperTests {
  // MARK: RequestVote, receiver

  @Test func requestVoteRejectsStaleTerm() {
    var node = NodeHarness(term: 5)
    node.receive(.voteRequest(VoteRequest(last: .start, isTransfer: false)), from: 2, term: 4)
    #expect(node.sentMessages == [.newerTerm])
    #expect(node.core.vote == .zero)
  }

  @Test func requestVoteRequiresUpToDateLog() {
    for (last, isGranted) in [
      (NodeHarness.position(2, 2), true), (NodeHarness.position(3, 2), true),
      (NodeHarness.position(1, 3), true),
      (NodeHarness.position(1, 2), false), (NodeHarness.position(9, 1), false),
    ] {
      var node = NodeHarness(log: [1, 2])
      node.receive(.voteRequest(VoteRequest(last: last, isTransfer: false)), from: 2, term: 5)
      node.sync()
      #expect(node.core.vote == (isGranted ? NodeID(2) : .zero), "\(last)")
      #expect(node.sentMessages == (isGranted ? [.voteReply(granted: true)] : []), "\(last)")
    }
  }

  @Test func requestVoteGrantsOneCandidatePerTerm() {
    var node = NodeHarness()
    let request = Message.Body.voteRequest(VoteRequest(last: .start, isTransfer: false))
    node.receive(request, from: 2, term: 1)
    #expect(node.sentMessages.isEmpty, "should not reply before the vote is durable")
    node.sync()
    #expect(node.sentMessages == [.voteReply(granted: true)])
    node.receive(request, from: 3, term: 1)
    #expect(node.sentMessages == [.voteReply(granted: false)])
    node.receive(request, from: 2, term: 1)
    #expect(node.sentMessages == [.voteReply(granted: true)])
  }

  // MARK: AppendEntries, receiver

  @Test func appendEntriesRejectsStaleTerm() {
    var node = NodeHarness(term: 5)
    node.append(after: .start, [1], term: 4)
    #expect(node.sentMessages == [.newerTerm])
    #expect(node.terms.isEmpty)
  }

  @Test func appendEntriesRejectsMismatchedPreviousEntry() {
    var node = NodeHarness(log: [1, 1])
    node.append(after: NodeHarness.position(3, 1), [2], term: 2)
    #expect(
      node.sentMessages == [
        .rejected(AppendRejection(previous: LogIndex(3), hint: NodeHarness.position(2, 1)))
      ]
    )
    node = NodeHarness(log: [1, 2, 2])
    node.append(after: NodeHarness.position(3, 3), [3], term: 3)
    #expect(
      node.sentMessages == [
        .rejected(AppendRejection(previous: LogIndex(3), hint: NodeHarness.position(3, 2)))
      ]
    )
  }

  // Invariants: A3.
  @Test func appendEntriesTruncatesFromFirstConflict() {
    var node = NodeHarness(log: [1, 1, 1, 1])
    node.append(after: NodeHarness.position(1, 1), [2], term: 2)
    #expect(node.terms == [1, 2])
    #expect(node.effects.write.truncateFrom == LogIndex(2))
  }

  // Invariants: A3.
  @Test func appendEntriesDoesNotTruncateWithoutConflict() {
    var node = NodeHarness(log: [1, 1, 1, 1])
    node.append(after: NodeHarness.position(1, 1), [1], term: 1)
    #expect(node.terms == [1, 1, 1, 1])
    #expect(node.effects.write.isEmpty)
    node.append(after: NodeHarness.position(2, 1), [], term: 1)
    #expect(node.terms == [1, 1, 1, 1])
  }

  @Test func appendEntriesAppendsOnlyNewEntries() {
    var node = NodeHarness(log: [1, 1])
    node.append(after: NodeHarness.position(1, 1), [1, 1, 2], term: 2)
    #expect(node.terms == [1, 1, 1, 2])
    #expect(node.effects.write.entries.map(\.index.rawValue) == [3, 4])
  }

  // Invariants: A2.
  @Test func appendEntriesCapsCommitIndexAtLastNewEntry() {
    var node = NodeHarness(log: [1, 1, 1, 1])
    node.append(after: NodeHarness.position(1, 1), [1], commit: 9, term: 2)
    #expect(node.core.commitIndex == LogIndex(2), "entries 3 and 4 are unverified")
    node = NodeHarness(log: [1, 1])
    node.append(after: NodeHarness.position(2, 1), [2, 2], commit: 3, term: 2)
    #expect(node.core.commitIndex == LogIndex(3))
  }

  // Invariants: A9.
  @Test func appendEntriesIsAcknowledgedOnceDurable() {
    var node = NodeHarness()
    node.append(after: .start, [1, 1], term: 1)
    #expect(node.sentMessages.isEmpty)
    node.sync()
    #expect(
      node.sentMessages
        == [.accepted(AppendAck(match: LogIndex(2), received: LogIndex(2), round: 0))]
    )
  }

  // MARK: All servers

  // Invariants: A6.
  @Test func adoptsHigherTermFromAnyMessage() {
    let bodies: [Message.Body] = [
      .preVoteReply(round: 1, granted: false), .voteReply(granted: false), .newerTerm,
      .voteRequest(VoteRequest(last: .start, isTransfer: true)),
      .append(AppendRequest(previous: .start, commit: .zero, entries: [])),
      .heartbeat(Heartbeat(commit: .zero, round: 1, time: .zero)),
      .accepted(AppendAck(match: .zero, received: .zero, round: 0)),
      .rejected(AppendRejection(previous: .zero, hint: .start)),
      .readRequest(ReadTicket(bootID: 1, sequence: 1)),
      .readReply(ReadTicket(bootID: 1, sequence: 1), .zero), .timeoutNow,
    ]
    for body in bodies {
      var node = NodeHarness()
      node.becomeLeader()
      #expect(node.core.role == .leader)
      node.receive(body, from: 2, term: 7)
      #expect(node.core.term == Term(7), "\(body)")
      #expect(node.core.role == .follower, "\(body)")
    }
  }

  @Test func preVoteDoesNotChangeTerm() {
    var node = NodeHarness(term: 3)
    let request = PreVoteRequest(proposedTerm: Term(9), last: .start, round: 4)
    node.receive(.preVoteRequest(request), from: 2, term: 8)
    #expect(node.sentMessages == [.preVoteReply(round: 4, granted: true)])
    #expect(node.core.term == Term(3))
    #expect(node.effects.write.isEmpty)
  }

  // MARK: Followers

  @Test func followerCampaignsAfterElectionTimeout() {
    var node = NodeHarness()
    node.wait(200)
    node.tick()
    #expect(node.core.role == .follower)
    node.now = node.core.nextDeadline
    node.tick()
    #expect(node.core.role == .preCandidate)
  }

  @Test func followerResetsTimerOnLeaderContactOrVote() {
    for body in [
      .heartbeat(Heartbeat(commit: .zero, round: 1, time: .zero)),
      .append(AppendRequest(previous: .start, commit: .zero, entries: [])),
      .voteRequest(VoteRequest(last: .start, isTransfer: false)),
    ] as [Message.Body] {
      var node = NodeHarness()
      node.wait(290)
      node.receive(body, from: 2, term: 1)
      #expect(node.core.nextDeadline >= node.now.advanced(by: .milliseconds(300)), "\(body)")
    }
  }

  @Test func followerDelaysCampaignAfterLongPause() {
    var node = NodeHarness()
    node.wait(60_000)
    node.core.didRunLate(by: .seconds(59), now: node.now)
    node.tick()
    #expect(node.core.role == .follower)
    #expect(node.core.nextDeadline > node.now)
  }

  // MARK: Candidates

  @Test func candidateIncrementsTermAndRequestsVotes() {
    var node = NodeHarness(term: 4, log: [2])
    node.core.expireTimer(now: node.now, into: &node.effects)
    #expect(node.core.term == Term(4))
    node.receive(
      .preVoteReply(round: node.now.nanoseconds, granted: true),
      from: 2
    )
    #expect(node.core.role == .candidate)
    #expect(node.effects.write.hardState == HardState(term: Term(5), vote: NodeID(1)))
    #expect(node.sentMessages.isEmpty, "should not request votes before its own is durable")
    node.sync()
    let request = VoteRequest(last: NodeHarness.position(1, 2), isTransfer: false)
    #expect(node.sentMessages == [.voteRequest(request), .voteRequest(request)])
  }

  @Test func candidateBecomesLeaderWithMajority() {
    var node = NodeHarness(voters: 5)
    node.core.expireTimer(now: node.now, into: &node.effects)
    for voter in [2, 3] as [UInt64] {
      node.receive(.preVoteReply(round: node.now.nanoseconds, granted: true), from: voter)
    }
    node.sync()
    node.receive(.voteReply(granted: true), from: 2)
    node.receive(.voteReply(granted: true), from: 2)
    node.receive(.voteReply(granted: false), from: 4)
    #expect(node.core.role == .candidate)
    node.receive(.voteReply(granted: true), from: 3)
    #expect(node.core.role == .leader)
  }

  @Test func candidateIgnoresStalePreVoteReplies() {
    var node = NodeHarness()
    node.core.expireTimer(now: node.now, into: &node.effects)
    let staleRound = node.now.nanoseconds
    node.wait(600)
    node.core.expireTimer(now: node.now, into: &node.effects)
    node.receive(.preVoteReply(round: staleRound, granted: true), from: 2)
    #expect(node.core.role == .preCandidate)
  }

  @Test func candidateFollowsLeaderInSameTerm() {
    var node = NodeHarness()
    node.core.expireTimer(now: node.now, into: &node.effects)
    node.receive(.preVoteReply(round: node.now.nanoseconds, granted: true), from: 2)
    node.append(after: .start, [1], from: 3)
    #expect(node.core.role == .follower)
    #expect(node.core.leader == NodeID(3))
  }

  // Invariants: B17.
  @Test func candidateRetriesAfterElectionTimeout() {
    var node = NodeHarness()
    node.core.expireTimer(now: node.now, into: &node.effects)
    node.receive(.preVoteReply(round: node.now.nanoseconds, granted: true), from: 2)
    node.sync()
    node.now = node.core.nextDeadline
    node.tick()
    #expect(node.core.role == .preCandidate)
    #expect(node.sentMessages.count == 2)
  }

  // MARK: Leaders

  @Test func leaderSendsInitialAndPeriodicHeartbeats() {
    var node = NodeHarness()
    node.becomeLeader()
    #expect(node.sentMessages.count == 2)
    #expect(node.core.nextDeadline <= node.now.advanced(by: .milliseconds(50)))
    node.wait(50)
    node.tick()
    #expect(node.sentMessages.count == 2)
  }

  @Test func leaderAppendsProposals() throws {
    var node = NodeHarness()
    node.becomeLeader()
    let position = try node.core.propose([9], now: node.now, into: &node.effects)
    #expect(position == NodeHarness.position(2, 1))
    #expect(node.core.commitIndex == .zero)
  }

  @Test func leaderBacktracksByTermOnRejection() throws {
    var node = NodeHarness(log: [1, 1, 1, 4, 4, 4])
    node.becomeLeader()
    // The follower's terms are 1 1 1 2 2 2. The hint is its last entry with a term of at most 4.
    node.receive(
      .rejected(AppendRejection(previous: LogIndex(6), hint: NodeHarness.position(6, 2))),
      from: 2
    )
    guard case .append(let request) = node.sentMessages.first else {
      Issue.record("expected an append request")
      return
    }
    #expect(request.previous == NodeHarness.position(3, 1))
    #expect(request.entries.count == 4)
  }

  // Invariants: A8.
  @Test func leaderIgnoresStaleRejections() {
    var node = NodeHarness(log: [1, 1])
    node.becomeLeader()
    node.receive(
      .accepted(AppendAck(match: LogIndex(3), received: LogIndex(3), round: 0)),
      from: 2
    )
    node.receive(.rejected(AppendRejection(previous: LogIndex(2), hint: .start)), from: 2)
    #expect(node.sentMessages.isEmpty)
    #expect(node.core.memberStatus[1].match == LogIndex(3))
  }

  // Invariants: A1.
  @Test func commitRequiresCurrentTermEntryOnMajority() {
    var node = NodeHarness(log: [1, 1])
    node.becomeLeader()
    node.receive(
      .accepted(AppendAck(match: LogIndex(2), received: LogIndex(2), round: 0)),
      from: 2
    )
    #expect(node.core.commitIndex == .zero, "entry 2 is from an older term (§5.4.2)")
    node.receive(
      .accepted(AppendAck(match: LogIndex(3), received: LogIndex(3), round: 0)),
      from: 2
    )
    #expect(node.core.commitIndex == .zero, "entry 3 is not yet durable on the leader")
    node.sync()
    #expect(node.core.commitIndex == LogIndex(3))
  }

  @Test func leaderIgnoresAckPastEndOfLog() {
    var node = NodeHarness()
    node.becomeLeader()
    node.sync()
    node.receive(
      .accepted(AppendAck(match: LogIndex(9), received: LogIndex(9), round: 0)),
      from: 2
    )
    #expect(node.core.commitIndex == .zero)
  }

  @Test func leaderIgnoresAppendFromSameTerm() {
    var node = NodeHarness()
    node.becomeLeader()
    node.append(after: .start, [1], from: 3)
    #expect(node.core.role == .leader)
  }

  @Test func leaderDetectsQuorumLossUnderContinuousReads() {
    var node = NodeHarness()
    node.becomeLeader()
    for id in 1...100 as ClosedRange<UInt64> {
      node.wait(10)
      node.core.read(ReadID(id), now: node.now, into: &node.effects)
      if node.now >= node.core.nextDeadline { node.tick() }
    }
    #expect(node.core.role != .leader)
  }

  // MARK: Disruptive servers (§5.2, §6)

  // Invariants: B7.
  @Test func ignoresVoteRequestWhileLeaderIsActive() {
    var node = NodeHarness()
    node.append(after: .start, [1], term: 1)
    node.wait(299)
    let request = Message.Body.voteRequest(
      VoteRequest(last: NodeHarness.position(9, 9), isTransfer: false)
    )
    node.receive(request, from: 3, term: 10)
    #expect(node.core.term == Term(1))
    node.wait(1)
    node.receive(request, from: 3, term: 10)
    #expect(node.core.term == Term(10))
  }

  @Test func grantsTransferVoteWhileLeaderIsActive() {
    var node = NodeHarness()
    node.append(after: .start, [1], term: 1)
    let request = VoteRequest(last: NodeHarness.position(1, 1), isTransfer: true)
    node.receive(.voteRequest(request), from: 3, term: 2)
    node.sync()
    #expect(node.sentMessages.contains(.voteReply(granted: true)))
  }

  // MARK: Log compaction (§7)

  // Invariants: D7.
  @Test func compactsOnlyEntriesCoveredByDurableSnapshot() {
    var node = NodeHarness(voters: 1, log: [1, 1, 1])
    node.core.expireTimer(now: node.now, into: &node.effects)
    node.sync()
    node.sync()
    #expect(node.core.commitIndex == LogIndex(4))
    node.core.compact(through: LogIndex(3))
    #expect(node.core.firstIndex == LogIndex(1))

    guard let metadata = node.core.snapshotMetadata(at: LogIndex(2)) else {
      Issue.record("expected snapshot metadata for committed entry 2")
      return
    }
    node.core.didSaveSnapshot(SnapshotDescriptor(metadata: metadata, byteCount: 1, checksum: 1))
    node.core.compact(through: LogIndex(3))
    #expect(node.core.firstIndex == LogIndex(3))
    #expect(node.core.lastIndex == LogIndex(4))
    #expect(node.core.snapshotMetadata(at: LogIndex(1)) == nil)
  }

  // MARK: Restart

  @Test func restartRestoresOnlyPersistentState() {
    var node = NodeHarness()
    node.receive(.voteRequest(VoteRequest(last: .start, isTransfer: false)), from: 2, term: 3)
    #expect(node.effects.write.hardState == HardState(term: Term(3), vote: NodeID(2)))
    let membership = Membership(voters: [NodeID(1), NodeID(2), NodeID(3)])
    let core = Consensus(
      id: NodeID(1),
      settings: RaftConfiguration(),
      initialState: InitialState(
        hardState: HardState(term: Term(3), vote: NodeID(2)),
        metadata: SnapshotMetadata(bootstrap: membership),
        entries: NodeHarness.entries([1, 2], after: 0)
      ),
      random: SplitMix64(seed: 2),
      now: node.now
    )
    #expect(core.term == Term(3) && core.vote == NodeID(2))
    #expect(core.lastPosition == NodeHarness.position(2, 2))
    #expect(core.commitIndex == .zero && core.leader == .zero)
  }
}
