import RoostBase
import Testing
@testable import RoostRaft

/// Tests that no single message can move a node to a state from which elections are impossible.
@Suite struct MessageBoundsTests {
  private static let threshold: UInt64 = 1 << 62
  private static let latestTime: UInt64 = threshold + 1 << 55
  private static let extremes: [UInt64] = [threshold, threshold + 1, (3 << 61) - 1, .max / 2]

  private static func heartbeat(time: UInt64 = 0) -> Message.Body {
    .heartbeat(Heartbeat(commit: .zero, round: 1, time: ClusterTime(time)))
  }

  private static func append(times: [UInt64]) -> Message.Body {
    let entries = times.enumerated().map { offset, time in
      LogEntry(
        term: Term(1),
        index: LogIndex(UInt64(offset) + 1),
        time: ClusterTime(time),
        kind: .requests,
        payload: []
      )
    }
    return .append(AppendRequest(previous: .start, commit: .zero, entries: entries))
  }

  /// Elects the node, and checks that a node with an empty log can replicate from it.
  private func expectCanLead(_ node: inout NodeHarness) throws {
    node.sync()
    node.becomeLeader()
    try #require(node.core.isLeader)
    let entries = (1...node.core.lastIndex.rawValue).compactMap {
      node.core.entry(at: LogIndex($0))
    }
    let request = AppendRequest(previous: .start, commit: .zero, entries: entries)
    let sent = Message(term: node.core.term, incarnation: .zero, body: .append(request))
    let message = try Message(decodingAll: sent.encoded())
    var follower = NodeHarness()
    for _ in 0..<4 { follower.receive(message.body, from: 2, term: message.term.rawValue) }
    #expect(follower.core.lastPosition == node.core.lastPosition)
  }

  @Test(arguments: extremes)
  func electionSucceedsAfterHugeTerm(term: UInt64) throws {
    var node = NodeHarness()
    node.receive(.voteRequest(VoteRequest(last: .start, isTransfer: true)), from: 3, term: term)
    #expect(node.core.term.rawValue <= Self.threshold + 1 << 20)
    try expectCanLead(&node)
  }

  @Test(arguments: [1 << 20, 1 << 40, threshold])
  func followerCatchesUpAnyNumberOfTermsInOneMessage(term: UInt64) {
    var node = NodeHarness()
    node.receive(Self.heartbeat(), from: 9, term: term)
    #expect(node.core.term == Term(term) && node.core.leader == NodeID(9))
  }

  @Test(arguments: extremes + [UInt64.max])
  func electionSucceedsAfterHugeHeartbeatTime(time: UInt64) throws {
    var node = NodeHarness()
    node.receive(Self.heartbeat(time: time), from: 3, term: 1)
    #expect(node.core.clusterTime(now: node.now).rawValue <= Self.threshold)
    try expectCanLead(&node)
  }

  @Test(arguments: extremes + [latestTime, UInt64.max])
  func electionSucceedsAfterHugeEntryTime(time: UInt64) throws {
    var node = NodeHarness()
    node.receive(Self.append(times: [time]), from: 3, term: 1)
    #expect((node.core.lastIndex > .zero) == (time <= Self.latestTime))
    try expectCanLead(&node)
  }

  @Test func oneAppendAdvancesTimeByAtMostOneStep() {
    var node = NodeHarness()
    let append = Self.append(
      times: [1, 2, 3].map { (step: UInt64) in Self.threshold + step << 55 }
    )
    for count in 1...3 {
      node.receive(append, from: 3, term: 1)
      #expect(node.terms.count == count)
    }
  }

  @Test func ignoresEntryWhoseTimePrecedesLog() {
    var node = NodeHarness()
    node.receive(Self.append(times: [5]), from: 2, term: 1)
    node.append(after: NodeHarness.position(1, 1), [1])
    #expect(node.terms == [1])
  }

  /// Whether a snapshot is accepted, and its index, term, time, and size.
  private static let snapshots: [(Bool, [UInt64])] = [
    (true, [5, 1, 0, 1]), (false, [threshold + 1, 1, 0, 1]), (false, [5, 2, 0, 1]),
    (false, [5, 1, .max, 1]), (false, [5, 1, 0, 0]), (false, [5, 1, 0, .max]),
  ]

  @Test(arguments: snapshots)
  func ignoresImplausibleSnapshot(isAccepted: Bool, fields: [UInt64]) {
    var node = NodeHarness()
    let metadata = SnapshotMetadata(
      index: LogIndex(fields[0]),
      term: Term(fields[1]),
      time: ClusterTime(fields[2]),
      membership: node.core.membership
    )
    let snapshot = SnapshotDescriptor(metadata: metadata, byteCount: fields[3], checksum: 0)
    node.receive(
      .snapshotChunk(SnapshotChunk(snapshot: snapshot, offset: 0, bytes: [])),
      from: 2,
      term: 1
    )
    #expect(node.sentMessages.isEmpty != isAccepted)
  }

  @Test func hugeCommitIndexCommitsOnlyVerifiedEntries() {
    var node = NodeHarness(log: [1, 1])
    node.append(after: NodeHarness.position(1, 1), [], commit: .max / 2)
    #expect(node.core.commitIndex == LogIndex(1))
  }
}
