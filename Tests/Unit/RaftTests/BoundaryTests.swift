import RoostBase
@testable import RoostRaft
import TestSupport
import Testing

/// Tests the limits of Raft's value types from both sides, and their equality.
@Suite struct BoundaryTests {
  private static let maxSafe = UInt64.max / 2

  private static func entry(
    _ index: UInt64,
    _ term: UInt64,
    time: UInt64 = 0,
    kind: EntryKind = .requests,
    payload: [UInt8] = []
  ) -> LogEntry {
    LogEntry(
      term: Term(term),
      index: LogIndex(index),
      time: ClusterTime(time),
      kind: kind,
      payload: payload
    )
  }

  private static func append(_ entries: [LogEntry], after: LogPosition = .start) -> Message.Body {
    .append(AppendRequest(previous: after, commit: .zero, entries: entries))
  }

  private static func chunk(at offset: UInt64, _ count: Int, index: UInt64 = 1) -> Message.Body {
    let position = NodeHarness.position(index, index)
    let snapshot = ScriptedNode.snapshot(position, .none, Directive("save size=20"))
    let bytes = [UInt8](repeating: 0, count: count)
    return .snapshotChunk(SnapshotChunk(snapshot: snapshot, offset: offset, bytes: bytes))
  }

  private static func vote(_ index: UInt64, _ term: UInt64) -> Message.Body {
    .voteRequest(VoteRequest(last: NodeHarness.position(index, term), isTransfer: false))
  }

  private static func preVote(for term: UInt64) -> Message.Body {
    .preVoteRequest(PreVoteRequest(proposedTerm: Term(term), last: .start, round: 1))
  }

  private static func ack(_ match: UInt64, _ received: UInt64) -> Message.Body {
    .accepted(AppendAck(match: LogIndex(match), received: LogIndex(received), round: 1))
  }

  /// Returns why `bytes` can't be decoded, or `nil` if they decode to a value with that encoding.
  private static func problem<Value: WireCodable>(_: Value.Type, _ bytes: [UInt8]) -> String? {
    do {
      return try Value(decodingAll: bytes).encoded() == bytes ? nil : "different encoding"
    } catch .invalid(let field), .tooLarge(let field, _, _) {
      return field
    } catch {
      return "\(error)"
    }
  }

  @Test func decodesOnlyValidMessages() {
    let entry = { Self.entry($0, $1) }
    let safe = Self.maxSafe
    let members = { Self.entry(1, 1, kind: .membership, payload: $0) }
    let cases: [(Message.Body, String?)] = [
      (Self.vote(0, 0), nil), (Self.vote(safe, safe), nil),
      (Self.vote(1, 0), "log position"), (Self.vote(0, 1), "log position"),
      (Self.vote(safe + 1, 1), "log position"), (Self.vote(1, safe + 1), "log position"),
      (Self.preVote(for: safe), nil), (Self.preVote(for: safe + 1), "term"),
      (Self.ack(safe, safe), nil), (Self.ack(1, safe + 1), "log index"), (Self.ack(2, 1), "match"),
      (Self.append([entry(1, 4), entry(2, 4)]), nil),
      (Self.append([entry(1, 2), entry(2, 1)]), "entry term"),
      (Self.append([entry(2, 1)], after: NodeHarness.position(1, 2)), "entry term"),
      (Self.append([], after: NodeHarness.position(1, 5)), "entry term"),
      (Self.append([Self.entry(1, 1, time: 2), Self.entry(2, 1, time: 1)]), "entry time"),
      (Self.append([entry(safe + 1, 1)]), "entry position"),
      (Self.append([entry(1, safe + 1)]), "entry position"),
      (Self.append([members([1])]), "membership entry"),
      (Self.append([members(Membership.none.encoded())]), "membership entry"),
      (Self.chunk(at: 20, 0), nil), (Self.chunk(at: 12, 8), nil),
      (Self.chunk(at: 21, 0), "chunk offset"), (Self.chunk(at: 13, 8), "chunk offset"),
      (Self.chunk(at: 0, 8, index: 0), "snapshot index"),
      (.notice(Array(repeating: 0, count: 256)), nil),
      (.notice(Array(repeating: 0, count: 257)), "notice"),
    ]
    for (body, expected) in cases {
      let bytes = Message(term: Term(4), incarnation: .zero, body: body).encoded()
      #expect(Self.problem(Message.self, bytes) == expected, "\(body)")
    }
  }

