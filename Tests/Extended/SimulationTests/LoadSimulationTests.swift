import ClusterSupport
import RoostReplica
import TestSupport
import Testing
@testable import RoostSimulation

/// Tests that a simulated cluster recovers while a load continues, and that the checkers notice if
/// it doesn't.
@Suite struct LoadSimulationTests {
  private static func plan(_ trigger: LoadPlan.Trigger, percentage: UInt64 = 40) -> SimulationPlan {
    var load = LoadPlan(trigger, duration: 5 * SimulationPlan.second)
    load.bandwidth = 50_000
    load.percentage = percentage
    return SimulationPlan(seed: 1, load: load)
  }

  @Test(.slow, arguments: [LoadPlan.Trigger.pausedFollower, .burst])
  func recoversUnderLoad(trigger: LoadPlan.Trigger) {
    let report = SimulatedCluster(Self.plan(trigger), frontends: allFrontends).run()
    ShortSimulation.expect([.recoveredUnderLoad], in: report)
  }

  @Test(.slow) func detectsCallsThatStaySlow() {
    let plan = Self.plan(.burst, percentage: 200)
    let report = SimulatedCluster(plan, frontends: allFrontends).run()
    #expect(report.violations.first?.kind == "no recovery under load")
  }

  #if INJECTED_BUGS
  @Test(.slow) func detectsRetryThatIsLoggedAgain() {
    var plan = Self.plan(.burst)
    plan.bug = .replica(.pendingRetriesLogged)
    let report = SimulatedCluster(plan, frontends: allFrontends).run()
    #expect(report.violations.first?.kind == "retry logged")
  }
  #endif
}
