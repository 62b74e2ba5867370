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
    argumentKinds: [.key],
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
    return await target.run(reportsDelay: false) { [query] (cluster) async throws in
      let keys = Keys.prefix(Key(bytes: prefix))
      let total = query.revision == 0 ? try await cluster.count(keys) : nil
      var progress = ProgressMeter("keys", of: total)
      defer { progress.clear() }
      var revision: UInt64 = 0
      var leasedCount = 0
      try await cluster.forEachPage(of: keys, query) { entries, pageRevision in
        revision = pageRevision
        var lines: [UInt8] = []
        for entry in entries {
          if entry.lease != nil { leasedCount += 1 }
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
        """
        \(formatKeyCount(progress.count)), \(size) in \(progress.elapsed.displayText), at revision \
        \(HumanFormat.count(revision))
        """
      )
      if leasedCount > 0 {
        Diagnostic.note(
          """
          leases are not exported, so \(formatKeyCount(leasedCount)) will not expire after an \
          import
          """
        )
      }
      return ExitCode.success
    }
  }

  static func formatKeyCount(_ count: Int) -> String {
    count == 1 ? "1 key" : "\(HumanFormat.count(UInt64(count))) keys"
  }
}

/// Implements `kvctl import`.
enum ImportCommand {
  /// The maximum number of keys to import concurrently.
  private static let maxInFlight = 64
  /// The maximum line length, which fits the largest key and value with every byte escaped.
  private static let lineLimit =
    6 * (CommandLimits.valueByteCount + CommandLimits.keyByteCount) + 1024

  static let command = CLICommand(
    name: "import",
    summary: "Import keys and values from JSON Lines",
    argumentKinds: [.file],
    help: """
      usage: kvctl import FILE

      Reads the output of 'kvctl export' from FILE, or from standard input if FILE is
      -. Fields other than key and value are ignored. An import isn't atomic, but it
      skips unchanged keys, so you can safely rerun it after an interruption.
      """,
    run: run
  )

  private enum Change: CaseIterable {
    case new, changed, unchanged
  }

  /// An error for an input line that isn't in the export format.
  private struct InvalidLineError: Error, CustomStringConvertible {
    let description: String
  }

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    let argument = try arguments.nextBytes("FILE")
    try arguments.finish()
    let path =
      argument == [UInt8(ascii: "-")]
      ? nil : argument.first == UInt8(ascii: "@") ? Array(argument.dropFirst()) : argument
    let total: Int?
    do {
      // Validate a regular file in a separate pass, so that nothing is stored if any line is
      // malformed. A pipe can only be read once.
      total =
        if let path, Directory.isRegularFileOrMissing(at: String(decoding: path, as: UTF8.self)) {
          try countEntries(path)
        } else { nil }
    } catch {
      throw UsageError("\(error); nothing was sent")
    }
    return await target.run(reportsDelay: false) { (cluster) async throws in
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
        Diagnostic("import failed after \(ExportCommand.formatKeyCount(progress.count))").emit(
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
        \(ExportCommand.formatKeyCount(progress.count)) in \(progress.elapsed.displayText): \
        \(HumanFormat.count(UInt64(new))) new, \(HumanFormat.count(UInt64(changed))) changed, \
        \(HumanFormat.count(UInt64(changes[.unchanged] ?? 0))) unchanged
        """
      )
      return ExitCode.success
    }
  }

  private static func countEntries(_ path: [UInt8]?) throws -> Int {
    let lines = try InputLines(of: path, limit: lineLimit)
    var (lineNumber, count) = (0, 0)
    while let line = try lines.next() {
      lineNumber += 1
      if try parse(line, lineNumber) != nil { count += 1 }
    }
    return count
  }

  private static func parse(
    _ line: [UInt8],
    _ lineNumber: Int
  ) throws -> (key: [UInt8], value: [UInt8])? {
    guard line.contains(where: { $0 > 32 }) else { return nil }
    let object: JSON
    do throws(JSONError) { object = try JSON(decoding: line) } catch {
      throw InvalidLineError(
        description: "line \(lineNumber): invalid JSON at byte \(error.offset): \(error.reason)"
      )
    }
    guard let key = object["key"]?.bytes, let value = object["value"]?.bytes else {
      throw InvalidLineError(
        description:
          "line \(lineNumber): expected 'key' and 'value' fields with text or base64 data"
      )
    }
    guard (1...CommandLimits.keyByteCount).contains(key.count), value.count <= InputValue.limit
    else {
      throw InvalidLineError(
        description: "line \(lineNumber): key must be 1 to 8192 bytes and value at most 1.5 MiB"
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
      var inFlight: Set<[UInt8]> = []
      var lineNumber = 0
      while let line = try lines.next() {
        lineNumber += 1
        guard let (key, value) = try parse(line, lineNumber) else { continue }
        // Serialize writes to the same key so that the last value wins.
        while inFlight.count >= maxInFlight || inFlight.contains(key) {
          guard let result = try await group.next() else { break }
          inFlight.remove(result.key)
          didStore(result.change)
        }
        inFlight.insert(key)
        group.addTask { (key, try await store(key, value, in: cluster)) }
      }
      for try await result in group { didStore(result.change) }
    }
  }

  private static func store(
    _ key: [UInt8],
    _ value: [UInt8],
    in cluster: Cluster
  ) async throws -> Change {
    let existing = try await cluster.get(key)
    guard existing?.value != value else { return .unchanged }
    try await cluster.put(key, value)
    return existing == nil ? .new : .changed
  }
}
