import RoostBase
import RoostRaft
import RoostReplica
import RoostWire
import TestSupport
import Testing

/// Tests client errors, leadership transfer, and retry backoff when disks are full.
@Suite struct FullDiskTests {
  /// Regression test: when only the leader had disk space, it accepted writes and never replied.
  // Invariants: D14.
  @Test func rejectsWritesImmediatelyWhenQuorumLacksDiskSpace() throws {
    var cluster = ReplicaCluster()
    let leader = try cluster.elect()
    let followers = cluster.replicas.indices.filter { $0 != leader }
    for follower in followers { cluster.setDiskSpace(.exhausted, at: follower) }
    cluster.settle()
    for (requestID, member) in cluster.replicas.indices.enumerated() {
      let request = ReplicaCluster.put("k", "v", requestID: UInt64(requestID))
      let ticket = cluster.request(request, at: member, UInt64(requestID))
      cluster.settle()
      #expect(cluster.replies[ticket] == .failure(Failure(.diskFull)), "sent to member \(member)")
    }
    #expect(cluster.replicas[leader].consensus.isLeader, "leadership should not change")
    cluster.setDiskSpace(.available, at: followers[0])
    cluster.settle()
    let ticket = cluster.request(ReplicaCluster.put("k", "v", requestID: 9), at: leader, 9)
    cluster.settle()
    guard case .written = cluster.replies[ticket] else {
      Issue.record(
        "expected a successful write, got \(String(describing: cluster.replies[ticket]))"
      )
      return
    }
  }

  // Invariants: D14.
  @Test(arguments: [DiskSpaceLevel.low, .critical])
  func admitsOnlyRequestsThatFitDiskSpaceLevel(level: DiskSpaceLevel) throws {
    var cluster = ReplicaCluster()
    let follower = (try cluster.elect() + 1) % 3
    for member in 0..<3 { cluster.setDiskSpace(level, at: member) }
    cluster.settle()
    let commands: [(Command, isAdmitted: Bool)] = [
      (.operation(.put(Put(key: [1], value: [2]))), false),
      (.operation(.delete(Delete(key: [1]))), true),
      (.operation(.update(Update(key: [1], .append([])))), false),
      (
        .operation(.update(Update(key: [1], .append([]), options: .init(condition: .present)))),
        true
      ),
      (.openSession(OpenSession(ttl: 1000)), true),
      (.compact(.zero), true),
      (.renewLeases([9]), level == .low),
    ]
    for (number, (command, isAdmitted)) in commands.enumerated() {
      let id = OneShotID(high: 1, low: UInt64(number))
      let request = Request(.oneShot(id, expiry: ClusterTime(30_000_000_000)), command)
      let ticket = cluster.request(request.encoded(), at: follower, UInt64(number))
      cluster.settle()
      let reply = try #require(cluster.replies[ticket])
      #expect((reply != .failure(Failure(.diskFull))) == isAdmitted, "\(command)")
    }
  }

  // Invariants: D14.
  @Test func fullFollowerStopsGrowthOnlyWhileQuorumNeedsIt() throws {
    var cluster = ReplicaCluster()
    let leader = try cluster.elect()
    cluster.setDiskSpace(.low, at: (leader + 1) % 3)
    for isOtherFollowerDown in [false, true] {
      cluster.isolated = isOtherFollowerDown ? [(leader + 2) % 3] : []
      cluster.run(for: .seconds(1))
      let id: UInt64 = isOtherFollowerDown ? 2 : 1
      let ticket = cluster.request(ReplicaCluster.put("k", "v", requestID: id), at: leader, id)
      cluster.settle()
      let reply = try #require(cluster.replies[ticket])
      #expect((reply == .failure(Failure(.diskFull))) == isOtherFollowerDown)
    }
  }

