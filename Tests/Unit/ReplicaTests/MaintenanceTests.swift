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

  @Test mutating func longerElectionTimeoutSchedulesMaintenance() throws {
    let leader = try cluster.elect()
    cluster.setDiskSpace(.low, at: (leader + 1) % 3)
    cluster.isolated = [(leader + 2) % 3]
    cluster.run(for: .seconds(1))
    try #require(cluster.replicas[leader].clusterDisk.quorumLevel == .low)
    // The isolated member now counts as alive again.
    cluster.replicas[leader].didMeasure(roundTrip: .milliseconds(200))
    cluster.runTurn(leader)
    #expect(cluster.replicas[leader].clusterDisk.quorumLevel == .available)
  }

  /// A save changes the estimated size of an application's state machine, even if it directly
  /// follows another one and so leaves the node's report unchanged.
  @Test mutating func startOfSaveSchedulesMaintenance() throws {
    cluster.savesSnapshots = true
    cluster.delaysSaves = true
    let leader = try cluster.elect()
    for key in ["a", "b"] {
      cluster.write(key, byteCount: 1, at: leader)
      cluster.replicas[leader].requestSnapshot()
      cluster.settle()
    }
    cluster.replicas[leader].handle(cluster.delayedSaves.removeLast().completion, now: cluster.now)
    cluster.runTurn(leader)
    try #require(cluster.delayedSaves.count == 1)
    let isScheduled = cluster.replicas[leader].hasPendingInput(now: cluster.now)
    #expect(isScheduled)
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
