import RoostCLI
import RoostBase
import RoostClient
import RoostPlatform
import RoostReports
import RoostWire

/// Implements `kvctl put`.
enum PutCommand {
  static let command = CLICommand(
    name: "put",
    aliases: ["set"],
    summary: "Set a key's value",
    argumentKinds: [.key, .file],
    help: """
      usage: kvctl put KEY VALUE [OPTIONS]

      Sets KEY and prints the new revision. VALUE may be - for standard input or @FILE
      for a file; write @@x for the literal @x. The write is retried automatically and
      applied only once. Exits with 4 if a condition fails.

        kvctl put config/mailer @mailer.json
        kvctl put jobs/7 mine --if-absent --ttl 30s
      """,
    options: WriteFlags.commonOptions + WriteFlags.expirationOptions,
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    let flags = try WriteFlags(&arguments, isRemoval: false)
    let key = try arguments.nextBytes("KEY")
    let argument = try arguments.nextBytes("VALUE")
    try arguments.finish()
    let value = try InputValue.read(argument)
    return await target.run { (cluster) async throws in
      do {
        let result = try await cluster.put(key, value, flags.options)
        printResult(result, target.format)
        return ExitCode.success
      } catch let error as RoostError where error.code == .conditionFailed {
        try await flags.reportFailedCondition(of: key, cluster)
        return ExitCode.checkFailed
      }
    }
  }

  static func printResult(_ result: WriteResult, _ format: Format) {
    switch format {
    case .json, .jsonl:
      Output.line(
        JSON.members(
          ("revision", .number(result.revision.rawValue)),
          ("version", .number(result.version)),
          ("number", result.number.map { .number($0) }),
          ("previous", result.previous.map(\.wire.json))
        )
      )
    case .name: Output.line(result.revision)
    case .table, .tsv:
      let revision = Field.number(result.revision.rawValue)
      Output.line("revision \(format == .table ? revision.displayText : revision.rawText)")
      if let previous = result.previous {
        Output.line("previous \(Escaping.field(previous.value))")
      }
    }
  }
}

/// Implements `kvctl get`.
enum GetCommand {
  static let command = CLICommand(
    name: "get",
    summary: "Read a key or a range of keys",
    argumentKinds: [.key],
    help: """
      usage: kvctl get KEY [OPTIONS]
             kvctl get -r PREFIX [OPTIONS]

      Prints the latest committed value of KEY. When piped, writes the exact bytes
      with no trailing newline. Exits with 3 if the key doesn't exist.

        kvctl get -r config/ -o jsonl
      """,
    options: [
      .prefix,
      Option("from", .text("KEY"), help: "With -r, start at this key"),
      Option("to", .text("KEY"), help: "With -r, stop before this key"),
      .limit,
      Option("reverse", help: "With -r, list in descending order"),
      Option("count", help: "With -r, print only the number of keys"),
      .revision, .local, .maxAge,
    ],
    run: run
  )

  /// Parses the read consistency from `--local` and `--max-age`.
  static func consistency(_ arguments: inout Arguments) throws(UsageError) -> ReadConsistency {
    let maxAge = try arguments.time(of: "max-age")
    guard arguments.flag("local") else {
      guard maxAge == nil else { throw UsageError("--max-age requires --local") }
      return .linearizable
    }
    return maxAge.map { .recent(within: $0) } ?? .local
  }

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    if arguments.flag("prefix") { return try await KeyRangeQuery.run(&arguments, target) }
    let consistency = try consistency(&arguments)
    let revision = try arguments.number(of: "at") ?? 0
    let key = try arguments.nextBytes("KEY")
    try arguments.finish()
    return await target.run { (cluster) async throws in
      guard let entry = try await cluster.get(key, consistency, at: revision) else {
        Diagnostic.note("key not found: \(Escaping.field(key))")
        return ExitCode.notFound
      }
      switch target.format {
      case .json, .jsonl: Output.line(entry.wire.json)
      case .name: Output.line(Escaping.field(key))
      case .table, .tsv:
        if Process.outputIsTerminal {
          Output.line(Escaping.printable(entry.value))
        } else {
          Output.write(entry.value)
        }
      }
      return ExitCode.success
    }
  }
}

