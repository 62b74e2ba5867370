import RoostSimulation
import RoostStore
import ClusterSupport
import TestSupport
import Testing

/// Simulates complete clusters with fault injection.
///
/// To debug a failing seed, run `kvsim run --seed N --trace`.
@Suite struct SimulationRunTests {
  private static let second: UInt64 = 1_000_000_000

  private static func run(_ plan: SimulationPlan) -> SimulationReport {
    SimulatedCluster(plan.shortened(), frontends: allFrontends).run()
  }

  /// Checks that every response is correct, and that all calls complete and all nodes converge once
  /// the faults stop.
  ///
  /// CI runs many more seeds with `kvsim swarm`.
  // Invariants: E13, M1, F16, A10, A15, B15, C7, C8, D21.
  @Test func preservesSafetyAndConvergesAfterFaults() {
    var plan = SimulationPlan.compact(from: 1, duration: 3 * Self.second)
    plan.settlingTime = scaled(4 * Self.second, full: plan.settlingTime)
    let report = SimulatedCluster(plan, frontends: allFrontends).run()
    #expect(report.passed, "kvsim run --seed \(plan.seed) --seconds 3: \(report)")
    #expect(report.completedCount > 0)
  }

  @Test(.slow, arguments: [1, 2, 5])
  func completesEveryCallWithoutFaults(nodeCount: Int) {
    let report = Self.run(
      SimulationPlan(faultFreeSeed: 7, nodeCount: nodeCount, duration: Self.second).withLightLoad()
    )
    #expect(report.passed, "\(report)")
    #expect(report.completedCount == report.callCount)
    // Bootstrap uses the first term.
    #expect(report.highestTerm == 2, "the leader must not change without faults")
  }

  // Invariants: S2.
  @Test func deferredTransactionResultsMatchModel() {
    var plan = SimulationPlan(
      faultFreeSeed: 3,
      nodeCount: scaled(1, full: 3),
      duration: Self.second
    )
    plan.workload.completeTransactions = 20
    plan.stateLimits.pageKeys = 5
    let report = Self.run(plan)
    #expect(report.passed, "\(report)")
    #expect(report.marks["transaction deferred a result"] != nil)
  }

  /// Returns a plan without faults in which clients create and delete hundreds of keys.
  private static func bulkPlan(seed: UInt64) -> SimulationPlan {
    var plan = SimulationPlan(faultFreeSeed: seed, duration: scaled(1, full: 2) * Self.second)
    plan.tunings = [4, 9, 56].map { NodeTuning(leafCapacity: $0) }
    plan.workload.bulkCalls = 60
    plan.stateLimits.scanKeys = 16
    return plan
  }

  // Invariants: S9.
  @Test(.slow) func nodesWithDifferentTreesAgree() {
    let report = Self.run(Self.bulkPlan(seed: 1))
    #expect(report.passed, "\(report)")
  }

  #if INJECTED_BUGS
  // Invariants: S9.
  @Test(.slow, arguments: [true, false])
  func detectsResultThatDependsOnTreeShape(hasDifferentTrees: Bool) {
    var plan = Self.bulkPlan(seed: 1)
    plan.bug = .state(.tombstonesCharged)
    if !hasDifferentTrees { plan.tunings = [] }
    let report = Self.run(plan)
    #expect(report.passed != hasDifferentTrees, "\(report)")
  }
  #endif

  @Test func sameSeedProducesSameTrace() {
    func trace(_ seed: UInt64) -> [String] {
      var lines: [String] = []
      let plan = SimulationPlan.compact(from: seed, duration: 2 * Self.second)
      let report = SimulatedCluster(
        plan.shortened(),
        frontends: allFrontends,
        traceHandler: { lines.append($0) }
      )
      .run()
      return lines + ["\(report)"]
    }
    let first = trace(7)
    #expect(first.count > 100)
    #expect(first == trace(7))
    #expect(first != trace(80))
  }
}
