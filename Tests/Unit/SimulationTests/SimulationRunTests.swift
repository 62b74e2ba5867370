import RoostSimulation
import TestSupport
import Testing

/// Whole clusters under faults; `kvsim run --seed N --trace` tells the story of a seed that fails.
@Suite struct SimulationRunTests {
  private static let second: UInt64 = 1_000_000_000

  private static func run(_ plan: SimulationPlan) -> SimulationReport {
    SimulatedCluster(plan.shortened(), frontends: allFrontends).run()
  }

  /// Nothing false is ever told, and once all is healed every call ends and all nodes know the same.
  // Invariants: E13, M1, F16, A10, A15, B15, C7, C8, D21.
  @Test(arguments: scaled([1, 3], full: [1, 2, 3]))
  func staysSafeThenConverges(seed: UInt64) {
    let report = Self.run(SimulationPlan(seed: seed, length: 3 * Self.second))
    #expect(report.passed, "kvsim run --seed \(seed) --seconds 3: \(report)")
    #expect(report.answeredCount > 0)
  }

  @Test(arguments: [1, 2, 5])
  func aCalmClusterAnswersEveryCall(nodeCount: Int) {
    let report = Self.run(
      SimulationPlan(calm: 7, nodeCount: nodeCount, length: Self.second).withLightLoad()
    )
    #expect(report.passed, "\(report)")
    #expect(report.answeredCount == report.callCount)
    // The founding takes a term.
    #expect(report.highestTerm == 2, "nothing disturbs the first leader")
  }

  @Test func theSameSeedGivesTheSameStory() {
    func story(_ seed: UInt64) -> [String] {
      var lines: [String] = []
      let plan = SimulationPlan(seed: seed, length: Self.second)
      let report = SimulatedCluster(
        plan.shortened(),
        frontends: allFrontends,
        narrator: { lines.append($0) }
      )
      .run()
      return lines + ["\(report)"]
    }
    let first = story(7)
    #expect(first.count > 100)
    #expect(first == story(7))
    #expect(first != story(8))
  }
}
