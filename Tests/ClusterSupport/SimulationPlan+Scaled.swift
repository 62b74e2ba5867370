package import RoostSimulation
import TestSupport

extension SimulationPlan {
  /// Returns the plan with a shorter recovery phase, or unchanged in a full test run.
  ///
  /// The faults are the same, but the cluster has less time to recover from them.
  package func shortened() -> SimulationPlan {
    var plan = self
    plan.settlingTime = scaled(1_000_000_000, full: settlingTime)
    plan.probeTime = scaled(1_000_000_000, full: probeTime)
    return plan
  }

  /// Returns a plan for `seed` or the next seed that is cheap to simulate.
  package static func compact(from seed: UInt64, duration: UInt64) -> SimulationPlan {
    let plan = SimulationPlan(seed: seed, duration: duration)
    let isCheap =
      plan.isCompact && plan.lifecycle.procedures.isEmpty && plan.lifecycle.restores.isEmpty
      && !plan.lifecycle.usesInit
    return isCheap ? plan : compact(from: seed + 1, duration: duration)
  }

  /// Returns the plan with less frequent client requests, or unchanged in a full test run.
  package func withLightLoad() -> SimulationPlan {
    guard !isFullTestRun else { return self }
    var plan = self
    for index in clients.indices { plan.clients[index].thinkTime = 1_000_000...400_000_000 }
    return plan
  }
}
