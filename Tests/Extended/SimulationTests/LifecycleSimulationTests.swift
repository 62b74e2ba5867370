import RoostBase
import RoostJournal
import RoostRaft
import RoostReplica
import RoostStore
import RoostWire
import ClusterSupport
import TestSupport
import Testing
@testable import RoostSimulation

/// Tests the simulated operator procedures and restores, and their checkers.
@Suite struct LifecycleSimulationTests {
  @Test func guestLeavesAdminsTheirReserveUnderTightQuotas() {
    for seed in UInt64(1)...scaled(3, full: 30) {
      var plan = ShortSimulation.makePlan(seed: seed, nodeCount: 1)
      plan.lifecycle.memoryCapacities = [1500 * seed]
      plan.workload.leases = 10
      let report = SimulatedCluster(plan, frontends: allFrontends).run()
      #expect(report.passed, "seed \(seed): \(report)")
    }
  }

  /// Returns a plan for a check that doesn't depend on replication.
  private static func makeSmallPlan(seed: UInt64 = 1) -> SimulationPlan {
    ShortSimulation.makePlan(seed: seed, nodeCount: scaled(1, full: 3))
  }

  private static func violation(in plan: SimulationPlan, with bug: LifecycleBug) -> String? {
    violation(in: plan, injecting: .lifecycle(bug))
  }

  private static func violation(in plan: SimulationPlan, injecting bug: InjectedBug) -> String? {
    var plan = plan
    plan.bug = bug
    return SimulatedCluster(plan, frontends: allFrontends).run().violations.first?.kind
  }

  @Test(.slow) func restoresBackupAfterUpgrade() {
    var plan = ShortSimulation.makePlan()
    plan.lifecycle.procedures = [.upgrade]
    plan.lifecycle.restores = [.backup]
    ShortSimulation.expect(.backupRestored, .retryAfterRestore, in: plan)
  }

  // Invariants: K9, S5.
  @Test(.slow) func findsDefectsThatNeedSecondRestoreIdlenessOrUnbrokenLoad() {
    var restoring = ShortSimulation.makePlan()
    var idle = ShortSimulation.makePlan()
    var busy = Self.makeSmallPlan()
    restoring.lifecycle.restores = [.backup, .earlierData, .earlierData]
    restoring.clients[1].watchCount = 2
    idle.lifecycle.procedures = [.idle]
    var random = SplitMix64(seed: 1)
    busy.addFillAndFlush(&random)
    // With a fast disk, the leader would finish the cleanup while it waits for the next request.
    busy.diskLatency.write = 10_000_000...20_000_000
    ShortSimulation.expect(.earlierBackupRestored, .clientSurvivedRestore, in: restoring)
    ShortSimulation.expect(.idlePeriodEnded, .idleTailDamaged, in: idle)
    ShortSimulation.expect(.storeRefilled, in: busy)
    #expect(Self.violation(in: restoring, with: .restoreIgnoresClock) == "restored state differs")
    guard InjectedBug.canInject else { return }
    let cases: [(SimulationPlan, StateBug, String)] = [
      (restoring, .idsNotRandomized, "invariant violated"),
      (idle, .tokenExpiryNotScheduled, "expired late"),
      (busy, .compactionFallsBehind, "invariant violated"),
    ]
    for (plan, bug, kind) in cases {
      #expect(Self.violation(in: plan, injecting: .state(bug)) == kind, "\(bug)")
    }
  }

  // Invariants: M7.
  @Test(.slow) func findsJobsOfRejectedCommand() {
    var plan = ShortSimulation.makePlan()
    plan.workload.applicationCalls = 100
    plan.lifecycle.restores = [.survivor]
    ShortSimulation.expect(.quorumRecovered, in: plan)
    guard InjectedBug.canInject else { return }
    plan.bug = .state(.rejectedCommandCommitsJobs)
    #expect("\(SimulatedCluster(plan, frontends: allFrontends).run())".contains(" orders have "))
  }

