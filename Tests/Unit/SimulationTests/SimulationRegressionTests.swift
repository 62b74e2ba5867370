import RoostJournal
import RoostStore
import RoostSimulation
import TestSupport
import Testing

/// Minimal reproductions of bugs found by the simulator.
@Suite struct SimulationRegressionTests {
  private static let second: UInt64 = 1_000_000_000

  /// Runs the simulation for `seed` and expects no invariant violations.
  ///
  /// These seeds were found without the lifecycle scenarios, which would change their runs.
  @discardableResult
  private static func expectNoViolations(
    _ seed: UInt64,
    seconds: UInt64 = 12,
    at sourceLocation: SourceLocation = #_sourceLocation
  ) -> SimulationReport {
    let report = SimulatedCluster(
      SimulationPlan(seed: seed, duration: seconds * second, includesLifecycle: false)
        .withoutEtcdClients().shortened(settlingSeconds: 3),
      frontends: allFrontends
    ).run()
    #expect(report.passed, "\(report)", sourceLocation: sourceLocation)
    return report
  }

  private static func run(_ plan: SimulationPlan) -> SimulationReport {
    SimulatedCluster(plan.shortened().withLightLoad(), frontends: allFrontends).run()
  }

  /// Runs an otherwise fault-free three-node cluster, injecting `actions` one second apart.
  private static func run(_ seed: UInt64, _ actions: FaultAction...) -> SimulationReport {
    var plan = SimulationPlan(faultFreeSeed: seed, duration: UInt64(actions.count + 2) * second)
    plan.faults = actions.enumerated().map { index, action in
      Fault(time: UInt64(index + 1) * second, action: action)
    }
    return Self.run(plan)
  }

  /// Regression test: all clients logged in as the guest, so auth setup never finished and no
  /// workload ran.
  @Test func workloadRunsWithAuthEnabled() {
    var plan = SimulationPlan(faultFreeSeed: 1, duration: 3 * Self.second)
    plan.hasUsers = true
    let report = Self.run(plan)
    #expect(report.passed, "\(report)")
    #expect(report.marks[CoverageMark.guestServed.rawValue, default: 0] > 0)
  }

  /// A missing segment caused write group numbers to be reused, so the next restart replayed a
  /// stale group from a recycled segment.
  @Test func doesNotReplayStaleWritesFromRecycledSegment() {
    Self.expectNoViolations(19_617_700_014, seconds: 60)
  }

  /// The payload of a membership entry used to be applied as a batch of client requests.
  @Test func stateMachineIgnoresMembershipEntries() {
    let report = Self.run(
      1,
      .membershipChange(voters: [0, 1], learners: [2]),
      .membershipChange(voters: [0, 1, 2], learners: [])
    )
    #expect(report.passed, "\(report)")
    #expect(report.marks["membership changed", default: 0] >= 2)
  }

  /// The leader retried forever because it never probed below the follower's previous match index.
  @Test func repairsCorruptFollowerWithinSameTerm() {
    // Try several seeds, because the corruption usually hits data that is no longer needed.
    for seed in scaled(11, full: 7)...30 as ClosedRange<UInt64> {
      let report = Self.run(seed, .bitRot(node: Int(seed % 3), seed: seed, downtime: 300_000_000))
      #expect(report.passed, "seed \(seed): \(report)")
      if report.marks["corrupt log repaired from peers"] != nil { return }
    }
    Issue.record("no seed corrupted an acknowledged entry")
  }

  /// A corrupt value used to make a node's entire snapshot unusable.
  @Test(arguments: UInt64(1)...scaled(2, full: 10))
  func repairsCorruptValuesOnMajorityOfNodes(seed: UInt64) {
    var plan = SimulationPlan(faultFreeSeed: seed, duration: 4 * Self.second)
    plan.snapshotByteCount = 500
    plan.memory.byteCount = 0
    plan.memory.minValueSize = 1
    plan.memory.spaceAmplification = 1000
    plan.journal.keyIndexThreshold = 0
    plan.journal.maxKeyIndexPercentage = 1000
    plan.faults = [Fault(time: 2 * Self.second, action: .valueRot(seed: seed, downtime: 1_000_000))]
    let report = Self.run(plan)
    #expect(report.passed, "\(report)")
    #expect(report.marks[CoverageMark.valueRepairSent.rawValue, default: 0] > 0, "\(report)")
  }