  @Test func rejectsBytesThatNoValueEncodesTo() {
    let zero = [UInt8](repeating: 0, count: 8)
    let entry = Self.entry(1, 1).encoded()
    let members = Membership(voters: (1...64).map { NodeID($0) }).encoded()
    let append = AppendRequest(previous: .start, commit: .zero, entries: []).encoded().dropLast(4)
    let tooMany: [UInt8] = [1, 0, 1, 0] + [UInt8](repeating: 0, count: 65_537 * LogEntry.overhead)
    var settled = Membership(voters: [NodeID(1)])
    settled.members.append(Member(NodeID(2), targetRole: .removed))
    let cases: [(String?, String?)] = [
      (Self.problem(AppendRequest.self, Array(append) + tooMany), "entries"),
      (Self.problem(Membership.self, settled.encoded()), "settled member"),
      (Self.problem(LogEntry.self, zero + entry.dropFirst(8)), "entry position"),
      (Self.problem(LogEntry.self, entry.prefix(8) + zero + entry.dropFirst(16)), "entry position"),
      (Self.problem(HardState.self, HardState(term: Term(7), vote: NodeID(2)).encoded()), nil),
      (Self.problem(HardState.self, HardState(term: Term(.max)).encoded()), "term"),
      (Self.problem(Member.self, zero + Member(NodeID(1)).encoded().dropFirst(8)), "member id"),
      (Self.problem(Membership.self, members), nil),
      (Self.problem(Membership.self, zero + [0, 65, 0]), "members"),
      (Self.problem(AppendRequest.self, append + [2, 0, 0, 0] + entry), "entries"),
      (Self.problem(PeerReport.self, [1, 0, 0, 0, 0]), "member report"),
      (Self.problem(PeerReport.self, [8, 0, 0, 0]), "member report"),
      (Self.problem(PeerReport.self, [32, 0, 0, 0] + zero), "member report"),
    ]
    for (index, (actual, expected)) in cases.enumerated() {
      #expect(actual == expected, "case \(index)")
    }
    #expect(Self.entry(1, 1, payload: members).membership == nil)
  }

  @Test func everyFieldOfReportRoundTrips() {
    let changes: [(inout PeerReport) -> Void] = [
      { _ in }, { $0.leadershipPenalty = 1 }, { $0.minRepairIndex = .zero },
      { $0.isBacklogged = true }, { $0.isLoadingSnapshot = true }, { $0.featureLevel = 2 },
      { $0.attachment = 1 },
    ]
    for change in changes {
      var report = PeerReport()
      change(&report)
      EncodingChecks.expectRoundTrip(report)
    }
    #expect(PeerReport().encoded() == [0, 0, 0, 0])
  }

  @Test func acceptsConfigurationAtEveryLimit() throws {
    var settings = RaftConfiguration()
    settings.heartbeatInterval = .seconds(960)
    settings.electionTimeout = .seconds(2880) ... .seconds(3600)
    settings.snapshotChunkByteLimit = SnapshotChunk.byteLimit
    try settings.validate()
    for delay in [Duration.zero, settings.heartbeatInterval] {
      settings.commitNoticeDelay = delay
      try settings.validate()
    }
    settings.commitNoticeDelay = .nanoseconds(-1)
    #expect(throws: RaftConfigurationError.invalidCommitNoticeDelay) { try settings.validate() }
  }

  @Test func membershipChangeRespectsMemberLimit() {
    let accepted = [(1, 64), (1, 65), (2, 64), (2, 65)].map { first, last in
      let learners = (first + 1...last).map { "\($0)" }.joined(separator: ",")
      return Self.node("node voters=2;lead;change voters=\(first) learners=\(learners)")
        .membership.version == 2
    }
    // A removed voter counts until the change is complete.
    #expect(accepted == [true, false, true, false])
  }

  /// The window changes once per round trip, and only a delay of over 100 ms shrinks it.
  @Test func snapshotWindowAdjustsOncePerRoundTrip() {
    var window = SnapshotWindow(chunkByteCount: 1, limit: 5)
    let steps: [(sent: [UInt64], acknowledged: UInt64, milliseconds: UInt64, size: Int)] = [
      ([1, 2], 1, 10, 3), ([], 2, 10, 3), ([3], 3, 110, 4), ([1], 1, 10, 5), ([2], 2, 10, 5),
      ([3], 3, 111, 2), ([4], 4, 111, 1), ([5], 5, 111, 1),
    ]
    for (index, step) in steps.enumerated() {
      if step.sent == [1] { window.clearChunks() }
      for end in step.sent { window.didSend(through: end, now: Instant(nanoseconds: 0)) }
      let now = Instant(nanoseconds: step.milliseconds * 1_000_000)
      window.didAcknowledge(through: step.acknowledged, now: now)
      #expect((0..<9).count(where: window.canSendChunk) == step.size, "step \(index)")
    }
  }

