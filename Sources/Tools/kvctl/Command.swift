/// One thing that kvctl can be asked to do.
///
/// Its help is the only place that describes it: `kvctl help`, the completion of shells and Docs/KVCTL.md are made of it.
struct Command: Sendable {
  /// What a word of a command is, so that a shell can complete it.
  enum Word: Sendable {
    case key, lock, lease, member, cluster, file, command
    case one([String])
    case other
  }

  let name: String
  /// Further names that are understood and not listed.
  var aliases: [String] = []
  /// One line for the list of commands.
  let summary: String
  /// Its words in order; the last one may be repeated.
  var words: [Word] = []
  /// What stands behind the name, what it does, and its options, each named where it is described.
  let help: String
  let run: @Sendable (inout Arguments) async throws(UsageError) -> Int32

  /// Every command, by what it is for.
  static let groups: [(title: String, commands: [Command])] = [
    (
      "keys",
      [
        PutCommand.command, GetCommand.command, RemoveCommand.command, ListCommand.command,
        TreeCommand.command, IncrementCommand.command, EditCommand.command, DiffCommand.command,
        HistoryCommand.command, WatchCommand.command, ExportCommand.command, ImportCommand.command,
        TransactionCommand.command,
      ]
    ),
    (
      "locks and leases",
      [
        LockCommand.command, LocksCommand.command, UnlockCommand.command, LeasesCommand.command,
        LeaseCommand.command, OutcomeCommand.command,
      ]
    ),
    (
      "the cluster",
      [
        StatusCommand.command, TopCommand.command, DoctorCommand.command, ClientsCommand.command,
        MembersCommand.command, MemberCommand.command, ClustersCommand.command,
        ClusterCommand.command, BackupCommand.command, UpgradeCommand.command,
        JournalCommand.command,
      ]
    ),
    (
      "users and rights",
      [UsersCommand.command, UserCommand.command, AuthCommand.command]
    ),
    (
      "kvctl itself",
      [
        ShellCommand.command, CompletionCommand.command, CompletionCommand.candidates,
        HelpCommand.command, HelpCommand.version, WorkloadCommand.command,
      ]
    ),
  ]

  static var all: [Command] { groups.flatMap(\.commands) }

  /// The command of that name.
  static func named(_ name: String) -> Command? {
    all.first { $0.name == name || $0.aliases.contains(name) }
  }

  /// Commands that are shown: those without a summary are for programs.
  static var listed: [Command] { all.filter { !$0.summary.isEmpty } }

  /// The options that its help describes, without their dashes.
  var options: [String] {
    var found: [String] = []
    for piece in help.split(whereSeparator: { " \n[]|(),;:'".contains($0) })
    where piece.hasPrefix("--") && piece.count > 2 {
      let name = String(piece.dropFirst(2).prefix { $0.isLetter || $0 == "-" })
      if !found.contains(name) { found.append(name) }
    }
    return found
  }

  /// The name that is nearest to a word that is none.
  static func nearest(to word: String) -> String? {
    let names = listed.map(\.name)
    let near = names.filter { distance(word, $0) <= 2 }
    return near.min { distance(word, $0) < distance(word, $1) }
  }

  /// How many letters must be changed, added, removed or exchanged to get from one word to the other.
  private static func distance(_ left: String, _ right: String) -> Int {
    let (left, right) = (Array(left), Array(right))
    var rows = [Array(0...right.count)]
    for place in left.indices {
      var row = [place + 1]
      for index in right.indices {
        let cost = left[place] == right[index] ? 0 : 1
        var best = min(rows[place][index] + cost, rows[place][index + 1] + 1, row[index] + 1)
        if place > 0, index > 0, left[place] == right[index - 1], left[place - 1] == right[index] {
          best = min(best, rows[place - 1][index - 1] + 1)
        }
        row.append(best)
      }
      rows.append(row)
    }
    return rows[left.count][right.count]
  }
}
