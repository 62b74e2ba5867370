import TestSupport
import Testing
@testable import RoostSimulation

/// Simulates false failure hints and scheduling delays on complete clusters.
@Suite struct FailoverSimulationTests {
  private static let millisecond: UInt64 = 1_000_000
  /// The term of the first leader, because bootstrap uses the first term.
  private static let initialTerm: UInt64 = 2

  /// Injects faults 137 ms apart, so that they vary relative to heartbeats, and returns the term.
  private static func finalTerm(after actions: [FaultAction], nodeCount: Int = 3) -> UInt64 {
    var plan = SimulationPlan(faultFreeSeed: 5, nodeCount: nodeCount, duration: 4000 * millisecond)
    plan.faults = actions.enumerated().map { index, action in
      Fault(time: (1500 + 137 * UInt64(index)) * millisecond, action: action)
    }
    let report = SimulatedCluster(plan.shortened().withLightLoad(), frontends: allFrontends).run()
    #expect(report.passed, "\(report)")
    return report.highestTerm
  }

  @Test(.slow) func falseHintsDoNotDeposeLeader() {
    let actions = Array(repeating: FaultAction.falseFailureHint(nodes: [0, 1, 2]), count: 15)
    #expect(Self.finalTerm(after: actions) == Self.initialTerm)
  }

  @Test(.slow) func leaderSurvivesFirewallThatRefusesOnlyInboundConnections() {
    let firewall = FaultAction.rejectingFirewall(
      nodes: [0, 1, 2],
      isTwoWay: false,
      duration: 400 * Self.millisecond
    )
    #expect(Self.finalTerm(after: Array(repeating: firewall, count: 10)) == Self.initialTerm)
  }

  @Test(.slow) func leaderSurvivesFirewallThatCutsOffMinority() {
    let firewall = FaultAction.rejectingFirewall(
      nodes: [3, 4],
      isTwoWay: true,
      duration: 1500 * Self.millisecond
    )
    #expect(Self.finalTerm(after: [firewall], nodeCount: 5) == Self.initialTerm)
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
    #expect(report.passed && report.highestTerm == Self.initialTerm, "\(report)")
  }

  @Test func hintReplacesLeaderBeforeElectionTimeout() {
    let firewall = FaultAction.rejectingFirewall(
      nodes: [0, 1, 2],
      isTwoWay: true,
      duration: 90 * Self.millisecond
    )
    #expect(Self.finalTerm(after: [firewall]) == Self.initialTerm + 1)
  }

  @Test(.slow, arguments: scaled([700], full: [400, 700, 1000, 1400]) as [UInt64])
  func pausingAllNodesCausesNoElection(milliseconds: UInt64) {
    let actions = (0..<3).map {
      FaultAction.pause(node: $0, duration: milliseconds * Self.millisecond)
    }
    var plan = SimulationPlan(faultFreeSeed: 5, duration: 4000 * Self.millisecond)
    plan.faults = actions.map { Fault(time: 1500 * Self.millisecond, action: $0) }
    let report = SimulatedCluster(plan.shortened().withLightLoad(), frontends: allFrontends).run()
    #expect(report.passed && report.highestTerm == Self.initialTerm, "\(report)")
  }
}
