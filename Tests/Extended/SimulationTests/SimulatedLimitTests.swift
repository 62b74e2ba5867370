import ClusterSupport
import TestSupport
import Testing
@testable import RoostServer
@testable import RoostSimulation

/// Checks the limits that no simulated client used to reach, so that no swarm could cover them.
@Suite struct SimulatedLimitTests {
  private static func expectCrossed(
    with clients: [HTTPClientPlan],
    preparing prepare: (inout ServerSettings) -> Void = { _ in },
    lowering lower: (inout ServerSettings) -> Void,
    sourceLocation: SourceLocation = #_sourceLocation
  ) {
    var plan = SimulationPlan(faultFreeSeed: 1, duration: 6_000_000_000)
    plan.httpClients = clients
    plan.workload.maxPadding = 1000
    plan.conditions.bandwidth = 10_000_000
    prepare(&plan.server)
    var loweredPlan = plan
    lower(&loweredPlan.server)
    let reports = [plan, loweredPlan].map {
      SimulatedCluster($0.shortened().withLightLoad(), frontends: allFrontends).run()
    }
    #expect(reports.allSatisfy { $0.passed }, "\(reports)", sourceLocation: sourceLocation)
    #expect(reports[0].fingerprint != reports[1].fingerprint, sourceLocation: sourceLocation)
  }

  @Test(.slow) func pipelinesCrossBackpressureLimits() {
    let clients = [HTTPClientPlan](repeating: HTTPClientPlan(.pipelines), count: 8)
    Self.expectCrossed(with: clients) { $0.maxDeferredQueries = 1 }
    Self.expectCrossed(with: clients) { $0.readAheadLimit = 1 }
    Self.expectCrossed(with: clients) { $0.maxUnauthenticatedBytes = 2000 }
    Self.expectCrossed(with: clients) {
      $0.maxClientBufferBytes = 300_000
    } lowering: {
      $0.maxBufferLoans = 1
    }
  }

  /// An unfinished request can fill such small buffers, and then blocks its user's other clients.
  @Test(.slow) func restoredClusterOutlastsUnfinishedRequestsInSmallBuffers() {
    var plan = SimulationPlan(faultFreeSeed: 1, nodeCount: 1, duration: SimulationPlan.second)
    plan.lifecycle.restores = [.backup]
    plan.httpClients = [HTTPClientPlan](repeating: HTTPClientPlan(.malformedRequests), count: 4)
    for index in plan.httpClients.indices { plan.httpClients[index].thinkTime = 0...1_000_000 }
    for index in plan.clients.indices { plan.clients[index].timeout = SimulationPlan.second }
    plan.server.maxClientBufferBytes = 1000
    plan.server.clientAllowanceBytes = 200
    let report = SimulatedCluster(plan.withLightLoad(), frontends: allFrontends).run()
    #expect(report.passed, "\(report)")
  }

  @Test(.slow) func etcdSnapshotCrossesWorkLimit() {
    var client = HTTPClientPlan(.etcd)
    client.thinkTime = 1_000_000...10_000_000
    Self.expectCrossed(with: [client]) { $0.backupPartWork = 100 }
  }
}
