import RoostBase
import RoostCLI
import RoostClient
import RoostPlatform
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
      1 if it fails, or 126 if it can't be started. COMMAND inherits the cluster and
      your identity, and receives ROOST_KEY, ROOST_REVISION, and ROOST_EVENT_TYPE
      (put or delete).

        kvctl watch config/nginx -- systemctl reload nginx

      Ctrl-C or SIGTERM also reaches COMMAND. Once that has exited, kvctl prints a
      command for resuming and exits with 130. Exits with 10 if the requested
      revision has been compacted, or with 1 if it is beyond the next one.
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
          // The signal is checked directly, because the task is canceled only a moment later.
          guard Signals.termination == nil else { throw CancellationError() }
          if command.isEmpty {
            Self.report(change).print()
          } else if case let code = try await execute(command, for: change, target), code != 0 {
            guard Signals.termination == nil else { throw CancellationError() }
            throw Diagnostic("the command exited with \(code)", hint: resumeHint()).afterChange([])
          }
          next += 1
        }
      } catch is CancellationError {
        (report.exitCode, report.hint) = (130, resumeHint())
      } catch let error as SystemError {
        throw Diagnostic("\(error)", ExitCode.notStarted, hint: resumeHint())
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
    var environment = try target.childEnvironment()
    environment["ROOST_REVISION"] = Array("\(change.revision)".utf8)
    environment["ROOST_EVENT_TYPE"] = Array((change.rawEntry == nil ? "delete" : "put").utf8)
    // A variable can't contain NUL, and a truncated key would name another one.
    let key = change.key.bytes
    environment["ROOST_KEY"] = key.contains(0) ? Array(Escaping.field(key).utf8) : key
    let process = try ChildProcess(command, inOwnGroup: false, environment: environment)
    return await withTaskCancellationHandler {
      await process.waitForExit()
    } onCancel: {
      // The terminal has already sent Ctrl-C to the command, which is in this process group.
      if Signals.termination == 15 { process.terminate() }
    }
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
