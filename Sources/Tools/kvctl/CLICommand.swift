import RoostCLI

/// The definition of a kvctl subcommand.
///
/// Parsing, `kvctl help`, shell completion, and Docs/reference/KVCTL.md are derived from this
/// definition.
struct CLICommand: Sendable {
  /// The kind of a positional argument, used for shell completion.
  enum ArgumentKind: Sendable {
    case key, lock, lease, member, cluster, file, command
    case oneOf([String])
    case other
  }

  let name: String
  /// Alternative names that are accepted but hidden from the help.
  var aliases: [String] = []
  /// A one-line description for the command list, or an empty string to hide the command.
  let summary: String
  /// The kind of each positional argument, in order.
  ///
  /// The last kind also applies to any further arguments.
  var argumentKinds: [ArgumentKind] = []
  /// The usage lines and description, to which `helpPage` appends the options.
  let help: String
  var options: [Option] = []
  /// Whether the command also accepts `Target.options`.
  var usesCluster = true
  var ignoresUnknownOptions = false
  let run: @Sendable (inout Arguments) async throws(UsageError) -> Int32

  /// All commands, grouped by topic.
  static let groups: [(title: String, commands: [CLICommand])] = [
    (
      "Keys",
      [
        PutCommand.command, GetCommand.command, RemoveCommand.command, ListCommand.command,
        TreeCommand.command, IncrementCommand.command, EditCommand.command, DiffCommand.command,
        HistoryCommand.command, WatchCommand.command, ExportCommand.command, ImportCommand.command,
        TransactionCommand.command,
      ]
    ),
    (
      "Locks and leases",
      [
        LockCommand.command, LocksCommand.command, UnlockCommand.command, LeasesCommand.command,
        LeaseCommand.command, OutcomeCommand.command,
      ]
    ),
    (
      "Cluster",
      [
        SetupCommand.command, InitCommand.command,
        StatusCommand.command, TopCommand.command, DoctorCommand.command, ClientsCommand.command,
        MembersCommand.command, MemberCommand.command, ClustersCommand.command,
        ClusterCommand.command, SettingsCommand.command, BackupCommand.command,
        UpgradeCommand.command, JournalCommand.command,
      ]
    ),
    (
      "Access control",
      [UsersCommand.command, UserCommand.command, AuthCommand.command]
    ),
    (
      "Other",
      [
        ShellCommand.command, CompletionCommand.command, CompletionCommand.completeCommand,
        HelpCommand.command, HelpCommand.version, WorkloadCommand.command,
      ]
    ),
  ]

  static var all: [CLICommand] { groups.flatMap(\.commands) }

  /// Returns the command with the given name or alias.
  static func named(_ name: String) -> CLICommand? {
    all.first { $0.name == name || $0.aliases.contains(name) }
  }

  /// The commands shown in help and completion, which excludes internal commands.
  static var listed: [CLICommand] { all.filter { !$0.summary.isEmpty } }

  /// The options of all commands, for finding the command's name among the arguments.
  static var allOptions: [Option] { all.flatMap(\.optionTable) }

  var optionTable: [Option] { options + (usesCluster ? Target.options : []) + [.help, .version] }

  var helpPage: String { Help.page(help, options: options) }

  /// Returns the listed command whose name is closest to a mistyped one.
  static func nearest(to word: String) -> String? {
    // Any word of two letters is within two edits of `rm` and `ls`, so require a shared letter.
    let names = listed.map(\.name).filter { !Set($0).isDisjoint(with: word.lowercased()) }
    return named(word.lowercased())?.name ?? Spelling.nearest(to: word.lowercased(), among: names)
  }
}

extension Option {
  static let yes = Option("yes", short: "y", help: "Don't ask for confirmation")
  static let prefix = Option(
    "prefix",
    short: "r",
    help: "Select all keys with the given prefix; '' matches every key"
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
