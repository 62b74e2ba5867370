import RoostCLI
import RoostLibc
import RoostPlatform
import RoostSimulation

/// Runs a single simulation.
enum RunCommand: Subcommand {
  static let name = "run"
  static let summary = "Simulate one cluster with faults generated from a seed"
  static let optionTable: [Option] = [
    Option("seed", .integer(0...UInt64(Int.max)), default: "1", help: "Random seed"),
    .seconds(default: 60),
    .bug,
    .trace,
  ]

  static let usage = """
    usage: kvsim run [OPTIONS]

    Runs one simulation. The same seed always produces the same run. Exits with 1 if
    a checker finds a violation.
    """

  static func run(_ options: inout Arguments) throws(UsageError) -> Int32 {
    let seed = try options.integer("seed")
    let seconds = try options.integer("seconds")
    var recipe = SimulationRecipe(seed: UInt64(seed), seconds: UInt64(seconds))
    recipe.bug = try options.bug
    return try run(recipe, &options)
  }

  /// Runs a recipe, prints the report and any requested trace, and returns the exit code.
  static func run(
    _ recipe: SimulationRecipe,
    _ options: inout Arguments
  ) throws(UsageError) -> Int32 {
    let isJSONTrace = try options.value(of: "trace") != nil
    let cluster = SimulatedCluster(
      recipe.plan,
      frontends: allFrontends,
      traceHandler: options.has("trace") && !isJSONTrace ? { print($0) } : nil,
      protocolTraceHandler: isJSONTrace ? { print($0) } : nil
    )
    let report = cluster.run()
    if isJSONTrace { Process.printError("\(report)") } else { print(report) }
    return report.passed ? 0 : 1
  }
}

extension Arguments {
  /// The value of `--from`, or a seed that earlier runs are unlikely to have used.
  var firstSeed: UInt64 {
    mutating get throws(UsageError) {
      try number(of: "from") ?? UInt64(RoostLibc.time(nil) % 1_000_000) * 100_000
    }
  }

  /// The validated value of `--bug`, if present.
  var bug: String? {
    mutating get throws(UsageError) {
      guard let name = try value(of: "bug") else { return nil }
      guard InjectedBug.canInject else {
        throw UsageError("bug injection is disabled; rebuild with --traits InjectedBugs")
      }
      guard InjectedBug(name) != nil else {
        throw UsageError("unknown bug '\(name)'; see 'kvsim inject --list'")
      }
      return name
    }
  }
}
