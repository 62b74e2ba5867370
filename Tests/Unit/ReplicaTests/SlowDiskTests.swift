import RoostBase
import RoostRaft
import RoostReplica
import RoostStore
import RoostWire
import TestSupport
import Testing

/// Disks that take long: a cluster goes on without the one that is slower than the others, and keeps its
/// leader where all are slow.
@Suite struct SlowDiskTests {
  private static let soakSeconds = scaled(8, full: 60)

  /// Replicas under a steady load of writes.
  private struct Load {
    var trio = Trio()
    private(set) var terms: Set<Term> = []
    private(set) var leader: Int?
    private(set) var writtenCount = 0
    /// The longest time without an answer to a write.
    private(set) var longestPause = Duration.zero
    private var writtenAt = Instant(nanoseconds: 1_000_000_000)
    private var nextNumber: UInt64 = 1
    private var waiting: [ClientTicket] = []

    /// Asks whoever leads for a write every 10 ms.
    mutating func run(for duration: Duration) {
      let end = trio.now.advanced(by: duration)
      while trio.now < end {
        trio.run(for: .milliseconds(10))
        let leaders = trio.replicas.indices.filter { trio.replicas[$0].consensus.isLeader }
        leader = leaders.max { trio.replicas[$0].consensus.term < trio.replicas[$1].consensus.term }
        if let leader {
          terms.insert(trio.replicas[leader].consensus.term)
          let put = Put(key: [1], value: [UInt8](repeating: 7, count: 100))
          let id = OneShotID(high: 1, low: nextNumber)
          let request = Request(
            .oneShot(id, expiry: ClusterTime(trio.now.nanoseconds + 20_000_000_000)),
            .operation(.put(put))
          )
          waiting.append(trio.request(request.encoded(), at: leader, nextNumber))
          nextNumber += 1
        }
        countAnswers()
      }
    }

    private mutating func countAnswers() {
      for ticket in waiting {
        guard case .written? = trio.replies[ticket] else { continue }
        writtenCount += 1
        writtenAt = trio.now
      }
      waiting.removeAll { trio.replies[$0] != nil }
      longestPause = max(longestPause, .nanoseconds(trio.now.nanoseconds(since: writtenAt)))
    }

    mutating func forgetPauses() {
      longestPause = .zero
      writtenAt = trio.now
    }
  }

  /// The leader had proposed nothing beyond two writes that were not on its own disk, and went on leading for as long
  /// as that disk stood still.
  // Invariants: D12.
  @Test func aLeaderWhoseDiskStallsHoldsUpNoWritesAndHandsOver() throws {
    var load = Load()
    load.run(for: .seconds(2))
    let stalled = try #require(load.leader)
    load.forgetPauses()
    load.trio.disks = [SlowDisk(of: [stalled], latency: nil)]
    load.run(for: .milliseconds(280))
    #expect(load.leader == stalled)
    #expect(load.longestPause <= .milliseconds(100), "the others' disks are enough")
    load.run(for: .seconds(scaled(4, full: 10)))
    #expect(load.leader != stalled && load.leader != nil)
    #expect(load.terms.count == 2, "leadership moved once")
    #expect(load.longestPause <= .milliseconds(150), "\(load.longestPause)")

    load.trio.disks[0].latency = .milliseconds(1)
    load.run(for: .seconds(2))
    #expect(load.terms.count == 2, "who gave up leadership does not take it back")
    load.trio.run(for: .seconds(1))
    #expect(Set(load.trio.replicas.map(\.state.stateHash)).count == 1)
  }

  // Invariants: D12.
  @Test func leadershipLeavesASlowDiskOnceAndStaysAway() throws {
    var load = Load()
    load.run(for: .seconds(2))
    let slow = try #require(load.leader)
    load.trio.disks = [SlowDisk(of: [slow], latency: .milliseconds(400))]
    load.run(for: .seconds(scaled(6, full: 30)))
    #expect(load.leader != slow)
    #expect(load.terms.count == 2)
  }

  /// Whoever took over would be no faster, and would hand over in its turn.
  // Invariants: D13.
  @Test(arguments: [50, 200, 1000])
  func aSlowDiskThatAllShareMovesNoLeadership(milliseconds: Int) throws {
    var load = Load()
    load.run(for: .seconds(2))
    load.trio.disks = [SlowDisk(of: [0, 1, 2], latency: .milliseconds(milliseconds))]
    load.run(for: .seconds(Self.soakSeconds))
    #expect(load.terms.count == 1)
    #expect(load.writtenCount > 1000 * Self.soakSeconds / 60, "\(load.writtenCount)")
  }

  // Invariants: D13.
  @Test func disksThatAreAllSlowMoveNoLeadership() {
    var load = Load()
    load.run(for: .seconds(2))
    // Their phases drift apart, so that now one and now another is the last to have an entry.
    load.trio.disks = [390, 400, 410].enumerated().map {
      SlowDisk(of: [$0], latency: .milliseconds($1))
    }
    load.run(for: .seconds(Self.soakSeconds))
    #expect(load.terms.count == 1)
    #expect(load.writtenCount > 1000 * Self.soakSeconds / 60, "\(load.writtenCount)")
  }

  /// Its timer ran out while its own vote was on the way to the disk: it began a new term, and so on for ever.
  // Invariants: D13.
  @Test func aLeaderIsElectedOnDisksThatAreSlowerThanTheElectionTimeout() {
    var load = Load()
    load.trio.disks = (0..<3).map { SlowDisk(of: [$0], latency: .milliseconds(1000)) }
    load.run(for: .seconds(scaled(10, full: 20)))
    let terms = load.terms
    #expect(load.writtenCount > 0)
    load.run(for: .seconds(scaled(10, full: 20)))
    #expect(load.terms == terms, "and goes on leading")
  }

  /// It would ask for votes as soon as its disk is back, in a term that nobody has seen, and end a leadership that works.
  // Invariants: D13.
  @Test func aNodeWhoseDiskDoesNotAnswerDoesNotCampaign() throws {
    var load = Load()
    load.run(for: .seconds(2))
    let leader = try #require(load.leader)
    let stalled = (leader + 1) % 3
    load.trio.disks = [SlowDisk(of: [stalled], latency: nil)]
    load.run(for: .milliseconds(100))
    load.trio.isolated = [stalled]
    let term = load.trio.replicas[stalled].consensus.term
    load.run(for: .seconds(5))
    #expect(load.trio.replicas[stalled].consensus.role == .follower)
    #expect(load.trio.replicas[stalled].consensus.term == term)
  }
}
