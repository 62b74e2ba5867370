import RoostBase
import RoostRaft
import RoostStore
import RoostWire
import Testing

@testable import RoostReplica

/// Tests how the leader derives quotas from the members' limits and reacts to their memory use.
@Suite struct DefaultQuotaTests {
  private static func makeCluster(memory: [UInt64], disks: [UInt64]) -> ReplicaCluster {
    var cluster = ReplicaCluster()
    for index in cluster.replicas.indices {
      cluster.replicas[index].capacity.memoryByteCount = memory[index]
      cluster.replicas[index].capacity.diskByteCount = disks[index]
    }
    cluster.run(for: .seconds(2))
    return cluster
  }

  private static func quotas(of cluster: ReplicaCluster) -> Set<[UInt64]> {
    let reachable = cluster.replicas.indices.filter { !cluster.isolated.contains($0) }
    return Set(
      reachable.map { cluster.replicas[$0].state.storageQuota }.map { [$0.memory, $0.disk] }
    )
  }

  private static func request(_ command: Command, _ id: UInt64) -> [UInt8] {
    let identity = RequestIdentity.oneShot(
      OneShotID(high: 2, low: id),
      expiry: ClusterTime(30_000_000_000)
    )
    return Request(identity, command).encoded()
  }

  @Test func usesSmallestMemoryAndMajorityOfDisks() {
    var cluster = Self.makeCluster(memory: [9000, 3000, 6000], disks: [10_000, 70_000, 40_000])
    #expect(Self.quotas(of: cluster) == [[3000, 40_000]])
    let lastIndex = cluster.replicas[0].consensus.lastIndex
    cluster.replicas[2].capacity.diskByteCount += 10
    cluster.run(for: .seconds(1))
    #expect(cluster.replicas[0].consensus.lastIndex == lastIndex, "a tiny change was proposed")
    cluster.replicas[1].capacity.memoryByteCount = 20_000
    cluster.run(for: .seconds(1))
    #expect(Self.quotas(of: cluster) == [[6000, 40_000]])
  }

