import RoostBase
import Testing
@testable import RoostRaft

/// Tests election, replication, and fault recovery in an in-memory cluster.
@Suite struct ClusterTests {
  @Test func electsExactlyOneLeader() {
    var cluster = RaftCluster(voters: 3)
    cluster.run(for: .seconds(2))
    #expect(cluster.leaders.count == 1)
    #expect(cluster.violation == nil)
    #expect(cluster.nodes.allSatisfy { $0.core?.leader == cluster.leader })
  }

  @Test func singleNodeElectsItselfAndCommits() throws {
    var cluster = RaftCluster(voters: 1)
    cluster.run(for: .seconds(1))
    let proposed = cluster.propose(NodeID(1), "a")
    let position = try #require(proposed)
    #expect(cluster[1].commitIndex < position.index, "entry must be durable before it commits")
    cluster.settle()
    #expect(cluster[1].commitIndex == position.index)
  }

  @Test func replicatesProposalToEveryNode() throws {
    var cluster = RaftCluster(voters: 5)
    cluster.run(for: .seconds(2))
    let leader = try #require(cluster.leader)
    let proposed = cluster.propose(leader, "a")
    let position = try #require(proposed)
    cluster.run(for: .milliseconds(10))
    #expect(cluster.nodes.allSatisfy { $0.core?.commitIndex == position.index })
    #expect(cluster.violation == nil)
  }

  /// Regression test: a delayed chunk of an older snapshot overwrote a newer snapshot that was
  /// being verified.
  ///
  /// The disk then held a snapshot unknown to the Raft core, so the node either rejected all later
  /// snapshots or loaded the wrong state.
  // Invariants: D9.
  @Test func ignoresOlderSnapshotDuringVerification() {
    let ids = (1...3).map { NodeID(UInt64($0)) }
    let membership = Membership(voters: ids)
    let now = Instant(nanoseconds: 1)
    var node = Consensus(
      id: NodeID(3),
      settings: .tiny,
      initialState: InitialState(metadata: SnapshotMetadata(bootstrap: membership)),
      random: SplitMix64(seed: 1),
      now: now
    )
    func snapshot(at index: UInt64) -> SnapshotDescriptor {
      let metadata = SnapshotMetadata(
        index: LogIndex(index),
        term: Term(1),
        time: .zero,
        membership: membership
      )
      return SnapshotDescriptor(metadata: metadata, byteCount: 4, checksum: index)
    }
    func receive(_ snapshot: SnapshotDescriptor) -> Effects {
      var effects = Effects()
      let chunk = SnapshotChunk(snapshot: snapshot, offset: 0, bytes: [1, 2, 3, 4])
      let message = Message(term: Term(1), incarnation: .zero, body: .snapshotChunk(chunk))
      node.step(message, from: NodeID(1), now: now, into: &effects)
      return effects
    }
    let older = snapshot(at: 5)
    let newer = snapshot(at: 6)
    #expect(receive(newer).snapshotToCheck == newer)
    let lateEffects = receive(older)
    #expect(lateEffects.snapshotChunks.isEmpty)
    #expect(lateEffects.snapshotToCheck == nil)
    var effects = Effects()
    node.didReceiveSnapshot(newer, isValid: true, now: now, into: &effects)
    #expect(effects.snapshotToLoad == newer)
    #expect(node.commitIndex == LogIndex(6))
  }

  @Test func convergesDespiteMessageLoss() throws {
    var cluster = RaftCluster(voters: 3)
    cluster.run(for: .seconds(2))
    let leader = try #require(cluster.leader)
    var random = SplitMix64(seed: 7)
    for round in 0..<50 {
      cluster.propose(cluster.leader ?? leader, "\(round)")
      cluster.run(for: .milliseconds(20)) { _ in random.chance(1, in: 3) }
    }
    cluster.run(for: .seconds(3))
    let finalLeader = try #require(cluster.leader)
    #expect(cluster[finalLeader.rawValue].commitIndex == cluster[finalLeader.rawValue].lastIndex)
    #expect(cluster.nodes.allSatisfy { $0.core?.commitIndex == cluster.checker.commitIndex })
    #expect(cluster.checker.commitIndex.rawValue >= 40)
    #expect(cluster.violation == nil)
  }

  @Test func survivesCrashOfAnyNode() throws {
    for victim in 1...3 as ClosedRange<UInt64> {
      var cluster = RaftCluster(voters: 3, seed: victim)
      cluster.run(for: .seconds(2))
      cluster.propose(try #require(cluster.leader), "before")
      cluster.settle()
      cluster.crash(NodeID(victim))
      cluster.run(for: .seconds(3))
      let leader = try #require(cluster.leader)
      cluster.propose(leader, "while it was down")
      cluster.settle()
      cluster.restart(NodeID(victim))
      cluster.run(for: .seconds(3))
      #expect(cluster.nodes.allSatisfy { $0.core?.commitIndex == cluster.checker.commitIndex })
      let payloads = cluster.checker.committed.map { String(decoding: $0.payload, as: UTF8.self) }
      #expect(payloads.filter { !$0.isEmpty } == ["before", "while it was down"])
      #expect(cluster.violation == nil)
    }
  }

  // Invariants: B9.
  @Test func leaderStepsDownWithoutQuorum() throws {
    var cluster = RaftCluster(voters: 3)
    cluster.run(for: .seconds(2))
    let oldLeader = try #require(cluster.leader)
    cluster.run(for: .seconds(3)) { $0.sender == oldLeader || $0.recipient == oldLeader }
    #expect(cluster.leaders.count == 1)
    #expect(cluster.leader != oldLeader)
    cluster.run(for: .seconds(1))
    #expect(cluster[oldLeader.rawValue].leader == cluster.leader)
    #expect(cluster.violation == nil)
  }

  // Invariants: C4.
  @Test func servesReadsOnEveryNode() throws {
    var cluster = RaftCluster(voters: 3)
    cluster.run(for: .seconds(2))
    cluster.propose(try #require(cluster.leader), "a")
    cluster.settle()
    let now = cluster.now
    for id in 1...3 as ClosedRange<UInt64> {
      cluster.checker.didBeginRead(ReadID(id), at: NodeID(id))
      cluster.withNode(NodeID(id)) { $0.read(ReadID(id), now: now, into: &$1) }
    }
    cluster.settle()
    #expect(cluster.checker.readCount == 3)
    #expect(cluster.violation == nil)
  }
}