  /// A write that is in flight when the disks fill up may still commit once space is freed, so its
  /// outcome is unknown.
  // Invariants: D14.
  @Test func pendingWriteTimesOutWhenDisksFillUp() throws {
    var cluster = ReplicaCluster()
    let leader = try cluster.elect()
    let followers = cluster.replicas.indices.filter { $0 != leader }
    cluster.stalled = Set(followers)
    let ticket = cluster.request(ReplicaCluster.put("k", "v", requestID: 1), at: leader, 1)
    cluster.run(for: .seconds(5))
    #expect(cluster.replies[ticket] == nil, "a slow disk should not fail the write")
    for follower in followers { cluster.setDiskSpace(.exhausted, at: follower) }
    cluster.run(for: .seconds(4))
    #expect(cluster.replies[ticket] == .failure(Failure(.timedOut)))
    cluster.stalled = []
    for follower in followers { cluster.setDiskSpace(.available, at: follower) }
    cluster.settle()
    let retry = cluster.request(ReplicaCluster.put("k", "v", requestID: 1), at: leader, 2)
    cluster.run(for: .seconds(1))
    guard case .written(let result) = cluster.replies[retry] else {
      Issue.record("expected a successful retry, got \(String(describing: cluster.replies[retry]))")
      return
    }
    #expect(result.revision == Revision(2), "the write must be applied exactly once")
  }

  /// Regression test: a read on a member with a full disk waited for an entry that never came.
  @Test func fullFollowerRejectsReadsThatItCannotServe() throws {
    var cluster = ReplicaCluster()
    let leader = try cluster.elect()
    let follower = (leader + 1) % 3
    cluster.setDiskSpace(.exhausted, at: follower)
    cluster.heartbeatOnlyMembers = [follower]
    cluster.run(for: .milliseconds(200))
    _ = cluster.request(ReplicaCluster.put("a", "1", requestID: 1), at: leader, 1)
    cluster.run(for: .milliseconds(200))
    let ticket = cluster.query("a", .linearizable, at: follower, 2)
    cluster.run(for: .milliseconds(200))
    #expect(cluster.replies[ticket] == .failure(Failure(.busy)))
  }

  // Invariants: D14.
  @Test func transfersLeadershipToMemberWithDiskSpace() throws {
    for healthyOffset in 1...2 {
      var cluster = ReplicaCluster()
      let leader = try cluster.elect()
      let fullFollower = (leader + 3 - healthyOffset) % 3
      cluster.setDiskSpace(.exhausted, at: fullFollower)
      cluster.setDiskSpace(.exhausted, at: leader)
      cluster.settle()
      _ = cluster.replicas[leader].transferLeadership(now: cluster.now)
      cluster.run(for: .milliseconds(100))
      #expect(cluster.replicas[(leader + healthyOffset) % 3].consensus.isLeader)
    }
  }

  /// Regression test: the leader resent a rejected snapshot 25 to 200 times per second.
  // Invariants: D15.
  @Test(.slow) func snapshotTransferBacksOffWhenFollowerDiskIsFull() throws {
    var cluster = ReplicaCluster(snapshotByteCount: 500)
    cluster.savesSnapshots = true
    let leader = try cluster.elect()
    let follower = (leader + 1) % 3
    cluster.membersRejectingSnapshots = [follower]
    cluster.isolated = [follower]
    for requestID in 1...60 as ClosedRange<UInt64> {
      _ = cluster.request(
        ReplicaCluster.put("k", "0123456789", requestID: requestID),
        at: leader,
        requestID
      )
      cluster.run(for: .milliseconds(20))
    }
    cluster.isolated = []
    cluster.run(for: .seconds(10))
    #expect(
      (3...6).contains(cluster.rejectedChunks[follower]),
      "\(cluster.rejectedChunks[follower]) tries"
    )
    cluster.run(for: .seconds(60))
    #expect(
      (9...16).contains(cluster.rejectedChunks[follower]),
      "expected a retry every few seconds"
    )
  }
}