  @Test func keepsQuotaWhileSmallestVoterIsDown() throws {
    var cluster = Self.makeCluster(memory: [9000, 9000, 9000], disks: [5000, 5000, 5000])
    let leader = try #require(cluster.replicas.firstIndex { $0.consensus.isLeader })
    cluster.replicas[leader].capacity.memoryByteCount = 3000
    cluster.run(for: .seconds(1))
    cluster.isolated = [leader]
    cluster.run(for: .seconds(3))
    #expect(
      cluster.replicas.indices.contains { $0 != leader && cluster.replicas[$0].consensus.isLeader }
    )
    #expect(Self.quotas(of: cluster) == [[3000, 5000]])
  }

  @Test func rejectsGrowthWhileReachableVoterIsOutOfMemory() throws {
    var cluster = ReplicaCluster()
    let leader = try cluster.elect()
    let (exhausted, other) = ((leader + 1) % 3, (leader + 2) % 3)
    cluster.replicas[exhausted].memoryPressure = .exhausted
    cluster.run(for: .milliseconds(200))
    let put = cluster.request(ReplicaCluster.put("a", "1", requestID: 1), at: other, 1)
    let delete = cluster.request(
      Self.request(.operation(.delete(Delete(key: [1]))), 2),
      at: other,
      2
    )
    cluster.run(for: .milliseconds(200))
    let id = cluster.replicas[exhausted].id
    let failure = Failure(.outOfMemory, detail: id.rawValue, bytes: Array("node \(id)".utf8))
    #expect(cluster.replies[put] == .failure(failure))
    #expect(cluster.replies[delete] == .deleted(DeleteReply(revision: .zero, count: 0)))
    cluster.isolated = [exhausted]
    cluster.run(for: .seconds(2))
    _ = cluster.request(ReplicaCluster.put("a", "1", requestID: 3), at: other, 3)
    cluster.run(for: .milliseconds(200))
    #expect(cluster.replicas[other].state.revision == Revision(1))
  }

  /// Regression test: an idle node that ran out of memory never evicted, so writes never resumed.
  @Test func risingMemoryPressureStartsOneSnapshotWithoutWrites() throws {
    var cluster = ReplicaCluster()
    cluster.savesSnapshots = true
    let follower = (try cluster.elect() + 1) % 3
    cluster.replicas[follower].memory.byteCount = 64 << 20
    var indexes: [LogIndex] = []
    for pressure in [MemoryPressure.normal, .high, .high] {
      cluster.replicas[follower].memoryPressure = pressure
      cluster.run(for: .seconds(2))
      indexes.append(cluster.replicas[follower].snapshotScheduler.newestIndex)
    }
    #expect(indexes[0] < indexes[1] && indexes[1] == indexes[2])
  }

  /// Regression test: pipelined TTL changes copied large values until the node was killed.
  @Test func appendsThatCopyValuesStartSnapshotAndPauseApplying() throws {
    var cluster = ReplicaCluster(1)
    cluster.savesSnapshots = true
    _ = try cluster.elect()
    _ = cluster.request(
      ReplicaCluster.put("a", String(repeating: "v", count: 1 << 20), requestID: 1),
      at: 0,
      1
    )
    cluster.settle()
    cluster.replicas[0].memory.byteCount = 8 << 20
    cluster.replicas[0].memory.maxByteCount = 12 << 20
    let append = Command.operation(.update(Update(key: Array("a".utf8), .append([]))))
    #expect(RequestHeader(Self.request(append, 2).span).worstCaseWork > 1 << 20)
    // This harness never finishes an eviction, so applying stays paused.
    for id in UInt64(2)...40 {
      _ = cluster.request(Self.request(append, id), at: 0, id)
      cluster.run(for: .milliseconds(5))
    }
    #expect(cluster.replicas[0].snapshotScheduler.newestIndex > .zero)
    #expect(cluster.replicas[0].state.memoryByteCount < 14 << 20)
  }

  @Test func proposesRenewalsWhileWritesAreThrottled() throws {
    var cluster = ReplicaCluster()
    let leader = try cluster.elect()
    cluster.replicas[leader].memory.byteCount = 64 << 20
    cluster.replicas[leader].memoryPressure = .high
    let large = String(repeating: "v", count: 1 << 20)
    _ = cluster.request(ReplicaCluster.put("a", large, requestID: 1), at: leader, 1)
    cluster.run(for: .milliseconds(50))
    let put = cluster.request(ReplicaCluster.put("b", "1", requestID: 2), at: leader, 2)
    let renewal = cluster.request(Self.request(.renewLeases([7]), 3), at: leader, 3)
    cluster.run(for: .milliseconds(50))
    #expect(cluster.replies[renewal] == .renewed([false]) && cluster.replies[put] == nil)
    cluster.run(for: .seconds(1))
    #expect(cluster.replies[put] != nil)
  }

  @Test func warnsAtEightyPercentAndAtQuota() throws {
    var cluster = Self.makeCluster(memory: [1 << 20, 1 << 20, 1 << 20], disks: [1000, 1000, 1000])
    for (id, size) in [(1, 750), (2, 150)] {
      let value = String(repeating: "v", count: size)
      _ = cluster.request(
        ReplicaCluster.put("\(id)", value, requestID: UInt64(id)),
        at: 0,
        UInt64(id)
      )
      cluster.run(for: .seconds(6))
    }
    #expect(cluster.warnings[1].first == "the store uses 80% of its disk quota")
    #expect(
      cluster.warnings[1].last?.hasPrefix("the store uses 100% of its disk quota; rej") == true
    )
  }

  @Test(arguments: [128, 256, 512, 4096, 65_536])
  func budgetFitsInProcessLimit(mebibytes: Int) {
    let budget = MemoryBudget(processByteCount: mebibytes << 20)
    let limits = budget.limits
    #expect(limits.byteCount + 2 * limits.headroom <= budget.processByteCount / 5 * 3)
    #expect(budget.quota < limits.byteCount)
    let percent = budget.processByteCount / 100
    let samples: [(percentage: Int, previous: MemoryPressure)] = [
      (79, .normal), (80, .normal), (89, .high), (90, .high), (86, .exhausted),
    ]
    let pressures = samples.map { budget.pressure(at: $0.percentage * percent, after: $0.previous) }
    #expect(pressures == [.normal, .high, .high, .exhausted, .exhausted])
  }
}
