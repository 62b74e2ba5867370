import RoostBase
import RoostClient
import RoostPlatform
import RoostReports
import RoostWire

/// Implements `kvctl put`.
enum PutCommand {
  static let command = Command(
    name: "put",
    aliases: ["set"],
    summary: "give a key a value",
    words: [.key, .file],
    help: """
      usage: kvctl put KEY VALUE [OPTIONS]

      Gives KEY a value and prints the revision that did it. VALUE may be - for
      standard input or @FILE for a file; @@x is the text @x.

      \(WriteWords.conditions)
        --ttl TIME       the key lives so long
        --lease ID       the key lives as long as that lease
        --keep-life      the key lives as long as what it replaces
        --previous       also print what was there before

      The write is sent again until it is answered, and takes effect once.

        kvctl put config/mailer @mailer.json
        kvctl put jobs/7 mine --if-absent --ttl 30s
      """,
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    let write = try WriteWords(&arguments, isRemoval: false)
    let key = try arguments.nextBytes("KEY", of: "put")
    let word = try arguments.nextBytes("VALUE", of: "put")
    try arguments.finish("put")
    let value = try InputValue.read(word)
    return await target.run { (cluster) async throws in
      do {
        let result = try await cluster.put(key, value, write.options)
        tell(result, target.format)
        return ExitCode.done
      } catch let error as ClientError where error.code == .conditionFailed {
        try await write.tellRefusal(of: key, cluster)
        return ExitCode.no
      }
    }
  }

  static func tell(_ result: WriteResult, _ format: Format) {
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
      Output.line("revision \(format == .table ? revision.shown : revision.bare)")
      if let previous = result.previous {
        Output.line("previous \(Output.field(previous.value))")
      }
    }
  }
}

/// Implements `kvctl get`.
enum GetCommand {
  static let command = Command(
    name: "get",
    summary: "print a key's value, or many keys with theirs",
    words: [.key],
    help: """
      usage: kvctl get KEY [--at REVISION] [--local [--max-age TIME]]
             kvctl get -r PREFIX [--from KEY] [--to KEY] [-n N] [--reverse] [--count]

      Prints the value of KEY, the newest that was committed. In a pipe exactly its
      bytes are written, without a line break. Exit code 3: there is no such key.

        -r, --prefix     all keys that begin so, each with its value; '' is all keys
        --from KEY       from that key on
        --to KEY         up to that key, which is left out
        -n, --limit N    no more than N keys
        --reverse        begin at the end
        --count          only print how many there are
        --at REVISION    as it was then
        --local          what the asked node has: fast, without a leader, maybe old
        --max-age TIME   only from a node that was up to date so short a time ago

        kvctl get -r config/ -o jsonl
      """,
    run: run
  )

  /// How new what is read must be.
  static func consistency(_ arguments: inout Arguments) throws(UsageError) -> ReadConsistency {
    let age = try arguments.time(of: "max-age")
    guard try arguments.flag("local") else {
      guard age == nil else { throw UsageError("--max-age goes with --local") }
      return .linearizable
    }
    return age.map { .recent(within: $0) } ?? .local
  }

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    if try arguments.flag("prefix") { return try await KeyRangeQuestion.run(&arguments, target) }
    let consistency = try consistency(&arguments)
    let revision = try arguments.number(of: "at") ?? 0
    let key = try arguments.nextBytes("KEY", of: "get")
    try arguments.finish("get")
    return await target.run { (cluster) async throws in
      guard let found = try await cluster.get(key, consistency, at: revision) else {
        Complaint.say("there is no key \(Output.field(key))")
        return ExitCode.notFound
      }
      switch target.format {
      case .json, .jsonl: Output.line(found.wire.json)
      case .name: Output.line(Output.field(key))
      case .table, .tsv:
        if Process.outputIsTerminal {
          Output.line(Output.printable(found.value))
        } else {
          Output.write(found.value)
        }
      }
      return ExitCode.done
    }
  }
}

