import RoostJournal
import ClusterSupport
import TestSupport
import Testing
@testable import RoostSimulation

/// Simulates a failover, a partition, a snapshot install, a membership change, and a restore.
@Suite struct SimulatedFaultTests {
  private static let millisecond: UInt64 = 1_000_000
  private static let second: UInt64 = 1_000_000_000

  @Test func hintReplacesLeaderBeforeElectionTimeout() {
    let firewall = FaultAction.rejectingFirewall(
      nodes: [0, 1, 2],
      isTwoWay: true,
      duration: 90 * Self.millisecond
    )
    #expect(ShortSimulation.finalTerm(after: [firewall]) == ShortSimulation.initialTerm + 1)
  }

  /// TCP retransmission backoff used to delay recovery by roughly the duration of the partition.
  // Invariants: I3.
  @Test func recoversFromLongPartitionWithinTwoSeconds() {
    let duration = scaled(7, full: 30) * Self.second
    var plan = SimulationPlan(
      faultFreeSeed: 3,
      duration: duration + scaled(4, full: 8) * Self.second
    )
    let isolateFirst = FaultAction.partition(side: [0], duration: duration)
    let isolateSecond = FaultAction.partition(side: [1], duration: duration)
    plan.faults = [
      Fault(time: Self.second, action: isolateFirst),
      Fault(time: Self.second, action: isolateSecond),
    ]
    let report = ShortSimulation.run(plan)
    #expect(report.passed, "\(report)")
    let outages = report.marks["majority without a leader for up to a second", default: 0]
    #expect(outages > 0, "the partition must cause an outage")
  }

  /// The cluster stalled when a follower that was required for a quorum needed a snapshot.
  ///
  /// The restarted leader deferred the snapshot until it had committed an entry, which needed the
  /// follower.
  @Test func restartedLeaderSendsSnapshotToFollowerRequiredForQuorum() {
    var plan = SimulationPlan(faultFreeSeed: 1, duration: 7 * Self.second)
    plan.snapshotByteCount = 500
    plan.journal.maxRetainedLogBytes = 0
    plan.journal.blockSize = 4096
    plan.faults = [
      Fault(time: Self.second, action: .kill(node: 2, downtime: 3 * Self.second)),
      Fault(time: 4 * Self.second, action: .kill(node: 1, downtime: 9 * Self.second)),
      Fault(time: 4 * Self.second, action: .kill(node: 0, downtime: 1)),
    ]
    // The availability checker requires progress while the second node is still down.
    ShortSimulation.expect([.startFromSnapshot, .snapshotLoaded], in: ShortSimulation.run(plan))
  }

  /// A node that loses its disk restarts with a new incarnation and is added back to the cluster.
  // Invariants: B2.
  @Test func replacesMemberAfterDiskLoss() {
    let report = ShortSimulation.run(1, .diskLoss(node: 1, downtime: 300_000_000))
    #expect(report.passed, "\(report)")
    #expect(report.marks["disk lost", default: 0] == 1)
    #expect(report.marks["membership changed", default: 0] >= 2)
  }

  @Test func restoresBackupThroughInit() {
    var plan = ShortSimulation.makePlan()
    plan.lifecycle.usesInit = true
    plan.lifecycle.restores = [.backup]
    ShortSimulation.expect(.clusterInitialized, .backupStreamed, in: plan)
  }
}
