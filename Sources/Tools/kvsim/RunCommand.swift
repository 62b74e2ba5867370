import RoostCLI
import RoostSimulation

/// One run.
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

  /// Runs a recipe and tells of it as the options want.
  static func run(
    _ recipe: SimulationRecipe,
    _ options: inout Arguments
  ) throws(UsageError) -> Int32 {
    let isRecorded = try options.value(of: "trace") != nil
    let cluster = SimulatedCluster(
      recipe.plan,
      frontends: allFrontends,
      narrator: options.has("trace") && !isRecorded ? { print($0) } : nil,
      recorder: isRecorded ? { print($0) } : nil
    )
    let report = cluster.run()
    if isRecorded { HostEnvironment.printError("\(report)") } else { print(report) }
    return report.passed ? 0 : 1
  }
}

extension Arguments {
  /// The name of a bug that is to be planted.
  var bug: String? {
    mutating get throws(UsageError) {
      guard let name = try value(of: "bug") else { return nil }
      guard InjectedBug.canInject else {
        throw UsageError("this build can't plant bugs; build it with --traits InjectedBugs")
      }
      guard InjectedBug(name) != nil else {
        throw UsageError("there is no bug '\(name)'; 'kvsim plant --list' names them")
      }
      return name
    }
  }
}
