import RoostSimulation
import RoostStore
import TestSupport

extension SimulationPlan {
  /// Returns the plan with a shorter recovery phase, or unchanged in a full test run.
  ///
  /// The faults are the same, but the cluster has less time to recover from them.
  func shortened(settlingSeconds: UInt64 = 1) -> SimulationPlan {
    var plan = self
    plan.settlingTime = scaled(settlingSeconds * 1_000_000_000, full: settlingTime)
    plan.probeTime = scaled(1_000_000_000, full: probeTime)
    return plan
  }

  /// Returns the plan without etcd clients and later additions, for a seed found before them.
  func withoutEtcdClients() -> SimulationPlan {
    var plan = withUniformNodes()
    plan.httpClients.removeAll { $0.behavior == .etcd }
    return plan
  }

  /// Returns the plan without node tunings and bulk calls, for a seed that was found before them.
  func withUniformNodes() -> SimulationPlan {
    var plan = self
    (plan.tunings, plan.workload.bulkCalls) = ([], 0)
    plan.stateLimits.scanKeys = StateLimits().scanKeys
    return plan
  }

  /// Returns the plan with less frequent client requests, or unchanged in a full test run.
  func withLightLoad() -> SimulationPlan {
    guard !isFullTestRun else { return self }
    var plan = self
    for index in clients.indices { plan.clients[index].thinkTime = 1_000_000...400_000_000 }
    return plan
  }
}
