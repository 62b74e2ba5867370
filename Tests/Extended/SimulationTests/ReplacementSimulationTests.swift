import RoostRaft
import RoostReplica
import RoostServer
import ClusterSupport
import TestSupport
import Testing
@testable import RoostSimulation

/// Tests manual and automatic member replacement while clients are running.
@Suite struct ReplacementSimulationTests {
  private static let modes: [LifecyclePlan.ReplacementMode] = [.manual, .automatic]
  /// The modes for the scenarios that take longest.
  private static let slowModes = isFullTestRun ? modes : [.automatic]

  /// Runs a scenario and checks that it has no violations and reaches the given conditions.
  private static func expect(
    _ marks: [CoverageMark],
    in scenario: LifecyclePlan.DiskScenario,
    _ mode: LifecyclePlan.ReplacementMode,
    nodeCount: Int = 3,
    sourceLocation: SourceLocation = #_sourceLocation
  ) {
    var reached: Set<String> = []
    for seed in 1...(isFullTestRun ? 10 : 1) as ClosedRange<UInt64> {
      var plan = SimulationPlan(faultFreeSeed: seed, nodeCount: nodeCount, duration: 1_000_000_000)
      plan.settlingTime = 300_000_000
      plan.probeTime = 500_000_000
      for index in plan.clients.indices {
        plan.clients[index].thinkTime = 50_000_000...600_000_000
        plan.clients[index].concurrency = scaled(1, full: 2)
      }
      plan.hasUsers = true
      plan.snapshotByteCount = 4000
      plan.lifecycle.replacementMode = mode
      plan.lifecycle.procedures = [.swapDisks(scenario)]
      let report = SimulatedCluster(plan, frontends: allFrontends).run()
      #expect(report.passed, "seed \(seed): \(report)", sourceLocation: sourceLocation)
      reached.formUnion(report.marks.keys)
    }
    for mark in marks {
      #expect(reached.contains(mark.rawValue), "\(mark)", sourceLocation: sourceLocation)
    }
  }

  private static func replaced(_ mode: LifecyclePlan.ReplacementMode) -> CoverageMark {
    mode == .automatic ? .replacedAutomatically : .replacedManually
  }

  @Test(.slow, arguments: modes) func replacesWaitingNodeThatRestarts(
    mode: LifecyclePlan.ReplacementMode
  ) {
    Self.expect([Self.replaced(mode)], in: .waitingNodeRestarts, mode)
  }

  @Test(.slow, arguments: slowModes) func replacementSurvivesLeaderChanges(
    mode: LifecyclePlan.ReplacementMode
  ) {
    Self.expect([.replacementInterrupted, Self.replaced(mode)], in: .leaderChanges, mode)
  }

  @Test(arguments: slowModes) func oldDiskRejoinsBeforeReplacement(
    mode: LifecyclePlan.ReplacementMode
  ) {
    Self.expect([.oldDiskRejoined], in: .oldDiskReturnsBeforeReplacement, mode)
  }

  // Invariants: B18.
  @Test(.slow, arguments: slowModes) func rejectsOldDiskAfterReplacement(
    mode: LifecyclePlan.ReplacementMode
  ) {
    Self.expect([.oldDiskRejected], in: .oldDiskReturnsAfterReplacement, mode)
  }

  @Test(.slow, arguments: slowModes) func oldDiskCannotLeadLaggingMembers(
    mode: LifecyclePlan.ReplacementMode
  ) {
    let marks: [CoverageMark] = [.oldDiskMetLaggingMembers, .oldDiskRejected]
    Self.expect(marks, in: .oldDiskMeetsLaggingMembers, mode, nodeCount: 5)
  }

  @Test(.slow, arguments: slowModes) func convergesAfterDisksFlap(
    mode: LifecyclePlan.ReplacementMode
  ) {
    Self.expect([Self.replaced(mode)], in: .flappingDisks, mode)
  }

  @Test(.slow, arguments: slowModes) func replacesTwoOfFiveMembers(
    mode: LifecyclePlan.ReplacementMode
  ) {
    Self.expect([Self.replaced(mode)], in: .twoDisksLost, mode, nodeCount: 5)
  }

  @Test(.slow, arguments: slowModes) func emptyMajorityWaitsForOldDisk(
    mode: LifecyclePlan.ReplacementMode
  ) {
    Self.expect([.majorityOfDisksLost, Self.replaced(mode)], in: .twoDisksLost, mode)
  }

  /// A request that comes before the leader has noticed the second loss waits for the lost disk.
  ///
  /// The operator used to retry on the same connection, which had room for only that request.
  @Test(.slow) func replacesMemberThatLosesItsDiskAgainWhileJoining() throws {
    let second = SimulationPlan.second
    var plan = SimulationPlan(faultFreeSeed: 1)
    plan.clients = []
    plan.server.maxRequestsInFlight = 1
    plan.lifecycle.replacementMode = .manual
    let cluster = SimulatedCluster(plan, frontends: allFrontends)
    cluster.isReconcilingMembership = false
    cluster.run(for: second)
    let leader = cluster.nodes[try #require(cluster.leader)]
    let node = cluster.nodes[(leader.index + 1) % cluster.nodes.count]
    cluster.swapDisk(of: node, for: nil)
    cluster.run(for: 2 * second)
    cluster.post(.replacement(node.id), to: leader)
    let process = try #require(leader.process)
    cluster.run(until: cluster.now + second) {
      let now = process.server.now
      return process.withReplica { $0.consensus.isAlive(node.id, now) }
    }
    cluster.losePower(node, downtime: SimulationPlan.millisecond)
    _ = node.swapDisk(for: nil)
    cluster.run(until: cluster.now + second) { node.process != nil }
    cluster.finishReplacements()
    #expect(cluster.report.passed, "\(cluster.report)")
  }
}
