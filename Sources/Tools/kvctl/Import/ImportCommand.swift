import RoostBase
import RoostCLI
import RoostClient
import RoostPlatform
import RoostReports

/// Implements `kvctl import`.
enum ImportCommand {
  static let command = CLICommand(
    "import FILE",
    summary: "Import keys and values from JSON Lines",
    help: """
      Reads the output of 'kvctl export' from FILE, or from standard input if FILE is
      -. Fields other than key and value are ignored. If a key repeats, its last
      value wins. A regular file is validated before anything is sent.

      Keys are written in concurrent transactions of up to \(ImportBatch.maxEntryCount) keys, so an
      import isn't atomic. After a failure, it reports which lines were imported. It
      skips unchanged keys, so you can safely rerun it.
      """,
    .remote(run)
  )

  private static func run(_ arguments: inout Arguments, _ target: Target) async throws -> Report {
    // A session acknowledges its replies. Without one, they would fill the cluster's reply cache.
    var target = target.with { $0.sessionLifetime = .seconds(30) }
    // A batch waits for the others in flight, which takes long for a user with a rate limit.
    if !arguments.has("timeout") { target = target.with { $0.timeout = .seconds(60) } }
    let argument = try arguments.nextBytes("FILE")
    let path =
      argument == [UInt8(ascii: "-")]
      ? nil : argument.first == UInt8(ascii: "@") ? Array(argument.dropFirst()) : argument
    let total: Int?
    do {
      total = try validate(path)
    } catch {
      throw UsageError("\(error); nothing was sent")
    }
    let cluster = try ClusterClient(target.configuration)
    var importer = Importer(into: cluster, total: total)
    await importer.run(try ImportReader(path))
    await cluster.close()
    return try report(importer, to: target)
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

  private static func report(_ importer: Importer, to target: Target) throws -> Report {
    let counts = importer.counts
    let keys = HumanFormat.count(UInt64(counts.total), "key")
    let summary = """
      \(HumanFormat.count(UInt64(counts.new))) new, \
      \(HumanFormat.count(UInt64(counts.changed))) changed, \
      \(HumanFormat.count(UInt64(counts.unchanged))) unchanged
      """
    // An unknown outcome takes precedence, because it determines the exit code.
    let failure = importer.failures.first(where: \.isOutcomeUnknown) ?? importer.failures.first
    guard let error = failure?.error ?? importer.inputError else {
      let json = JSON.members(
        ("newCount", .number(counts.new)),
        ("changedCount", .number(counts.changed)),
        ("unchangedCount", .number(counts.unchanged))
      )
      return Report(json, "\(keys) in \(importer.elapsed.displayText): \(summary)")
    }
    let outcome = ["import stopped after \(keys): \(summary)"] + describeLines(of: importer)
    let clientError = error as? RoostError ?? RoostError(.system, "\(error)")
    throw target.diagnostic(for: clientError, partialOutcome: outcome)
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
