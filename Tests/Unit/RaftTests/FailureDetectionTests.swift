import RoostBase
import RoostRaft
import TestSupport
import Testing

/// Tests failure hints and scheduling delays, which adjust the election timeout.
@Suite struct FailureDetectionTests {
  private static let seeds = UInt64(1)...scaled(2, full: 5)

  private var cluster = RaftCluster()
  private var leader = NodeID.zero
  private var followers: [NodeID] = []
  private var term = Term(0)

  private mutating func start(priorities: [UInt8] = [1, 1, 1], seed: UInt64 = 1) throws {
    cluster = RaftCluster(settings: RaftConfiguration(), seed: seed)
    let members = priorities.enumerated().map { Member(NodeID(UInt64($0 + 1)), priority: $1) }
    let metadata = SnapshotMetadata(bootstrap: Membership(bootstrap: members))
    for member in members { cluster.add(member.id, metadata) }
    // Leadership takes several seconds to move to the node with the highest priority.
    cluster.run(for: .seconds(Set(priorities).count > 1 ? 10 : scaled(1, full: 10)))
    leader = try #require(cluster.leader)
    followers = members.map(\.id).filter { [leader] in $0 != leader }
    term = highestTerm
  }

  private var knownLeaders: Set<NodeID?> { Set(cluster.nodes.map { $0.core?.leader }) }
  private var highestTerm: Term { cluster.nodes.compactMap { $0.core?.term }.max() ?? Term(0) }

  private mutating func hint(_ nodes: [NodeID]) {
    let leader = leader
    let now = cluster.now
    for node in nodes {
      cluster.withNode(node) { core, _ in core.suspectFailure(of: leader, now: now) }
    }
  }

  private mutating func runLate(_ nodes: [NodeID], by delay: Duration) {
    let now = cluster.now
    for node in nodes { cluster.withNode(node) { core, _ in core.didRunLate(by: delay, now: now) } }
  }

  // MARK: Failure hints

  @Test(arguments: [3, 4, 5, 7], seeds)
  mutating func hintElectsLeaderInOneTerm(nodeCount: Int, seed: UInt64) throws {
    try start(priorities: Array(repeating: 1, count: nodeCount), seed: seed)
    cluster.crash(leader)
    hint(followers)
    cluster.run(for: .milliseconds(60))
    #expect(cluster.leaders == [followers[0]])
    #expect(highestTerm.rawValue == term.rawValue + 1)
    #expect(cluster.violation == nil)
  }

  @Test(arguments: [[3, 1, 2], [3, 0, 1]] as [[UInt8]])
  mutating func hintPrefersHigherPriority(priorities: [UInt8]) throws {
    try start(priorities: priorities)
    cluster.crash(leader)
    hint(followers)
    cluster.run(for: .milliseconds(60))
    #expect(cluster.leaders == [NodeID(3)])
  }

  @Test(arguments: [true, false])
  mutating func hintAbortsTransferOnlyIfItNamesTarget(namesTarget: Bool) throws {
    try start()
    let target = followers[0]
    let suspect = followers[namesTarget ? 0 : 1]
    let now = cluster.now
    cluster.crash(target)
    cluster.withNode(leader) { core, effects in
      try? core.transferLeadership(to: target, now: now, into: &effects)
      core.suspectFailure(of: suspect, now: now)
    }
    cluster.run(for: .milliseconds(10))
    let isTransferring = cluster.nodes.contains { $0.core?.isTransferring == true }
    #expect(isTransferring != namesTarget)
    #expect(cluster.leaders == [leader])
  }

  @Test mutating func nextFollowerWinsIfFirstHasShorterLog() throws {
    try start()
    cluster.propose(leader, "x")
    cluster.settle { [followers] in $0.recipient == followers[0] }
    cluster.crash(leader)
    hint(followers)
    cluster.run(for: .milliseconds(70))
    #expect(cluster.leaders == [followers[1]])
  }

  @Test(arguments: [5, 20, 45, 55, 100])
  mutating func electsLeaderSoonAfterLateHint(delay: Int) throws {
    try start()
    cluster.crash(leader)
    hint([followers[0]])
    cluster.run(for: .milliseconds(delay))
    hint([followers[1]])
    cluster.run(for: .milliseconds(70))
    #expect(cluster.leaders.count == 1)
    #expect(highestTerm.rawValue == term.rawValue + 1)
  }

  @Test mutating func repeatedFalseHintsOnAllFollowersDoNotDeposeLeader() throws {
    try start()
    for _ in 0..<300 {
      hint(followers)
      cluster.run(for: .milliseconds(7))
      #expect(knownLeaders == [leader])
    }
    #expect(highestTerm == term)
  }

  @Test(arguments: [3, 5, 7])
  mutating func minorityWithHintsDoesNotDeposeLeader(nodeCount: Int) throws {
    try start(priorities: Array(repeating: 1, count: nodeCount))
    let leader = leader
    let minority = Array(followers.prefix(nodeCount / 2))
    hint(minority)
    cluster.run(for: .seconds(3)) { $0.sender == leader && minority.contains($0.recipient) }
    #expect(cluster.leaders == [leader] && highestTerm == term)
  }

  @Test mutating func ignoresHintAboutFollower() throws {
    try start()
    let other = followers[1]
    let now = cluster.now
    let suspectsLeader = cluster.withNode(followers[0]) { core, _ in
      core.suspectFailure(of: other, now: now)
      return core.suspectsLeader
    }
    #expect(suspectsLeader == false)
  }

  // MARK: Scheduling delays

  @Test mutating func recentDelaysLetClusterOutlastSilence() throws {
    try start()
    runLate(followers + [leader], by: .milliseconds(600))
    cluster.run(for: .milliseconds(750)) { _ in true }
    #expect(knownLeaders == [leader])
  }

  @Test mutating func delayedFollowerIgnoresPreVoteOfPunctualOne() throws {
    try start()
    runLate([leader, followers[0]], by: .milliseconds(600))
    cluster.run(for: .milliseconds(750)) { [leader] in $0.sender == leader }
    #expect(cluster.leaders == [leader] && highestTerm == term)
  }

  @Test(arguments: seeds)
  mutating func replacesSilentLeaderDespiteConstantDelays(seed: UInt64) throws {
    try start(seed: seed)
    cluster.crash(leader)
    for _ in 0..<19 {
      runLate(followers, by: .milliseconds(100))
      cluster.run(for: .milliseconds(100))
    }
    #expect(cluster.leaders.count == 1)
  }

  @Test(arguments: [(700, 700), (800, 600), (500, 200), (550, 100)], seeds)
  mutating func replacesSilentLeaderDespiteSharedPauses(
    cycle: (paused: Int, running: Int),
    seed: UInt64
  ) throws {
    try start(seed: seed)
    cluster.crash(leader)
    let deadline = cluster.now.advanced(by: .seconds(2))
    while cluster.now.advanced(by: .milliseconds(cycle.paused)) < deadline {
      cluster.now = cluster.now.advanced(by: .milliseconds(cycle.paused))
      runLate(followers, by: .milliseconds(cycle.paused))
      cluster.run(for: .milliseconds(cycle.running))
    }
    #expect(cluster.leaders.count == 1)
    #expect(highestTerm.rawValue == term.rawValue + 1)
  }

  @Test mutating func timeoutsReturnToNormalAfterDelaysStop() throws {
    try start()
    runLate(followers, by: .seconds(3600))
    cluster.run(for: .seconds(30))
    cluster.crash(leader)
    cluster.run(for: .milliseconds(600))
    #expect(cluster.leaders.count == 1)
  }
}
