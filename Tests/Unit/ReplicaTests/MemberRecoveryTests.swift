import RoostBase
import RoostRaft
import RoostReplica
import RoostStore
import RoostWire
import Testing

/// Tests members that are loading a snapshot or have lost entries.
@Suite struct MemberRecoveryTests {
  private static let joiner = 3

  /// Returns a cluster whose joining member has received a snapshot but hasn't loaded it.
  private static func addSlowJoiner() throws -> (ReplicaCluster, leader: Int) {
    var cluster = ReplicaCluster(3, joining: 1, snapshotByteCount: 200)
    cluster.savesSnapshots = true
    cluster.delaysLoads = true
    let leader = try cluster.elect()
    for requestID in UInt64(1)...20 {
      _ = cluster.request(ReplicaCluster.put("k", "v", requestID: requestID), at: leader, requestID)
      cluster.run(for: .milliseconds(20))
    }
    let members = cluster.replicas[leader].consensus.membership.members
    let member = Member(NodeID(4), incarnation: ReplicaCluster.joinerIncarnation, contact: [4])
    try cluster.replicas[leader].changeMembership(to: members + [member], now: cluster.now)
    cluster.run(for: .seconds(3))
    try #require(!cluster.delayedLoads.isEmpty)
    return (cluster, leader)
  }

  @Test func promotesLearnerOnlyAfterItLoadsSnapshot() throws {
    var (cluster, leader) = try Self.addSlowJoiner()
    #expect(cluster.replicas[Self.joiner].consensus.lastIndex == cluster.replicas[leader].applied)
    #expect(!cluster.replicas[leader].consensus.membership.isVoter(NodeID(4)))
    for load in cluster.delayedLoads {
      cluster.replicas[Self.joiner].handle(load, now: cluster.now)
    }
    cluster.run(for: .seconds(1))
    #expect(cluster.replicas[leader].consensus.membership.isVoter(NodeID(4)))
  }

  @Test func doesNotPromoteLearnerThatRestartsWithoutItsSnapshot() throws {
    var (cluster, leader) = try Self.addSlowJoiner()
    cluster.delayedLoads = []
    cluster.replicas[Self.joiner] = ReplicaCluster(3, joining: 1).replicas[Self.joiner]
    cluster.run(for: .seconds(3))
    #expect(!cluster.delayedLoads.isEmpty)
    #expect(cluster.replicas[leader].consensus.membership.phase == .catchingUp)
  }

  @Test func reportsRolledBackMemberUntilItHasItsEntries() throws {
    var cluster = ReplicaCluster()
    let leader = try cluster.elect()
    let follower = (leader + 1) % 3
    _ = cluster.request(ReplicaCluster.put("k", "v", requestID: 1), at: leader, 1)
    cluster.run(for: .milliseconds(100))
    cluster.wipeAndRestart(follower)
    cluster.stalled = [follower]
    cluster.run(for: .milliseconds(500))
    #expect(
      cluster.replicas[leader].status(now: cluster.now).members[follower].fault == .incompleteLog
    )
    #expect(cluster.warnings[leader].count { $0.contains("lost log entries") } == 1)
    #expect(cluster.warnings[follower].count { $0.contains("lost log entries") } == 1)
    cluster.stalled = []
    _ = cluster.request(ReplicaCluster.put("k", "v", requestID: 2), at: leader, 2)
    cluster.run(for: .milliseconds(500))
    #expect(cluster.replicas[leader].status(now: cluster.now).members[follower].fault == nil)
  }

  @Test func stalledNewMemberDoesNotBlockOtherPromotion() throws {
    var cluster = ReplicaCluster(3, joining: 2)
    let leader = try cluster.elect()
    cluster.isolated = [Self.joiner]
    var tickets: [ClientTicket] = []
    for id in UInt64(4)...5 {
      let incarnation = ReplicaCluster.joinerIncarnation.rawValue
      let update = MemberUpdate(NodeID(id), .voter, incarnation: incarnation, address: [UInt8(id)])
      let ticket = cluster.ticket(at: leader, id)
      tickets.append(ticket)
      cluster.replicas[leader].handleAdminRequest(
        AdminRequest.change(MembershipChange([update])).encoded().span,
        from: ticket,
        now: cluster.now,
        into: &cluster.effects[leader]
      )
      cluster.run(for: .seconds(3))
    }
    #expect(tickets.map { cluster.replies[$0] } == [nil, .done])
    #expect(cluster.replicas[leader].consensus.membership.isVoter(NodeID(5)))
    cluster.isolated = []
    cluster.run(for: .seconds(2))
    #expect(cluster.replies[tickets[0]] == .done)
  }
}
