import RoostBase
import RoostReplica
import RoostReports
import RoostWire
import Testing

@Suite struct MemberFaultTests {
  @Test func leaderReportsItsOwnStalledDisk() throws {
    var trio = Trio(1)
    trio.stalled = [try trio.elect()]
    _ = trio.request(Trio.put("key", "value", number: 1), at: 0, 1)
    trio.run(for: .seconds(5))
    let status = ClusterStatus(asked: NodeID(1), nodes: [trio.replicas[0].status(now: trio.now)])
    #expect(ClusterVerdict(status).level == .failed)
    #expect(status.faultyVoters.first?.fault == .lagging)
  }

  @Test(arguments: [MemberFault.notReplicating, .diskFull, .lagging])
  func leaderReportsFollowerThatCannotReplicate(fault: MemberFault) throws {
    var trio = Trio()
    let leader = try trio.elect()
    let follower = (leader + 1) % 3
    for (number, isFaulty) in [false, true, false].enumerated() {
      trio.isolated = isFaulty && fault == .notReplicating ? [follower] : []
      trio.stalled = isFaulty && fault == .lagging ? [follower] : []
      trio.replicas[follower].admission.updateDisk(hasSpace: !(isFaulty && fault == .diskFull))
      _ = trio.request(Trio.put("key", "value", number: UInt64(number)), at: leader, 1)
      trio.run(for: .seconds(5))
      _ = trio.replicas[leader].clusterTime(now: trio.now)
      let faults = trio.replicas[leader].status(now: trio.now).members.map(\.fault)
      #expect(faults == (0..<3).map { isFaulty && $0 == follower ? fault : nil })
    }
  }
}
