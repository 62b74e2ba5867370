import RoostBase
import RoostCLI
import RoostClient
import RoostReports
import RoostWire

/// Implements the commands that read and write keys.
enum KeyCommands {
  static let all = [
    CLICommand(
      "put KEY VALUE [-- COMMAND...]",
      summary: "Set a key's value",
      help: """
        Sets KEY and prints the new revision. VALUE may be - for standard input or @FILE
        for a file; write @@x for the literal @x. The write is retried automatically and
        applied only once. Exits with 4 if a condition fails.

          kvctl put config/mailer @mailer.json
          kvctl put jobs/7 mine --if-absent --ttl 30s

        Given a COMMAND, sets KEY, runs COMMAND, deletes KEY, and exits with COMMAND's
        exit code. If this host fails, KEY expires after --ttl (default: 10s). COMMAND
        keeps running through outages, and KEY is set again whenever it is missing. A
        value that someone else writes later is neither replaced nor deleted.

          kvctl put services/web/host1 10.0.0.1:80 -- ./web-server

        COMMAND must stay in the foreground: processes that it leaves are stopped.
        \(Watchdog.signalHelp)
        """,
      options: WriteFlags.commonOptions + WriteFlags.expirationOptions,
      .remote(put)
    ),
    CLICommand(
      "get KEY",
      summary: "Read a key or a range of keys",
      help: """
        Prints the latest committed value of KEY. When piped, writes the exact bytes
        with no trailing newline. Exits with 3 if the key doesn't exist.

          kvctl get -r config/ -o jsonl
        """,
      options: [
        Option("ttl", help: "Print the time until the key expires, or 'none'"),
        .prefix,
        Option("from-key", .text("KEY"), help: "With -r, start at this key"),
        Option("to-key", .text("KEY"), help: "With -r, stop before this key"),
        .limit,
        Option("reverse", help: "With -r, list in descending order"),
        Option("count", help: "With -r, print only the number of keys"),
        .revision, .local, .maxAge,
      ],
      .remote(get)
    ),
    CLICommand(
      "rm KEY",
      summary: "Delete a key or a prefix",
      help: """
        Deletes KEY. Exits with 3 if it doesn't exist, or 4 if a condition fails.
        Deleted values remain readable with 'kvctl get --at' until they are compacted.

        A prefix is deleted atomically, except with --lock, which deletes keys in
        batches.
        """,
      options: [.prefix, .yes] + WriteFlags.commonOptions,
      .remote(remove)
    ),
    ListCommand.command,
    CLICommand(
      "incr KEY [N]",
      summary: "Increment a counter",
      help: """
        Adds N (default: 1) to the integer stored at KEY and prints the result. N may be
        negative. A missing key counts as 0.

          kvctl incr stock/17 -3
        """,
      .remote(increment)
    ),
  ]

  // MARK: Writing

  private static func put(_ arguments: inout Arguments, _ target: Target) async throws -> Report {
    var flags = try WriteFlags(&arguments)
    let key = try arguments.nextBytes("KEY")
    let value = try InputValue.read(arguments.nextBytes("VALUE"))
    if let command = arguments.takeCommand() {
      let ttl = try arguments.time(of: "ttl") ?? .seconds(10)
      try arguments.finish()
      guard ttl >= .seconds(1) else { throw UsageError("--ttl must be at least 1s with a command") }
      guard !flags.options.wantsPrevious else { throw UsageError("--previous takes no command") }
      return try await Registration(key: key, value: value, flags: flags, ttl: ttl).run(
        command,
        target
      )
    }
    flags.options.expiration = try WriteFlags.expiration(&arguments)
    return Report(
      try await flags.write(key, to: target) { try await $0.put(key, value, flags.options) }
    )
  }

  private static func increment(
    _ arguments: inout Arguments,
    _ target: Target
  ) async throws -> Report {
    var request = TransactionRequest()
    let key = Key(bytes: try arguments.nextBytes("KEY"))
    request.add(try amount(&arguments), to: key)
    let result = try await target.run { try await $0.perform(request) }
    guard case .written(let write) = result.steps.first, let sum = write.number else {
      throw RoostError(.incompatible, "increment response is missing the new value")
    }
    return Report(write.json, "\(sum)")
  }