/// Implements `kvctl get -r`: many keys, page after page, all as they were at one revision.
enum KeyRangeQuestion {
  static func run(
    _ arguments: inout Arguments,
    _ target: Target
  ) async throws(UsageError) -> Int32 {
    var query = PageQuery()
    query.consistency = try GetCommand.consistency(&arguments)
    query.limit = Int(clamping: try arguments.number(of: "limit") ?? 0)
    query.revision = try arguments.number(of: "at") ?? 0
    query.isReverse = try arguments.flag("reverse")
    query.keysOnly = target.format == .name
    let onlyCount = try arguments.flag("count")
    let from = try arguments.bytes(of: "from")
    let to = try arguments.bytes(of: "to")
    let prefix = arguments.nextIfAny() ?? []
    try arguments.finish("get")
    let keys = range(prefix, from: from, to: to)
    return await target.run(isShort: false) { [query] (cluster) async throws in
      if onlyCount {
        Output.line(try await cluster.count(keys, query.consistency))
        return ExitCode.done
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
      return ExitCode.done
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

  static let command = Command(
    name: "rm",
    aliases: ["del"],
    summary: "remove a key, or all that begin alike",
    words: [.key],
    help: """
      usage: kvctl rm KEY [OPTIONS]
             kvctl rm -r PREFIX [-y]

      Removes KEY. Exit code 3: there is no such key.

        -r, --prefix     all keys that begin so, however many, in one revision. With
                         --lock 500 at a time: others may see some gone, some not yet
        -y, --yes        don't ask
      \(WriteWords.conditions)
        --previous       also print what was there before

      What was removed can be read with --at for as long as the history goes back.
      """,
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    let isPrefix = try arguments.flag("prefix")
    let isSure = try arguments.flag("yes")
    let write = try WriteWords(&arguments, isRemoval: true)
    let key = try arguments.nextBytes("KEY", of: "rm")
    try arguments.finish("rm")
    guard isPrefix else { return await removeOne(key, write, target) }
    guard write.options.condition == nil, !write.options.wantsPrevious else {
      throw UsageError("conditions and --previous are about one key", hint: "kvctl help txn")
    }
    let count = await Counted.count(.prefix(Key(bytes: key)), target)
    guard case .count(let count) = count else { return count.exitCode }
    guard count > 0 else {
      Complaint.say("no key begins with \(Output.field(key))")
      return ExitCode.notFound
    }
    let what = key.isEmpty ? "all \(Wording.count(UInt64(count))) keys" : described(count, key)
    let question = "Delete \(what) in \(target.title)?"
    guard try Question.confirm(question, isAnswered: isSure) else { return ExitCode.no }
    return await removeAll(key, count, write, target)
  }

  private static func described(_ count: Int, _ prefix: [UInt8]) -> String {
    let begin = Output.field(prefix)
    return count == 1
      ? "the key that begins with \(begin)"
      : "\(Wording.count(UInt64(count))) keys that begin with \(begin)"
  }

  private static func removeOne(
    _ key: [UInt8],
    _ write: WriteWords,
    _ target: Target
  ) async -> Int32 {
    await target.run { (cluster) async throws in
      let removed: RemovalResult
      do {
        removed = try await cluster.delete(key, write.options)
      } catch let error as ClientError where error.code == .conditionFailed {
        try await write.tellRefusal(of: key, cluster)
        return ExitCode.no
      }
      guard removed.count > 0 else {
        Complaint.say("there is no key \(Output.field(key))")
        return ExitCode.notFound
      }
      tell(removed, target.format)
      return ExitCode.done
    }
  }

  private static func tell(_ removed: RemovalResult, _ format: Format) {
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
      Output.line("revision \(format == .table ? revision.shown : revision.bare)")
      for value in removed.previous { Output.line("previous \(Output.field(value.value))") }
    }
  }

  private static func removeAll(
    _ prefix: [UInt8],
    _ count: Int,
    _ write: WriteWords,
    _ target: Target
  ) async -> Int32 {
    await target.run(isShort: false) { (cluster) async throws in
      var progress = Progress("keys", of: count)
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
        return ExitCode.done
      }
      let keys = gone == 1 ? "1 key" : "\(Wording.count(gone)) keys"
      Process.complain("\(keys) deleted, revision \(Wording.count(last.revision))")
      return ExitCode.done
    }
  }
}

/// How many keys there are, or the exit code of a question that failed.
enum Counted {
  case count(Int)
  case failed(Int32)

  var exitCode: Int32 {
    if case .failed(let code) = self { code } else { ExitCode.done }
  }

  static func count(_ keys: Keys, _ target: Target) async -> Counted {
    var count = 0
    let code = await target.run { (cluster) async throws in
      count = try await cluster.count(keys)
      return ExitCode.done
    }
    return code == ExitCode.done ? .count(count) : .failed(code)
  }
}

/// Implements `kvctl incr`.
enum IncrementCommand {
  static let command = Command(
    name: "incr",
    summary: "add to a number",
    words: [.key],
    help: """
      usage: kvctl incr KEY [N]

      Adds N to the number that KEY holds, 1 if N is left out, and prints the sum. A
      key that is not there counts as 0. N may be negative.

        kvctl incr visits
        kvctl incr stock/17 -3
      """,
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    let key = try arguments.nextBytes("KEY", of: "incr")
    let text = arguments.hasWord ? try arguments.next("N", of: "incr") : "1"
    try arguments.finish("incr")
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
        PutCommand.tell(written, target.format)
      } else {
        Output.line(sum)
      }
      return ExitCode.done
    }
  }
}
