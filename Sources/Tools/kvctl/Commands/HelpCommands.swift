import RoostBase
import RoostCLI

/// Implements `kvctl help` and `kvctl version`.
enum HelpCommands {
  static let all = [
    CLICommand(
      "help [COMMAND...]",
      summary: "Show help for a command",
      help: "Lists all commands, or describes one.",
      .local(help)
    ),
    CLICommand(
      "version",
      summary: "Print the version",
      help: "Prints the version of kvctl. Same as 'kvctl --version'.",
      .local { _ in version }
    ),
  ]

  static var version: Report {
    Report(.members(("version", .string(Program.version))), "kvctl \(Program.version)")
  }

  /// The report of kvctl without arguments.
  static var overview: Report {
    Report(
      json(CLICommand.topLevel),
      """
        kvctl put orders/17 paid          write a key         get rm incr edit
        kvctl ls orders/                  list keys           export import txn
        kvctl watch -r orders/            stream changes      history diff
        kvctl lock deploy -- ./deploy.sh  hold a lock         holder lease
        kvctl status                      check health        doctor top
        kvctl member list                 administer          backup user cluster

      Run 'kvctl help' to list all commands, or 'kvctl help COMMAND' for details.
      """
    )
  }

  static func page(of command: CLICommand) -> Report { Report(json([command]), command.helpPage) }

  private static func help(_ arguments: inout Arguments) async throws -> Report {
    let words = arguments.takeRemaining()
    guard !words.isEmpty else { return Report(json(CLICommand.topLevel), fullHelp) }
    guard let command = CLICommand.resolve(words) else {
      throw CommandSuggestion.unknownCommand(words, in: [])
    }
    if words.count > 1, !command.verbs.isEmpty {
      throw CommandSuggestion.unknownVerb(of: command, words)
    }
    return page(of: command)
  }

  private static func json(_ commands: [CLICommand]) -> JSON {
    let items = commands.flatMap(\.runnableCommands).map { command in
      JSON.members(
        ("name", .string(command.name)),
        ("usage", .string(command.usage)),
        ("description", .string(command.help)),
        ("options", .strings(command.options.visibleNames))
      )
    }
    return .members(("commands", .array(items)))
  }

  /// The full help page, which lists all commands, the common options, and the exit codes.
  static var fullHelp: String {
    let groups = CLICommand.groups.map { title, commands in
      Help.section(title, rows: commands().compactMap { row in row.summary.map { (row.name, $0) } })
    }
    return """
      usage: kvctl COMMAND [OPTIONS]

      \(groups.joined(separator: "\n\n"))

      \(Help.section("Options for commands that connect to a cluster", options: Target.options))

      \(Help.section("Options for all commands", options: Format.options))

      Put -- before a key or value that starts with -. Numbers may contain commas.
      Durations are in seconds unless they have a unit, as in 300ms, 5m, 2h, or 7d.

      Exit codes (see also 'kvctl help lock'):
        0  success                       7   outcome unknown
        1  failure                       8   journal has a torn tail
        2  usage error                   9   corrupt file
        3  not found                     10  revision compacted
        4  condition or check failed     11  permission denied
        5  cluster unreachable           12  stale or missing fencing token
        6  no leader; nothing was changed
      """
  }
}
