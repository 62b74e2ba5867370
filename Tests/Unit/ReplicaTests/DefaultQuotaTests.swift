import RoostBase
import RoostRaft
import RoostStore
import RoostWire
import TestSupport
import Testing

@testable import RoostReplica

/// Tests how the leader derives the quota from the members' limits and reacts to their memory use.
@Suite struct DefaultQuotaTests {
  /// Returns a cluster whose members have the memory for the given quotas.
  private static func makeCluster(_ quotas: [Int], joining: Int = 0) -> ReplicaCluster {
    var cluster = ReplicaCluster(quotas.count - joining, joining: joining)
    for (index, quota) in quotas.enumerated() { cluster.setQuota(quota, at: index) }
    cluster.run(for: .seconds(2))
    return cluster
  }

  private static func request(_ command: Command, _ id: UInt64) -> [UInt8] {
    let identity = RequestIdentity.oneShot(
      OneShotID(high: 2, low: id),
      expiry: ClusterTime(30_000_000_000)
    )
    return Request(identity, command).encoded()
  }

  @Test func usesLowestMemoryOrDiskAndNamesItsMember() {
    var cluster = Self.makeCluster([9000, 3000, 6000])
    #expect(cluster.quotas == [[3000, 2]])
    let lastIndex = cluster.replicas[0].consensus.lastIndex
    cluster.setQuota(3010, at: 1)
    cluster.setQuota(6010, at: 2)
    cluster.run(for: .seconds(1))
    #expect(cluster.replicas[0].consensus.lastIndex == lastIndex, "a tiny change was proposed")
    cluster.setQuota(3000, at: 0)
    cluster.setQuota(6000, at: 2)
    cluster.run(for: .seconds(1))
    #expect(cluster.quotas == [[3000, 2]])
    for index in 0...1 { cluster.setQuota(20_000, at: index) }
    cluster.run(for: .seconds(1))
    #expect(cluster.quotas == [[6000, 3]])
    var usage = DiskUsage()
    usage.totalByteCount = 20_000
    usage.availableByteCount = 20_000
    cluster.replicas[0].handle(.diskSpace(usage), now: cluster.now)
    cluster.run(for: .seconds(1))
    #expect(cluster.quotas == [[5000, 1]])
  }

