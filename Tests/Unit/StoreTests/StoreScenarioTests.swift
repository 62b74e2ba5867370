import TestSupport
import Testing

/// Runs the scripts in `Scenarios` and compares the results with their recorded output.
///
/// After an intentional change, run `ROOST_REWRITE=1 swift test --filter StoreScenarioTests` and
/// review the diff.
@Suite struct StoreScenarioTests {
  @Test(arguments: Scenario.files(in: "Scenarios"))
  func scenarioMatchesRecordedOutput(path: String) throws {
    let interpreter = ScenarioInterpreter()
    let (expected, actual) = try Scenario(path: path).run { interpreter.execute($0) }
    #expect(expected == actual, "\(Scenario.firstDifference(expected, actual))")
  }
}
