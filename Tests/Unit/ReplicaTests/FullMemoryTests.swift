import RoostBase
import RoostRaft
import RoostReplica
import RoostStore
import RoostWire
import Testing

/// Tests write throttling when memory fills faster than values can be evicted.
@Suite struct FullMemoryTests {
  /// Regression test: during a bulk load, nodes with little memory were OOM-killed one by one.
  @Test func throttlesWritesWithoutStallingWhenMemoryIsFull() throws {
    var cluster = ReplicaCluster()
    for index in cluster.replicas.indices {
      cluster.replicas[index].memory.byteCount = 4 << 20
      cluster.replicas[index].memory.minHeadroom = 2 << 20
    }
    cluster.run(for: .seconds(2))
    let leader = try #require(cluster.replicas.firstIndex { $0.consensus.isLeader })
    var (requestID, writesPerSecond): (UInt64, [Int]) = (0, [])
    var pending: Set<ClientTicket> = []
    for _ in 0..<12 {
      var count = 0
      // Keep 20 writes of 10 kB in flight, which is 20 MB/s without throttling.
      for _ in 0..<100 {
        while pending.count < 20 {
          requestID += 1
          let put = Put(
            key: Array("\(requestID)".utf8),
            value: [UInt8](repeating: 7, count: 10_000)
          )
          let id = OneShotID(high: 1, low: requestID)
          let expiry = ClusterTime(cluster.now.nanoseconds + 20_000_000_000)
          let request = Request(.oneShot(id, expiry: expiry), .operation(.put(put)))
          pending.insert(cluster.request(request.encoded(), at: leader, requestID))
        }
        cluster.run(for: .milliseconds(10))
        let completed = pending.filter { cluster.replies[$0] != nil }
        count += completed.count
        pending.subtract(completed)
      }
      writesPerSecond.append(count)
    }
    #expect(writesPerSecond[0] > 600, "writes were throttled too early: \(writesPerSecond)")
    // The throttled rate is about 100 writes, or 1 MB, per second.
    #expect(writesPerSecond.suffix(4).allSatisfy { (50...250).contains($0) }, "\(writesPerSecond)")
    #expect(cluster.replicas[leader].consensus.isLeader)
  }
}
