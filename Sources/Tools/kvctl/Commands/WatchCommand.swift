import RoostBase
import RoostCLI
import RoostClient
import RoostPlatform
import RoostReports
import Synchronization

/// Implements `kvctl watch`.
enum WatchCommand {
  static let command = CLICommand(
    "watch KEY [-- COMMAND...]",
    summary: "Stream changes, or run a command after them",
    help: """
      Prints each change exactly once, resuming automatically after node failures.
      When piped, prints tab-separated columns: revision, put or delete, key, value.
      Exits with 10 if the requested revision has been compacted, or with 1 if it is
      beyond the next one. Exits with 130 after Ctrl-C or SIGTERM.

      Given a COMMAND, runs it at the start, and then once for all changes since its
      last run began, even across outages, compaction, and restores. COMMAND inherits
      the cluster and your identity, and receives ROOST_REVISION. Without -r, its
      standard input is the key's value, which is empty if the key doesn't exist.

        kvctl watch config/motd -- sh -c 'cat > /etc/motd'

      A failed COMMAND runs again at the next change, or after a delay that doubles
      from 1s to 1m. Exits with 126 if the first run can't be started. With --limit,
      stops after N runs and returns the last exit code.

      \(Watchdog.signalHelp)
      """,
    options: [
      .prefix,
      Option("from", .number("REVISION"), help: "Replay changes starting at this revision"),
      .limit, .previous,
    ],
    .remote(run)
  )

  private static func run(_ arguments: inout Arguments, _ target: Target) async throws -> Report {
    let key = try arguments.nextBytes("KEY")
    let isPrefix = arguments.flag("prefix")
    let keys: Keys = isPrefix ? .prefix(Key(bytes: key)) : .key(Key(bytes: key))
    let limit = try arguments.number(of: "limit") ?? .max
    if let command = arguments.takeCommand() {
      try arguments.finish()
      // If standard input is closed, this keeps the client from getting its descriptor.
      try ChildProcess.setInput([])
      return try await withCancellationOnSignal {
        try SignalRelay.start()
        do {
          return try await follow(keys, passesValue: !isPrefix, command, limit: limit, target)
        } catch is CancellationError {
          return Report(exitCode: 130)
        }
      }
    }
    let startRevision = try arguments.number(of: "from")
    let options = WatchOptions(wantsPrevious: arguments.flag("previous"))
    let selection = (isPrefix ? "-r " : "") + Output.shellQuoted(key)
    let cluster = try ClusterClient(target.configuration)
    let baseRevision =
      if let startRevision { startRevision - min(startRevision, 1) } else {
        try await cluster.revision()
      }
    let start = StoreRevision(baseRevision)
    let watch = try await watch(keys, after: start, options, cluster)
    return try await withCancellationOnSignal {
      var next = baseRevision + 1
      var changes = watch.makeAsyncIterator()
      var report = Report()
      do {
        for _ in 0..<limit {
          guard let change = try await changes.next() else { break }
          next = change.revision.rawValue
          // The signal is checked directly, because the task is canceled only a moment later.
          guard Signals.termination == nil else { throw CancellationError() }
          Self.report(change).print()
          next += 1
        }
      } catch is CancellationError {
        report.exitCode = 130
        report.hint = target.hint("watch \(selection) --from \(next)")
      }
      return report
    }
  }

  private static func watch(
    _ keys: Keys,
    after revision: StoreRevision,
    _ options: WatchOptions,
    _ cluster: ClusterClient
  ) async throws -> Watch<[UInt8]> {
    var watch = try await cluster.watch(keys, as: [UInt8].self, after: revision, options: options)
    let warning = StaleWatchWarning()
    watch.onInterruption = { warning.update(reason: $0) }
    return watch
  }

  /// Runs the command for the current state, and again whenever that state is out of date.
  private static func follow(
    _ keys: Keys,
    passesValue: Bool,
    _ command: [[UInt8]],
    limit: UInt64,
    _ target: Target
  ) async throws -> Report {
    let cluster = try ClusterClient(target.configuration)
    var environment = try target.childEnvironment()
    var query = PageQuery()
    query.limit = 1
    query.keysOnly = !passesValue
    var page = try await cluster.page(keys, query)
    var delay = Duration.zero
    for run in 0..<limit {
      let revision = page.revision
      let change = Task { try await retrying { try await wait(for: keys, revision, cluster) } }
      environment["ROOST_REVISION"] = Array("\(revision)".utf8)
      try ChildProcess.setInput(page.values.first?.value ?? [])
      let code = try await Watchdog.run(command, as: .handler, environment)
      guard Signals.termination == nil, !SignalRelay.wasInterrupted else {
        throw CancellationError()
      }
      if run == limit - 1 || run == 0 && code == ExitCode.notStarted {
        return Report(exitCode: code)
      }
      // A reader such as `head` has left, so no later run could print anything either.
      if Process.outputIsBroken { break }
      // Without a retry, a command that failed during an outage would miss the last change.
      delay = code == 0 ? .zero : min(max(delay * 2, .seconds(1)), .seconds(60))
      let timer = Task { [delay] in
        guard code != 0 else { return }
        Output.note("warning: the command exited with \(code); retrying in \(delay.displayText)")
        try await Task.sleep(for: delay)
        change.cancel()
      }
      _ = await withTaskCancellationHandler {
        await change.result
      } onCancel: {
        change.cancel()
      }
      timer.cancel()
      page = try await retrying { try await cluster.page(keys, query) }
    }
    return Report()
  }

  /// Waits for a change after `revision`, or until the history can no longer rule one out.
  private static func wait(
    for keys: Keys,
    _ revision: StoreRevision,
    _ cluster: ClusterClient
  ) async throws {
    do {
      for try await _ in try await watch(keys, after: revision, WatchOptions(), cluster) { return }
    } catch let error as RoostError where error.isHistoryUnavailable {
      return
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
      report.lines = [([time, isRemoval ? "delete" : "put   "] + fields).joined(separator: "  ")]
    }
    report.piped = (["\(change.revision)", isRemoval ? "delete" : "put"] + fields).joined(
      separator: "\t"
    )
    report.name = fields[0]
    return report
  }
}

/// Reports a watch that stays stale for longer than a failover takes, and its recovery.
private final class StaleWatchWarning: Sendable {
  /// The task that prints the warning, unless it is canceled first.
  private let timer = Mutex<Task<Void, any Error>?>(nil)

  deinit { timer.withLock { $0?.cancel() } }

  func update(reason: String?) {
    let next = reason.map { reason in
      Task {
        try await Task.sleep(for: .seconds(2))
        Output.note("warning: the watch is stale: \(reason)")
      }
    }
    guard let previous = timer.withLock({ exchange(&$0, with: next) }) else { return }
    previous.cancel()
    Task { if case .success = await previous.result { Output.note("the watch has resumed") } }
  }
}