  /// Compares a log with an array of its entries while it grows and is compacted.
  @Test func logMatchesArrayOfEntries() {
    var log = Log(base: .start, time: .zero)
    var entries: [LogEntry] = []
    for index in UInt64(1)...12 {
      entries.append(Self.entry(index, 1 + index / 3, time: index, payload: [0]))
      log.append(entries[entries.count - 1])
      if index % 3 == 0 {
        let base = entries[1]
        entries.removeFirst(2)
        log.compact(through: base.index)
        #expect(log.base == base.position && log.baseTime == base.time)
      }
      for byteCount in [-1, 0, 29, 30, 31, 59, 60, 90, 120, 150] {
        let keptCount = min(max(byteCount, 0) / 30, entries.count)
        #expect(log.index(before: byteCount).rawValue == index - UInt64(keptCount))
        for first in 0...index + 1 {
          let suffix = entries.drop { $0.index.rawValue != first }.prefix(max(1, byteCount / 30))
          let batch = log.entries(from: LogIndex(first), byteLimit: byteCount)
          #expect(batch == (Array(suffix), 30 * suffix.count))
        }
      }
    }
  }

  /// The model checker skips a state that equals one it has seen, so unequal states must differ.
  @Test func equalityDependsOnlyOnBehavior() {
    let node = Self.node
    let logs = [
      "node", "node log=1", "node log=2", "node log=1,1", "node snapshot=1/1",
      "node snapshot=1/1 time=5",
    ].map { node($0).log }
    let append = "from 2 append term=1 terms=1"
    let vote = "from 2 vote term=1"
    let trackers = [
      "node", "node log=1", vote, append, "node term=1;\(append)",
      "node term=1;\(append);\(append)",
      "node term=1;\(append),1",
    ].map { node($0).durability }
    for values in [logs as [AnyHashable], trackers as [AnyHashable]] {
      #expect(Set(values.map(\.hashValue)).count == values.count)
      for value in values { #expect(values.count { $0 == value } == 1) }
    }
    let compacted = node("node log=1,1,1;from 2 heartbeat;from 2 append commit=3;trim 60").log
    #expect(Set([compacted, node("node snapshot=1/1 after=1 log=1,1").log]).count == 1)
    let reused = node("\(vote);sync;\(append)").durability
    let fresh = node("node term=1;\(append)").durability
    #expect(reused == fresh && reused.hashValue == fresh.hashValue)
    let candidates = [[2, 3], [3, 2]].map { (voters: [UInt64]) in
      voters.reduce(into: CandidateState(.preVote, round: 0)) { $0.grant(by: NodeID($1)) }
    }
    #expect(candidates[0] == candidates[1])
  }

  @Test func renamingSwapsNodesInEveryRole() {
    let scripts = [
      "from A heartbeat term=1", "from A vote term=1", "node voters=5;timeout;from A pre-voted",
      "lead;from A read;propose;from A ack round=0;transfer A",
      "node priorities=1,2,2;lead;from B ack penalty=1;tick 50",
    ]
    let swap = { (id: NodeID) in [2, 3].contains(id.rawValue) ? NodeID(5 - id.rawValue) : id }
    for script in scripts {
      let nodes = [("2", "3"), ("3", "2")].map {
        Self.node(script.replacing("A", with: $0).replacing("B", with: $1))
      }
      #expect(nodes[0] != nodes[1] && nodes[0].renamed(swap) == nodes[1], "\(script)")
    }
    #expect(Self.node("node").renamed { NodeID($0.rawValue * 2) }.id == NodeID(2))
  }

  @Test func freezingTimeErasesDelays() {
    let scripts = [
      "WAIT;from 2 heartbeat term=1;read 1", "lead;WAIT;from 2 ack;transfer 2",
      "lead;pause-clock 1;WAIT;change voters=1,2,3,4;from 2 ack;from 3 ack",
      "node snapshot=4/1 term=1;elect;from 2 reject 4;did-read-entries failed;WAIT;"
        + "from 2 received 0;did-read-chunk;WAIT;from 2 received 8;did-read-chunk",
    ]
    for script in scripts {
      var nodes = ["wait 2", "wait 3"].map { Self.node(script.replacing("WAIT", with: $0)) }
      #expect(nodes[0] != nodes[1], "\(script)")
      _ = nodes[0].random.next()
      for index in nodes.indices { nodes[index].freezeTime(at: ScriptedNode.start) }
      #expect(nodes[0] == nodes[1], "\(script)")
    }
  }

  /// Returns a node after it has run the directives in `script`, which semicolons separate.
  private static func node(_ script: String) -> Consensus {
    var node = ScriptedNode(Directive("node"))
    for line in script.split(separator: ";") { _ = node.perform(String(line)) }
    return node.core
  }
}
