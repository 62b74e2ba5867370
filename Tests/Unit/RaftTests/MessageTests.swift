import RoostBase
import TestSupport
import Testing
@testable import RoostRaft

/// Tests Raft message encoding and validation.
@Suite struct MessageTests {
  private static let membership = Membership(
    bootstrap: [
      Member(NodeID(1), priority: 3, contact: [1, 2, 3]),
      Member(NodeID(7), targetRole: .learner, incarnation: Incarnation(9)),
    ]
  )

  /// A report with all of its optional fields.
  private static let report = {
    var report = PeerReport(minRepairIndex: LogIndex(9), isBacklogged: true, featureLevel: 3)
    report.leadershipPenalty = 2
    report.attachment = 5
    return report
  }()

  /// One message of each kind, plus variants that set the optional fields.
  private static let bodies: [Message.Body] = {
    let position = LogPosition(term: Term(3), index: LogIndex(8))
    let entries = [
      LogEntry(
        term: Term(3),
        index: LogIndex(9),
        time: ClusterTime(50),
        kind: .requests,
        payload: [1, 2, 3]
      ),
      LogEntry(
        term: Term(4),
        index: LogIndex(10),
        time: ClusterTime(60),
        kind: .membership,
        payload: membership.encoded()
      ),
    ]
    let metadata = SnapshotMetadata(
      index: LogIndex(8),
      term: Term(3),
      time: ClusterTime(40),
      membership: membership
    )
    let snapshot = SnapshotDescriptor(metadata: metadata, byteCount: 100, checksum: 77)
    return [
      .preVoteRequest(PreVoteRequest(proposedTerm: Term(5), last: position, round: 4)),
      .preVoteReply(round: 4, granted: true),
      .voteRequest(VoteRequest(last: position, isTransfer: true)),
      .voteReply(granted: false),
      .append(AppendRequest(previous: position, commit: LogIndex(7), entries: entries)),
      .append(AppendRequest(previous: .start, commit: .zero, entries: [])),
      .heartbeat(
        Heartbeat(commit: LogIndex(7), round: 12, time: ClusterTime(70), attachment: 2)
      ),
      .accepted(AppendAck(match: LogIndex(7), received: LogIndex(8), round: 12)),
      .rejected(AppendRejection(previous: LogIndex(8), hint: position)),
      .newerTerm,
      .readRequest(ReadTicket(bootID: 1, sequence: 2)),
      .readReply(ReadTicket(bootID: 1, sequence: 2), LogIndex(7)),
      .readRejected(ReadTicket(bootID: 1, sequence: 2)),
      .timeoutNow,
      .snapshotChunk(SnapshotChunk(snapshot: snapshot, offset: 10, bytes: [4, 5, 6])),
      .snapshotReceived(SnapshotReceipt(index: LogIndex(8), checksum: 77, byteCount: 10)),
      .snapshotReceived(SnapshotReceipt(index: .zero, checksum: 7, byteCount: 1, hasGap: true)),
      .notice([1, 2, 3]),
      .accepted(
        AppendAck(
          match: LogIndex(7),
          received: LogIndex(8),
          round: 12,
          report: report
        )
      ),
    ]
  }()

  private static func message(_ index: Int) -> Message {
    Message(term: Term(4), incarnation: Incarnation(2), body: bodies[index])
  }

  @Test(arguments: bodies.indices)
  func raftMessageEncodingRoundTrips(index: Int) {
    EncodingChecks.expectRoundTrip(Self.message(index))
    EncodingChecks.expectBitFlipsChangeValue(Self.message(index))
  }

  @Test func messagesFromRunningClusterRoundTrip() {
    var cluster = RaftCluster(voters: 3)
    cluster.run(for: .seconds(1)) { packet in
      #expect((try? Message(decodingAll: packet.message.encoded())) == packet.message)
      return false
    }
  }

