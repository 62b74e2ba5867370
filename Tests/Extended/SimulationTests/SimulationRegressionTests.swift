import RoostJournal
import RoostStore
import ClusterSupport
import Foundation
import TestSupport
import Testing
@testable import RoostSimulation

/// Minimal reproductions of bugs found by the simulator.
@Suite struct SimulationRegressionTests {
  private static let second: UInt64 = 1_000_000_000

  /// Runs the files that `kvsim shrink` wrote for failures that have been fixed.
  @Test(.slow, arguments: Scenario.files(in: "Replays"))
  func replayHasNoViolation(path: String) throws {
    let recipe = try #require(SimulationRecipe(String(contentsOfFile: path, encoding: .utf8)))
    let report = SimulatedCluster(recipe.plan, frontends: allFrontends).run()
    #expect(report.passed, "\(report)")
  }

  /// Regression test: all clients logged in as the guest, so auth setup never finished and no
  /// workload ran.
  @Test func workloadRunsWithAuthEnabled() {
    var plan = SimulationPlan(faultFreeSeed: 1, duration: 3 * Self.second)
    plan.hasUsers = true
    let report = ShortSimulation.run(plan)
    #expect(report.passed, "\(report)")
    #expect(report.marks[CoverageMark.guestServed.rawValue, default: 0] > 0)
  }

  /// A reset discarded the data in flight, but not what the sender wrote before it noticed the
  /// reset.
  ///
  /// The receiver saw a gap in the stream, which TCP never allows.
  @Test func resetFlowDeliversNoLaterWrite() {
    let flow = Flow(from: 0, to: 1)
    flow.write(Flow.Chunk(bytes: [1]))
    flow.clear()
    flow.write(Flow.Chunk(bytes: [2]))
    #expect(flow.takeChunks(upTo: 100).isEmpty)
  }

  /// A missing segment caused write group numbers to be reused, so the next restart replayed a
  /// stale group from a recycled segment.
  @Test(.slow) func restartsTwiceAfterLosingSegmentWhileRecycling() {
    var lossCount = 0
    for seed in UInt64(1)...20 where isFullTestRun || lossCount == 0 {
      var plan = SimulationPlan(faultFreeSeed: seed, duration: 3 * Self.second)
      plan.snapshotByteCount = 2500
      plan.journal.blockSize = 4096
      plan.journal.maxRetainedLogBytes = 0
      plan.journal.maxRecycledSegments = 4
      plan.journal.repackDivisor = 1000
      let action = FaultAction.missingFile(node: 1, seed: seed, downtime: 1_000_000)
      plan.faults = [Fault(time: 2 * Self.second, action: action)]
      let report = ShortSimulation.run(plan)
      #expect(report.passed, "seed \(seed): \(report)")
      lossCount += report.marks[CoverageMark.logIncomplete.rawValue, default: 0]
    }
    #expect(lossCount > 0)
  }

  /// The checker missed entries that every node committed but first applied during its restart.
  @Test(.slow) func observesEntriesThatAreFirstAppliedByRestart() {
    // After 12.6 s, both voters lose power between writing a commit index and applying up to it.
    var plan = SimulationPlan(seed: 50_958_600_101)
    plan.duration = 13 * Self.second
    plan.faults.removeAll { $0.time >= 13 * Self.second }
    let report = SimulatedCluster(plan.shortened(), frontends: allFrontends).run()
    #expect(report.passed, "\(report)")
  }

  /// The checker didn't expect watch events from an entry that no node had finished applying.
  @Test(.slow) func observesPartlyAppliedEntries() {
    var plan = SimulationPlan(faultFreeSeed: 1, nodeCount: 1, duration: 1_200_000_000)
    // A slow disk makes the entries large enough to take several turns.
    plan.diskLatency.write = 10_000_000...20_000_000
    plan.turnBudget = 2000
    for index in plan.clients.indices {
      plan.clients[index].watchCount = 2
      plan.clients[index].concurrency = 8
    }
    let pauses = FaultAction.triggered(by: .entryPaused, .pause, times: 100, duration: 10_000_000)
    plan.faults = [Fault(time: 700_000_000, action: pauses)]
    ShortSimulation.expect(.entryPaused, in: plan.shortened())
  }

  /// The payload of a membership entry used to be applied as a batch of client requests.
  @Test(.slow) func stateMachineIgnoresMembershipEntries() {
    let report = ShortSimulation.run(
      1,
      .membershipChange(voters: [0, 1], learners: [2]),
      .membershipChange(voters: [0, 1, 2], learners: [])
    )
    #expect(report.passed, "\(report)")
    #expect(report.marks["membership changed", default: 0] >= 2)
  }

  /// The leader retried forever because it never probed below the follower's previous match index.
  @Test(.slow) func repairsCorruptFollowerWithinSameTerm() {
    // Try several seeds, because the corruption usually hits data that is no longer needed.
    for seed in scaled(11, full: 7)...30 as ClosedRange<UInt64> {
      let report = ShortSimulation.run(
        seed,
        .bitRot(node: Int(seed % 3), seed: seed, downtime: 300_000_000)
      )
      #expect(report.passed, "seed \(seed): \(report)")
      if report.marks["corrupt log repaired from peers"] != nil { return }
    }
    Issue.record("no seed corrupted an acknowledged entry")
  }

