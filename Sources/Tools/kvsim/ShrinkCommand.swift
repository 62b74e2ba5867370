import RoostCLI
import RoostSimulation

/// A failing run made smaller.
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
      print("seed \(seed) finds nothing")
      return 1
    }
    print("\(recipe.faultCount) faults: \(shrinker.violation.kind)")
    let end = HostEnvironment.seconds + Double(minutes) * 60
    shrinker.shrink(
      isOver: { HostEnvironment.seconds > end },
      tell: { step in
        HostEnvironment.printError("run \(step.runCount): \(step.recipe.faultCount) faults")
      }
    )
    let file = try options.value(of: "out") ?? "run-\(seed).txt"
    let small = shrinker.recipe
    let comment = "# \(shrinker.violation.kind): \(shrinker.violation.text)\n"
    guard HostEnvironment.write(comment + small.text, to: file) else {
      throw UsageError("'\(file)' can't be written")
    }
    for fault in small.plan.faults { print("\(fault.time / 1_000_000) ms: \(fault.action)") }
    print("\(small.faultCount) faults: \(shrinker.violation.text)")
    print("'kvsim replay \(file) --trace' tells its story")
    return 0
  }
}

/// A run from a file.
enum ReplayCommand: Subcommand {
  static let name = "replay"
  static let summary = "Replay a run saved by 'shrink'"
  static let takesFile = true
  static let optionTable: [Option] = [.trace]

  static let usage = """
    usage: kvsim replay FILE [OPTIONS]

    FILE has one setting per line. Only the seed is required.

      seed N        random seed
      seconds S     planned duration
      end N         time when faults stop, in nanoseconds
      clients N     number of clients
      without ...   any of: conditions clocks limits disks turns
      faults ...    indexes of the faults to inject
      bug NAME      bug to inject
    """

  static func run(_ options: inout Arguments) throws(UsageError) -> Int32 {
    let file = try options.next("FILE")
    try options.rejectExtraArguments()
    guard let text = HostEnvironment.read(file) else { throw UsageError("'\(file)' can't be read") }
    guard let recipe = SimulationRecipe(text) else {
      throw UsageError("'\(file)' does not describe a run")
    }
    return try RunCommand.run(recipe, &options)
  }
}
