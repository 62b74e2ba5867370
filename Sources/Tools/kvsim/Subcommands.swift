import RoostCLI
import RoostPlatform

/// The subcommand table and dispatcher.
enum Subcommands {
  static var all: [any Subcommand.Type] {
    [
      RunCommand.self, SwarmCommand.self, ReplayCommand.self, ShrinkCommand.self,
      InjectCommand.self, ExploreCommand.self, FuzzCommand.self,
    ]
  }

  static var usage: String {
    """
    usage: kvsim COMMAND [OPTIONS]

    \(Help.section("Commands", rows: all.map { ($0.name, $0.summary) }))

    Run 'kvsim COMMAND --help' for details.
    Exit codes: 0 no violations, 1 violation found, 2 usage error.
    """
  }

  static func run(_ arguments: [String]) -> Int32 {
    guard let name = arguments.first else { return reportUsageError(UsageError("missing command")) }
    if name == "--help" || name == "-h" || name == "help" {
      print(usage)
      return 0
    }
    guard let command = all.first(where: { $0.name == name }) else {
      let suggestion = Spelling.suggestion(for: name, among: all.map { $0.name })
      return reportUsageError(UsageError("unknown command '\(name)'\(suggestion)"))
    }
    var options = Arguments(Array(arguments.dropFirst()), options: command.optionTable + [.help])
    if options.has("help") {
      print(Help.page(command.usage, options: command.optionTable))
      return 0
    }
    do throws(UsageError) {
      try options.validate(allowingRepeats: false)
      if !command.takesFile { try options.rejectExtraArguments() }
      return try command.run(&options)
    } catch {
      return reportUsageError(error)
    }
  }

  private static func reportUsageError(_ error: UsageError) -> Int32 {
    Process.printError("kvsim: \(error.message)\nRun 'kvsim --help' for usage.")
    return 2
  }
}

/// A `kvsim` subcommand.
protocol Subcommand {
  static var name: String { get }
  static var summary: String { get }
  static var usage: String { get }
  static var optionTable: [Option] { get }

  /// Whether the command takes a file as a positional argument.
  static var takesFile: Bool { get }

  /// Runs the command and returns the exit code.
  static func run(_ options: inout Arguments) throws(UsageError) -> Int32
}

extension Subcommand {
  static var takesFile: Bool { false }
}

extension Option {
  static let bug = Option(
    "bug",
    .text("NAME"),
    help: "Inject a bug; requires a build with the InjectedBugs trait"
  )
  static let firstSeed = Option(
    "from",
    .integer(0...UInt64(Int.max / 2)),
    help: "First seed (default: derived from the clock)"
  )
  static let jobs = Option("jobs", .integer(1...256), default: "1", help: "Parallel processes")
  static let trace = Option(
    "trace",
    .optionalChoice(["ndjson"]),
    help: "Print events as they happen; with ndjson, print only protocol steps as JSON"
  )

  static func seconds(default seconds: Int) -> Option {
    Option(
      "seconds",
      .integer(1...100_000),
      default: "\(seconds)",
      help: "Simulated seconds of fault injection per run"
    )
  }
}