  /// A node that loses its disk restarts with a new incarnation and is added back to the cluster.
  // Invariants: B2.
  @Test func replacesMemberAfterDiskLoss() {
    let report = Self.run(1, .diskLoss(node: 1, downtime: 300_000_000))
    #expect(report.passed, "\(report)")
    #expect(report.marks["disk lost", default: 0] == 1)
    #expect(report.marks["membership changed", default: 0] >= 2)
  }

  /// A stale copy lacks the node's later votes and acknowledged entries, so startup must fail.
  // Invariants: D23.
  @Test func rejectsStaleCopyOfDataDirectory() {
    let copy = FaultAction.staleBackup(node: 1, downtime: 100_000_000)
    let report = Self.run(1, copy)
    #expect(report.passed, "\(report)")
    #expect(report.marks["stale data directory rejected", default: 0] == 1)
    var plan = SimulationPlan(faultFreeSeed: 1, duration: 3 * Self.second)
    plan.faults = [Fault(time: Self.second, action: copy)]
    plan.bug = .driver(.copyTreatedAsMove)
    #expect(
      !Self.run(plan).passed,
      "starting from a stale copy must cause a violation"
    )
  }

  /// TCP retransmission backoff used to delay recovery by roughly the duration of the partition.
  // Invariants: I3.
  @Test func recoversFromLongPartitionWithinTwoSeconds() {
    let duration = 30 * Self.second
    var plan = SimulationPlan(faultFreeSeed: 3, duration: duration + 8 * Self.second)
    let isolateFirst = FaultAction.partition(side: [0], duration: duration)
    let isolateSecond = FaultAction.partition(side: [1], duration: duration)
    plan.faults = [
      Fault(time: Self.second, action: isolateFirst),
      Fault(time: Self.second, action: isolateSecond),
    ]
    let report = Self.run(plan)
    #expect(report.passed, "\(report)")
    let outages = report.marks["majority without a leader for up to a second", default: 0]
    #expect(outages > 0, "the partition must cause an outage")
  }

  /// All members used to take a snapshot at the same point in the log, so writes stalled on three
  /// busy disks.
  // Invariants: D28.
  @Test func membersStaggerSnapshots() {
    var plan = SimulationPlan(faultFreeSeed: 4, duration: scaled(9, full: 12) * Self.second)
    // With a lower threshold, the first requests make snapshots overdue, and those don't wait.
    plan.snapshotByteCount = scaled(1200, full: 12_000)
    if !isFullTestRun {
      // A small state makes snapshots frequent.
      plan.stateLimits.historyRevisions = 5
      plan.stateLimits.historyAge = Self.second / 10
      for index in plan.clients.indices { plan.clients[index].hasSession = true }
    }
    plan.diskLatency.background = 5_000_000...30_000_000
    let report = Self.run(plan)
    #expect(report.passed, "\(report)")
    #expect(report.marks["snapshot saved", default: 0] >= 6, "\(report.marks)")
    #expect(report.marks["two members write snapshots concurrently"] == nil)
  }

  /// Once the missing entries were evicted from the leader's memory, a lagging follower received an
  /// endless series of snapshots, each already outdated on arrival.
  // Invariants: D26.
  @Test func laggingFollowerCatchesUpFromOnDiskLog() {
    var plan = SimulationPlan(faultFreeSeed: 6, duration: 12 * Self.second)
    plan.snapshotByteCount = scaled(1000, full: 4000)
    plan.faults = [
      Fault(time: 3 * Self.second, action: .partition(side: [2], duration: 3 * Self.second)),
      Fault(time: 7 * Self.second, action: .badReads(node: 0, count: 1)),
      Fault(time: 7 * Self.second, action: .badReads(node: 1, count: 1)),
      Fault(time: 7 * Self.second, action: .partition(side: [2], duration: 3 * Self.second)),
    ]
    let report = Self.run(plan)
    #expect(report.passed, "\(report)")
    #expect(report.marks["catch-up entries read from disk", default: 0] > 0)
  }

  /// After the reply to a put was lost, the checker confused that put with one that wrote the same
  /// value to another key.
  @Test func checkerMatchesPutsByKeyAndValue() {
    Self.expectNoViolations(75, seconds: 60)
  }

  /// Regression test: a leader that had loaded only its key index at startup deferred snapshots
  /// until it had reloaded the values.
  ///
  /// This deadlocked: reloading needed a committed entry, and committing needed the follower that
  /// was waiting for the snapshot.
  @Test(.enabled(if: isFullTestRun))
  func leaderWithEvictedValuesWritesSnapshotForFollower() {
    Self.expectNoViolations(1_500_005_304)
  }

  /// The checker expected a permission error for a request that an outcome query had already
  /// aborted.
  @Test func abortedRequestSkipsPermissionCheck() {
    Self.expectNoViolations(1_500_004_325)
  }

  /// The cluster stalled when a follower required for quorum needed a snapshot.
  ///
  /// The latest snapshot was incremental and couldn't be sent, and a new one was deferred until the
  /// next entry committed.
  @Test(.enabled(if: isFullTestRun))
  func sendsSnapshotToFollowerRequiredForQuorum() {
    let report = Self.expectNoViolations(990_000_178, seconds: 20)
    #expect(report.marks["incremental snapshot saved", default: 0] > 0)
  }

  /// An initial member lost its entire log to corruption and then bootstrapped a second cluster.
  // Invariants: B2.
  @Test(.enabled(if: isFullTestRun))
  func doesNotBootstrapAfterLogCorruption() {
    Self.expectNoViolations(990_001_911, seconds: 20)
  }

  /// Tests an initial member that loses its disk before bootstrap or restarts during bootstrap.
  ///
  /// A peer that had seen only the member's old incarnation never accepted the new one. The first
  /// attempt at a fix allowed the restarted node to bootstrap a second cluster.
  // Invariants: B2.
  @Test(
    arguments: scaled(
      [(1_000_001_904, 12)],
      full: [(995_000_506, 15), (1_000_001_904, 12), (1_000_002_108, 12)]
    )
  )
  func bootstrapsOnceWhenInitialMembersRestart(seed: UInt64, seconds: UInt64) {
    Self.expectNoViolations(seed, seconds: seconds)
  }

  /// A full disk stalled a request that was already in the log, and the client mistook the unknown
  /// outcome for a rejection.
  // Invariants: E1.
  @Test func requestStalledByFullDiskHasUnknownOutcome() {
    Self.expectNoViolations(1_800_000_326)
  }

  /// The simulator corrupted the only copy of a new cluster's state, which no protocol can survive.
  @Test func simulatorDoesNotCorruptOnlyCopyOfClusterState() {
    Self.expectNoViolations(1_700_000_538)
  }

  /// Recovery mishandled a fallback from a corrupt snapshot to an older one.
  ///
  /// The log started after the older snapshot, so the next segment wrongly appeared to contain a
  /// write group.
  // Invariants: D2.
  @Test func restartsAfterFallbackToOlderSnapshot() {
    Self.expectNoViolations(2_600_015_788)
  }

  /// The deduplication table was full, so a call with an unknown outcome couldn't be retried before
  /// its deadline.
  @Test func allowsTimeoutWhenDeduplicationTableIsFull() {
    Self.expectNoViolations(2_600_015_767)
  }

  /// A leader replaced a follower's entry with one from an older term, and the follower was killed
  /// before it wrote the next entry.
  @Test func truncatedLogMayEndInOlderTerm() {
    Self.expectNoViolations(2_700_005_209)
  }

  /// A follower's idle connection to the leader failed silently, and the next forwarded write was
  /// lost.
  @Test(.enabled(if: isFullTestRun))
  func forwardedWriteSurvivesDeadIdleConnection() {
    Self.expectNoViolations(2_800_012_831)
  }
}
