import RoostBase
import RoostRaft
import Testing

/// Tests replacing a member's incarnation under the same ID.
@Suite struct MemberReplacementTests {
  private static let newIncarnation = Incarnation(7)

  /// Returns a cluster that node 1 leads.
  private static func makeCluster(voters: UInt64 = 3) -> RaftCluster {
    var cluster = RaftCluster(voters: voters)
    cluster.expireTimer(NodeID(1))
    cluster.settle()
    cluster.run(for: .milliseconds(100))
    return cluster
  }

  private static func wipe(_ id: UInt64, in cluster: inout RaftCluster) {
    cluster.add(NodeID(id), SnapshotMetadata(bootstrap: .none), incarnation: newIncarnation)
  }

  /// Asks node 1 to replace a member, and returns the error if it refuses.
  private static func replace(_ id: UInt64, in cluster: inout RaftCluster) -> MembershipChangeError?
  {
    let now = cluster.now(of: NodeID(1))
    var failure: MembershipChangeError?
    cluster.withNode(NodeID(1)) { core, effects in
      do throws(MembershipChangeError) {
        try core.replace(NodeID(id), with: newIncarnation, now: now, into: &effects)
      } catch {
        failure = error
      }
    }
    return failure
  }

  // Invariants: B18.
  @Test func newIncarnationReceivesEntriesOnlyAfterReplacementCommits() {
    var cluster = Self.makeCluster()
    Self.wipe(3, in: &cluster)
    #expect(Self.replace(3, in: &cluster) == nil)
    #expect(!cluster[1].membership.isVoter(NodeID(3)))
    // The new incarnation's acknowledgments can't stand in for node 2's.
    cluster.run(for: .milliseconds(150)) { $0.recipient == NodeID(2) }
    #expect(cluster[3].lastIndex == .zero && !cluster[1].isMembershipCommitted)
    cluster.run(for: .seconds(2))
    #expect(cluster[3].isMember && cluster[3].membership.isVoter(NodeID(3)))
    #expect(cluster[3].membership.phase == .settled && cluster.violation == nil)
  }

  @Test func refusesReplacementThatRemainingVotersCannotCommit() {
    var cluster = Self.makeCluster()
    #expect(Self.replace(9, in: &cluster) == .invalidMembership("member 9 not found"))
    #expect(Self.replace(1, in: &cluster) != nil)
    // Nodes 1 and 3 are a quorum, but the replacement would make node 2 necessary.
    cluster.run(for: .seconds(2)) { $0.recipient == NodeID(2) || $0.sender == NodeID(2) }
    #expect(Self.replace(3, in: &cluster) == .wouldLoseQuorum)
    #expect(cluster[1].membership.version == 1)
  }

  @Test func replacesOneVoterPerCommittedEntry() {
    var cluster = Self.makeCluster(voters: 5)
    for id in [4, 5] as [UInt64] { Self.wipe(id, in: &cluster) }
    #expect(Self.replace(4, in: &cluster) == nil)
    #expect(Self.replace(5, in: &cluster) == .changeInProgress)
    cluster.run(for: .seconds(2))
    #expect(Self.replace(5, in: &cluster) == nil)
    cluster.run(for: .seconds(2))
    #expect(cluster[5].membership.members.allSatisfy { $0.isCurrentVoter })
    #expect(cluster[4].isMember && cluster[5].isMember && cluster.violation == nil)
  }

  /// The old incarnation would otherwise count its own vote for its successor.
  // Invariants: B18.
  @Test func oldIncarnationWithReplacementEntryDoesNotCampaign() {
    var cluster = Self.makeCluster()
    #expect(Self.replace(3, in: &cluster) == nil)
    cluster.run(for: .milliseconds(200))
    // The old incarnation has stored entries that were meant for the new one. After a restart, it
    // doesn't know that they are committed.
    cluster.crash(NodeID(3))
    cluster.nodes[2].disk.entries = cluster.nodes[0].disk.entries
    cluster.restart(NodeID(3))
    cluster.expireTimer(NodeID(3))
    #expect(cluster[3].isDisplaced && cluster[3].role == .follower)
  }
}
