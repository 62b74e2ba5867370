import RoostBase
import RoostRaft
import RoostStore
import RoostWire
import TestSupport
import Testing

@testable import RoostReplica

#if INJECTED_BUGS
/// Tests detection and repair of state divergence caused by a bug in a single member.
@Suite struct DivergenceTests {
  /// Returns a cluster in which member 1 ignores write conditions.
  private static func makeCluster(_ count: Int = 3) -> ReplicaCluster {
    var cluster = ReplicaCluster(count, states: [0: ReplicatedState().injecting(.conditionIgnored)])
    cluster.savesSnapshots = true
    return cluster
  }

  /// Causes divergence by sending a put-if-absent for a key that already exists.
  private static func causeDivergence(_ cluster: inout ReplicaCluster, from leader: Int) {
    _ = cluster.request(ReplicaCluster.put("k", "1", requestID: 1), at: leader, 1)
    let options = WriteOptions(condition: .absent)
    let put = Put(key: Array("k".utf8), value: Array("2".utf8), options: options)
    let identity = RequestIdentity.oneShot(
      OneShotID(high: 1, low: 2),
      expiry: ClusterTime(30_000_000_000)
    )
    _ = cluster.request(Request(identity, .operation(.put(put))).encoded(), at: leader, 2)
    cluster.settle()
    #expect(Set(cluster.replicas.map(\.state.stateHash)).count == 2)
  }

  private static func makeLeader(_ member: Int, in cluster: inout ReplicaCluster) throws {
    let leader = try cluster.elect()
    guard leader != member else { return }
    let body = AdminRequest.transferLeadership(NodeID(UInt64(member + 1))).encoded()
    let ticket = ClientTicket(connection: 9, correlationID: 9)
    cluster.replicas[leader].handleAdminRequest(
      body.span,
      from: ticket,
      now: cluster.now,
      into: &cluster.effects[leader]
    )
    cluster.run(for: .milliseconds(300))
    try #require(cluster.replicas[member].consensus.isLeader)
  }

  // Invariants: A15.
  @Test(.slow, arguments: 0...1)
  func replacesStateThatDivergesFromMajority(leader: Int) throws {
    var cluster = Self.makeCluster()
    try Self.makeLeader(leader, in: &cluster)
    cluster.membersRejectingSnapshots = [0]
    Self.causeDivergence(&cluster, from: leader)
    cluster.run(for: .seconds(2))
    #expect(cluster.warnings[0].contains { $0.contains("diverged from the majority") })
    #expect(!cluster.replicas[0].consensus.isLeader)
    let newLeader = try cluster.elect()
    let read = cluster.query("k", .serializable, at: 0, 3)
    let write = cluster.request(ReplicaCluster.put("k", "3", requestID: 3), at: 0, 4)
    let acceptedWrite = cluster.request(
      ReplicaCluster.put("k", "4", requestID: 4),
      at: newLeader,
      5
    )
    cluster.settle()
    #expect(cluster.replies[read] == .failure(Failure(.diverged)))
    #expect(cluster.replies[write] == .failure(Failure(.diverged)))
    guard case .written = cluster.replies[acceptedWrite] else {
      Issue.record(
        "expected a successful write, got \(String(describing: cluster.replies[acceptedWrite]))"
      )
      return
    }
    #expect(cluster.replicas[0].status(now: cluster.now)[.hasDiverged] == 1)
    // The member recovers from the leader's snapshot, then applies the entries that it acknowledged
    // in the meantime.
    cluster.membersRejectingSnapshots = []
    cluster.run(for: .seconds(10))
    #expect(Set(cluster.replicas.map(\.state.stateHash)).count == 1)
    #expect(cluster.replicas[0].status(now: cluster.now)[.hasDiverged] == 0)
    let readAfterRepair = cluster.query("k", .linearizable, at: 0, 6)
    cluster.run(for: .milliseconds(100))
    guard case .value(_, let entry?) = cluster.replies[readAfterRepair] else {
      Issue.record(
        "expected a value after repair, got \(String(describing: cluster.replies[readAfterRepair]))"
      )
      return
    }
    #expect(entry.value == Array("4".utf8))
    #expect(cluster.warnings[1].isEmpty && cluster.warnings[2].isEmpty)
  }

  /// In simulator seed 1401975, a verdict and a leadership transfer arrived in the same turn. The
  /// diverged member won the election, and it rejected all requests for as long as it led.
  // Invariants: A15.
  @Test(arguments: [true, false])
  func memberThatDivergesInSameTurnAsTransferDoesNotLead(divergesFirst: Bool) throws {
    var cluster = Self.makeCluster()
    try Self.makeLeader(1, in: &cluster)
    cluster.membersRejectingSnapshots = [0]
    let leader = cluster.replicas[1].consensus
    let timeoutNow = Message(term: leader.term, incarnation: leader.incarnation, body: .timeoutNow)
    if !divergesFirst { cluster.replicas[0].receive(timeoutNow, from: NodeID(2), now: cluster.now) }
    let isRepairable = cluster.replicas[0].repairCorruptState(now: cluster.now)
    #expect(isRepairable)
    if divergesFirst { cluster.replicas[0].receive(timeoutNow, from: NodeID(2), now: cluster.now) }
    #expect((cluster.replicas[0].consensus.term == leader.term) == divergesFirst)
    cluster.run(for: .seconds(2))
    #expect(try cluster.elect() != 0)
  }

