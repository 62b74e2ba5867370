package import RoostSimulation
package import Testing

/// Builds and runs simulations that last a few seconds of virtual time.
package enum ShortSimulation {
  private static let millisecond: UInt64 = 1_000_000
  private static let second: UInt64 = 1_000_000_000

  /// The term of the first leader, because bootstrap uses the first term.
  package static let initialTerm: UInt64 = 2

  /// Injects faults 137 ms apart, so that they vary relative to heartbeats, and returns the term.
  package static func finalTerm(after actions: [FaultAction], nodeCount: Int = 3) -> UInt64 {
    var plan = SimulationPlan(faultFreeSeed: 5, nodeCount: nodeCount, duration: 4000 * millisecond)
    plan.faults = actions.enumerated().map { index, action in
      Fault(time: (1500 + 137 * UInt64(index)) * millisecond, action: action)
    }
    let report = SimulatedCluster(plan.shortened().withLightLoad(), frontends: allFrontends).run()
    #expect(report.passed, "\(report)")
    return report.highestTerm
  }

  package static func run(_ plan: SimulationPlan) -> SimulationReport {
    SimulatedCluster(plan.shortened().withLightLoad(), frontends: allFrontends).run()
  }

  /// Runs an otherwise fault-free three-node cluster, injecting `actions` one second apart.
  package static func run(_ seed: UInt64, _ actions: FaultAction...) -> SimulationReport {
    var plan = SimulationPlan(faultFreeSeed: seed, duration: UInt64(actions.count + 2) * second)
    plan.faults = actions.enumerated().map { index, action in
      Fault(time: UInt64(index + 1) * second, action: action)
    }
    return Self.run(plan)
  }

  /// Returns a short plan without faults that has auth and an application.
  package static func makePlan(seed: UInt64 = 1, nodeCount: Int = 3) -> SimulationPlan {
    var plan = SimulationPlan(faultFreeSeed: seed, nodeCount: nodeCount, duration: 1_500_000_000)
    plan.settlingTime = 500_000_000
    plan.probeTime = 500_000_000
    for index in plan.clients.indices { plan.clients[index].thinkTime = 1_000_000...150_000_000 }
    plan.hasUsers = true
    plan.workload.applicationCalls = 12
    plan.snapshotByteCount = 2000
    return plan
  }

  /// Checks that a run passed and reached each of the marks.
  package static func expect(
    _ marks: [CoverageMark],
    in report: SimulationReport,
    sourceLocation: SourceLocation = #_sourceLocation
  ) {
    #expect(report.passed, "\(report)", sourceLocation: sourceLocation)
    #expect(marks.filter { report.marks[$0.rawValue] == nil } == [], sourceLocation: sourceLocation)
  }

  /// Runs a plan, and checks that it passes and reaches each of the marks.
  package static func expect(
    _ marks: CoverageMark...,
    in plan: SimulationPlan,
    sourceLocation: SourceLocation = #_sourceLocation
  ) {
    let report = SimulatedCluster(plan, frontends: allFrontends).run()
    expect(marks, in: report, sourceLocation: sourceLocation)
  }
}
