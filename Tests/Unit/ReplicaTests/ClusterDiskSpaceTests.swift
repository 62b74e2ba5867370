import RoostBase
import RoostRaft
import Testing

@testable import RoostReplica

/// Tests the leader's view of the members' disk space.
@Suite struct ClusterDiskSpaceTests {
  private var cluster = ReplicaCluster(3, joining: 1)
  /// The leader, the two other voters, and a learner.
  private let members: [Int]
  private var leader: Replica { cluster.replicas[members[0]] }

  init() throws {
    let leader = try cluster.elect()
    members = [leader, (leader + 1) % 3, (leader + 2) % 3, 3]
    var learner = Member(NodeID(4), incarnation: ReplicaCluster.joinerIncarnation, contact: [4])
    learner.targetRole = .learner
    let voters = cluster.replicas[leader].consensus.membership.members
    try cluster.replicas[leader].changeMembership(to: voters + [learner], now: cluster.now)
    cluster.run(for: .milliseconds(200))
  }

  /// Sets the members' levels, and isolates those that have none.
  private mutating func report(_ levels: [DiskSpaceLevel?], for milliseconds: Int = 200) {
    cluster.isolated = Set(zip(members, levels).filter { $1 == nil }.map(\.0))
    for case (let member, let level?) in zip(members, levels) {
      cluster.setDiskSpace(level, at: member)
    }
    cluster.run(for: .milliseconds(milliseconds))
  }

  // Invariants: D14.
  @Test mutating func quorumLevelIgnoresLearnersAndCountsSilentVoterAsLowest() {
    let steps: [(levels: [DiskSpaceLevel?], expected: DiskSpaceLevel)] = [
      ([.available, .available, .available, .exhausted], .available),
      ([.available, .available, nil, .exhausted], .available),
      ([.available, .critical, .available, .exhausted], .available),
      ([.available, .critical, .low, .available], .low),
      ([.low, .critical, .low, .exhausted], .low),
      ([.low, .critical, nil, .exhausted], .critical),
      ([.low, .available, nil, .exhausted], .low),
      ([.available, .exhausted, .exhausted, .available], .exhausted),
      ([.available, .available, .available, .available], .available),
    ]
    for (levels, expected) in steps {
      report(levels, for: 700)
      #expect(leader.consensus.isLeader && leader.clusterDisk.quorumLevel == expected, "\(levels)")
      #expect(
        leader.clusterDisk.isAnyMemberShort == levels.contains { $0 ?? .available < .available }
      )
      #expect(cluster.replicas[members[1]].clusterDisk.quorumLevel == .available)
    }
  }

  @Test mutating func betterLeaderMustBeVoterWithMoreSpace() {
    var results: [Bool] = []
    for level in [DiskSpaceLevel.available, .low] {
      report([.low, .critical, level, .available])
      results.append(leader.consensus.hasBetterLeader(cluster.now))
    }
    #expect(results == [true, false])
  }

  @Test mutating func leaderThatIsLowWaitsBeforeHandingOver() {
    report([.low, .available, .available], for: 900)
    #expect(leader.consensus.isLeader)
    cluster.run(for: .milliseconds(300))
    #expect(!leader.consensus.isLeader && !leader.clusterDisk.isAnyMemberShort)
  }

  @Test mutating func tracksHowLongQuorumHasLackedDiskSpace() {
    report([.exhausted, .exhausted, .exhausted], for: 1200)
    let results = [1, 2].map {
      leader.clusterDisk.hasBeenExhausted(for: .seconds($0), now: cluster.now)
    }
    #expect(results == [true, false])
    report([.critical, .critical, .critical])
    #expect(!leader.clusterDisk.hasBeenExhausted(for: .zero, now: cluster.now))
    report([.available, .available, .available])
    let warnings = cluster.warnings[members[0]].filter { $0.contains("members have free disk") }
    #expect(warnings.map { $0.hasSuffix("resuming writes") } == [false, true])
  }
}
