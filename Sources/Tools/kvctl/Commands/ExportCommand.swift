import RoostBase
import RoostCLI
import RoostClient
import RoostPlatform
import RoostReports
import RoostWire

/// Implements `kvctl export`.
enum ExportCommand {
  static let command = CLICommand(
    name: "export",
    summary: "Export keys and values as JSON Lines",
    words: [.key],
    help: """
      usage: kvctl export [PREFIX] [OPTIONS]

      Prints each key under PREFIX as {"key":...,"value":...}, all at one revision,
      for 'kvctl import'. Data that isn't UTF-8 is written as {"base64":"..."}.

        kvctl export orders/ > orders.jsonl
      """,
    options: [.revision],
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    var query = PageQuery()
    query.revision = try arguments.number(of: "at") ?? 0
    let prefix = arguments.nextIfAny() ?? []
    try arguments.finish()
    return await target.run(isShort: false) { [query] (cluster) async throws in
      let keys = Keys.prefix(Key(bytes: prefix))
      let total = query.revision == 0 ? try await cluster.count(keys) : nil
      var progress = ProgressMeter("keys", of: total)
      defer { progress.clear() }
      var revision: UInt64 = 0
      var leased = 0
      try await cluster.forEachPage(of: keys, query) { entries, read in
        revision = read
        var lines: [UInt8] = []
        for entry in entries {
          if entry.lease != nil { leased += 1 }
          JSON.members(
            ("key", JSON(bytes: entry.key.bytes)),
            ("value", JSON(bytes: entry.value))
          ).encode(into: &lines)
          lines.append(10)
        }
        Output.write(lines)
        progress.add(entries.count, bytes: lines.count)
      }
      progress.clear()
      let size = HumanFormat.bytes(UInt64(progress.byteCount))
      Diagnostic.note(
        "\(keysText(progress.count)), \(size) in \(progress.elapsed.displayText), all as of revision \(HumanFormat.count(revision))"
      )
      if leased > 0 {
        Diagnostic.note(
          "\(keysText(leased)) of them would end with a lease; an import lets them stay"
        )
      }
      return ExitCode.success
    }
  }

  static func keysText(_ count: Int) -> String {
    count == 1 ? "1 key" : "\(HumanFormat.count(UInt64(count))) keys"
  }
}

/// Implements `kvctl import`.
enum ImportCommand {
  /// How many keys are on their way at once.
  private static let window = 64
  /// The longest key and value, each byte escaped.
  private static let lineLimit =
    6 * (CommandLimits.valueByteCount + CommandLimits.keyByteCount) + 1024

  static let command = CLICommand(
    name: "import",
    summary: "Import keys and values from JSON Lines",
    words: [.file],
    help: """
      usage: kvctl import FILE

      Reads the output of 'kvctl export' from FILE, or from standard input if FILE is
      -. Fields other than key and value are ignored. An import isn't atomic, but it
      skips unchanged keys, so you can safely rerun it after an interruption.
      """,
    run: run
  )

  private enum Change: CaseIterable {
    case new, changed, equal
  }

  /// A line that is none of an export.
  private struct InvalidLineError: Error, CustomStringConvertible {
    let description: String
  }

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    let word = try arguments.nextBytes("FILE")
    try arguments.finish()
    let path =
      word == [UInt8(ascii: "-")]
      ? nil : word.first == UInt8(ascii: "@") ? Array(word.dropFirst()) : word
    let total: Int?
    do {
      // A file is read twice, so that a mistake in its last line is found before anything is stored.
      // A pipe can be read only once.
      total =
        if let path, Directory.canHoldFile(at: String(decoding: path, as: UTF8.self)) {
          try count(path)
        } else { nil }
    } catch {
      throw UsageError("\(error); nothing was sent")
    }
    return await target.run(isShort: false) { (cluster) async throws in
      var progress = ProgressMeter("keys", of: total)
      var changes: [Change: Int] = [:]
      defer { progress.clear() }
      do {
        try await store(path, in: cluster) { change in
          changes[change, default: 0] += 1
          progress.add(1)
        }
      } catch {
        progress.clear()
        Diagnostic("the import was cut after \(ExportCommand.keysText(progress.count))").emit(
          asJSON: false
        )
        if let error = error as? InvalidLineError {
          Diagnostic.note(error.description)
          return ExitCode.failed
        }
        throw error
      }
      progress.clear()
      let (new, changed) = (changes[.new] ?? 0, changes[.changed] ?? 0)
      Diagnostic.note(
        """
        \(ExportCommand.keysText(progress.count)) in \(progress.elapsed.displayText): \
        \(HumanFormat.count(UInt64(new))) new, \(HumanFormat.count(UInt64(changed))) changed, \
        \(HumanFormat.count(UInt64(changes[.equal] ?? 0))) equal
        """
      )
      return ExitCode.success
    }
  }

  private static func count(_ path: [UInt8]?) throws -> Int {
    let lines = try InputLines(of: path, limit: lineLimit)
    var (number, count) = (0, 0)
    while let line = try lines.next() {
      number += 1
      if try parse(line, number) != nil { count += 1 }
    }
    return count
  }

  private static func parse(
    _ line: [UInt8],
    _ number: Int
  ) throws -> (key: [UInt8], value: [UInt8])? {
    guard line.contains(where: { $0 > 32 }) else { return nil }
    let object: JSON
    do throws(JSONError) { object = try JSON(decoding: line) } catch {
      throw InvalidLineError(
        description: "line \(number) is no JSON: \(error.reason), at byte \(error.offset)"
      )
    }
    guard let key = object["key"]?.bytes, let value = object["value"]?.bytes else {
      throw InvalidLineError(
        description: "line \(number) has no key and value that are text or base64"
      )
    }
    guard (1...CommandLimits.keyByteCount).contains(key.count), value.count <= InputValue.limit
    else {
      throw InvalidLineError(
        description: "line \(number): a key has 1 to 8192 bytes, a value up to 1.5 MiB"
      )
    }
    return (key, value)
  }

  private static func store(
    _ path: [UInt8]?,
    in cluster: Cluster,
    _ didStore: (Change) -> Void
  ) async throws {
    let lines = try InputLines(of: path, limit: lineLimit)
    try await withThrowingTaskGroup(of: (key: [UInt8], change: Change).self) { group in
      var running: Set<[UInt8]> = []
      var number = 0
      while let line = try lines.next() {
        number += 1
        guard let (key, value) = try parse(line, number) else { continue }
        // A key that comes twice keeps the later value.
        while running.count >= window || running.contains(key) {
          guard let done = try await group.next() else { break }
          running.remove(done.key)
          didStore(done.change)
        }
        running.insert(key)
        group.addTask { (key, try await store(key, value, in: cluster)) }
      }
      for try await done in group { didStore(done.change) }
    }
  }

  private static func store(
    _ key: [UInt8],
    _ value: [UInt8],
    in cluster: Cluster
  ) async throws -> Change {
    let found = try await cluster.get(key)
    guard found?.value != value else { return .equal }
    try await cluster.put(key, value)
    return found == nil ? .new : .changed
  }
}
