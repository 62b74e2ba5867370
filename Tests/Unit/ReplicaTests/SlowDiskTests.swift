import RoostBase
import RoostRaft
import RoostReplica
import RoostStore
import RoostWire
import TestSupport
import Testing

/// Tests that a cluster tolerates one slow disk and keeps its leader when all disks are slow.
@Suite struct SlowDiskTests {
  private static let soakSeconds = scaled(8, full: 60)

  /// A cluster under a steady write load.
  private struct Workload {
    var cluster = ReplicaCluster()
    private(set) var terms: Set<Term> = []
    private(set) var leader: Int?
    private(set) var writeCount = 0
    /// The longest interval without a successful write.
    private(set) var longestPause = Duration.zero
    private var lastWriteTime = Instant(nanoseconds: 1_000_000_000)
    private var nextRequestID: UInt64 = 1
    private var pendingWrites: [ClientTicket] = []

    /// Sends a write to the current leader every 10 ms.
    mutating func run(for duration: Duration) {
      let end = cluster.now.advanced(by: duration)
      while cluster.now < end {
        cluster.run(for: .milliseconds(10))
        let leaders = cluster.replicas.indices.filter { cluster.replicas[$0].consensus.isLeader }
        leader = leaders.max {
          cluster.replicas[$0].consensus.term < cluster.replicas[$1].consensus.term
        }
        if let leader {
          terms.insert(cluster.replicas[leader].consensus.term)
          let put = Put(key: [1], value: [UInt8](repeating: 7, count: 100))
          let id = OneShotID(high: 1, low: nextRequestID)
          let request = Request(
            .oneShot(id, expiry: ClusterTime(cluster.now.nanoseconds + 20_000_000_000)),
            .operation(.put(put))
          )
          pendingWrites.append(cluster.request(request.encoded(), at: leader, nextRequestID))
          nextRequestID += 1
        }
        collectReplies()
      }
    }

    private mutating func collectReplies() {
      for ticket in pendingWrites {
        guard case .written? = cluster.replies[ticket] else { continue }
        writeCount += 1
        lastWriteTime = cluster.now
      }
      pendingWrites.removeAll { cluster.replies[$0] != nil }
      longestPause = max(longestPause, .nanoseconds(cluster.now.nanoseconds(since: lastWriteTime)))
    }

    mutating func resetLongestPause() {
      longestPause = .zero
      lastWriteTime = cluster.now
    }
  }

  /// Regression test: a leader with a stalled disk stopped proposing after two unsynced writes but
  /// never stepped down.
  // Invariants: D12.
  @Test(.slow) func leaderWithStalledDiskKeepsCommittingAndTransfersLeadership() throws {
    var workload = Workload()
    workload.run(for: .seconds(2))
    let stalledNode = try #require(workload.leader)
    workload.resetLongestPause()
    workload.cluster.disks = [SlowDisk(of: [stalledNode], latency: nil)]
    workload.run(for: .milliseconds(280))
    #expect(workload.leader == stalledNode)
    #expect(workload.longestPause <= .milliseconds(100), "followers should form a quorum")
    workload.run(for: .seconds(scaled(4, full: 10)))
    #expect(workload.leader != stalledNode && workload.leader != nil)
    #expect(workload.terms.count == 2, "expected exactly one leadership transfer")
    #expect(workload.longestPause <= .milliseconds(150), "\(workload.longestPause)")

    workload.cluster.disks[0].latency = .milliseconds(1)
    workload.run(for: .seconds(2))
    #expect(workload.terms.count == 2, "the former leader should not reclaim leadership")
    workload.cluster.run(for: .seconds(1))
    #expect(Set(workload.cluster.replicas.map(\.state.stateHash)).count == 1)
  }

  // Invariants: D12.
  @Test(.slow) func leaderWithSlowDiskTransfersLeadershipOnce() throws {
    var workload = Workload()
    workload.run(for: .seconds(2))
    let slowNode = try #require(workload.leader)
    workload.cluster.disks = [SlowDisk(of: [slowNode], latency: .milliseconds(400))]
    workload.run(for: .seconds(scaled(6, full: 30)))
    #expect(workload.leader != slowNode)
    #expect(workload.terms.count == 2)
  }

  /// Transferring leadership wouldn't help, because the new leader would use the same slow disk and
  /// start another transfer.
  // Invariants: D13.
  @Test(.slow, arguments: [50, 200, 1000])
  func keepsLeaderWhenSharedDiskIsSlow(milliseconds: Int) throws {
    var workload = Workload()
    workload.run(for: .seconds(2))
    workload.cluster.disks = [SlowDisk(of: [0, 1, 2], latency: .milliseconds(milliseconds))]
    workload.run(for: .seconds(Self.soakSeconds))
    #expect(workload.terms.count == 1)
    #expect(workload.writeCount > 1000 * Self.soakSeconds / 60, "\(workload.writeCount)")
  }

  // Invariants: D13.
  @Test func keepsLeaderWhenAllDisksAreSlow() {
    var workload = Workload()
    workload.run(for: .seconds(2))
    // The latencies differ slightly so that the last member to persist an entry keeps changing.
    workload.cluster.disks = [390, 400, 410].enumerated().map {
      SlowDisk(of: [$0], latency: .milliseconds($1))
    }
    workload.run(for: .seconds(Self.soakSeconds))
    #expect(workload.terms.count == 1)
    #expect(workload.writeCount > 1000 * Self.soakSeconds / 60, "\(workload.writeCount)")
  }

  /// Regression test: a candidate's election timer expired while it was persisting its own vote, so
  /// it kept starting new terms.
  // Invariants: D13.
  @Test(.slow) func electsLeaderWhenDiskLatencyExceedsElectionTimeout() {
    var workload = Workload()
    workload.cluster.disks = (0..<3).map { SlowDisk(of: [$0], latency: .milliseconds(1000)) }
    workload.run(for: .seconds(scaled(10, full: 20)))
    let terms = workload.terms
    #expect(workload.writeCount > 0)
    workload.run(for: .seconds(scaled(10, full: 20)))
    #expect(workload.terms == terms, "the leader should remain stable")
  }

  /// If the node campaigned, it would request votes in a higher term as soon as its disk recovered
  /// and depose a healthy leader.
  // Invariants: D13.
  @Test(.slow) func nodeWithStalledDiskDoesNotCampaign() throws {
    var workload = Workload()
    workload.run(for: .seconds(2))
    let leader = try #require(workload.leader)
    let stalledNode = (leader + 1) % 3
    workload.cluster.disks = [SlowDisk(of: [stalledNode], latency: nil)]
    workload.run(for: .milliseconds(100))
    workload.cluster.isolated = [stalledNode]
    let term = workload.cluster.replicas[stalledNode].consensus.term
    workload.run(for: .seconds(5))
    #expect(workload.cluster.replicas[stalledNode].consensus.role == .follower)
    #expect(workload.cluster.replicas[stalledNode].consensus.term == term)
  }
}
