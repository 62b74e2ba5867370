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
      var (replica, effects) = (cluster.replicas[leader], cluster.effects[leader])
      defer { (cluster.replicas[leader], cluster.effects[leader]) = (replica, effects) }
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
}
