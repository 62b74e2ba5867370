import RoostBase
import Testing
@testable import RoostRaft

/// Tests members that lose acknowledged entries without noticing.
@Suite struct LostEntriesTests {
  private static func ack(_ index: UInt64) -> Message.Body {
    .accepted(AppendAck(match: LogIndex(index), received: LogIndex(index), round: .max / 2))
  }

  private static func heartbeat(lostThrough position: LogPosition) -> Message.Body {
    var heartbeat = Heartbeat(commit: .zero, round: 1, time: .zero)
    heartbeat.lostThrough = position
    return .heartbeat(heartbeat)
  }

  @Test func leaderNotifiesMemberAndResendsEntries() {
    var node = NodeHarness(log: [1, 1, 1])
    node.becomeLeader()
    node.sync()
    node.receive(Self.ack(4), from: 2)
    node.receive(Self.ack(0), from: 2)
    #expect(!node.core.hasLostEntries(NodeID(2)))
    let rejection = AppendRejection(previous: LogIndex(4), hint: NodeHarness.position(1, 1))
    node.receive(.rejected(rejection), from: 2)
    #expect(node.core.hasLostEntries(NodeID(2)))
    guard case .heartbeat(let heartbeat)? = node.sentMessages.first,
      case .append(let request)? = node.sentMessages.last
    else {
      Issue.record("unexpected messages: \(node.sentMessages)")
      return
    }
    #expect(heartbeat.lostThrough == NodeHarness.position(4, 2))
    #expect(request.entries.map(\.index.rawValue) == [2, 3, 4])
    node.receive(Self.ack(3), from: 2)
    #expect(node.core.hasLostEntries(NodeID(2)))
    node.receive(Self.ack(4), from: 2)
    #expect(!node.core.hasLostEntries(NodeID(2)))
  }

  @Test func memberDoesNotCampaignOrElectCandidateWithoutLostEntries() {
    var node = NodeHarness(log: [1])
    node.receive(Self.heartbeat(lostThrough: NodeHarness.position(3, 1)), from: 2)
    node.sync()
    #expect(!node.core.isLogComplete && node.core.vote == NodeID(2))
    node.wait(5000)
    node.core.expireTimer(now: node.now, into: &node.effects)
    #expect(node.core.role == .follower)
    let request = VoteRequest(last: NodeHarness.position(2, 1), isTransfer: false)
    node.receive(.voteRequest(request), from: 3, term: 2)
    #expect(node.sentMessages == [.voteReply(granted: false)])
    node.append(after: NodeHarness.position(1, 1), [1, 1])
    #expect(node.core.isLogComplete)
  }

  /// A delayed rejection can mislead the leader, but not the member.
  @Test func memberIgnoresFindingIfItHasTheEntries() {
    var node = NodeHarness(log: [1, 1, 1])
    node.receive(Self.heartbeat(lostThrough: NodeHarness.position(3, 1)), from: 2)
    #expect(node.core.isLogComplete && node.effects.write.isEmpty)
  }

  @Test func findingAndLoadingFlagSurviveEncoding() throws {
    var report = PeerReport()
    report.isLoadingSnapshot = true
    let ack = AppendAck(match: .zero, received: .zero, round: 1, report: report)
    for body in [Self.heartbeat(lostThrough: NodeHarness.position(3, 1)), .accepted(ack)] {
      let message = Message(term: Term(1), incarnation: .zero, body: body)
      #expect(try Message(decodingAll: message.encoded()) == message)
    }
  }
}