  /// A diverged member keeps acknowledging entries during repair, because the quorum may depend on
  /// it.
  // Invariants: A15.
  @Test func divergedMemberStillCountsTowardQuorum() throws {
    var cluster = Self.makeCluster()
    try Self.makeLeader(1, in: &cluster)
    cluster.membersRejectingSnapshots = [0]
    Self.causeDivergence(&cluster, from: 1)
    cluster.run(for: .seconds(1))
    cluster.isolated = [2]
    let ticket = cluster.request(ReplicaCluster.put("k", "3", requestID: 3), at: 1, 3)
    cluster.settle()
    guard case .written = cluster.replies[ticket] else {
      Issue.record(
        "expected a successful write, got \(String(describing: cluster.replies[ticket]))"
      )
      return
    }
    cluster.membersRejectingSnapshots = []
    cluster.run(for: .seconds(10))
    #expect(cluster.replicas[0].state.stateHash == cluster.replicas[1].state.stateHash)
  }

  // Invariants: A15.
  @Test func twoNodeDivergenceBlocksWritesUntilMemberIsRemoved() throws {
    var cluster = Self.makeCluster(2)
    try Self.makeLeader(1, in: &cluster)
    Self.causeDivergence(&cluster, from: 1)
    cluster.run(for: .seconds(3))
    #expect(cluster.warnings[1].contains { $0.contains("no majority agrees") })
    let rejectedWrite = cluster.request(ReplicaCluster.put("k", "3", requestID: 3), at: 1, 3)
    let read = cluster.query("k", .linearizable, at: 1, 4)
    cluster.run(for: .milliseconds(100))
    #expect(cluster.replies[rejectedWrite] == .failure(Failure(.diverged)))
    #expect(cluster.replies[read] == .failure(Failure(.diverged)))
    let change = MembershipChange([MemberUpdate(NodeID(1), .removed)])
    let ticket = ClientTicket(connection: 1, correlationID: 5)
    cluster.replicas[1].handleAdminRequest(
      AdminRequest.change(change).encoded().span,
      from: ticket,
      now: cluster.now,
      into: &cluster.effects[1]
    )
    cluster.run(for: .seconds(3))
    #expect(cluster.replies[ticket] == .done)
    let acceptedWrite = cluster.request(ReplicaCluster.put("k", "3", requestID: 4), at: 1, 6)
    cluster.settle()
    guard case .written = cluster.replies[acceptedWrite] else {
      Issue.record(
        "expected a successful write, got \(String(describing: cluster.replies[acceptedWrite]))"
      )
      return
    }
  }

  // Invariants: A15.
  @Test func splitDoesNotEndOnRepairedFollower() throws {
    let state = ReplicatedState().injecting(.conditionIgnored)
    var cluster = ReplicaCluster(4, states: [0: state, 1: state])
    cluster.savesSnapshots = true
    try Self.makeLeader(2, in: &cluster)
    Self.causeDivergence(&cluster, from: 2)
    cluster.run(for: .seconds(3))
    _ = cluster.replicas[3].repairCorruptState(now: cluster.now)
    for _ in 0..<100 {
      cluster.run(for: .milliseconds(10))
      try #require(cluster.replicas[3].divergenceDetector.knowsOfSplit)
    }
    #expect(cluster.warnings[3].contains { $0.contains("state repaired") })
  }

  /// The leader steps down on finding that it has diverged, so the follower gets no verdict.
  // Invariants: A15.
  @Test func splitDoesNotEndOnDivergedFollower() throws {
    let state = ReplicatedState().injecting(.conditionIgnored)
    var cluster = ReplicaCluster(5, states: [0: state, 1: state])
    try Self.makeLeader(0, in: &cluster)
    cluster.isolated = [4]
    Self.causeDivergence(&cluster, from: 0)
    cluster.run(for: .seconds(3))
    cluster.isolated = []
    for _ in 0..<100 {
      cluster.run(for: .milliseconds(20))
      try #require(cluster.replicas[1].divergenceDetector.knowsOfSplit)
    }
    #expect(cluster.warnings[0].contains { $0.contains("agrees on the state again") })
  }

  /// The injected bug is in the replica's apply loop instead of the state machine.
  // Invariants: A15.
  @Test(.slow, arguments: [false, true])
  func detectsAndRepairsNodeThatSkipsEntry(followsRepair: Bool) throws {
    var cluster = ReplicaCluster()
    cluster.savesSnapshots = true
    let leader = try cluster.elect()
    if followsRepair {
      // The follower's snapshot takes it past the entry that the leader is comparing.
      let follower = (leader + 1) % 3
      cluster.membersRejectingSnapshots = [follower]
      _ = cluster.replicas[follower].repairCorruptState(now: cluster.now)
      for _ in 0..<5 { cluster.write("k", byteCount: 1, at: leader) }
      cluster.membersRejectingSnapshots = []
      cluster.run(for: .seconds(10))
    }
    cluster.replicas[leader].inject(.entrySkipped)
    for requestID in 1...120 as ClosedRange<UInt64> {
      _ = cluster.request(
        ReplicaCluster.put("k\(requestID)", "v", requestID: requestID),
        at: leader,
        requestID
      )
      cluster.run(for: .milliseconds(10))
    }
    #expect(cluster.warnings[leader].contains { $0.contains("diverged from the majority") })
    cluster.run(for: .seconds(10))
    #expect(Set(cluster.replicas.map(\.state.stateHash)).count == 1)
  }
}
#endif
