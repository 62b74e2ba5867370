import RoostBase
import RoostCLI
import RoostClient
import RoostReports

/// Implements `kvctl watch`.
enum WatchCommand {
  static let command = CLICommand(
    "watch KEY [-- COMMAND...]",
    summary: "Stream changes, or run a command for each",
    help: """
      Prints each change exactly once, resuming automatically after node failures.
      When piped, prints tab-separated columns: revision, put or rm, key, value.

      Given a COMMAND, runs it for each change instead, one at a time, and exits with
      1 if it fails. COMMAND inherits the cluster and your identity, and receives
      ROOST_KEY, ROOST_REVISION, and ROOST_CHANGE (put or rm).

        kvctl watch config/nginx -- systemctl reload nginx

      Ctrl-C prints a command for resuming and exits with 130. Exits with 10 if the
      requested revision has been compacted.
      """,
    options: [
      .prefix,
      Option("from", .number("REVISION"), help: "Replay changes starting at this revision"),
      .limit, .previous,
    ],
    .remote(run)
  )

  private static func run(_ arguments: inout Arguments, _ target: Target) async throws -> Report {
    var command = arguments.takeCommand() ?? []
    // A single word after `--` is a key that may start with a dash.
    let key =
      !arguments.hasPositional && command.count == 1
      ? command.removeFirst() : try arguments.nextBytes("KEY")
    let isPrefix = arguments.flag("prefix")
    let startRevision = try arguments.number(of: "from")
    let limit = try arguments.number(of: "limit") ?? .max
    var options = WatchOptions()
    options.wantsPrevious = command.isEmpty && arguments.flag("previous")
    try arguments.finish()
    let selection = (isPrefix ? "-r " : "") + Output.shellQuoted(key)
    let suffix =
      command.isEmpty ? "" : " -- " + command.map(Output.shellQuoted).joined(separator: " ")
    let cluster = try ClusterClient(target.configuration)
    try Signals.installHandlers()
    let baseRevision =
      if let startRevision { startRevision - min(startRevision, 1) } else {
        try await cluster.revision()
      }
    let watch = try await cluster.watch(
      isPrefix ? .prefix(Key(bytes: key)) : .key(Key(bytes: key)),
      as: [UInt8].self,
      after: StoreRevision(baseRevision),
      options: options
    )
    let watchTask = Task { [command] in
      var next = baseRevision + 1
      func resumeHint() -> String { target.hint("watch \(selection) --from \(next)") + suffix }
      var changes = watch.makeAsyncIterator()
      var report = Report()
      do {
        for _ in 0..<limit {
          guard let change = try await changes.next() else { break }
          next = change.revision.rawValue
          if command.isEmpty {
            Self.report(change).print()
          } else if case let code = try await execute(command, for: change, target), code != 0 {
            try Task.checkCancellation()
            throw Diagnostic("the command exited with \(code)", hint: resumeHint()).afterChange([])
          }
          next += 1
        }
      } catch is CancellationError {
        (report.exitCode, report.hint) = (130, resumeHint())
      }
      return report
    }
    let signalTask = Task {
      _ = await Signals.waitForTermination()
      watchTask.cancel()
    }
    defer { signalTask.cancel() }
    return try await watchTask.value
  }

  /// Runs the command for one change and returns its exit code.
  private static func execute(
    _ command: [[UInt8]],
    for change: Change<[UInt8]>,
    _ target: Target
  ) async throws -> Int32 {
    // This process has other threads, so it can't safely modify its own environment.
    let variables = try target.childEnvironment()
    var words = ["/usr/bin/env"] + variables.flatMap { ["-u", $0.name] }
    words += variables.compactMap { name, value in value.map { "\(name)=\($0)" } }
    words.append("ROOST_REVISION=\(change.revision)")
    words.append("ROOST_CHANGE=\(change.rawEntry == nil ? "rm" : "put")")
    // A variable can't contain NUL, and a truncated key would name another one.
    let key = change.key.bytes
    let keyVariable = "ROOST_KEY=".utf8 + (key.contains(0) ? Array(Escaping.field(key).utf8) : key)
    let line: [[UInt8]] = words.map { Array($0.utf8) } + [keyVariable] + command
    return await (try ChildProcess(line, inOwnGroup: false)).waitForExit()
  }

  private static func report(_ change: Change<[UInt8]>) -> Report {
    var report = Report(change.json)
    guard report.json == nil else { return report }
    var fields = [Escaping.field(change.key.bytes)]
    if let value = change.rawEntry?.value { fields.append(Escaping.field(value)) }
    if let previous = change.rawPrevious {
      fields.append("previous " + Escaping.field(previous.value))
    }
    let isRemoval = change.rawEntry == nil
    if Output.format == .table {
      let time = LocalTime.text(nanosecondsAgo: 0)
      report.lines = [([time, isRemoval ? "rm " : "put"] + fields).joined(separator: "  ")]
    }
    report.piped = (["\(change.revision)", isRemoval ? "rm" : "put"] + fields).joined(
      separator: "\t"
    )
    report.name = fields[0]
    return report
  }
}
