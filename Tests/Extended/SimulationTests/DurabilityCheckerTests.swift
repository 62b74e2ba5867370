import RoostBase
@testable import RoostRaft
@testable import RoostSimulation
import Testing

/// Tests that the durability and log checkers detect lost votes, lost entries, and premature
/// acknowledgments.
@Suite struct DurabilityCheckerTests {
  private static func position(_ index: UInt64, _ term: UInt64 = 1) -> LogPosition {
    LogPosition(term: Term(term), index: LogIndex(index))
  }

  private static func entry(
    _ index: UInt64,
    _ term: UInt64 = 1,
    _ payload: [UInt8] = []
  ) -> LogEntry {
    LogEntry(
      term: Term(term),
      index: LogIndex(index),
      time: .zero,
      kind: .requests,
      payload: payload
    )
  }

  private static func write(
    _ ticket: UInt64,
    _ hardState: HardState? = nil,
    truncateFrom: UInt64? = nil,
    _ entries: [LogEntry] = []
  ) -> Write {
    var write = Write()
    write.ticket = WriteTicket(ticket)
    write.hardState = hardState
    write.truncateFrom = truncateFrom.map { LogIndex($0) }
    write.entries = entries
    return write
  }

  private static func vote(_ node: UInt64, in term: UInt64 = 1) -> HardState {
    HardState(term: Term(term), vote: NodeID(node))
  }

  private static func initialState(
    _ hardState: HardState,
    endingAt index: UInt64,
    lastBeforeCorruption: LogPosition = .start
  ) -> InitialState {
    InitialState(
      hardState: hardState,
      metadata: SnapshotMetadata(bootstrap: .none),
      entries: index == 0 ? [] : (1...index).map { entry($0) },
      lastPositionBeforeCorruption: lastBeforeCorruption
    )
  }

  private static func appendAck(_ index: UInt64, _ term: UInt64 = 1) -> Message {
    let ack = AppendAck(match: LogIndex(index), received: LogIndex(index), round: 1)
    return Message(term: Term(term), incarnation: .zero, body: .accepted(ack))
  }

  /// Returns a checker for a node that has synced three entries and a vote for node 2 in term 1.
  private static func makeChecker() -> DurabilityChecker {
    var checker = DurabilityChecker()
    let write = write(1, vote(2), [entry(1), entry(2), entry(3)])
    #expect(checker.willWrite(write, in: Term(1), endingAt: position(3)) == nil)
    checker.didPersist(through: 1)
    return checker
  }

  @Test func detectsVoteOrEntryLostOnRestart() {
    var checker = Self.makeChecker()
    #expect(checker.didStart(Self.initialState(Self.vote(2), endingAt: 3)) == nil)
    checker = Self.makeChecker()
    #expect(checker.didStart(Self.initialState(Self.vote(0), endingAt: 3)) != nil)
    checker = Self.makeChecker()
    #expect(checker.didStart(Self.initialState(Self.vote(3), endingAt: 3)) != nil)
    checker = Self.makeChecker()
    #expect(checker.didStart(Self.initialState(Self.vote(2, in: 0), endingAt: 3)) != nil)
    checker = Self.makeChecker()
    #expect(checker.didStart(Self.initialState(Self.vote(2), endingAt: 2)) != nil)
    checker = Self.makeChecker()
    let corruptState = Self.initialState(
      Self.vote(2),
      endingAt: 2,
      lastBeforeCorruption: Self.position(3)
    )
    #expect(checker.didStart(corruptState) == nil, "data loss is allowed if the node detects it")
  }

  @Test func allowsLossOfUnsyncedWrites() {
    var checker = Self.makeChecker()
    let write = Self.write(2, Self.vote(3, in: 2), [Self.entry(4, 2)])
    #expect(checker.willWrite(write, in: Term(2), endingAt: Self.position(4, 2)) == nil)
    #expect(checker.didStart(Self.initialState(Self.vote(2), endingAt: 3)) == nil)
  }

  /// A truncation can reach the disk without the entries that follow it in the same write.
  @Test func allowsLogThatEndsAtUnsyncedTruncation() {
    var checker = Self.makeChecker()
    let write = Self.write(2, Self.vote(3, in: 2), truncateFrom: 3, [Self.entry(3, 2)])
    #expect(checker.willWrite(write, in: Term(2), endingAt: Self.position(3, 2)) == nil)
    var copy = checker
    #expect(checker.didStart(Self.initialState(Self.vote(2), endingAt: 2)) == nil)
    #expect(copy.didStart(Self.initialState(Self.vote(2), endingAt: 1)) != nil)
  }

  @Test func detectsSecondVoteInSameTerm() {
    var checker = Self.makeChecker()
    let secondVote = Self.write(2, Self.vote(3))
    #expect(checker.willWrite(secondVote, in: Term(1), endingAt: Self.position(3)) != nil)
  }

  @Test func detectsAckOrVoteSentBeforeFsync() {
    var checker = Self.makeChecker()
    #expect(checker.willSend(Self.appendAck(3), to: NodeID(2)) == nil)
    let append = Self.write(2, nil, [Self.entry(4)])
    #expect(checker.willWrite(append, in: Term(1), endingAt: Self.position(4)) == nil)
    #expect(checker.willSend(Self.appendAck(4), to: NodeID(2)) != nil)
    checker.didPersist(through: 2)
    #expect(checker.willSend(Self.appendAck(4), to: NodeID(2)) == nil)

    let vote = Message(term: Term(2), incarnation: .zero, body: .voteReply(granted: true))
    let write = Self.write(3, Self.vote(3, in: 2))
    #expect(checker.willWrite(write, in: Term(2), endingAt: Self.position(4)) == nil)
    #expect(checker.willSend(vote, to: NodeID(3)) != nil)
    checker.didPersist(through: 3)
    #expect(checker.willSend(vote, to: NodeID(3)) == nil)
    #expect(checker.willSend(vote, to: NodeID(2)) != nil)
  }

