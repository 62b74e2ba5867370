import RoostBase

/// Implements `kvctl help` and `kvctl version`.
enum HelpCommand {
  /// What somebody sees who types `kvctl` alone.
  static let overview = """
      kvctl put orders/17 paid          a key gets a value  get rm incr edit
      kvctl ls orders/                  what is there       tree
      kvctl watch -r orders/            what changes        history diff
      kvctl import orders.jsonl         many keys           export txn
      kvctl lock deploy -- ./deploy.sh  one at a time       locks unlock
      kvctl status                      how it is           doctor clients
      kvctl member add 10.0.4.14:7401   the cluster itself  members clusters

    kvctl help names all commands, help COMMAND explains one, shell completes them.
    """

  static let command = Command(
    name: "help",
    summary: "all commands, or more about one",
    words: [.one([])],
    help: """
      usage: kvctl help [COMMAND]

      Names all commands, or explains one.
      """,
    run: { (arguments) async throws(UsageError) in
      guard arguments.hasWord else {
        Output.line(all)
        return ExitCode.done
      }
      let name = try arguments.next("COMMAND", of: "help")
      guard let command = Command.named(name) else {
        let near = Command.nearest(to: name).map { "kvctl help \($0)" }
        throw UsageError("there is no command \(name)", hint: near ?? "kvctl help")
      }
      Output.line(command.help)
      return ExitCode.done
    }
  )

  static let version = Command(
    name: "version",
    summary: "the version of this program",
    help: """
      usage: kvctl version

      Prints the version of this program. kvctl --version does, too.
      """,
    run: { (arguments) async throws(UsageError) in
      try arguments.finish("version")
      Output.line("kvctl \(Program.version)")
      return ExitCode.done
    }
  )

  /// Every command, the options that all know, and the exit codes.
  static var all: String {
    let width = Command.listed.map(\.name.count).max() ?? 0
    let groups = Command.groups.map { title, commands in
      let lines = commands.filter { !$0.summary.isEmpty }.map { command in
        let padding = String(repeating: " ", count: width - command.name.count)
        return "  \(command.name)\(padding)  \(command.summary)"
      }
      return "\(title)\n\(lines.joined(separator: "\n"))"
    }
    let options = Target.help.split(separator: "\n").map { "  " + $0 }.joined(separator: "\n")
    return """
      usage: kvctl COMMAND [OPTIONS]

      \(groups.joined(separator: "\n\n"))

      options of every command that asks a cluster
      \(options)

      A key or value that begins with - stands behind --. What is printed can be typed:
      84,120,331 is a number, 1.5s, 300 ms and 5 min are times.

      exit codes
        0  done                          6   no leader, and nothing was changed
        1  failed                        7   nobody knows whether it was done
        2  wrong usage                   8   journal with a torn tail
        3  it is not there               9   damaged file
        4  the answer is no              10  history is gone
        5  no server answers             11  not allowed
      kvctl lock has its own: kvctl help lock
      """
  }
}
