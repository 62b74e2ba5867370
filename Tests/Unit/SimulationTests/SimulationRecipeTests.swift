import RoostSimulation
import Testing

/// Runs as a few lines of text, and what is told of them line by line.
@Suite struct SimulationRecipeTests {
  @Test func aRecipeComesBackFromItsText() {
    var recipe = SimulationRecipe(seed: 7, seconds: 3)
    #expect(SimulationRecipe(recipe.text) == recipe)
    recipe.end = 2_000_000_000
    recipe.clients = 2
    recipe.without = [.conditions, .turns]
    recipe.faults = [0, 3]
    recipe.bug = "raft.voteTwice"
    #expect(SimulationRecipe(recipe.text) == recipe)
    #expect(SimulationRecipe("# found by chance\n\n" + recipe.text) == recipe)
    #expect(recipe.plan.clients.count <= 2)
  }

  @Test(arguments: [
    "", "seconds 3", "seed x", "seed 1\nmistake none", "seed 1\nwithout rain", "# seed 1",
  ])
  func whatIsNoRecipeIsRefused(text: String) {
    #expect(SimulationRecipe(text) == nil)
  }

  @Test func aRecipeRunsAsItsSeedDoes() {
    let recipe = SimulationRecipe(seed: 5, seconds: 1)
    let plan = SimulationPlan(seed: 5, length: 1_000_000_000)
    #expect(
      SimulatedCluster(recipe.plan.shortened(), frontends: allFrontends).run()
        == SimulatedCluster(plan.shortened(), frontends: allFrontends).run()
    )
  }

  #if INJECTED_BUGS
  /// What is left fails in the same way, and nothing can be left out of it.
  @Test func aFailingRunIsMadeSmaller() throws {
    var recipe = SimulationRecipe(seed: 1, seconds: 5)
    recipe.bug = "replica.entrySkipped"
    while SimulatedCluster(recipe.plan, frontends: allFrontends).run().passed { recipe.seed += 1 }
    var shrinker = try #require(PlanShrinker(recipe, frontends: allFrontends))
    let kind = shrinker.violation.kind
    shrinker.shrink(isOver: { false }, tell: { _ in })
    #expect(shrinker.recipe.faultCount < recipe.faultCount)
    let again = SimulatedCluster(
      try #require(SimulationRecipe(shrinker.recipe.text)).plan,
      frontends: allFrontends
    ).run()
    #expect(again.violations.first?.kind == kind)
  }
  #endif

  @Test func eachStepOfTheProtocolIsALineOfItsOwnAndTheSameEveryTime() {
    func lines() -> [String] {
      var lines: [String] = []
      let plan = SimulationPlan(seed: 7, length: 1_000_000_000).shortened()
      _ = SimulatedCluster(plan, frontends: allFrontends, recorder: { lines.append($0) }).run()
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
