import RoostCLI

/// Hints for a command that kvctl doesn't have.
///
/// People paste hints without reading them. A hint therefore includes the user's arguments only if
/// the command is read-only, and otherwise has placeholders or points to the help.
enum CommandSuggestion {
  private static let readOnlyCommands: Set = [
    "get", "ls", "tree", "diff", "history", "watch", "export", "locks", "leases", "status", "top",
    "doctor", "clients", "members", "clusters", "users", "completion", "help", "version",
  ]

  /// The commands of etcdctl, Consul, and redis-cli, as listed in Docs/reference/COMPARISON.md.
  static let equivalents: [(commands: String, hint: String)] = [
    ("compaction, compact, defrag", "not needed; history and files are compacted automatically"),
    ("lease timetolive", "kvctl leases ID"),
    ("lease list", "kvctl leases"),
    ("lease keep-alive", "kvctl lease keep ID"),
    ("elect", "kvctl lock NAME -- COMMAND"),
    ("member update", "kvctl member move ID ADDRESS"),
    ("endpoint, endpoint status, endpoint hashkv, info", "kvctl status"),
    ("endpoint health, health, alarm, rtt", "kvctl doctor"),
    ("move-leader, operator raft transfer-leader", "kvctl member lead ID"),
    ("snapshot, snapshot save, bgsave", "kvctl backup FILE"),
    ("snapshot status, snapshot inspect", "kvctl backup check FILE"),
    ("snapshot restore, restore", "kvctl init --restore FILE; see Docs/operations/OPERATING.md"),
    ("check perf", "kvbench --help"),
    ("make-mirror, kv export", "kvctl export PREFIX"),
    ("auth enable", "kvctl auth on"),
    ("auth disable", "kvctl help auth"),
    ("user add, role, acl, login", "kvctl help user"),
    ("kv", "kvctl help"),
    ("kv get", "kvctl get"),
    ("kv put", "kvctl help put"),
    ("kv delete, delete", "kvctl help rm"),
    ("kv import", "kvctl help import"),
    ("operator, operator raft list-peers", "kvctl members"),
    ("operator raft remove-peer, force-leave", "kvctl help member"),
    ("leave", "stop kvd with SIGTERM; a leader transfers leadership before it exits"),
    ("monitor", "kvctl top, or kvctl watch -r '' for changes"),
    ("validate", "kvd --check-config"),
    ("tls, keygen, keyring", "kvctl help setup"),
    ("scan, keys", "kvctl ls"),
    ("incrby", "kvctl help incr"),
    ("multi, exec", "kvctl help txn"),
    ("subscribe", "kvctl watch"),
    ("client list", "kvctl clients"),
  ]

  /// Returns the equivalent of another tool's command, or `nil` if the arguments aren't one.
  static func equivalent(of rawArguments: [[UInt8]]) -> String? {
    var arguments = Arguments(bytes: rawArguments, options: CLICommand.allOptions)
    var words: [[UInt8]] = []
    while let word = arguments.nextIfAny() { words.append(word) }
    let names = words.prefix(3).map { String(decoding: $0, as: UTF8.self).lowercased() }
    for count in names.indices.reversed().map({ $0 + 1 }) {
      let name = names[..<count].joined(separator: " ")
      let row = equivalents.first { row in
        row.commands.split(separator: ",").contains { $0.drop { $0 == " " } == name }
      }
      guard let hint = row?.hint else { continue }
      guard ["kvctl get", "kvctl watch"].contains(hint) else { return hint }
      let key = words.dropFirst(count).first.map { Output.shellQuoted($0) }
      return "\(hint) \(key ?? "KEY")"
    }
    return nil
  }

  /// Returns a hint for a mistyped command name, or `kvctl help` if nothing is close.
  static func correction(of name: String, in rawArguments: [[UInt8]]) -> String {
    guard let correction = CLICommand.nearest(to: name) else { return "kvctl help" }
    guard readOnlyCommands.contains(correction) else { return "kvctl help \(correction)" }
    var rawArguments = rawArguments
    if let index = rawArguments.firstIndex(of: Array(name.utf8)) {
      rawArguments[index] = Array(correction.utf8)
    }
    return "kvctl " + rawArguments.map { Output.shellQuoted($0) }.joined(separator: " ")
  }
}