  /// A store that fills up exceeds its quota by one write, which must not release the limit.
  @Test(.slow, arguments: [false, true], [false, true])
  func keepsQuotaWhileSmallestVoterIsDown(isLeader: Bool, isFull: Bool) throws {
    var cluster = Self.makeCluster([9000, 9000, 9000])
    let small = (try cluster.elect() + (isLeader ? 0 : 1)) % 3
    cluster.setQuota(3000, at: small)
    cluster.run(for: .seconds(1))
    if isFull { cluster.write("a", byteCount: 4000, at: small) }
    cluster.isolated = [small]
    cluster.run(for: .seconds(3))
    let leader = try cluster.elect()
    #expect(cluster.quotas == [[3000, UInt64(small + 1)]])
    #expect(
      cluster.write("b", byteCount: 1, at: leader)?.code == (isFull ? .storageQuotaExceeded : nil)
    )
  }

  @Test(arguments: [false, true])
  func ignoresVoterThatIsDownIfUsageAlreadyExceededItsQuota(isLeader: Bool) throws {
    var cluster = Self.makeCluster([9000, 9000, 9000])
    let small = (try cluster.elect() + (isLeader ? 0 : 1)) % 3
    cluster.write("a", byteCount: 4000, at: small)
    cluster.setQuota(3000, at: small)
    cluster.run(for: .seconds(1))
    #expect(cluster.quotas == [[3000, UInt64(small + 1)]])
    cluster.isolated = [small]
    cluster.run(for: .seconds(4))
    let quota = try #require(cluster.quotas.first)
    #expect(cluster.quotas.count == 1 && quota[0] == 9000 && quota[1] != small + 1)
    cluster.isolated = []
    cluster.run(for: .seconds(1))
    #expect(cluster.quotas == [[3000, UInt64(small + 1)]])
  }

  /// Regression test: a new leader gave a silent voter the figure of the one that set the quota.
  @Test(arguments: [0, 4000])
  func keepsFigureOfVoterThatWasDownBeforeLeaderChange(byteCount: Int) throws {
    var cluster = Self.makeCluster([90_000, 90_000, 90_000])
    let leader = try cluster.elect()
    let small = (leader + 1) % 3
    cluster.write("a", byteCount: byteCount, at: leader)
    cluster.setQuota(6000, at: leader)
    cluster.setQuota(3000, at: small)
    cluster.run(for: .seconds(1))
    cluster.isolated = [leader]
    cluster.run(for: .seconds(4))
    cluster.setQuota(90_000, at: small)
    cluster.run(for: .seconds(1))
    #expect(cluster.quotas == [[6000, UInt64(leader + 1)]])
  }

  @Test func leaderChangeProposesNothingForQuota() throws {
    var cluster = Self.makeCluster([9000, 3000, 3000])
    let leader = try cluster.elect()
    let quotas = cluster.quotas
    let lastIndex = cluster.replicas[leader].consensus.lastIndex.rawValue
    _ = cluster.replicas[leader].transferLeadership(now: cluster.now)
    cluster.run(for: .seconds(2))
    #expect(try cluster.elect() != leader && cluster.quotas == quotas)
    #expect(cluster.replicas[leader].consensus.lastIndex.rawValue == lastIndex + 1)
  }

  @Test(arguments: [false, true])
  func followsVotersThroughMembershipChanges(isDownWhenRemoved: Bool) throws {
    var cluster = Self.makeCluster([9000, 6000, 9000, 3000], joining: 1)
    let leader = try cluster.elect()
    let members = cluster.replicas[leader].consensus.membership.members
    var quotas: [Set<[UInt64]>] = []
    for role in [TargetRole.learner, .voter, .removed] {
      var joiner = Member(NodeID(4), incarnation: ReplicaCluster.joinerIncarnation, contact: [4])
      joiner.targetRole = role
      if role == .removed, isDownWhenRemoved { cluster.isolated = [3] }
      let target = role == .removed ? members : members + [joiner]
      try cluster.replicas[leader].changeMembership(to: target, now: cluster.now)
      cluster.run(for: .seconds(2))
      if role == .removed { cluster.isolated = [3] }
      quotas.append(cluster.quotas)
    }
    #expect(quotas == [[[6000, 2]], [[3000, 4]], [[6000, 2]]])
  }

  @Test func rejectsGrowthWhileReachableVoterIsOutOfMemory() throws {
    var cluster = ReplicaCluster()
    let leader = try cluster.elect()
    let exhausted = (leader + 1) % 3
    let other = (leader + 2) % 3
    cluster.replicas[exhausted].memoryPressure = .exhausted
    cluster.run(for: .milliseconds(200))
    let put = cluster.request(ReplicaCluster.put("a", "1", requestID: 1), at: other, 1)
    let delete = cluster.request(
      Self.request(.operation(.delete(Delete(key: [1]))), 2),
      at: other,
      2
    )
    cluster.run(for: .milliseconds(200))
    let id = cluster.replicas[exhausted].id
    let failure = Failure(.outOfMemory, detail: id.rawValue, bytes: Array("node \(id)".utf8))
    #expect(cluster.replies[put] == .failure(failure))
    #expect(cluster.replies[delete] == .deleted(DeleteReply(revision: .initial, count: 0)))
    cluster.isolated = [exhausted]
    cluster.run(for: .seconds(2))
    _ = cluster.request(ReplicaCluster.put("a", "1", requestID: 3), at: other, 3)
    cluster.run(for: .milliseconds(200))
    #expect(cluster.replicas[other].state.revision == Revision(2))
  }

  @Test func memberExitsIfStateOutgrowsItsMemory() throws {
    var cluster = ReplicaCluster()
    let leader = try cluster.elect()
    cluster.write("a", byteCount: 500_000, at: leader)
    cluster.replicas[1].memory = MemoryBudget(processByteCount: 1 << 20)
    cluster.run(for: .milliseconds(100))
    #expect(Array(cluster.exitReasons.keys) == [1])
    #expect(cluster.exitReasons[1]?.contains("need a node with 6 MiB") == true)
  }

  /// Regression test: pipelined TTL changes copied large values until the node was killed.
  @Test func appendsThatCopyValuesStayWithinQuota() {
    var cluster = Self.makeCluster([8 << 20])
    cluster.write("a", byteCount: 1 << 20, at: 0)
    let append = Command.operation(.update(Update(key: Array("a".utf8), .append([]))))
    #expect(RequestHeader(Self.request(append, 2).span).worstCaseWork > 1 << 20)
    for id in UInt64(2)...20 {
      _ = cluster.request(Self.request(append, id), at: 0, id)
      cluster.run(for: .milliseconds(5))
    }
    #expect(cluster.replicas[0].state.revision == Revision(21))
    #expect(cluster.replicas[0].state.memoryByteCount < 8 << 20)
  }

  @Test func idleClusterExpiresHistoryAndReturnsItsMemory() throws {
    var limits = StateLimits()
    limits.historyAge = 4_000_000_000
    limits.historyRevisions = 1
    var cluster = ReplicaCluster(1, states: [0: ReplicatedState(limits: limits)])
    cluster.replicas[0].defragmenter.minUnusedByteCount = 0
    _ = try cluster.elect()
    for round in 0..<20 {
      let keys = ["cold \(round)"] + Array(repeating: "hot", count: 15)
      for key in keys {
        let put = Put(key: Array(key.utf8), value: [UInt8](repeating: 1, count: 4000))
        let id = cluster.random.next()
        _ = cluster.request(Self.request(.operation(.put(put)), id), at: 0, id)
      }
      cluster.settle()
    }
    #expect(cluster.replicas[0].state.memoryByteCount > 1 << 20)
    cluster.run(for: .seconds(6))
    #expect(cluster.replicas[0].state.oldestRevision == Revision(320))
    #expect(cluster.replicas[0].state.memoryByteCount < 200_000)
    #expect(cluster.replicas[0].nextDeadline > cluster.now, "the node must be able to sleep")
  }

  @Test func keepsOldEntriesInMemoryOnlyWhileFollowerLacksThem() throws {
    var cluster = ReplicaCluster(3)
    let leader = try cluster.elect()
    let lagging = (leader + 1) % 3
    let follower = (leader + 2) % 3
    cluster.isolated = [lagging]
    let first = LogIndex(cluster.replicas[leader].consensus.lastIndex.rawValue + 1)
    for _ in 0..<4 { cluster.write("a", byteCount: 1 << 20, at: leader) }
    cluster.run(for: .seconds(2))
    // The other follower needs the entries too, because it could become the leader.
    #expect([leader, follower].allSatisfy { cluster.replicas[$0].consensus.firstIndex <= first })
    cluster.isolated = []
    cluster.run(for: .seconds(2))
    #expect(cluster.replicas[lagging].state.revision == Revision(5))
    #expect([leader, follower].allSatisfy { cluster.replicas[$0].consensus.firstIndex > first })
  }

  @Test func warnsAtEightyPercentAndAtQuota() {
    var cluster = Self.makeCluster([20_000, 10_000, 20_000])
    for (key, byteCount) in [("a", 7024), ("b", 1699)] {
      cluster.write(key, byteCount: byteCount, at: 0)
      cluster.run(for: .seconds(6))
    }
    cluster.perform(.operation(.deleteRange(DeleteRange(.all))), at: 0)
    let source = "of its quota (the most that node 2 has room for)"
    let rejection = "rejecting writes that add data until keys are deleted or the quota grows"
    let expected = [
      "80% \(source)", "100% \(source); \(rejection)", "0% \(source); resuming writes",
    ]
    #expect(cluster.warnings[2] == expected.map { "the store uses \($0)" })
  }
}

extension ReplicaCluster {
  /// The distinct pairs of a quota and its member's ID among the reachable members.
  fileprivate var quotas: Set<[UInt64]> {
    let states = replicas.indices.filter { !isolated.contains($0) }.map { replicas[$0].state }
    return Set(states.map { [$0.storageQuota, $0.quotaMember?.rawValue ?? 0] })
  }

  fileprivate mutating func setQuota(_ quota: Int, at index: Int) {
    replicas[index].memory = MemoryBudget(processByteCount: 1 << 30, maxQuota: quota)
  }
}
