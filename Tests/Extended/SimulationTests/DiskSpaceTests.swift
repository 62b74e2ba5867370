import RoostBase
import RoostJournal
import RoostRaft
import RoostReplica
import RoostStore
import RoostWire
import TestSupport
import Testing
@testable import RoostSimulation

/// Tests the way out of a full disk with replicas, journals, and snapshots working together.
@Suite struct DiskSpaceTests {
  /// Writes new keys until the cluster rejects them twice in a row, and returns their number.
  private static func fill(_ cluster: SmallDiskCluster, from first: Int = 0) throws -> Int {
    for count in first..<1000 where try cluster.put(count) != nil {
      try cluster.run(seconds: 3)
      guard let error = try cluster.put(count) else { continue }
      #expect(error == .diskFull)
      return count
    }
    throw CancellationError()
  }

  /// Regression test: a disk that was full of the store's own keys rejected deletes.
  // Invariants: D14.
  @Test(arguments: [1, 3]) func deletingKeysResumesWritesOnFullDisk(nodeCount: Int) throws {
    let cluster = try SmallDiskCluster(diskKilobytes: Array(repeating: 640, count: nodeCount))
    let count = try Self.fill(cluster)
    #expect(count * SmallDiskCluster.valueByteCount > 160 << 10)
    try cluster.restart()
    // A restarted node admits writes again if it was between the stop and resume thresholds.
    _ = try Self.fill(cluster, from: count)
    #expect(try cluster.deleteAll() == nil)
    try cluster.run(seconds: 4)
    #expect(try cluster.put(0) == nil)
    for node in cluster.nodes {
      #expect(node.replica.status(now: cluster.now)[.snapshotFileBytes] < 20_000)
      #expect(node.failedSaveCount == 0)
    }
  }

  @Test func overwritesNeverFailWithinSupportedQuota() throws {
    let cluster = try SmallDiskCluster(diskKilobytes: [1024], areShared: false)
    let replica = { cluster.nodes[0].replica }
    try #require(try cluster.put(0) == nil)
    // A fifth of the quota is left for the history.
    let keyCount = Int(replica().state.storageQuota / replica().state.storageUsage) * 4 / 5
    for write in 0..<400 {
      try #require(try cluster.put(write % keyCount) == nil, "write \(write)")
      if write % 10 == 9 { #expect(try cluster.send(.compact(replica().state.revision)) == nil) }
    }
    #expect((2...20).contains(cluster.nodes[0].savedCount))
    let status = replica().status(now: cluster.now)
    #expect(status[.logBytes] > 0 && status[.snapshotFileBytes] > 0)
  }

  // Invariants: D14.
  @Test(.slow) func renewalsNeverUseUpReserve() throws {
    let cluster = try SmallDiskCluster(diskKilobytes: [400])
    _ = try Self.fill(cluster)
    for renewal in 0..<1000 {
      try #require(try cluster.send(.renewLeases([9])) == nil, "renewal \(renewal)")
    }
    #expect(cluster.nodes[0].failedSaveCount == 0 && cluster.nodes[0].savedCount < 100)
    #expect(try cluster.deleteAll() == nil)
  }

  // Invariants: D14.
  @Test func deletingKeysResumesWritesAfterOtherFilesFillDisk() throws {
    let cluster = try SmallDiskCluster(diskKilobytes: [1024])
    let node = cluster.nodes[0]
    let quota = node.replica.state.storageQuota
    for key in 0..<70 { try #require(try cluster.put(key) == nil) }
    node.disk.capacity = node.disk.usedByteCount
    try cluster.run(seconds: 5)
    #expect(try cluster.put(0) == .diskFull)
    #expect(node.replica.state.storageQuota == quota)
    #expect(try cluster.deleteAll() == nil)
    try cluster.run(seconds: 4)
    #expect(try cluster.put(0) == nil)
    #expect(node.failedSaveCount == 0)
  }

  @Test func smallestDiskSetsQuotaAndNeverFillsUp() throws {
    let cluster = try SmallDiskCluster(diskKilobytes: [8192, 8192, 640], areShared: false)
    var error: ErrorCode?
    for key in 0..<100 where error == nil { error = try cluster.put(key) }
    try cluster.run(seconds: 1)
    let large = cluster.nodes[0].replica
    let small = cluster.nodes[2].replica
    #expect(error == .storageQuotaExceeded && large.state.quotaMember == small.id)
    #expect(small.diskSpace == .available && small.applied == large.applied)
    #expect(try cluster.send(.configure(.storageQuota, 1 << 20)) == .invalidSetting)
  }

  // Invariants: D14.
  @Test func memberWithFullDiskCatchesUpOnceSpaceIsFreed() throws {
    let cluster = try SmallDiskCluster(diskKilobytes: [8192, 8192, 320])
    for key in 0..<100 where try cluster.put(key) != nil {
      // The small member may have been the leader.
      try cluster.run(seconds: 1)
      try #require(try cluster.put(key) == nil)
    }
    let large = cluster.nodes[0]
    let small = cluster.nodes[2]
    #expect(small.replica.diskSpace != .available && small.replica.applied < large.replica.applied)
    #expect(try cluster.deleteAll() == nil)
    try cluster.run(seconds: 1)
    #expect(large.replica.state.oldestRevision == .zero, "a minority must not cause compaction")
    small.disk.capacity = nil
    try cluster.run(seconds: 10)
    #expect(small.replica.diskSpace == .available)
    #expect(small.replica.state.revision == large.replica.state.revision)
  }

  @Test(.slow, arguments: scaled(2, full: 1)...2 as ClosedRange<UInt64>)
  func simulationDeletesKeysWhileAllDisksAreFull(seed: UInt64) {
    var plan = SimulationPlan(faultFreeSeed: seed, duration: 3_000_000_000)
    plan.settlingTime = 2_000_000_000
    plan.probeTime = 500_000_000
    plan.workload.rareOperations = 10
    plan.hasUsers = seed == 2
    plan.clients[0].hasSession = false
    plan.faults = (0..<3).map {
      Fault(time: 1_000_000_000, action: .fullDisk(node: $0, freeBytes: 0, duration: 2_000_000_000))
    }
    let report = SimulatedCluster(plan, frontends: []).run()
    #expect(report.violations == [])
    #expect(report.marks["entry applied while the disk is full", default: 0] > 0)
  }
}