  /// A stale copy lacks the node's later votes and acknowledged entries, so startup must fail.
  // Invariants: D23.
  @Test(.slow) func rejectsStaleCopyOfDataDirectory() {
    let copy = FaultAction.staleBackup(node: 1, downtime: 100_000_000)
    let report = ShortSimulation.run(1, copy)
    #expect(report.passed, "\(report)")
    #expect(report.marks["stale data directory rejected", default: 0] == 1)
    var plan = SimulationPlan(faultFreeSeed: 1, duration: 3 * Self.second)
    plan.faults = [Fault(time: Self.second, action: copy)]
    plan.bug = .driver(.copyTreatedAsMove)
    #expect(
      !ShortSimulation.run(plan).passed,
      "starting from a stale copy must cause a violation"
    )
  }

  /// All members used to take a snapshot at the same point in the log, so writes stalled on three
  /// busy disks.
  // Invariants: D28.
  @Test(.slow) func membersStaggerSnapshots() {
    var plan = SimulationPlan(faultFreeSeed: 4, duration: scaled(9, full: 18) * Self.second)
    // With a lower threshold, the first requests make snapshots overdue, and those don't wait.
    plan.snapshotByteCount = scaled(1200, full: 12_000)
    if !isFullTestRun {
      // A small state makes snapshots frequent.
      plan.stateLimits.historyRevisions = 5
      plan.stateLimits.historyAge = Self.second / 10
      for index in plan.clients.indices { plan.clients[index].hasSession = true }
    }
    plan.diskLatency.background = 5_000_000...30_000_000
    let report = ShortSimulation.run(plan)
    #expect(report.passed, "\(report)")
    #expect(report.marks["snapshot saved", default: 0] >= 6, "\(report.marks)")
    #expect(report.marks["two members write snapshots concurrently"] == nil)
  }

  /// Once the missing entries were dropped from the leader's memory, a lagging follower received an
  /// endless series of snapshots, each already outdated on arrival.
  // Invariants: D26.
  @Test(.slow) func laggingFollowerCatchesUpFromOnDiskLog() {
    var plan = SimulationPlan(faultFreeSeed: 6, duration: 12 * Self.second)
    plan.snapshotByteCount = scaled(1000, full: 4000)
    plan.faults = [
      Fault(time: 3 * Self.second, action: .partition(side: [2], duration: 3 * Self.second)),
      Fault(time: 7 * Self.second, action: .badReads(node: 0, count: 1)),
      Fault(time: 7 * Self.second, action: .badReads(node: 1, count: 1)),
      Fault(time: 7 * Self.second, action: .partition(side: [2], duration: 3 * Self.second)),
    ]
    let report = ShortSimulation.run(plan)
    #expect(report.passed, "\(report)")
    #expect(report.marks["catch-up entries read from disk", default: 0] > 0)
  }

  /// Tests initial members that restart during bootstrap or lose a disk as early as is survivable.
  ///
  /// A peer that had seen only the member's old incarnation never accepted the new one. The first
  /// attempt at a fix allowed the restarted node to bootstrap a second cluster.
  // Invariants: B2.
  @Test(.slow, arguments: UInt64(1)...scaled(2, full: 40))
  func bootstrapsOnceWhenInitialMembersRestart(seed: UInt64) {
    var plan = SimulationPlan(faultFreeSeed: seed, duration: 2 * Self.second)
    let restart = FaultAction.powerLoss(node: 0, downtime: 1_000_000)
    plan.faults = [Fault(time: 200_000_000 + seed * 3_000_000, action: restart)]
    // The injector skips this fault until the other nodes have the membership.
    plan.faults += stride(from: 330_000_000, to: Self.second, by: 5_000_000).map {
      Fault(time: $0, action: .diskLoss(node: 1, downtime: 1_000_000))
    }
    ShortSimulation.expect([.diskLost, .membershipChanged], in: ShortSimulation.run(plan))
  }

  /// The simulator destroyed the only copy of a cluster's state, which no protocol can survive.
  @Test func simulatorDoesNotDestroyOnlyCopyOfClusterState() {
    var plan = SimulationPlan(faultFreeSeed: 1, nodeCount: 1, duration: Self.second)
    plan.faults = [Fault(time: Self.second / 2, action: .diskLoss(node: 0, downtime: 1))]
    let report = ShortSimulation.run(plan)
    #expect(report.passed && report.faults["disk loss"] == 1, "\(report)")
    #expect(report.marks[CoverageMark.diskLost.rawValue] == nil)
  }

  /// The liveness checker didn't allow for calls that a full deduplication table kept rejecting.
  @Test func allowsRejectionsWhileDeduplicationTableIsFull() {
    var plan = SimulationPlan(faultFreeSeed: 1, nodeCount: 1, duration: Self.second)
    plan.stateLimits.oneShots = 4
    plan.httpClients = [HTTPClientPlan(.requests)]
    ShortSimulation.expect([.replyCacheFull], in: ShortSimulation.run(plan))
  }

  @Test(.slow, arguments: [TriggeredFault.kill, .powerLoss(steps: 1), .isolation, .pause])
  func triggeredFaultDeposesOnlyNextLeader(fault: TriggeredFault) {
    var plan = SimulationPlan(faultFreeSeed: 1, duration: 2 * Self.second)
    let trigger = FaultAction.triggered(by: .leaderElected, fault, times: 1, duration: Self.second)
    plan.faults = [trigger, .leadershipTransfer].map { Fault(time: Self.second, action: $0) }
    plan.clients.removeLast(2)
    let report = ShortSimulation.run(plan)
    #expect(report.passed, "\(report)")
    #expect(report.marks[CoverageMark.leaderElected.rawValue] == 3)
  }
}