/// Implements `kvctl get -r`, which pages through a key range at a single revision.
enum KeyRangeQuery {
  static func run(
    _ arguments: inout Arguments,
    _ target: Target
  ) async throws(UsageError) -> Int32 {
    var query = PageQuery()
    query.consistency = try GetCommand.consistency(&arguments)
    query.limit = Int(clamping: try arguments.number(of: "limit") ?? 0)
    query.revision = try arguments.number(of: "at") ?? 0
    query.isReverse = arguments.flag("reverse")
    query.keysOnly = target.format == .name
    let onlyCount = arguments.flag("count")
    let from = arguments.bytes(of: "from")
    let to = arguments.bytes(of: "to")
    let prefix = arguments.nextIfAny() ?? []
    try arguments.finish()
    let keys = range(prefix, from: from, to: to)
    return await target.run(reportsDelay: false) { [query] (cluster) async throws in
      if onlyCount {
        Output.line(try await cluster.count(keys, query.consistency, at: query.revision))
        return ExitCode.success
      }
      var rows = Rows(["KEY", "VALUE"], target.format)
      var readRevision: UInt64 = 0
      try await cluster.forEachPage(of: keys, query) { entries, revision in
        readRevision = revision
        for entry in entries {
          rows.add([.bytes(entry.key.bytes), .bytes(entry.value)], entry.wire.json)
        }
      }
      rows.finish("keys", [.init("revision", .number(readRevision))])
      return ExitCode.success
    }
  }

  /// Returns the intersection of a prefix and the half-open range `from..<to`.
  static func range(_ prefix: [UInt8], from: [UInt8]?, to: [UInt8]?) -> Keys {
    let prefixRange = KeyRange(prefix: prefix)
    let start =
      from.map { $0.lexicographicallyPrecedes(prefixRange.start) ? prefixRange.start : $0 }
      ?? prefixRange.start
    let ends = [to, prefixRange.end].compactMap(\.self)
    let end = ends.min { $0.lexicographicallyPrecedes($1) }
    return .range(from: Key(bytes: start), to: end.map { Key(bytes: $0) })
  }
}

/// Implements `kvctl rm`.
enum RemoveCommand {
  /// The number of keys deleted per request with `--lock`.
  ///
  /// Without a lock, a single request deletes the entire prefix.
  private static let fencedBatchSize = CommandLimits.maxTransactionSize

  static let command = CLICommand(
    name: "rm",
    aliases: ["del"],
    summary: "Delete a key or a prefix",
    argumentKinds: [.key],
    help: """
      usage: kvctl rm KEY [OPTIONS]
             kvctl rm -r PREFIX [-y]

      Deletes KEY. Exits with 3 if it doesn't exist, or 4 if a condition fails.
      Deleted values remain readable with 'kvctl get --at' until they are compacted.

      A prefix is deleted atomically, except with --lock, which deletes 500 keys at a
      time.
      """,
    options: [.prefix, .yes] + WriteFlags.commonOptions,
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    let isPrefix = arguments.flag("prefix")
    let assumeYes = arguments.flag("yes")
    let flags = try WriteFlags(&arguments, isRemoval: true)
    let key = try arguments.nextBytes("KEY")
    try arguments.finish()
    guard isPrefix else { return await removeOne(key, flags, target) }
    guard flags.options.condition == nil, !flags.options.wantsPrevious else {
      throw UsageError("conditions and --previous cannot be used with -r", hint: "kvctl help txn")
    }
    let count = await CountResult.count(.prefix(Key(bytes: key)), target, requiring: "write")
    guard case .count(let count) = count else { return count.exitCode }
    guard count > 0 else {
      Diagnostic.note("no keys with prefix \(Escaping.field(key))")
      return ExitCode.notFound
    }
    let selection =
      key.isEmpty ? "all \(HumanFormat.count(UInt64(count))) keys" : describeSelection(count, key)
    let prompt = "Delete \(selection) in \(target.displayName)?"
    guard try ConfirmationPrompt.confirm(prompt, assumeYes: assumeYes) else {
      return ExitCode.checkFailed
    }
    return await removeAll(key, count, flags, target)
  }

  private static func describeSelection(_ count: Int, _ prefix: [UInt8]) -> String {
    let prefixText = Escaping.field(prefix)
    return count == 1
      ? "1 key with prefix \(prefixText)"
      : "\(HumanFormat.count(UInt64(count))) keys with prefix \(prefixText)"
  }

