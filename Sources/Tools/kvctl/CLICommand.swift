import RoostCLI

/// A row of kvctl's command table.
///
/// Parsing, `kvctl help`, shell completion, and Docs/reference/KVCTL.md are derived from the table.
struct CLICommand: Sendable {
  enum Action: Sendable {
    /// A command that accepts `Target.options`.
    case remote(@Sendable (inout Arguments, Target) async throws -> Report)
    /// A command that needs no cluster. Swift 6.3 crashes unless a named function here is `async`.
    case local(@Sendable (inout Arguments) async throws -> Report)
    /// A noun, which needs one of these commands as its next word.
    case verbs([CLICommand])
  }

  /// The command's words followed by its arguments, as in `member move MEMBER ADDRESS`.
  ///
  /// An argument is an uppercase placeholder or `a|b`. Brackets make it optional, `...` repeats it,
  /// and `--` introduces a command line to run.
  let usage: String
  /// The description in the list of top-level commands, or `nil` if the command isn't listed there.
  let summary: String?
  let help: String
  let options: [Option]
  let action: Action

  init(
    _ usage: String,
    summary: String? = nil,
    help: String = "",
    options: [Option] = [],
    _ action: Action
  ) {
    self.usage = usage
    self.summary = summary
    self.help = help
    self.options = options
    self.action = action
  }

  /// The top-level commands by topic, which are closures so that a lookup builds few of them.
  static let groups: [(title: String, commands: @Sendable () -> [CLICommand])] = [
    ("Keys", { KeyCommands.all }),
    ("Changes and history", { EditCommands.all + [WatchCommand.command] }),
    ("Many keys", { [ExportCommand.command, ImportCommand.command, TransactionCommand.command] }),
    ("Locks and leases", { [LockHolder.command, HolderCommands.noun] + LeaseCommands.nouns }),
    ("Health", { [StatusCommand.command, DoctorCommand.command, TopCommand.command] }),
    (
      "Administration",
      {
        [
          SetupCommand.command, InitCommand.command, MemberCommands.noun, ClusterCommands.noun,
          SettingCommands.noun, BackupCommands.noun, UpgradeCommands.noun,
        ]
      }
    ),
    ("Access control", { [UserCommands.noun, TokenCommands.noun, AuthCommands.noun] }),
    ("Other", { [DebugCommands.noun] + CompletionCommands.all + HelpCommands.all }),
  ]

  /// The options that may precede the command's name.
  static let globalOptions = Target.options + commonOptions
  static let commonOptions = Format.options + [.help, .version]

  static var topLevel: [CLICommand] { groups.flatMap { $0.commands() } }

  /// The top-level commands that help and completion show.
  static var listed: [CLICommand] { topLevel.filter { $0.summary != nil } }

  /// Returns the top-level command or noun with the given name.
  static func named(_ name: String) -> CLICommand? {
    for group in groups {
      if let command = group.commands().first(where: { $0.words[0] == name }) { return command }
    }
    return nil
  }

  /// Returns the command that the leading words name, or the noun if no valid verb follows it.
  static func resolve(_ words: [String]) -> CLICommand? {
    let command = words.first.flatMap(named)
    return command?.verbs.first { words.starts(with: $0.words) } ?? command
  }

  /// The words that select the command, such as `member` and `move`.
  var words: [String] {
    usage.split(separator: " ").prefix { $0.allSatisfy { $0.isLowercase || $0 == "-" } }
      .map(String.init)
  }

  var name: String { words.joined(separator: " ") }

  var verbs: [CLICommand] { if case .verbs(let verbs) = action { verbs } else { [] } }

  /// The noun's verbs, or else the command itself.
  var runnableCommands: [CLICommand] { verbs.isEmpty ? [self] : verbs }

  /// The arguments in ``usage`` that precede any `--`.
  var parameters: [Parameter] {
    usage.split(separator: " ").dropFirst(words.count).prefix { !$0.hasSuffix("--") }
      .map(Parameter.init)
  }

  var optionTable: [Option] {
    if case .local = action { options + Self.commonOptions } else { options + Self.globalOptions }
  }

  var helpPage: String {
    runnableCommands.map {
      Help.page("usage: kvctl \($0.usage)\n\n\($0.help)", options: $0.options)
    }
    .joined(separator: "\n\n")
  }

  /// Throws unless the positional arguments after the command's name match ``usage``.
  func validate(_ arguments: Arguments) throws(UsageError) {
    var rest = arguments
    for parameter in parameters where !parameter.isOptional || rest.hasPositional {
      if let choices = parameter.choices {
        _ = try rest.nextValue(parameter.name).choice(of: choices)
      } else {
        _ = try rest.nextBytes(parameter.name)
      }
      if parameter.repeats { _ = rest.takeRemaining() }
    }
    guard usage.contains("-- "), let last = parameters.last?.name else {
      return try rest.rejectExtraArguments()
    }
    // An unset variable after `--` must not select the form without a command.
    guard rest.takeCommand() != [] else { throw UsageError("missing command to run after --") }
    let quoting = last == "VALUE" ? "quote values that contain spaces, or " : ""
    try rest.rejectExtraArguments(advice: "\(quoting)put -- between \(last) and a command")
  }
}

/// A positional argument in a command's usage line.
struct Parameter {
  let name: String
  let isOptional: Bool
  let repeats: Bool

  init(_ text: Substring) {
    name = text.filter { !"[].".contains($0) }
    isOptional = text.hasPrefix("[")
    repeats = text.contains(".")
  }

  /// The valid values, or `nil` if they aren't a fixed set.
  var choices: [String]? {
    if name == "SETTING" { return SettingCommands.names }
    return name.contains("|") ? name.split(separator: "|").map(String.init) : nil
  }
}

extension Option {
  static let yes = Option("yes", short: "y", help: "Don't ask for confirmation")
  static let prefix = Option(
    "prefix",
    short: "r",
    help: "Treat KEY as a prefix; '' matches every key"
  )
  static let limit = Option("limit", .number("N"), short: "n", help: "Stop after N results")
  static let revision = Option("at", .number("REVISION"), help: "Read at an earlier revision")
  static let previous = Option("previous", help: "Also print the previous value")
  static let local = Option(
    "local",
    help: "Read from the connected node without the leader; may be stale"
  )
  static let maxAge = Option("max-age", .time, help: "With --local, the maximum staleness")
}

extension Option.Kind {
  static let timeRange = Duration.milliseconds(1)...Duration.seconds(366 * 86_400)
  /// A positive duration, in seconds unless it has a unit.
  static let time = duration(timeRange, defaultUnit: "s")
  static let timeOrZero = duration(.zero...timeRange.upperBound, defaultUnit: "s")
}
