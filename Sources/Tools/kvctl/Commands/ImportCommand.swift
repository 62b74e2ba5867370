import RoostBase
import RoostCLI
import RoostClient
import RoostPlatform
import RoostReports

/// Implements `kvctl import`.
enum ImportCommand {
  static let command = CLICommand(
    name: "import",
    summary: "Import keys and values from JSON Lines",
    argumentKinds: [.file],
    help: """
      usage: kvctl import FILE

      Reads the output of 'kvctl export' from FILE, or from standard input if FILE is
      -. Fields other than key and value are ignored. If a key repeats, its last
      value wins. A regular file is validated before anything is sent.

      Keys are written in concurrent transactions of up to \(ImportBatch.maxEntryCount) keys, so an
      import isn't atomic. After a failure, it reports which lines were imported. It
      skips unchanged keys, so you can safely rerun it.
      """,
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    // A session acknowledges its replies. Without one, they would fill the cluster's reply cache.
    var target = try Target(&arguments, sessionLifetime: .seconds(30))
    // A batch waits for the others in flight, which takes long for a user with a rate limit.
    if !arguments.has("timeout") { target = target.with { $0.timeout = .seconds(60) } }
    let argument = try arguments.nextBytes("FILE")
    try arguments.finish()
    let path =
      argument == [UInt8(ascii: "-")]
      ? nil : argument.first == UInt8(ascii: "@") ? Array(argument.dropFirst()) : argument
    let total: Int?
    do {
      total = try validate(path)
    } catch {
      throw UsageError("\(error); nothing was sent")
    }
    return await target.run(reportsDelay: false) { [target] (cluster) async throws in
      var importer = Importer(into: cluster, total: total)
      await importer.run(try ImportReader(path))
      await cluster.close()
      return report(importer, to: target)
    }
  }

  /// Parses a regular file and returns its number of keys, or returns `nil` for a pipe, which can
  /// be read only once.
  private static func validate(_ path: [UInt8]?) throws -> Int? {
    guard let path, Directory.isRegularFileOrMissing(at: String(decoding: path, as: UTF8.self))
    else { return nil }
    let reader = try ImportReader(path)
    var count = 0
    while try reader.next() != nil { count += 1 }
    return count
  }

  private static func report(_ importer: Importer, to target: Target) -> Int32 {
    let counts = importer.counts
    let keys = ExportCommand.formatKeyCount(counts.total)
    let summary = """
      \(HumanFormat.count(UInt64(counts.new))) new, \
      \(HumanFormat.count(UInt64(counts.changed))) changed, \
      \(HumanFormat.count(UInt64(counts.unchanged))) unchanged
      """
    // An unknown outcome takes precedence, because it determines the exit code.
    let failure = importer.failures.first(where: \.isOutcomeUnknown) ?? importer.failures.first
    guard let error = failure?.error ?? importer.inputError else {
      Diagnostic.note("\(keys) in \(importer.elapsed.displayText): \(summary)")
      if target.format.isJSON {
        Output.line(
          JSON.members(
            ("new", .number(counts.new)),
            ("changed", .number(counts.changed)),
            ("unchanged", .number(counts.unchanged))
          )
        )
      }
      return ExitCode.success
    }
    let outcome = ["import stopped after \(keys): \(summary)"] + describeLines(of: importer)
    let clientError = error as? RoostError ?? RoostError(.system, "\(error)")
    return target.report(clientError, partialOutcome: outcome)
  }

  private static func describeLines(of importer: Importer) -> [String] {
    var ranges: [(first: Int, last: Int, state: String)] = []
    func extend(through last: Int, _ state: String) {
      let first = (ranges.last?.last ?? 0) + 1
      guard first <= last else { return }
      let merged = ranges.last?.state == state ? ranges.removeLast().first : first
      ranges.append((merged, last, state))
    }
    for failure in importer.failures {
      extend(through: failure.lines.lowerBound - 1, "imported")
      let state = failure.isOutcomeUnknown ? "may have been imported" : "not imported"
      extend(through: failure.lines.upperBound, state)
    }
    extend(through: importer.lastSentLine, "imported")
    extend(through: .max, "not imported")
    return ranges.map { first, last, state in
      "  lines \(first) to \(last == .max ? "the end" : "\(last)"): \(state)"
    } + ["fix the cause and run the import again; it skips unchanged keys"]
  }
}