  @Test func messageEncodingMatchesGoldenBytes() {
    let message = Message(
      term: Term(4),
      incarnation: Incarnation(2),
      body: .accepted(
        AppendAck(
          match: LogIndex(7),
          received: LogIndex(8),
          round: 12,
          report: Self.report
        )
      )
    )
    let expected: [UInt8] =
      [4, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 7]
      + [7, 0, 0, 0, 0, 0, 0, 0, 8, 0, 0, 0, 0, 0, 0, 0, 12, 0, 0, 0, 0, 0, 0, 0, 39, 3, 0, 0]
      + [2, 9, 0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0]
    #expect(message.encoded() == expected)
  }

  // Invariants: A5.
  @Test func rejectsAppendWithIndexGap() {
    let entry = LogEntry(
      term: Term(3),
      index: LogIndex(10),
      time: ClusterTime(50),
      kind: .requests,
      payload: []
    )
    for previous in [8, 10, 11] as [UInt64] {
      let position = LogPosition(term: Term(3), index: LogIndex(previous))
      let append = AppendRequest(previous: position, commit: .zero, entries: [entry])
      expectDecodingError(.append(append), .invalid("entry index"))
    }
  }

  @Test func rejectsEntryTermAboveLeaderTerm() {
    let entry = LogEntry(
      term: Term(5),
      index: LogIndex(1),
      time: ClusterTime(50),
      kind: .opening,
      payload: []
    )
    expectDecodingError(
      .append(AppendRequest(previous: .start, commit: .zero, entries: [entry])),
      .invalid("entry term")
    )
  }

  @Test func validatesEntryCountBeforeAllocating() {
    var bytes = Message(
      term: Term(4),
      incarnation: .zero,
      body: .append(AppendRequest(previous: .start, commit: .zero, entries: []))
    ).encoded()
    bytes.overwrite(at: bytes.count - 4, littleEndian: UInt32.max)
    #expect(throws: WireError.self) { try Message(decodingAll: bytes) }
  }

  // Invariants: H2.
  @Test func rejectsTermThatCouldOverflow() {
    let message = Message(term: Term(.max), incarnation: .zero, body: .newerTerm)
    #expect(throws: WireError.invalid("term")) { try Message(decodingAll: message.encoded()) }
  }

  private func expectDecodingError(_ body: Message.Body, _ error: WireError) {
    let message = Message(term: Term(4), incarnation: .zero, body: body)
    #expect(throws: error) { try Message(decodingAll: message.encoded()) }
  }

  /// No message from a faulty peer may crash a node.
  // Invariants: H2.
  @Test(arguments: 0..<4)
  func mutatedMessagesDoNotCrashNode(seed: UInt64) {
    var random = SplitMix64(seed: seed)
    var cluster = RaftCluster(voters: 3, settings: .tiny, seed: seed)
    for round in 0..<60 {
      var packets: [RaftCluster.Packet] = []
      cluster.run(for: .milliseconds(100)) { packet in
        packets.append(packet)
        return false
      }
      for packet in packets where random.chance(1, in: 4) {
        deliverMutations(packet, in: cluster, &random)
      }
      if let leader = cluster.leader { cluster.propose(leader, "\(round)") }
      if round % 7 == 0 { cluster.saveSnapshot(NodeID(1 + random.below(3)), keeping: 2) }
    }
  }

  /// Delivers randomly mutated versions of a message to copies of its recipient.
  private func deliverMutations(
    _ packet: RaftCluster.Packet,
    in cluster: RaftCluster,
    _ random: inout SplitMix64
  ) {
    guard let slot = cluster.slot(packet.recipient), let core = cluster.nodes[slot].core else {
      return
    }
    let bytes = packet.message.encoded()
    for _ in 0..<6 {
      var mutatedBytes = bytes
      for _ in 0...random.below(3) {
        let index = Int(random.below(UInt64(bytes.count)))
        mutatedBytes[index] =
          random.chance(1, in: 2) ? UInt8(random.below(4)) : UInt8(random.below(256))
      }
      guard let message = try? Message(decodingAll: mutatedBytes) else { continue }
      var copy = core
      var effects = Effects()
      copy.step(message, from: packet.sender, now: cluster.now, into: &effects)
      effects.removeAll()
      copy.tick(now: copy.nextDeadline, into: &effects)
    }
  }
}
