import RoostBase
import RoostRaft
import RoostReplica
import RoostWire
import Testing

@Suite struct MembershipReplyTests {
  /// Regression test: the reply waited for the second change, and then reported a version mismatch.
  @Test func removalSucceedsIfMemberIsAddedAgainInSameTurn() throws {
    var cluster = ReplicaCluster(3)
    let leader = try cluster.elect()
    let member = NodeID(UInt64((leader + 1) % 3 + 1))
    func submit(_ update: MemberUpdate, _ correlationID: UInt64) -> ClientTicket {
      let ticket = cluster.ticket(at: leader, correlationID)
      var replica = cluster.replicas[leader]
      var effects = cluster.effects[leader]
      defer {
        cluster.replicas[leader] = replica
        cluster.effects[leader] = effects
      }
      replica.handleAdminRequest(
        AdminRequest.change(MembershipChange([update])).encoded().span,
        from: ticket,
        now: cluster.now,
        into: &effects
      )
      return ticket
    }
    var isRemoved: Bool {
      let consensus = cluster.replicas[leader].consensus
      return consensus.membership[member] == nil && consensus.isMembershipCommitted
    }
    let removal = submit(MemberUpdate(member, .removed), 1)
    for turn in 0..<100 where !isRemoved { cluster.runTurn(turn % 3) }
    try #require(isRemoved && cluster.replies[removal] == nil)
    _ = submit(MemberUpdate(member, .learner, incarnation: 9, address: [9]), 2)
    cluster.run(for: .seconds(1))
    #expect(cluster.replies[removal] == .done)
  }

  @Test(arguments: [MemberTargetRole.removed, .learner])
  func stalledAdditionsCanBeCanceledOneByOne(role: MemberTargetRole) throws {
    var cluster = ReplicaCluster(1, joining: 3)
    let leader = try cluster.elect()
    cluster.isolated = [1, 2, 3]
    let ids = [NodeID(2), NodeID(3), NodeID(4)]
    let additions = ids.map { MemberUpdate($0, .voter, incarnation: 9, address: $0.encoded()) }
    let earlyReply = cluster.administer(.change(MembershipChange(additions)), at: leader, 1)
    try #require(earlyReply == nil)
    for id in ids {
      let change = MembershipChange([MemberUpdate(id, role)])
      let reply = cluster.administer(.change(change), at: leader, id.rawValue)
      #expect(reply == .done)
    }
    #expect(cluster.replicas[leader].consensus.membership.phase == .settled)
  }

  @Test func cancelingReplacementKeepsOldMember() throws {
    var cluster = ReplicaCluster(3, joining: 1)
    let leader = try cluster.elect()
    cluster.isolated = [3]
    cluster.run(for: .milliseconds(500))
    let members = cluster.replicas[leader].consensus.membership.members
    let incarnation = ReplicaCluster.joinerIncarnation.rawValue
    let replacement = MembershipChange([
      MemberUpdate(members[(leader + 1) % 3].id, .removed),
      MemberUpdate(NodeID(4), .voter, incarnation: incarnation, address: [4]),
    ])
    let earlyReply = cluster.administer(.change(replacement), at: leader, 1)
    try #require(earlyReply == nil)
    let removal = MembershipChange([MemberUpdate(NodeID(4), .removed)])
    let reply = cluster.administer(.change(removal), at: leader, 2)
    #expect(reply == .done)
    #expect(cluster.replicas[leader].consensus.membership.members == members)
  }

  /// A follower loses the reply to a successful transfer, so its client has to retry.
  @Test(arguments: 0..<3) func retriedTransferToAnyMemberSparesNextLeader(index: Int) throws {
    var cluster = ReplicaCluster(3)
    let leader = try cluster.elect()
    cluster.run(for: .milliseconds(500))
    let term = cluster.replicas[leader].consensus.term
    _ = cluster.administer(.transferLeadership(.zero, term: term), at: index, 1)
    let reply = cluster.administer(.transferLeadership(.zero, term: term), at: index, 2)
    #expect(reply == .failure(Failure(.clusterStateChanged, detail: term.rawValue + 1)))
    #expect(cluster.replicas[leader].consensus.term.rawValue == term.rawValue + 1)
    #expect(!cluster.replicas[leader].consensus.isLeader)
  }
}
