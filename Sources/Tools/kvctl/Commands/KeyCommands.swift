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
    words: [.key, .file],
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
    let write = try WriteFlags(&arguments, isRemoval: false)
    let key = try arguments.nextBytes("KEY")
    let word = try arguments.nextBytes("VALUE")
    try arguments.finish()
    let value = try InputValue.read(word)
    return await target.run { (cluster) async throws in
      do {
        let result = try await cluster.put(key, value, write.options)
        printResult(result, target.format)
        return ExitCode.success
      } catch let error as ClientError where error.code == .conditionFailed {
        try await write.reportFailedCondition(of: key, cluster)
        return ExitCode.no
      }
    }
  }

  static func printResult(_ result: WriteResult, _ format: Format) {
    switch format {
    case .json, .jsonl:
      Output.line(
        JSON.members(
          ("revision", .number(result.revision)),
          ("version", .number(result.version)),
          ("number", result.number.map { .number($0) }),
          ("previous", result.previous.map(\.wire.json))
        )
      )
    case .name: Output.line(result.revision)
    case .table, .tsv:
      let revision = Field.number(result.revision)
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
    words: [.key],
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

  /// How new what is read must be.
  static func consistency(_ arguments: inout Arguments) throws(UsageError) -> ReadConsistency {
    let age = try arguments.time(of: "max-age")
    guard arguments.flag("local") else {
      guard age == nil else { throw UsageError("--max-age goes with --local") }
      return .linearizable
    }
    return age.map { .recent(within: $0) } ?? .local
  }

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    if arguments.flag("prefix") { return try await KeyRangeQuery.run(&arguments, target) }
    let consistency = try consistency(&arguments)
    let revision = try arguments.number(of: "at") ?? 0
    let key = try arguments.nextBytes("KEY")
    try arguments.finish()
    return await target.run { (cluster) async throws in
      guard let found = try await cluster.get(key, consistency, at: revision) else {
        Diagnostic.note("there is no key \(Escaping.field(key))")
        return ExitCode.notFound
      }
      switch target.format {
      case .json, .jsonl: Output.line(found.wire.json)
      case .name: Output.line(Escaping.field(key))
      case .table, .tsv:
        if Process.outputIsTerminal {
          Output.line(Escaping.printable(found.value))
        } else {
          Output.write(found.value)
        }
      }
      return ExitCode.success
    }
  }
}

/// Implements `kvctl get -r`: many keys, page after page, all as they were at one revision.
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
    return await target.run(isShort: false) { [query] (cluster) async throws in
      if onlyCount {
        Output.line(try await cluster.count(keys, query.consistency))
        return ExitCode.success
      }
      var rows = Rows(["KEY", "VALUE"], target.format)
      var read: UInt64 = 0
      try await cluster.forEachPage(of: keys, query) { entries, revision in
        read = revision
        for entry in entries {
          rows.add([.bytes(entry.key.bytes), .bytes(entry.value)], entry.wire.json)
        }
      }
      rows.finish("keys", [.init("revision", .number(read))])
      return ExitCode.success
    }
  }

  /// The keys that begin with a prefix, and lie between two others.
  static func range(_ prefix: [UInt8], from: [UInt8]?, to: [UInt8]?) -> Keys {
    let all = KeyRange(prefix: prefix)
    let start = from.map { $0.lexicographicallyPrecedes(all.start) ? all.start : $0 } ?? all.start
    let ends = [to, all.end].compactMap(\.self)
    let end = ends.min { $0.lexicographicallyPrecedes($1) }
    return .range(from: Key(bytes: start), to: end.map { Key(bytes: $0) })
  }
}

/// Implements `kvctl rm`.
enum RemoveCommand {
  /// How many keys one step removes under a lock; without one all go in a single step.
  private static let guardedStep = 500

