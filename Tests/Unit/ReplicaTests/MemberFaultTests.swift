import RoostBase
import RoostRaft
import RoostReplica
import RoostReports
import RoostWire
import TestSupport
import Testing

@Suite struct MemberFaultTests {
  @Test func leaderReportsItsOwnStalledDisk() throws {
    var cluster = ReplicaCluster(1)
    cluster.stalled = [try cluster.elect()]
    _ = cluster.request(ReplicaCluster.put("key", "value", requestID: 1), at: 0, 1)
    cluster.run(for: .seconds(5))
    let status = ClusterStatus(
      responder: NodeID(1),
      nodes: [cluster.replicas[0].status(now: cluster.now)]
    )
    #expect(!Diagnosis(status).isAvailable)
    #expect(status.faultyVoters.first?.fault == .lagging)
  }

  /// A new leader doesn't know its followers' progress yet, so each member must report itself.
  @Test(arguments: [false, true]) func followerReportsItsOwnStalledDisk(wasLeader: Bool) throws {
    var cluster = ReplicaCluster()
    let leader = try cluster.elect()
    let member = wasLeader ? leader : (leader + 1) % 3
    cluster.stalled = [member]
    _ = cluster.request(ReplicaCluster.put("key", "value", requestID: 1), at: leader, 1)
    if wasLeader { cluster.isolated = [leader] }
    cluster.run(for: .seconds(5))
    #expect(cluster.replicas[member].status(now: cluster.now).fault == .lagging)
    cluster.stalled = []
    cluster.isolated = []
    // The harness completes earlier writes only along with a new one.
    _ = cluster.request(ReplicaCluster.put("key", "value", requestID: 2), at: (member + 1) % 3, 1)
    cluster.run(for: .seconds(1))
    #expect(cluster.replicas[member].status(now: cluster.now).fault == nil)
  }

  @Test(.slow, arguments: [MemberFault.notReplicating, .diskFull, .lagging])
  func leaderReportsFollowerThatCannotReplicate(fault: MemberFault) throws {
    var cluster = ReplicaCluster()
    let leader = try cluster.elect()
    let follower = (leader + 1) % 3
    for (requestID, isFaulty) in [false, true, false].enumerated() {
      cluster.isolated = isFaulty && fault == .notReplicating ? [follower] : []
      cluster.stalled = isFaulty && fault == .lagging ? [follower] : []
      cluster.setDiskSpace(isFaulty && fault == .diskFull ? .exhausted : .available, at: follower)
      _ = cluster.request(
        ReplicaCluster.put("key", "value", requestID: UInt64(requestID)),
        at: leader,
        1
      )
      cluster.run(for: .seconds(5))
      _ = cluster.replicas[leader].clusterTime(now: cluster.now)
      let faults = cluster.replicas[leader].status(now: cluster.now).members.map(\.fault)
      #expect(faults == (0..<3).map { isFaulty && $0 == follower ? fault : nil })
    }
  }
}
