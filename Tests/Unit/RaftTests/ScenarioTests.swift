import RoostRaft
import TestSupport
import Testing

/// Runs the scripts in `Scenarios` and compares their output with the recorded output.
///
/// After an intentional behavior change, run `ROOST_REWRITE=1 swift test --filter ScenarioTests`
/// and review the resulting diff as carefully as the code.
@Suite struct ScenarioTests {
  @Test(arguments: Scenario.files(in: "Scenarios"))
  func scenarioMatchesRecordedOutput(_ path: String) throws {
    var runner = ScenarioRunner()
    let (expected, actual) = try Scenario(path: path).run { runner.perform($0) }
    #expect(actual == expected, "\(path): \(Scenario.firstDifference(expected, actual))")
    #expect(!actual.contains("unknown directive"))
  }

  #if INJECTED_BUGS
  /// Every injected bug must change the output of at least one scenario.
  @Test(arguments: ConsensusBug.allCases)
  func scenariosDetectInjectedBug(_ bug: ConsensusBug) throws {
    // These scenarios detect the most bugs for their cost, so try them first.
    let paths = Scenario.files(in: "Scenarios")
    let first = ["figure8.txt", "reads.txt", "replication.txt", "elections.txt", "membership.txt"]
      .flatMap { name in paths.filter { $0.hasSuffix(name) } }
    for path in first + paths.filter({ !first.contains($0) }) {
      var runner = ScenarioRunner()
      runner.bug = bug
      let (expected, actual) = try Scenario(path: path).compare { runner.perform($0) }
      if actual != expected { return }
    }
    Issue.record("no scenario detects \(bug)")
  }
  #endif
}