  // Invariants: I15.
  @Test(.slow) func largeWriteOnSlowLinksCausesNoElection() {
    var plan = ShortSimulation.makePlan()
    plan.lifecycle.procedures = [.slowLinks, .slowLinks, .slowLinks]
    ShortSimulation.expect(.slowLinkWrite, in: plan)
    // Regression test: frequent heartbeats filled the links by themselves.
    var busyPlan = plan
    busyPlan.settings.heartbeatInterval = .milliseconds(10)
    ShortSimulation.expect(.slowLinkWrite, in: busyPlan)
    guard InjectedBug.canInject else { return }
    #expect(
      Self.violation(in: plan, injecting: .replica(.livenessWaitsForEntries)) == "unavailable"
    )
  }

  /// A reused ID made two orders share a key, which looked like a partly applied transaction.
  @Test func restoredClusterDoesNotReuseValueIDs() throws {
    let cluster = SimulatedCluster(Self.makeSmallPlan(), frontends: allFrontends)
    cluster.run(for: 2 * SimulationPlan.second)
    let restored = try #require(cluster.restoredCopy())
    #expect(restored.nextValueID - UInt64(restored.history.count) > cluster.nextValueID)
  }

  @Test func interruptedAndConcurrentInitsCreateOneCluster() {
    var missing: [CoverageMark] = [.initForwarded, .initContended, .initInterrupted]
    for seed in UInt64(1)...30 where isFullTestRun || !missing.isEmpty {
      var plan = ShortSimulation.makePlan(seed: seed)
      plan.lifecycle.usesInit = true
      let report = SimulatedCluster(plan, frontends: allFrontends).run()
      #expect(report.passed, "seed \(seed): \(report)")
      missing.removeAll { report.marks[$0.rawValue] != nil }
    }
    #expect(missing == [])
  }

  // Invariants: B14.
  @Test(.slow, arguments: [true, false]) func oldDisksSurviveSecondCluster(usesInit: Bool) {
    var plan = ShortSimulation.makePlan()
    plan.lifecycle.usesInit = usesInit
    plan.lifecycle.procedures = [.startOnEmptyDisks([0, 1, 2])]
    ShortSimulation.expect(.secondClusterElected, .survivedSecondCluster, in: plan)
  }

  @Test(.slow) func grownClusterSurvivesSoleFounderOnEmptyDisk() {
    var plan = ShortSimulation.makePlan()
    plan.bootstrapMemberCount = 1
    plan.lifecycle.procedures = [.startOnEmptyDisks([0])]
    ShortSimulation.expect(.secondClusterElected, .survivedSecondCluster, in: plan)
  }

  // Invariants: B2.
  @Test(.slow) func emptyMajorityCannotCreateCluster() {
    var plan = ShortSimulation.makePlan()
    plan.lifecycle.usesInit = true
    plan.lifecycle.procedures = [.startOnEmptyDisks([0, 1])]
    ShortSimulation.expect(.secondClusterPrevented, in: plan)
  }

  @Test func detectsMembersThatIgnoreIdentities() {
    var plan = ShortSimulation.makePlan()
    plan.lifecycle.procedures = [.startOnEmptyDisks([0, 1, 2])]
    #expect(Self.violation(in: plan, with: .identityIgnored) == "clusters mixed")
  }

  /// Regression test: a power failure while a failed recovery removed its files left the staged
  /// identity behind, so the next attempt installed a journal without a snapshot.
  @Test(.slow) func restoreSurvivesPowerFailureDuringCleanup() {
    var interruptionCount = 0
    for seed in UInt64(1)...100 where isFullTestRun || interruptionCount == 0 {
      var plan = ShortSimulation.makePlan(seed: seed, nodeCount: 1)
      plan.lifecycle.restores = [.survivor]
      let report = SimulatedCluster(plan, frontends: allFrontends).run()
      #expect(report.passed, "seed \(seed): \(report)")
      interruptionCount += report.marks[CoverageMark.restoreInterrupted.rawValue, default: 0]
    }
    #expect(interruptionCount > 0)
  }

  /// Regression test: a client that first reached a new member before it had loaded the users never
  /// received lock events on that connection.
  @Test(.slow) func clientOfNewMemberReceivesLockEvents() {
    let marks: [CoverageMark] = [.diskLost, .membershipChanged, .lockGrantedToWaiter]
    var hasReachedMarks = false
    for seed in UInt64(1)...20 where isFullTestRun || !hasReachedMarks {
      var plan = ShortSimulation.makePlan(seed: seed)
      plan.workload.locks = 40
      for index in plan.clients.indices {
        plan.clients[index].hasSession = index > 0
        plan.clients[index].route = .oneNode
      }
      plan.diskLatency.background = 20_000_000...60_000_000
      plan.faults = [Fault(time: 2_000_000_000, action: .diskLoss(node: 1, downtime: 1_000_000))]
      plan.duration = 3_500_000_000
      plan.settlingTime = 1_500_000_000
      let report = SimulatedCluster(plan, frontends: allFrontends).run()
      #expect(report.passed, "seed \(seed): \(report)")
      if marks.allSatisfy({ report.marks[$0.rawValue] != nil }) { hasReachedMarks = true }
    }
    #expect(hasReachedMarks)
  }

  @Test(.slow) func recoversQuorumAfterMemberReplacement() {
    var plan = ShortSimulation.makePlan()
    plan.lifecycle.procedures = [.replaceMember]
    plan.lifecycle.restores = [.survivor]
    ShortSimulation.expect(.quorumRecovered, in: plan)
  }

  @Test func writesResumeAfterDeletingFromFullStore() {
    var plan = Self.makeSmallPlan()
    plan.lifecycle.procedures = [.fillQuota]
    ShortSimulation.expect(.writesResumed, in: plan)
  }

  @Test(.slow) func blackoutAfterFileDamageLosesNothing() {
    var plan = ShortSimulation.makePlan()
    plan.lifecycle.procedures = [.damageFiles]
    ShortSimulation.expect(.fileRepaired, in: plan)
  }

  @Test(.slow) func healthyClusterSurvivesLossOfEachVoter() {
    var plan = ShortSimulation.makePlan()
    plan.lifecycle.procedures = [.probeHealth(.healthy)]
    ShortSimulation.expect(.healthReportVerified, in: plan)
  }

  @Test(.slow, arguments: [LifecyclePlan.Impairment.lostData, .stalledDisk, .partition])
  func impairedClusterReportsNoFaultTolerance(impairment: LifecyclePlan.Impairment) {
    var plan = ShortSimulation.makePlan()
    plan.lifecycle.procedures = [.probeHealth(impairment)]
    ShortSimulation.expect(.healthReportDegraded, in: plan)
  }

  /// With seed 47, a new leader begins a comparison in the turn that commits its first entry.
  @Test(.slow) func oneDivergedMemberDoesNotStopWrites() {
    for seed in UInt64(47)...scaled(47, full: 150) {
      var plan = ShortSimulation.makePlan(seed: seed)
      plan.settings.electionTimeout = .seconds(1) ... .seconds(2)
      plan.httpClients = [HTTPClientPlan(.etcd)]
      plan.lifecycle.procedures = [.probeHealth(.divergence)]
      let report = SimulatedCluster(plan, frontends: allFrontends).run()
      #expect(report.passed, "seed \(seed): \(report)")
    }
  }

  @Test(.slow) func detectsHealthReportThatIgnoresFaults() {
    var plan = ShortSimulation.makePlan()
    plan.lifecycle.procedures = [.probeHealth(.stalledDisk)]
    #expect(Self.violation(in: plan, with: .healthIgnoresFaults) == "health report")
  }

  @Test(arguments: [LifecyclePlan.RestoreSource.backup, .survivor])
  func detectsRestoreThatDropsApplicationState(source: LifecyclePlan.RestoreSource) {
    var plan = Self.makeSmallPlan()
    plan.lifecycle.restores = [source]
    #expect(Self.violation(in: plan, with: .restoreDropsMachine) == "restored state differs")
  }

  @Test(.slow) func detectsRecoveryThatIgnoresLog() {
    var plan = ShortSimulation.makePlan()
    plan.snapshotByteCount = 1 << 20
    plan.lifecycle.restores = [.survivor]
    #expect(Self.violation(in: plan, with: .recoveryIgnoresLog) == "restore lost entries")
  }

  #if INJECTED_BUGS
  @Test(arguments: [StateBug.restoreDropsLeases, .restoreFreesLocks])
  func detectsRestoreThatEndsLeasesOrLocksEarly(bug: StateBug) {
    var plan = Self.makeSmallPlan()
    plan.lifecycle.restores = [.backup]
    #expect(Self.violation(in: plan, injecting: .state(bug)) != nil)
  }

  @Test(arguments: [StateBug.quotaIgnored, .deleteRejectedAtQuota])
  func detectsWrongQuotaDecision(bug: StateBug) {
    var plan = Self.makeSmallPlan()
    plan.lifecycle.procedures = [.fillQuota]
    #expect(Self.violation(in: plan, injecting: .state(bug)) != nil)
  }

  @Test(arguments: [InjectedBug.replica(.maintenanceNotScheduled), .driver(.diskSignalIgnored)])
  func detectsMissedWakeup(bug: InjectedBug) {
    #expect(Self.violation(in: ShortSimulation.makePlan(), injecting: bug) == "missed wakeup")
  }

  @Test(.slow) func detectsPromotionBeforeSnapshotIsLoaded() {
    let isDetected = (1...4 as ClosedRange<UInt64>).contains { seed in
      var plan = ShortSimulation.makePlan(seed: seed)
      plan.diskLatency.background = 20_000_000...60_000_000
      plan.lifecycle.procedures = [.replaceMember]
      return Self.violation(in: plan, injecting: .replica(.promotedBeforeLoading))
        == "early promotion"
    }
    #expect(isDetected)
  }
  #endif

  @Test(.slow) func detectsMissingScrubber() {
    // Try several seeds, because later snapshots often make the damaged files obsolete.
    let isDetected = (2...9 as ClosedRange<UInt64>).contains { seed in
      var plan = Self.makeSmallPlan(seed: seed)
      plan.snapshotByteCount = 1 << 20
      plan.lifecycle.procedures = [.damageFiles]
      return Self.violation(in: plan, with: .filesNotScrubbed) != nil
    }
    #expect(isDetected)
  }

  @Test func lifecycleChoicesLeaveOtherChoicesUnchanged() {
    for seed in 1...40 as ClosedRange<UInt64> {
      let plan = SimulationPlan(seed: seed)
      let baseline = SimulationPlan(seed: seed, includesLifecycle: false)
      #expect(plan.faults == baseline.faults)
      #expect(plan.clients.filter { !$0.isSteadyWriter } == baseline.clients)
      #expect(baseline.lifecycle == LifecyclePlan())
    }
  }
}
