import RoostBase
import RoostRaft
import RoostWire
import Testing

@testable import RoostReplica

/// Tests that maintenance waits for its deadline only while nothing but requests happens.
@Suite struct MaintenanceTests {
  private var cluster = ReplicaCluster()

  @Test mutating func writeSchedulesNoMaintenance() throws {
    let leader = try cluster.elect()
    let updatedAt = cluster.replicas[leader].disk.now
    cluster.now = cluster.now.advanced(by: .milliseconds(1))
    _ = cluster.request(ReplicaCluster.put("k", "v", requestID: 1), at: leader, 1)
    cluster.runTurn(leader)
    #expect(cluster.replicas[leader].disk.now == updatedAt)
  }

  @Test mutating func leaderReactsToFullDisksWithoutWaitingForDeadline() throws {
    let leader = try cluster.elect()
    for index in 0..<3 where index != leader { cluster.setDiskSpace(.low, at: index) }
    cluster.settle()
    let ticket = cluster.request(ReplicaCluster.put("k", "v", requestID: 1), at: leader, 1)
    cluster.settle()
    #expect(cluster.replies[ticket]?.code == .diskFull)
  }
}
