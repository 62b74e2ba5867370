import RoostCLI
import RoostBase

/// Implements `kvctl help` and `kvctl version`.
enum HelpCommand {
  /// The text printed when kvctl is run without arguments.
  static let overview = """
      kvctl put orders/17 paid          write a key         get rm incr edit
      kvctl ls orders/                  list keys           tree
      kvctl watch -r orders/            stream changes      history diff
      kvctl import orders.jsonl         load many keys      export txn
      kvctl lock deploy -- ./deploy.sh  hold a lock         locks unlock
      kvctl status                      check health        doctor clients
      kvctl member add 10.0.4.14:7401   manage members      members clusters

    Run 'kvctl help' to list all commands, or 'kvctl help COMMAND' for details.
    """

  static let command = CLICommand(
    name: "help",
    summary: "Show help for a command",
    argumentKinds: [.oneOf([])],
    help: """
      usage: kvctl help [COMMAND]

      Lists all commands, or describes one.
      """,
    usesCluster: false,
    ignoresUnknownOptions: true,
    run: { (arguments) async throws(UsageError) in
      guard arguments.hasPositional else {
        Output.line(fullHelp)
        return ExitCode.success
      }
      let name = try arguments.next("COMMAND")
      guard let command = CLICommand.named(name) else {
        let suggestion =
          CommandSuggestion.equivalent(of: [Array(name.utf8)])
          ?? CLICommand.nearest(to: name).map { "kvctl help \($0)" }
        throw UsageError("unknown command '\(name)'", hint: suggestion ?? "kvctl help")
      }
      Output.line(command.helpPage)
      return ExitCode.success
    }
  )

  static let version = CLICommand(
    name: "version",
    summary: "Print the version",
    help: """
      usage: kvctl version

      Prints the version of kvctl. Same as 'kvctl --version'.
      """,
    usesCluster: false,
    run: { (arguments) async throws(UsageError) in
      try arguments.finish()
      Output.line("kvctl \(Program.version)")
      return ExitCode.success
    }
  )

  /// The full help page, which lists all commands, the common options, and the exit codes.
  static var fullHelp: String {
    let groups = CLICommand.groups.map { title, commands in
      Help.section(
        title,
        rows: commands.filter { !$0.summary.isEmpty }.map { ($0.name, $0.summary) }
      )
    }
    return """
      usage: kvctl COMMAND [OPTIONS]

      \(groups.joined(separator: "\n\n"))

      \(Help.section("Options for commands that connect to a cluster", options: Target.options))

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
