import RoostBase
import RoostRaft
import RoostReplica
import RoostWire
import TestSupport
import Testing

/// Tests the conditions under which a leader replaces a member by itself.
@Suite struct AutomaticReplacementTests {
  enum Obstacle: CaseIterable {
    case disabled, unauthenticated, oldData, oldIncarnationResponds, twoClaimants, unhealthyQuorum
  }

  /// Lets a node claim a follower's ID for five seconds, and returns whether it was admitted.
  private static func isReplaced(despite obstacle: Obstacle?) throws -> Bool {
    var cluster = ReplicaCluster()
    let leader = try cluster.elect()
    let lost = (leader + 1) % 3
    let id = cluster.replicas[lost].id
    if obstacle != .disabled { cluster.replicas[leader].autoReplaceDelay = .seconds(2) }
    if obstacle != .oldIncarnationResponds { cluster.isolated = [lost] }
    if obstacle == .unhealthyQuorum { cluster.setDiskSpace(.low, at: (leader + 2) % 3) }
    for round in 0..<UInt64(25) {
      let claim = MemberClaim(
        Incarnation(obstacle == .twoClaimants ? 7 + round % 2 : 7),
        isEmpty: obstacle != .oldData,
        isAuthenticated: obstacle != .unauthenticated
      )
      cluster.replicas[leader].recordClaim(claim, to: id, now: cluster.now)
      cluster.run(for: .milliseconds(200))
    }
    return !cluster.replicas[leader].consensus.membership.contains(id, .zero)
  }

  @Test func replacesMemberThatWaitedWhileQuorumWasHealthy() throws {
    #expect(try Self.isReplaced(despite: nil))
  }

  @Test(.slow, arguments: Obstacle.allCases)
  func keepsMember(obstacle: Obstacle) throws {
    #expect(try !Self.isReplaced(despite: obstacle))
  }
}