  /// Parses the optional amount of `incr`.
  static func amount(_ arguments: inout Arguments) throws(UsageError) -> Int {
    let text = arguments.hasPositional ? try arguments.next("N") : "1"
    guard let amount = Int(text.filter { $0 != "," }) else {
      throw ArgumentValue(text, for: "N").invalid(expected: "an integer")
    }
    return amount
  }

  // MARK: Reading

  /// Parses the read consistency from `--local` and `--max-age`.
  static func consistency(_ arguments: inout Arguments) throws(UsageError) -> ReadConsistency {
    let maxAge = try arguments.time(of: "max-age")
    guard arguments.flag("local") else {
      guard maxAge == nil else { throw UsageError("--max-age requires --local") }
      return .linearizable
    }
    return maxAge.map { .recent(within: $0) } ?? .local
  }

  private static func get(_ arguments: inout Arguments, _ target: Target) async throws -> Report {
    let key = try arguments.nextBytes("KEY")
    if arguments.flag("prefix") { return try await getRange(key, &arguments, target) }
    if arguments.flag("ttl") {
      try arguments.finish()
      return try await target.run { try await remainingTime(of: key, $0) }
    }
    let consistency = try consistency(&arguments)
    let revision = try arguments.number(of: "at") ?? 0
    try arguments.finish()
    let entry = try await target.run { try await $0.get(key, consistency, at: revision) }
    guard let entry else { throw Diagnostic.keyNotFound(key) }
    var report = Report(entry.wire.json)
    report.value = entry.value
    report.name = Escaping.field(key)
    return report
  }

  private static func remainingTime(
    of key: [UInt8],
    _ cluster: ClusterClient
  ) async throws -> Report {
    guard let entry = try await cluster.get(key) else { throw Diagnostic.keyNotFound(key) }
    var remaining: UInt64?
    if let id = entry.lease {
      // The lease is gone if it has just expired.
      remaining = try await cluster.leases.get(id)?.remaining.wholeNanoseconds ?? 0
    }
    let field = remaining.map(Field.time) ?? .text("none")
    return Report(
      .members(
        ("key", JSON(bytes: key)),
        ("remainingSeconds", remaining.map(JSON.seconds) ?? .null)
      ),
      field.displayText,
      piped: field.rawText
    )
  }

  /// Pages through the keys under a prefix at a single revision.
  private static func getRange(
    _ prefix: [UInt8],
    _ arguments: inout Arguments,
    _ target: Target
  ) async throws -> Report {
    var query = PageQuery()
    query.consistency = try consistency(&arguments)
    query.limit = Int(clamping: try arguments.number(of: "limit") ?? 0)
    query.revision = try arguments.number(of: "at") ?? 0
    query.isReverse = arguments.flag("reverse")
    query.keysOnly = Output.format == .name
    let onlyCount = arguments.flag("count")
    let start = arguments.bytes(of: "from-key")
    let end = arguments.bytes(of: "to-key")
    let keys = range(prefix, from: start, to: end)
    try arguments.finish()
    return try await target.run(reportsDelay: false) { cluster in
      if onlyCount {
        let count = try await cluster.count(keys, query.consistency, at: query.revision)
        return Report(.members(("keyCount", .number(count))), "\(count)")
      }
      var rows = Rows("keys", ["KEY", "VALUE"])
      try await cluster.forEachPage(of: keys, query) { entries, revision in
        rows.members = [.init("revision", .number(revision))]
        for entry in entries {
          rows.add([.bytes(entry.key.bytes), .bytes(entry.value)], entry.wire.json)
        }
      }
      return Report(rows)
    }
  }

