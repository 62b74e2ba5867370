import RoostSimulation
import ClusterSupport
import TestSupport
import Testing

/// Tests simulation recipe files, shrinking, and protocol traces.
@Suite struct SimulationRecipeTests {
  @Test func recipeRoundTripsThroughText() {
    var recipe = SimulationRecipe(seed: 7, seconds: 3)
    #expect(SimulationRecipe(recipe.text) == recipe)
    recipe.endTime = 2_000_000_000
    recipe.clientCount = 2
    recipe.omittedSettings = [.conditions, .turns]
    recipe.faults = [0, 3]
    recipe.bug = "raft.voteTwice"
    #expect(SimulationRecipe(recipe.text) == recipe)
    #expect(SimulationRecipe("# found by chance\n\n" + recipe.text) == recipe)
    #expect(recipe.plan.clients.count <= 2)
  }

  @Test(arguments: [
    "", "seconds 3", "seed x", "seed 1\nmistake none", "seed 1\nwithout rain", "# seed 1",
  ])
  func rejectsInvalidRecipe(text: String) {
    #expect(SimulationRecipe(text) == nil)
  }

  @Test(.slow) func recipeReproducesRunWithSameSeed() {
    let plan = SimulationPlan.compact(from: 5, duration: 1_000_000_000)
    let recipe = SimulationRecipe(seed: plan.seed, seconds: 1)
    #expect(
      SimulatedCluster(recipe.plan.shortened(), frontends: allFrontends).run()
        == SimulatedCluster(plan.shortened(), frontends: allFrontends).run()
    )
  }

  #if INJECTED_BUGS
  /// The shrunk recipe must reproduce the same kind of violation with fewer faults.
  @Test(.slow) func shrinksFailingRun() throws {
    var recipe = SimulationRecipe(seed: 1, seconds: 5)
    recipe.bug = "replica.entrySkipped"
    while SimulatedCluster(recipe.plan, frontends: allFrontends).run().passed { recipe.seed += 1 }
    var shrinker = try #require(PlanShrinker(recipe, frontends: allFrontends))
    let kind = shrinker.violation.kind
    shrinker.shrink(shouldStop: { false }, onProgress: { _ in })
    #expect(shrinker.recipe.faultCount < recipe.faultCount)
    let replay = SimulatedCluster(
      try #require(SimulationRecipe(shrinker.recipe.text)).plan,
      frontends: allFrontends
    ).run()
    #expect(replay.violations.first?.kind == kind)
  }
  #endif

  @Test(.slow) func protocolTraceIsDeterministicJSONLines() {
    func lines() -> [String] {
      var lines: [String] = []
      let plan = SimulationPlan.compact(from: 7, duration: 1_000_000_000).shortened()
      _ = SimulatedCluster(
        plan,
        frontends: allFrontends,
        protocolTraceHandler: { lines.append($0) }
      ).run()
      return lines
    }
    let first = lines()
    #expect(first == lines())
    for step in ["start", "state", "send", "receive", "write", "synced"] {
      #expect(first.contains { $0.contains("\"step\":\"\(step)\"") }, "\(step)")
    }
    #expect(first.allSatisfy { $0.hasPrefix("{\"at\":") && $0.hasSuffix("}") })
    #expect(!first.contains { $0.contains("(") || $0.contains("\n") })
  }
}