  static let command = CLICommand(
    name: "rm",
    aliases: ["del"],
    summary: "Delete a key or a prefix",
    words: [.key],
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
    let isSure = arguments.flag("yes")
    let write = try WriteFlags(&arguments, isRemoval: true)
    let key = try arguments.nextBytes("KEY")
    try arguments.finish()
    guard isPrefix else { return await removeOne(key, write, target) }
    guard write.options.condition == nil, !write.options.wantsPrevious else {
      throw UsageError("conditions and --previous are about one key", hint: "kvctl help txn")
    }
    let count = await CountResult.count(.prefix(Key(bytes: key)), target)
    guard case .count(let count) = count else { return count.exitCode }
    guard count > 0 else {
      Diagnostic.note("no key begins with \(Escaping.field(key))")
      return ExitCode.notFound
    }
    let what = key.isEmpty ? "all \(HumanFormat.count(UInt64(count))) keys" : described(count, key)
    let question = "Delete \(what) in \(target.title)?"
    guard try ConfirmationPrompt.confirm(question, assumeYes: isSure) else { return ExitCode.no }
    return await removeAll(key, count, write, target)
  }

  private static func described(_ count: Int, _ prefix: [UInt8]) -> String {
    let begin = Escaping.field(prefix)
    return count == 1
      ? "the key that begins with \(begin)"
      : "\(HumanFormat.count(UInt64(count))) keys that begin with \(begin)"
  }

  private static func removeOne(
    _ key: [UInt8],
    _ write: WriteFlags,
    _ target: Target
  ) async -> Int32 {
    await target.run { (cluster) async throws in
      let removed: RemovalResult
      do {
        removed = try await cluster.delete(key, write.options)
      } catch let error as ClientError where error.code == .conditionFailed {
        try await write.reportFailedCondition(of: key, cluster)
        return ExitCode.no
      }
      guard removed.count > 0 else {
        Diagnostic.note("there is no key \(Escaping.field(key))")
        return ExitCode.notFound
      }
      printResult(removed, target.format)
      return ExitCode.success
    }
  }

  private static func printResult(_ removed: RemovalResult, _ format: Format) {
    switch format {
    case .json, .jsonl:
      Output.line(
        JSON.members(
          ("revision", .number(removed.revision)),
          ("deleted", .number(removed.count)),
          ("previous", removed.previous.first.map(\.wire.json))
        )
      )
    case .name: Output.line(removed.revision)
    case .table, .tsv:
      let revision = Field.number(removed.revision)
      Output.line("revision \(format == .table ? revision.displayText : revision.rawText)")
      for value in removed.previous { Output.line("previous \(Escaping.field(value.value))") }
    }
  }

  private static func removeAll(
    _ prefix: [UInt8],
    _ count: Int,
    _ write: WriteFlags,
    _ target: Target
  ) async -> Int32 {
    await target.run(isShort: false) { (cluster) async throws in
      var progress = ProgressMeter("keys", of: count)
      defer { progress.clear() }
      var last: RemovalResult
      repeat {
        last = try await cluster.deleteRange(
          .prefix(Key(bytes: prefix)),
          limit: write.options.guardedBy == nil ? nil : guardedStep,
          guardedBy: write.options.guardedBy
        )
        progress.add(last.count)
      } while last.hasMore
      progress.clear()
      let gone = UInt64(progress.count)
      guard !target.format.isJSON else {
        Output.line(
          JSON.members(("revision", .number(last.revision)), ("deleted", .number(gone)))
        )
        return ExitCode.success
      }
      let keys = gone == 1 ? "1 key" : "\(HumanFormat.count(gone)) keys"
      Process.printError("\(keys) deleted, revision \(HumanFormat.count(last.revision))")
      return ExitCode.success
    }
  }
}

/// How many keys there are, or the exit code of a question that failed.
enum CountResult {
  case count(Int)
  case failed(Int32)

  var exitCode: Int32 {
    if case .failed(let code) = self { code } else { ExitCode.success }
  }

  static func count(_ keys: Keys, _ target: Target) async -> CountResult {
    var count = 0
    let code = await target.run { (cluster) async throws in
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
    words: [.key],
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
    let text = arguments.hasWord ? try arguments.next("N") : "1"
    try arguments.finish()
    guard let number = Int(text.filter { $0 != "," }) else {
      throw UsageError("N is a number, not '\(text)'", hint: "kvctl incr KEY 5")
    }
    return await target.run { (cluster) async throws in
      var request = TransactionRequest()
      request.add(number, to: Key(bytes: key))
      let result = try await cluster.perform(request)
      guard case .written(let written) = result.steps.first, let sum = written.number else {
        throw ClientError(.incompatible, "the cluster did not say what the sum is")
      }
      if target.format.isJSON {
        PutCommand.printResult(written, target.format)
      } else {
        Output.line(sum)
      }
      return ExitCode.success
    }
  }
}
