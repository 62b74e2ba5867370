import RoostCLI

/// Errors and hints for a command that kvctl doesn't have.
///
/// People paste hints without reading them. A hint therefore includes the user's arguments only if
/// the command is read-only, and otherwise has placeholders or points to the help.
enum CommandSuggestion {
  private static let readOnlyCommands: Set = [
    "get", "ls", "diff", "history", "export", "status", "top", "doctor", "completion", "help",
    "version",
  ]

  /// Likely guesses, and the commands of etcdctl, Consul, and redis-cli.
  static let equivalents: [(commands: String, hint: String)] = [
    ("compaction, compact, defrag", "not needed; history and files are compacted automatically"),
    ("lease timetolive", "kvctl lease show LEASE"),
    ("leases", "kvctl lease list"),
    ("lease keep", "kvctl lease keep-alive LEASE"),
    ("locks", "kvctl holder list"),
    ("unlock", "kvctl holder release LOCK"),
    ("elect", "kvctl lock LOCK -- COMMAND"),
    ("member update", "kvctl member move MEMBER ADDRESS"),
    ("endpoint, endpoint status, endpoint hashkv, info", "kvctl status"),
    ("endpoint health, health, alarm, rtt", "kvctl doctor"),
    ("move-leader, operator raft transfer-leader", "kvctl member lead MEMBER"),
    ("snapshot, snapshot save, bgsave", "kvctl backup create FILE"),
    ("snapshot status, snapshot inspect", "kvctl backup check FILE"),
    ("snapshot restore, restore", "kvctl init --restore FILE; see Docs/operations/OPERATING.md"),
    ("check perf", "kvbench --help"),
    ("make-mirror, kv export", "kvctl export PREFIX"),
    ("auth on", "kvctl auth enable"),
    ("auth off", "kvctl help auth disable"),
    ("auth list", "kvctl auth status"),
    ("upgrade status", "kvctl upgrade list"),
    ("users", "kvctl user list"),
    ("user token", "kvctl token create USER"),
    ("user add, role, acl, login", "kvctl help user"),
    ("kv, shell", "kvctl help"),
    ("kv get", "kvctl get"),
    ("kv put, set", "kvctl help put"),
    ("kv delete, delete, del", "kvctl help rm"),
    ("kv import", "kvctl help import"),
    ("members, operator, operator raft list-peers", "kvctl member list"),
    ("operator raft remove-peer, force-leave", "kvctl help member remove"),
    ("leave", "stop kvd with SIGTERM; a leader transfers leadership before it exits"),
    ("monitor", "kvctl top, or kvctl watch -r '' for changes"),
    ("validate", "kvd --check-config"),
    ("tls, keygen, keyring", "kvctl help setup"),
    ("list, scan, keys", "kvctl ls"),
    ("tree", "kvctl ls --tree"),
    ("ttl", "kvctl get KEY --ttl"),
    ("incrby", "kvctl help incr"),
    ("multi, exec", "kvctl help txn"),
    ("subscribe", "kvctl watch"),
    ("sessions, clients, client list", "kvctl session list"),
    ("clusters", "kvctl cluster list"),
    ("settings, quota", "kvctl setting list"),
    ("settings set, settings reset", "kvctl help setting"),
    ("journal, outcome, workload", "kvctl help debug"),
  ]

  /// Returns kvctl's equivalent of the leading words, or `nil` if they aren't in the table.
  static func equivalent(of words: [String]) -> String? {
    for count in words.prefix(3).indices.reversed().map({ $0 + 1 }) {
      let name = words[..<count].joined(separator: " ").lowercased()
      let row = equivalents.first { row in
        row.commands.split(separator: ",").contains { $0.drop { $0 == " " } == name }
      }
      guard let hint = row?.hint else { continue }
      guard ["kvctl get", "kvctl watch"].contains(hint) else { return hint }
      return "\(hint) \(words.dropFirst(count).first.map(Output.shellQuoted) ?? "KEY")"
    }
    return nil
  }

  /// Returns the error for an unknown first word, whose hint may repeat `rawArguments`.
  static func unknownCommand(_ words: [String], in rawArguments: [[UInt8]]) -> UsageError {
    let hint = equivalent(of: words) ?? correction(of: words[0], in: rawArguments)
    return UsageError("unknown command '\(words[0])'", hint: hint)
  }

  /// Returns the error for a noun that isn't followed by one of its verbs.
  static func unknownVerb(of noun: CLICommand, _ words: [String]) -> UsageError {
    let verbs = noun.verbs.map { $0.words[1] }
    let verb = words.dropFirst().first
    let problem = verb.map { "unknown subcommand '\(noun.name) \($0)'" } ?? "missing subcommand"
    let nearest = verb.flatMap { Spelling.nearest(to: $0, among: verbs) }.map { " " + $0 }
    return UsageError(
      "\(problem): expected one of \(verbs.joined(separator: ", "))",
      hint: equivalent(of: words) ?? "kvctl help \(noun.name)\(nearest ?? "")"
    )
  }

  /// Returns the hint for an unknown option or a wrong number of arguments.
  static func helpHint(for command: CLICommand?, in rawArguments: [[UInt8]]) -> String {
    let options = rawArguments.prefix { !$0.elementsEqual("--".utf8) }
    if options.contains(where: {
      $0.prefix { $0 != UInt8(ascii: "=") }.elementsEqual("--token".utf8)
    }) {
      return "use --token-file for an access token, or --fence for a fencing token"
    }
    return command.map { "kvctl help \($0.name)" } ?? "kvctl help"
  }

  /// Returns a hint for a mistyped command name, or `kvctl help` if nothing is close.
  static func correction(of name: String, in rawArguments: [[UInt8]]) -> String {
    // Any word of two letters is within two edits of `rm` and `ls`, so require a shared letter.
    let names = CLICommand.listed.map(\.name).filter {
      !Set($0).isDisjoint(with: name.lowercased())
    }
    guard let correction = Spelling.nearest(to: name.lowercased(), among: names) else {
      return "kvctl help"
    }
    var rawArguments = rawArguments
    guard readOnlyCommands.contains(correction),
      let index = rawArguments.firstIndex(of: Array(name.utf8))
    else { return "kvctl help \(correction)" }
    rawArguments[index] = Array(correction.utf8)
    return "kvctl " + rawArguments.map(Output.shellQuoted).joined(separator: " ")
  }
}
