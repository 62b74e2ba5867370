import ClusterSupport
import TestSupport
import Testing
@testable import RoostSimulation

/// Simulates false failure hints and scheduling delays on complete clusters.
@Suite struct FailoverSimulationTests {
  private static let millisecond: UInt64 = 1_000_000

  @Test(.slow) func falseHintsDoNotDeposeLeader() {
    let actions = Array(repeating: FaultAction.falseFailureHint(nodes: [0, 1, 2]), count: 15)
    #expect(ShortSimulation.finalTerm(after: actions) == ShortSimulation.initialTerm)
  }

  @Test(.slow) func leaderSurvivesFirewallThatRefusesOnlyInboundConnections() {
    let firewall = FaultAction.rejectingFirewall(
      nodes: [0, 1, 2],
      isTwoWay: false,
      duration: 400 * Self.millisecond
    )
    #expect(
      ShortSimulation.finalTerm(after: Array(repeating: firewall, count: 10))
        == ShortSimulation.initialTerm
    )
  }

  @Test(.slow) func leaderSurvivesFirewallThatCutsOffMinority() {
    let firewall = FaultAction.rejectingFirewall(
      nodes: [3, 4],
      isTwoWay: true,
      duration: 1500 * Self.millisecond
    )
    #expect(
      ShortSimulation.finalTerm(after: [firewall], nodeCount: 5) == ShortSimulation.initialTerm
    )
  }

  /// The first follower must reconnect before the second one can use its hint to win a pre-vote.
  @Test(.slow, arguments: scaled([1100], full: [1000, 1100, 1200, 1300]) as [UInt64])
  func leaderSurvivesFirewallThatCutsOffFollowersInTurn(milliseconds: UInt64) {
    var plan = SimulationPlan(faultFreeSeed: 5, duration: 7500 * Self.millisecond)
    let duration = milliseconds * Self.millisecond
    // The fault skips the leader. With this order, two followers are consecutive for any leader.
    plan.faults = [0, 1, 2, 0].enumerated().map { turn, node in
      Fault(
        time: 1500 * Self.millisecond + UInt64(turn) * (duration + 60 * Self.millisecond),
        action: .rejectingFirewall(nodes: [node], isTwoWay: true, duration: duration)
      )
    }
    let report = SimulatedCluster(plan.shortened().withLightLoad(), frontends: allFrontends).run()
    #expect(report.passed && report.highestTerm == ShortSimulation.initialTerm, "\(report)")
  }

  @Test(.slow, arguments: scaled([700], full: [400, 700, 1000, 1400]) as [UInt64])
  func pausingAllNodesCausesNoElection(milliseconds: UInt64) {
    let actions = (0..<3).map {
      FaultAction.pause(node: $0, duration: milliseconds * Self.millisecond)
    }
    var plan = SimulationPlan(faultFreeSeed: 5, duration: 4000 * Self.millisecond)
    plan.faults = actions.map { Fault(time: 1500 * Self.millisecond, action: $0) }
    let report = SimulatedCluster(plan.shortened().withLightLoad(), frontends: allFrontends).run()
    #expect(report.passed && report.highestTerm == ShortSimulation.initialTerm, "\(report)")
  }
}