  private static func removeOne(
    _ key: [UInt8],
    _ flags: WriteFlags,
    _ target: Target
  ) async -> Int32 {
    await target.run { (cluster) async throws in
      let result: RemovalResult
      do {
        result = try await cluster.delete(key, flags.options)
      } catch let error as RoostError where error.code == .conditionFailed {
        try await flags.reportFailedCondition(of: key, cluster)
        return ExitCode.checkFailed
      }
      guard result.count > 0 else {
        Diagnostic.note("key not found: \(Escaping.field(key))")
        return ExitCode.notFound
      }
      printResult(result, target.format)
      return ExitCode.success
    }
  }

  private static func printResult(_ result: RemovalResult, _ format: Format) {
    switch format {
    case .json, .jsonl:
      Output.line(
        JSON.members(
          ("revision", .number(result.revision.rawValue)),
          ("deleted", .number(result.count)),
          ("previous", result.previous.first.map(\.wire.json))
        )
      )
    case .name: Output.line(result.revision)
    case .table, .tsv:
      let revision = Field.number(result.revision.rawValue)
      Output.line("revision \(format == .table ? revision.displayText : revision.rawText)")
      for value in result.previous { Output.line("previous \(Escaping.field(value.value))") }
    }
  }

  private static func removeAll(
    _ prefix: [UInt8],
    _ count: Int,
    _ flags: WriteFlags,
    _ target: Target
  ) async -> Int32 {
    await target.run(reportsDelay: false) { (cluster) async throws in
      var progress = ProgressMeter("keys", of: count)
      defer { progress.clear() }
      var batch: RemovalResult
      repeat {
        batch = try await cluster.deleteRange(
          .prefix(Key(bytes: prefix)),
          limit: flags.options.guardedBy == nil ? nil : fencedBatchSize,
          guardedBy: flags.options.guardedBy
        )
        progress.add(batch.count)
      } while batch.hasMore
      progress.clear()
      let deletedCount = UInt64(progress.count)
      guard !target.format.isJSON else {
        Output.line(
          JSON.members(
            ("revision", .number(batch.revision.rawValue)),
            ("deleted", .number(deletedCount))
          )
        )
        return ExitCode.success
      }
      let keys = deletedCount == 1 ? "1 key" : "\(HumanFormat.count(deletedCount)) keys"
      Process.printError("\(keys) deleted, revision \(HumanFormat.count(batch.revision.rawValue))")
      return ExitCode.success
    }
  }
}

/// A key count, or the exit code if the query failed.
enum CountResult {
  case count(Int)
  case failed(Int32)

  var exitCode: Int32 {
    if case .failed(let code) = self { code } else { ExitCode.success }
  }

  static func count(
    _ keys: Keys,
    _ target: Target,
    requiring permission: String? = nil
  ) async -> CountResult {
    var count = 0
    let code = await target.run(requiring: permission) { (cluster) async throws in
      count = try await cluster.count(keys)
      return ExitCode.success
    }
    return code == ExitCode.success ? .count(count) : .failed(code)
  }
}

/// Implements `kvctl incr`.
enum IncrementCommand {
  static let command = CLICommand(
    name: "incr",
    summary: "Increment a counter",
    argumentKinds: [.key],
    help: """
      usage: kvctl incr KEY [N]

      Adds N (default: 1) to the integer stored at KEY and prints the result. N may be
      negative. A missing key counts as 0.

        kvctl incr visits
        kvctl incr stock/17 -3
      """,
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    let key = try arguments.nextBytes("KEY")
    let text = arguments.hasPositional ? try arguments.next("N") : "1"
    try arguments.finish()
    guard let delta = Int(text.filter { $0 != "," }) else {
      throw UsageError(
        "invalid value '\(text)' for N: expected an integer",
        hint: "kvctl incr KEY 5"
      )
    }
    return await target.run { (cluster) async throws in
      var request = TransactionRequest()
      request.add(delta, to: Key(bytes: key))
      let result = try await cluster.perform(request)
      guard case .written(let writeResult) = result.steps.first, let sum = writeResult.number else {
        throw RoostError(.incompatible, "increment response is missing the new value")
      }
      if target.format.isJSON {
        PutCommand.printResult(writeResult, target.format)
      } else {
        Output.line(sum)
      }
      return ExitCode.success
    }
  }
}
