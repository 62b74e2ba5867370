import RoostCLI
import RoostPlatform
import RoostSimulation

/// Minimizes a failing run and saves it as a recipe file.
enum ShrinkCommand: Subcommand {
  static let name = "shrink"
  static let summary = "Minimize a failing run"
  static let optionTable: [Option] = [
    Option("seed", .integer(0...UInt64(Int.max)), help: "Seed of the failing run"),
    .seconds(default: 60),
    .bug,
    Option("minutes", .integer(1...10_000), default: "5", help: "Time limit"),
    Option("out", .text("FILE"), help: "Output file (default: run-SEED.txt)"),
  ]

  static let usage = """
    usage: kvsim shrink --seed N [OPTIONS]

    Removes the faults that aren't needed to reproduce a failure, and saves the
    result for 'kvsim replay'. Exits with 1 if the original run doesn't fail.
    """

  static func run(_ options: inout Arguments) throws(UsageError) -> Int32 {
    let seed = try options.integer("seed")
    let seconds = try options.integer("seconds")
    let minutes = try options.integer("minutes")
    var recipe = SimulationRecipe(seed: UInt64(seed), seconds: UInt64(seconds))
    recipe.bug = try options.bug
    guard var shrinker = PlanShrinker(recipe, frontends: allFrontends) else {
      print("seed \(seed) passed; nothing to shrink")
      return 1
    }
    print("\(recipe.faultCount) faults: \(shrinker.violation.kind)")
    let deadline = HostEnvironment.elapsedSeconds + Double(minutes) * 60
    shrinker.shrink(
      shouldStop: { HostEnvironment.elapsedSeconds > deadline },
      onProgress: { step in
        Process.printError("run \(step.runCount): \(step.recipe.faultCount) faults")
      }
    )
    let file = try options.value(of: "out") ?? "run-\(seed).txt"
    let minimizedRecipe = shrinker.recipe
    let comment = "# \(shrinker.violation.kind): \(shrinker.violation.message)\n"
    guard HostEnvironment.write(comment + minimizedRecipe.text, to: file) else {
      throw UsageError("failed to write '\(file)'")
    }
    for fault in minimizedRecipe.plan.faults {
      print("\(fault.time / 1_000_000) ms: \(fault.action)")
    }
    print("\(minimizedRecipe.faultCount) faults: \(shrinker.violation.message)")
    print("Run 'kvsim replay \(file) --trace' to see the trace.")
    return 0
  }
}

/// Replays a run from a recipe file.
enum ReplayCommand: Subcommand {
  static let name = "replay"
  static let summary = "Replay a run saved by 'shrink'"
  static let takesFile = true
  static let optionTable: [Option] = [.trace]
  private static let groupNames = SimulationRecipe.SettingGroup.allCases.map(\.rawValue)

  static let usage = """
    usage: kvsim replay FILE [OPTIONS]

    FILE has one setting per line. Only the seed is required.

      seed N        random seed
      seconds S     planned duration
      end N         time when faults stop, in nanoseconds
      clients N     number of clients
      without ...   any of: \(groupNames.joined(separator: " "))
      faults ...    indexes of the faults to inject
      bug NAME      bug to inject
    """

  static func run(_ options: inout Arguments) throws(UsageError) -> Int32 {
    let file = try options.next("FILE")
    try options.rejectExtraArguments()
    guard let text = HostEnvironment.read(file) else {
      throw UsageError("failed to read '\(file)'")
    }
    guard let recipe = SimulationRecipe(text) else {
      throw UsageError("invalid replay file '\(file)'; see 'kvsim replay --help' for the format")
    }
    return try RunCommand.run(recipe, &options)
  }
}
