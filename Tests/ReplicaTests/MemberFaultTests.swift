import RoostReplica
import RoostWire
import Testing

@Suite struct MemberFaultTests {
  @Test(arguments: [MemberFault.notReplicating, .diskFull, .lagging])
  func leaderReportsFollowerThatCannotReplicate(fault: MemberFault) throws {
    var trio = Trio()
    let leader = try trio.elect()
    let follower = (leader + 1) % 3
    for (number, isFaulty) in [false, true, false].enumerated() {
      trio.isolated = isFaulty && fault == .notReplicating ? [follower] : []
      trio.stalled = isFaulty && fault == .lagging ? [follower] : []
      trio.replicas[follower].admitsRequests = !(isFaulty && fault == .diskFull)
      _ = trio.request(Trio.put("key", "value", number: UInt64(number)), at: leader, 1)
      trio.run(for: .seconds(5))
      _ = trio.replicas[leader].clusterTime(now: trio.now)
      let faults = trio.replicas[leader].status(now: trio.now).members.map(\.fault)
      #expect(faults == (0..<3).map { isFaulty && $0 == follower ? fault : nil })
    }
  }
}
