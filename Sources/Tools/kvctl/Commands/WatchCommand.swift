import RoostBase
import RoostCLI
import RoostClient
import RoostReports

/// Implements `kvctl watch`.
enum WatchCommand {
  static let command = CLICommand(
    name: "watch",
    summary: "Stream changes to a key or prefix",
    argumentKinds: [.key],
    help: """
      usage: kvctl watch KEY [OPTIONS]
             kvctl watch -r PREFIX [OPTIONS]

      Prints each change exactly once, resuming automatically after node failures.
      When piped, prints tab-separated columns: revision, put or rm, key, value.

      Ctrl-C prints a command for resuming and exits with 130. Exits with 10 if the
      requested revision has been compacted.
      """,
    options: [
      .prefix,
      Option("from", .number("REVISION"), help: "Replay changes starting at this revision"),
      .limit, .previous,
    ],
    run: run
  )

  private static func run(_ arguments: inout Arguments) async throws(UsageError) -> Int32 {
    let target = try Target(&arguments)
    let isPrefix = arguments.flag("prefix")
    let startRevision = try arguments.number(of: "from")
    let limit = try arguments.number(of: "limit") ?? .max
    var options = WatchOptions()
    options.wantsPrevious = arguments.flag("previous")
    let key = try arguments.nextBytes("KEY")
    try arguments.finish()
    let keys: Keys = isPrefix ? .prefix(Key(bytes: key)) : .key(Key(bytes: key))
    return await target.run(reportsDelay: false) { [options] (cluster) async throws in
      try Signals.installHandlers()
      let baseRevision =
        if let startRevision { startRevision - min(startRevision, 1) } else {
          try await cluster.revision()
        }
      let watch = try await cluster.watch(
        keys,
        as: [UInt8].self,
        after: StoreRevision(baseRevision),
        options: options
      )
      let tracker = RevisionTracker(baseRevision)
      let printTask = Task {
        var count: UInt64 = 0
        var changes = watch.makeAsyncIterator()
        while count < limit, let change = try await changes.next() {
          printChange(change, target.format)
          await tracker.advance(to: change.revision.rawValue)
          count += 1
        }
      }
      let signalTask = Task {
        _ = await Signals.waitForTermination()
        printTask.cancel()
      }
      defer { signalTask.cancel() }
      do {
        try await printTask.value
        return ExitCode.success
      } catch is CancellationError {
        let name = Output.shellQuoted(key)
        let next = HumanFormat.count(await tracker.revision + 1)
        Diagnostic.hint(target.hint("watch \(isPrefix ? "-r " : "")\(name) --from \(next)"))
        return 130
      }
    }
  }

  /// Tracks the last printed revision for the resume hint.
  private actor RevisionTracker {
    private(set) var revision: UInt64

    init(_ revision: UInt64) { self.revision = revision }

    func advance(to revision: UInt64) { self.revision = revision }
  }

  private static func printChange(_ change: Change<[UInt8]>, _ format: Format) {
    var fields = [change.rawEntry == nil ? "rm" : "put", Escaping.field(change.key.bytes)]
    if let value = change.rawEntry?.value { fields.append(Escaping.field(value)) }
    if let previous = change.rawPrevious {
      fields.append("previous " + Escaping.field(previous.value))
    }
    switch format {
    case .json, .jsonl: Output.line(change.json)
    case .name: Output.line(fields[1])
    case .tsv: Output.line((["\(change.revision)"] + fields).joined(separator: "\t"))
    case .table:
      let time = LocalTime.text(nanosecondsAgo: 0)
      let operation = fields[0] == "rm" ? "rm " : "put"
      Output.line(([time, operation] + fields.dropFirst()).joined(separator: "  "))
    }
  }
}
