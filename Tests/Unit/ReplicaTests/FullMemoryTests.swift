import RoostBase
import RoostRaft
import RoostReplica
import RoostStore
import RoostWire
import Testing

/// Memory that fills faster than values can leave it.
@Suite struct FullMemoryTests {
  /// Nodes with little memory were ended by the system, one after the other, while many keys came in.
  @Test func writesSlowDownWhileMemoryIsFullAndNeverStop() throws {
    var trio = Trio()
    for index in trio.replicas.indices {
      trio.replicas[index].memory.byteCount = 4 << 20
      trio.replicas[index].memory.leastGrowth = 2 << 20
    }
    trio.run(for: .seconds(2))
    let leader = try #require(trio.replicas.firstIndex { $0.consensus.isLeader })
    var (number, answered): (UInt64, [Int]) = (0, [])
    var waiting: Set<ClientTicket> = []
    for _ in 0..<12 {
      var count = 0
      // 20 writers of 10 kB that wait for their answers: 20 MB a second, if nothing slows them down.
      for _ in 0..<100 {
        while waiting.count < 20 {
          number += 1
          let put = Put(key: Array("\(number)".utf8), value: [UInt8](repeating: 7, count: 10_000))
          let id = OneShotID(high: 1, low: number)
          let expiry = ClusterTime(trio.now.nanoseconds + 20_000_000_000)
          let request = Request(.oneShot(id, expiry: expiry), .operation(.put(put)))
          waiting.insert(trio.request(request.encoded(), at: leader, number))
        }
        trio.run(for: .milliseconds(10))
        let done = waiting.filter { trio.replies[$0] != nil }
        count += done.count
        waiting.subtract(done)
      }
      answered.append(count)
    }
    #expect(answered[0] > 600, "what fits is taken at full speed: \(answered)")
    // A tenth of that is 1 MB.
    #expect(answered.suffix(4).allSatisfy { (50...250).contains($0) }, "\(answered)")
    #expect(trio.replicas[leader].consensus.isLeader)
  }
}
