import RoostRecipes
import RoostTesting
import TestSupport
import Testing

/// Runs every recipe under every disruption, both alone and inside an election.
@Suite(.serialized) struct RecipeSuite {
  // Invariants: R1, R3, R4, R5, R6, R7, R8, R9, R10.
  @Test(.slow, arguments: RecipeCase.all, RecipeScenario.all)
  func keepsGuaranteeAndLeavesNoKeys(recipe: RecipeCase, scenario: RecipeScenario) async throws {
    try await RecipeRun.perform(recipe, in: scenario)
  }

  @Test(.slow, arguments: RecipeCase.all)
  func keepsGuaranteeUnderContention(recipe: RecipeCase) async throws {
    let scenario = RecipeScenario(disruption: .contention, isInsideElection: false)
    try await RecipeRun.perform(recipe, in: scenario)
  }
}

/// A check of one recipe's documented guarantee.
struct RecipeCase: Sendable, CustomTestStringConvertible {
  /// The cases of the suite.
  static var all: [RecipeCase] {
    var cases: [RecipeCase] = []
    cases += [plainLock]
    cases += lockRecipes + sharedStateRecipes
    cases += queuesLimitersAndBarriers
    return cases
  }

  let testDescription: String
  /// The number of independent clusters that the recipe needs.
  let clusterCount: Int
  /// Returns whether a key is documented to outlive the recipe's participants.
  let retainsKey: @Sendable (String) -> Bool
  /// Runs the recipe through ``RecipeRun/participants(_:restartingVictims:_:)`` and checks it.
  let check: @Sendable (RecipeRun) async throws -> Void

  init(
    _ name: String,
    clusterCount: Int = 1,
    retainsKey: @escaping @Sendable (String) -> Bool = { _ in false },
    check: @escaping @Sendable (RecipeRun) async throws -> Void
  ) {
    testDescription = name
    self.clusterCount = clusterCount
    self.retainsKey = retainsKey
    self.check = check
  }
}

/// The conditions under which a recipe runs.
struct RecipeScenario: Sendable, CustomTestStringConvertible {
  enum Disruption: CaseIterable {
    /// The participants only compete with each other.
    case contention
    /// The victims' tasks are canceled.
    case cancellation
    /// The victims' clients are disconnected until their sessions have expired.
    case sessionExpiry
    /// The first cluster's leader crashes, which no participant may notice.
    case leaderLoss
    /// The victims' clients are closed, and their work is slow to stop.
    case close
    /// The victims' user loses all permissions for a second.
    case permissionLoss
    /// The victims' clients are cut off for a long time, and then their tasks are canceled.
    case outageWithCancellation
    /// The first cluster is restored from a backup, which ends every session.
    case restore
  }

  static let all = Disruption.allCases.flatMap { disruption in
    [false, true].map { RecipeScenario(disruption: disruption, isInsideElection: $0) }
  }

  let disruption: Disruption
  /// Whether participants are sibling tasks of an elected leader, instead of separate clients.
  let isInsideElection: Bool

  /// Whether every participant is a victim, so that none finishes unless it starts over.
  var disruptsAll: Bool { disruption == .restore }

  var testDescription: String { "\(disruption)\(isInsideElection ? " inside election" : "")" }
}