  @Test func checksDelayedMessageAgainstItsOwnTerm() {
    var checker = Self.makeChecker()
    // The node leaves term 2 before it has synced its vote and entry 4, so it must not
    // send either reply.
    let second = Self.write(2, Self.vote(3, in: 2), [Self.entry(4, 2)])
    #expect(checker.willWrite(second, in: Term(2), endingAt: Self.position(4, 2)) == nil)
    let third = Self.write(3, Self.vote(0, in: 3))
    #expect(checker.willWrite(third, in: Term(3), endingAt: Self.position(4, 2)) == nil)
    checker.didPersist(through: 2)
    let unsyncedVote = Message(term: Term(2), incarnation: .zero, body: .voteReply(granted: true))
    #expect(checker.willSend(unsyncedVote, to: NodeID(3)) != nil)
    #expect(checker.willSend(Self.appendAck(4, 2), to: NodeID(3)) != nil)

    let truncation = Self.write(4, truncateFrom: 2, [Self.entry(2, 3)])
    #expect(checker.willWrite(truncation, in: Term(3), endingAt: Self.position(2, 3)) == nil)
    checker.didPersist(through: 4)
    let syncedVote = Message(term: Term(1), incarnation: .zero, body: .voteReply(granted: true))
    #expect(checker.willSend(syncedVote, to: NodeID(2)) == nil)
    #expect(checker.willSend(syncedVote, to: NodeID(3)) != nil)
    #expect(checker.willSend(Self.appendAck(3, 3), to: NodeID(3)) != nil)
    #expect(checker.willSend(Self.appendAck(2, 3), to: NodeID(3)) == nil)
    #expect(checker.willSend(Self.appendAck(3), to: NodeID(2)) == nil)
    // The delayed acknowledgment must not replace that of the current term.
    let lateTruncation = Self.write(5, truncateFrom: 2)
    #expect(checker.willWrite(lateTruncation, in: Term(3), endingAt: Self.position(1)) != nil)
  }

  @Test func detectsLeaderWithoutDurableSelfVote() {
    #expect(Self.makeChecker().checkLeadership(of: NodeID(2), in: Term(1)) == nil)
    #expect(Self.makeChecker().checkLeadership(of: NodeID(1), in: Term(1)) != nil)
    #expect(Self.makeChecker().checkLeadership(of: NodeID(2), in: Term(2)) != nil)
  }

  @Test func detectsTruncationOfEntriesAcknowledgedInSameTerm() {
    var checker = Self.makeChecker()
    #expect(checker.willSend(Self.appendAck(2), to: NodeID(2)) == nil)
    var nextTermChecker = checker
    let truncation = Self.write(2, truncateFrom: 2, [Self.entry(2, 2)])
    #expect(checker.willWrite(truncation, in: Term(1), endingAt: Self.position(2, 2)) != nil)
    #expect(
      nextTermChecker.willWrite(truncation, in: Term(2), endingAt: Self.position(2, 2)) == nil
    )
    #expect(
      nextTermChecker.willSend(Self.appendAck(2, 2), to: NodeID(2)) != nil,
      "entry 2 is not synced yet"
    )
  }

  /// The corrupt write group may have contained a truncation, which the node then has to repeat.
  @Test func allowsRepeatedTruncationAfterCorruption() {
    var checker = Self.makeChecker()
    #expect(checker.willSend(Self.appendAck(3), to: NodeID(2)) == nil)
    let corruptState = Self.initialState(
      Self.vote(2),
      endingAt: 2,
      lastBeforeCorruption: Self.position(3)
    )
    #expect(checker.didStart(corruptState) == nil)
    let truncation = Self.write(1, truncateFrom: 2, [Self.entry(2), Self.entry(3)])
    #expect(checker.willWrite(truncation, in: Term(1), endingAt: Self.position(3)) == nil)
    checker.didPersist(through: 1)
    #expect(checker.willSend(Self.appendAck(3), to: NodeID(2)) == nil)
    let secondTruncation = Self.write(2, truncateFrom: 3)
    #expect(checker.willWrite(secondTruncation, in: Term(1), endingAt: Self.position(2)) != nil)
  }

  @Test func detectsLogMatchingViolation() {
    var checker = LogChecker()
    #expect(checker.willWrite([Self.entry(1, 1), Self.entry(2, 2)], after: .zero) == nil)
    #expect(checker.willWrite([Self.entry(2, 2)], after: Term(1)) == nil)
    #expect(checker.willWrite([Self.entry(2, 2)], after: Term(2)) != nil)
    #expect(checker.willWrite([Self.entry(1, 1, [7])], after: .zero) != nil)
  }

  @Test func detectsLeaderCompletenessViolation() {
    var checker = LogChecker()
    let committed = [Self.entry(1, 1), Self.entry(2, 2)]
    checker.didCommit(in: Term(1))
    checker.didCommit(in: Term(2))
    func checkLeader(in term: UInt64, _ terms: [UInt64]) -> String? {
      checker.checkLeader(in: Term(term), committed: committed, from: LogIndex(1)) { index in
        terms.count < index.rawValue ? nil : Term(terms[Int(index.rawValue) - 1])
      }
    }
    #expect(checkLeader(in: 3, [1, 2]) == nil)
    #expect(checkLeader(in: 3, [1]) != nil)
    #expect(checkLeader(in: 3, [1, 1]) != nil)
    #expect(checkLeader(in: 2, [1]) == nil, "the second entry was not committed before term 2")
    #expect(checkLeader(in: 2, []) != nil)
  }
}
