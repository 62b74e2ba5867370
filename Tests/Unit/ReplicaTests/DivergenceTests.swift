import RoostBase
import RoostRaft
import RoostReplica
import RoostStore
import RoostWire
import Testing

#if INJECTED_BUGS
/// Members whose states differ, by a bug that one of them alone has: who notices, who goes on, and how the wrong state goes away.
@Suite struct DivergenceTests {
  /// Member 1 does not look at conditions.
  private static func trio(_ count: Int = 3) -> Trio {
    var trio = Trio(count, states: [0: ReplicatedState().injecting(.conditionIgnored)])
    trio.savesSnapshots = true
    return trio
  }

  /// Lets the members hold different states: a second value for a key that must be absent.
  private static func part(_ trio: inout Trio, from leader: Int) {
    _ = trio.request(Trio.put("k", "1", number: 1), at: leader, 1)
    let options = WriteOptions(condition: .absent)
    let put = Put(key: Array("k".utf8), value: Array("2".utf8), options: options)
    let identity = RequestIdentity.oneShot(
      OneShotID(high: 1, low: 2),
      expiry: ClusterTime(30_000_000_000)
    )
    _ = trio.request(Request(identity, .operation(.put(put))).encoded(), at: leader, 2)
    trio.settle()
    #expect(Set(trio.replicas.map(\.state.stateHash)).count == 2)
  }

  private static func lead(_ member: Int, in trio: inout Trio) throws {
    let leader = try trio.elect()
    guard leader != member else { return }
    let body = AdminRequest.transferLeadership(NodeID(UInt64(member + 1))).encoded()
    let ticket = ClientTicket(connection: 9, correlationID: 9)
    trio.replicas[leader].admin(body.span, from: ticket, now: trio.now, into: &trio.effects[leader])
    trio.run(for: .milliseconds(300))
    try #require(trio.replicas[member].consensus.isLeader)
  }

  // Invariants: A15.
  @Test(arguments: 0...1)
  func aStateThatTheMajorityContradictsIsReplaced(leader: Int) throws {
    var trio = Self.trio()
    try Self.lead(leader, in: &trio)
    trio.lacksRoomForSnapshots = [0]
    Self.part(&trio, from: leader)
    trio.run(for: .seconds(2))
    #expect(trio.warnings[0].contains { $0.contains("not what the majority has") })
    #expect(!trio.replicas[0].consensus.isLeader)
    let next = try trio.elect()
    let read = trio.query("k", .serializable, at: 0, 3)
    let write = trio.request(Trio.put("k", "3", number: 3), at: 0, 4)
    let taken = trio.request(Trio.put("k", "4", number: 4), at: next, 5)
    trio.settle()
    #expect(trio.replies[read] == .failure(Failure(.diverged)))
    #expect(trio.replies[write] == .failure(Failure(.diverged)))
    guard case .written = trio.replies[taken] else {
      Issue.record("the others go on: \(String(describing: trio.replies[taken]))")
      return
    }
    #expect(trio.replicas[0].status(now: trio.now)[.hasDiverged] == 1)
    // With the others' help it is whole again, and what it acknowledged meanwhile is applied to the new state.
    trio.lacksRoomForSnapshots = []
    trio.run(for: .seconds(10))
    #expect(Set(trio.replicas.map(\.state.stateHash)).count == 1)
    #expect(trio.replicas[0].status(now: trio.now)[.hasDiverged] == 0)
    let again = trio.query("k", .linearizable, at: 0, 6)
    trio.run(for: .milliseconds(100))
    guard case .value(_, let found?) = trio.replies[again] else {
      Issue.record("it serves again: \(String(describing: trio.replies[again]))")
      return
    }
    #expect(found.value == Array("4".utf8))
    #expect(trio.warnings[1].isEmpty && trio.warnings[2].isEmpty)
  }

  /// A member that the cluster can't do without acknowledges entries while its state is replaced.
  // Invariants: A15.
  @Test func aMemberWithAWrongStateStillCountsForTheLog() throws {
    var trio = Self.trio()
    try Self.lead(1, in: &trio)
    trio.lacksRoomForSnapshots = [0]
    Self.part(&trio, from: 1)
    trio.run(for: .seconds(1))
    trio.isolated = [2]
    let ticket = trio.request(Trio.put("k", "3", number: 3), at: 1, 3)
    trio.settle()
    guard case .written = trio.replies[ticket] else {
      Issue.record("two of three have the entry: \(String(describing: trio.replies[ticket]))")
      return
    }
    trio.lacksRoomForSnapshots = []
    trio.run(for: .seconds(10))
    #expect(trio.replicas[0].state.stateHash == trio.replicas[1].state.stateHash)
  }

  // Invariants: A15.
  @Test func whereNoMajorityAgreesWritesStopUntilAnOperatorHasDecided() throws {
    var trio = Self.trio(2)
    try Self.lead(1, in: &trio)
    Self.part(&trio, from: 1)
    trio.run(for: .seconds(3))
    #expect(trio.warnings[1].contains { $0.contains("no majority agrees") })
    let refused = trio.request(Trio.put("k", "3", number: 3), at: 1, 3)
    let read = trio.query("k", .linearizable, at: 1, 4)
    trio.run(for: .milliseconds(100))
    #expect(trio.replies[refused] == .failure(Failure(.diverged)))
    guard case .value = trio.replies[read] else {
      Issue.record("reads go on: \(String(describing: trio.replies[read]))")
      return
    }
    let change = MembershipChange([MemberUpdate(NodeID(1), .gone)])
    let ticket = ClientTicket(connection: 1, correlationID: 5)
    trio.replicas[1].admin(
      AdminRequest.change(change).encoded().span,
      from: ticket,
      now: trio.now,
      into: &trio.effects[1]
    )
    trio.run(for: .seconds(3))
    #expect(trio.replies[ticket] == .done)
    let taken = trio.request(Trio.put("k", "3", number: 4), at: 1, 6)
    trio.settle()
    guard case .written = trio.replies[taken] else {
      Issue.record("one member agrees with itself: \(String(describing: trio.replies[taken]))")
      return
    }
  }

  /// An entry that was not applied is a bug of the node, not of the state machine.
  // Invariants: A15.
  @Test func aNodeThatSkipsAnEntryIsFoundOut() throws {
    var trio = Trio()
    trio.savesSnapshots = true
    let leader = try trio.elect()
    trio.replicas[leader].inject(.entrySkipped)
    for number in 1...120 as ClosedRange<UInt64> {
      _ = trio.request(Trio.put("k\(number)", "v", number: number), at: leader, number)
      trio.run(for: .milliseconds(10))
    }
    #expect(trio.warnings[leader].contains { $0.contains("not what the majority has") })
    trio.run(for: .seconds(10))
    #expect(Set(trio.replicas.map(\.state.stateHash)).count == 1)
  }
}
#endif