  /// Returns the intersection of a prefix and the half-open range `from..<to`.
  private static func range(_ prefix: [UInt8], from: [UInt8]?, to: [UInt8]?) -> Keys {
    let prefixRange = KeyRange(prefix: prefix)
    let start =
      from.map { $0.lexicographicallyPrecedes(prefixRange.start) ? prefixRange.start : $0 }
      ?? prefixRange.start
    let ends = [to, prefixRange.end].compactMap(\.self)
    let end = ends.min { $0.lexicographicallyPrecedes($1) }
    return .range(from: Key(bytes: start), to: end.map { Key(bytes: $0) })
  }

  // MARK: Deleting

  private static func remove(_ arguments: inout Arguments, _ target: Target) async throws -> Report
  {
    let flags = try WriteFlags(&arguments)
    let key = try arguments.nextBytes("KEY")
    guard arguments.flag("prefix") else {
      let result = try await flags.write(key, to: target) {
        try await $0.delete(key, flags.options)
      }
      guard result.count > 0 else { throw Diagnostic.keyNotFound(key) }
      let json = result.json(count: result.count)
      return Report(json, revision: result.revision, previous: result.previous.first)
    }
    guard flags.options.condition == nil, !flags.options.wantsPrevious else {
      throw UsageError("conditions and --previous cannot be used with -r", hint: "kvctl help txn")
    }
    let keys = Keys.prefix(Key(bytes: key))
    let count = try await target.run(requiring: "write") { try await $0.count(keys) }
    guard count > 0 else { throw Diagnostic.notFound("no keys with prefix \(Escaping.field(key))") }
    let amount = HumanFormat.count(UInt64(count), "key")
    let selection = key.isEmpty ? "all \(amount)" : "\(amount) with prefix \(Escaping.field(key))"
    try arguments.confirm("Delete \(selection) in \(target.displayName)?")
    return try await removeAll(keys, count, under: flags.options.guardedBy, target)
  }

  private static func removeAll(
    _ keys: Keys,
    _ count: Int,
    under grant: Grant?,
    _ target: Target
  ) async throws -> Report {
    var progress = ProgressMeter(keyCount: count)
    defer { progress.clear() }
    func summary() -> String { "\(HumanFormat.count(UInt64(progress.count), "key")) deleted" }
    // Without a lock, a single request deletes the entire prefix.
    let limit = grant == nil ? nil : CommandLimits.maxTransactionSize
    let cluster = try ClusterClient(target.configuration)
    do {
      while true {
        let batch = try await cluster.deleteRange(keys, limit: limit, guardedBy: grant)
        progress.add(batch.count)
        guard !batch.hasMore else { continue }
        let revision = HumanFormat.count(batch.revision.rawValue)
        return Report(batch.json(count: progress.count), "\(summary()), revision \(revision)")
      }
    } catch let error as RoostError where progress.count > 0 {
      throw target.diagnostic(for: error, partialOutcome: ["stopped after \(summary())"])
    }
  }
}

extension Diagnostic {
  static func keyNotFound(_ key: [UInt8]) -> Diagnostic {
    Diagnostic("key not found: \(Escaping.field(key))", ExitCode.notFound, code: "keyNotFound")
  }
}

extension Report {
  init(_ result: WriteResult) {
    self.init(result.json, revision: result.revision, previous: result.previous)
  }

  fileprivate init(_ json: JSON, revision: StoreRevision, previous: Entry<[UInt8]>?) {
    let suffix = previous.map { "\nprevious \(Escaping.field($0.value))" } ?? ""
    let text = "revision \(HumanFormat.count(revision.rawValue))\(suffix)"
    self.init(json, text, piped: "revision \(revision)\(suffix)")
    name = "\(revision)"
  }
}

extension WriteResult {
  fileprivate var json: JSON {
    .members(
      ("revision", .number(revision.rawValue)),
      ("version", .number(version)),
      ("number", number.map { .number($0) }),
      ("previous", previous.map(\.wire.json))
    )
  }
}

extension RemovalResult {
  fileprivate func json(count: Int) -> JSON {
    .members(
      ("revision", .number(revision.rawValue)),
      ("deletedCount", .number(count)),
      ("previous", previous.first.map(\.wire.json))
    )
  }
}
