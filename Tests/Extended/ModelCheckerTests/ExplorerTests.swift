import RoostModelChecker
import TestSupport
import Testing

/// Tests that the model checker is exhaustive and finds no violations in the Raft core.
@Suite struct ExplorerTests {
  @Test func exploresEntireStateSpaceWithTwoVoters() {
    var model = ExplorationModel("two voters")
    model.voterCount = 2
    model.entryLimit = 2
    var explorer = Explorer(model)
    while explorer.explore(atMost: 1000) {}
    let trace = explorer.violation?.trace ?? []
    let isExhausted = explorer.isExhausted
    let prunedCount = explorer.prunedCount
    let states = explorer.stateCount
    #expect(trace == [])
    #expect(isExhausted)
    #expect(prunedCount == 0)
    #expect(states > 1000)
  }

  // Invariants: C3.
  @Test(.slow, arguments: ExplorationModel.catalog.map(\.name))
  func findsNoViolationsInCatalogModels(name: String) throws {
    let model = try #require(ExplorationModel.catalog.first { $0.name == name })
    var explorer = Explorer(model)
    while explorer.stateCount < scaled(500, full: 4000), explorer.explore(atMost: 100) {}
    let trace = explorer.violation?.trace ?? []
    #expect(trace == [])
  }

  /// Raft relies on the journal to report corruption, and loses committed entries if it doesn't.
  @Test func undetectedCorruptionLosesEntries() {
    var model = ExplorationModel.damage
    model.termLimit = 2
    model.detectsCorruption = false
    var explorer = Explorer(model)
    while explorer.stateCount < 50_000, explorer.explore(atMost: 500) {}
    let message = explorer.violation?.message ?? "no violation"
    #expect(message.hasPrefix("leader completeness"), "\(message)")
  }

  /// Dropping obsolete messages and merging symmetric states must not hide any reachable state.
  @Test func stateReductionPreservesReachableStates() {
    var twoVoters = ExplorationModel("two voters in two terms")
    twoVoters.voterCount = 2
    twoVoters.entryLimit = 0
    var slowDisks = ExplorationModel("three voters in a term, slow disks")
    slowDisks.termLimit = 1
    slowDisks.entryLimit = 0
    var fastDisks = ExplorationModel("three voters in a term, two entries")
    fastDisks.termLimit = 1
    fastDisks.hasSlowDisks = false
    fastDisks.crashLimit = 0
    for model in scaled([twoVoters, fastDisks], full: [twoVoters, slowDisks, fastDisks]) {
      let reduced = countStates(model, usesStateReduction: true)
      let unreduced = countStates(model, usesStateReduction: false)
      #expect(reduced.abstractStates == unreduced.abstractStates, "\(model.name)")
      #expect(reduced.states * 4 < unreduced.states, "\(model.name)")
    }
  }

  private func countStates(
    _ model: ExplorationModel,
    usesStateReduction: Bool
  ) -> (abstractStates: Int, states: Int) {
    var model = model
    model.countsAbstractStates = true
    model.usesStateReduction = usesStateReduction
    model.messageLimit = .max
    var explorer = Explorer(model)
    while explorer.explore(atMost: 1000) {}
    return (explorer.abstractStateCount, explorer.stateCount)
  }
}
