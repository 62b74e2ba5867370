import RoostCLI
import RoostClient
import RoostPlatform

/// Implements `kvctl lock`.
///
/// It acquires and renews the lock, and sends each new validity deadline to a ``Watchdog``.
actor LockHolder {
  static let command = CLICommand(
    "lock LOCK -- COMMAND...",
    summary: "Run a command while holding a lock",
    help: """
      Acquires the lock, runs COMMAND, and releases the lock once COMMAND and all its
      child processes have exited. Locks separated by commas are acquired atomically.

      COMMAND inherits the cluster and your identity. It receives the (first) lock's
      name in ROOST_LOCK and an increasing fencing token in ROOST_FENCE. This write is
      rejected once the lock is lost:

        kvctl put KEY VALUE --lock "$ROOST_LOCK" --fence "$ROOST_FENCE"

      This runs a job only once, even if several hosts start it seconds apart:

        kvctl lock report --wait 0 --min-hold 1m -- ./report.sh

      If the cluster is unreachable at the start, kvctl fails at once, or after
      --timeout. Once it is waiting for the lock, it also waits through outages.

      If the lock can't be renewed, COMMAND and its children get SIGTERM when a tenth
      of the TTL remains, and SIGKILL before anyone else can acquire the lock. A
      watchdog process enforces this even if kvctl is suspended or killed. It stops
      only descendants that it may signal, which excludes the work of sudo, docker
      run, ssh, and systemctl. To run a job as root, use 'sudo kvctl lock'.

      \(Watchdog.signalHelp)

      Exits with COMMAND's exit code, 128 plus the signal that killed it, or:
        120  the lock was lost and COMMAND was stopped
        121  the lock is busy; COMMAND was not started
        122  the request failed or was rejected; COMMAND was not started
        126  COMMAND could not be started
      """,
    options: [
      Option("wait", .timeOrZero, help: "Maximum time to wait for the lock (default: forever)"),
      Option("min-hold", .time, help: "Keep running and hold the lock for at least this long"),
      Option("shared", help: "Acquire the lock in shared mode"),
      Option("permits", .text("K/N"), help: "Acquire K of N permits; 1/5 allows five holders"),
      Option(
        "ttl",
        .duration(.seconds(1) ... .seconds(3600), defaultUnit: "s"),
        default: "10s",
        help: "Time until the lock expires if it isn't renewed"
      ),
    ],
    .remote(run)
  )

  private let target: Target
  private let cluster: ClusterClient
  private let gracePeriod: Duration
  private nonisolated let pipe: NumberPipe
  private var acquireTask: Task<Grant?, any Error>?
  /// The task that waits for the rest of the minimum hold time.
  private var holdTask: Task<Void, any Error>?
  /// The termination signal that was received, if any.
  private var stopSignal: Int32?

  private init(_ target: Target, gracePeriod: Duration) throws {
    self.target = target
    cluster = try ClusterClient(target.configuration)
    self.gracePeriod = gracePeriod
    pipe = try NumberPipe()
  }

  private static func run(_ arguments: inout Arguments, _ target: Target) async throws -> Report {
    let command = arguments.takeCommand() ?? []
    let isShared = arguments.flag("shared")
    let permits = try arguments.value(of: "permits")
    let ttl = try arguments.duration("ttl")
    let timeout = try arguments.time(of: "wait")
    let minHold = try arguments.time(of: "min-hold") ?? .zero
    let names = try arguments.nextBytes("LOCK")
    let locks = try names.split(separator: UInt8(ascii: ",")).map {
      try parseLock(Key(bytes: Array($0)), isShared: isShared, permits: permits)
    }
    guard !locks.isEmpty else { throw UsageError("lock name must not be empty") }
    guard let program = command.first.map({ String(decoding: $0, as: UTF8.self) }) else {
      let hint = "kvctl lock \(Output.shellQuoted(names)) -- COMMAND"
      throw UsageError("missing command to run", hint: hint)
    }
    let sessionTarget = target.with {
      $0.sessionLifetime = ttl
      $0.label = "\(Process.hostName) \(Process.id) \(program)"
    }
    do {
      try Signals.installHandlers()
      try SignalRelay.start()
      let holder = try LockHolder(sessionTarget, gracePeriod: ttl / 10)
      return Report(exitCode: try await holder.hold(locks, timeout, command, atLeast: minHold))
    } catch let error as RoostError where error.code == .deadlock {
      let message = "cannot acquire the lock: \(error)"
      let outcome = "the command was not started"
      throw Diagnostic(message, ExitCode.lockBusy, code: error.code.rawValue, details: [outcome])
    } catch let error as RoostError {
      var diagnostic = target.diagnostic(for: error)
      if diagnostic.exitCode != ExitCode.usage { diagnostic.exitCode = ExitCode.notLocked }
      throw diagnostic
    } catch let error as SystemError {
      throw Diagnostic("\(error)", ExitCode.notStarted)
    }
  }

  private static func parseLock(
    _ name: Key,
    isShared: Bool,
    permits: String?
  ) throws(UsageError) -> LockTarget {
    guard let permits else { return isShared ? .shared(name) : .exclusive(name) }
    let numbers = permits.split(separator: "/").compactMap { Int($0) }
    guard !isShared, numbers.count == 2, (1...max(1, numbers[1])).contains(numbers[0]) else {
      throw UsageError(
        "invalid --permits '\(permits)': expected K/N (such as 1/5) without --shared"
      )
    }
    return .permits(numbers[0], of: numbers[1], name)
  }

  /// Runs the command under the locks and returns its exit code.
  private func hold(
    _ locks: [LockTarget],
    _ timeout: Duration?,
    _ command: [[UInt8]],
    atLeast minHold: Duration
  ) async throws -> Int32 {
    let signalTask = Task {
      _ = await Signals.waitForTermination()
      handleTermination()
    }
    defer { signalTask.cancel() }
    let waiter = LockWaitReporter(cluster: cluster, names: locks.map(\.name))
    let acquireTask = Task { try await waiter.acquire(locks, timeout) }
    self.acquireTask = acquireTask
    let result: Result<Int32, any Error>
    do {
      guard let grant = try await acquireTask.value, stopSignal == nil else {
        throw Diagnostic("the lock is busy; the command was not started", ExitCode.lockBusy)
      }
      result = .success(try await run(command, grant, until: .now + minHold))
    } catch {
      result = stopSignal.map { .success(128 + $0) } ?? .failure(error)
    }
    // Closing the session also releases any lock that was granted after a cancellation.
    await cluster.close()
    return try result.get()
  }

  private func handleTermination() {
    stopSignal = Signals.termination
    acquireTask?.cancel()
    holdTask?.cancel()
    pipe.send(.termination)
  }

  private func run(
    _ command: [[UInt8]],
    _ grant: Grant,
    until releaseTime: ContinuousClock.Instant
  ) async throws -> Int32 {
    let code = try await runWithWatchdog(command, grant)
    let wasValid = await cluster.validityDeadline(grant) != nil
    let lingers = wasValid && code != ExitCode.notStarted && stopSignal == nil && .now < releaseTime
    if lingers {
      holdTask = Task { try await Task.sleep(until: releaseTime) }
      _ = await holdTask?.result
    }
    let wasHeld = try? await cluster.release(grant)
    guard code < ExitCode.lockLost, wasHeld == false else { return code }
    guard lingers else { throw Diagnostic.lockLost("the lock was lost before the command exited") }
    throw Diagnostic.lockLost("the lock was lost before the end of --min-hold")
  }

  private func runWithWatchdog(_ command: [[UInt8]], _ grant: Grant) async throws -> Int32 {
    guard let deadline = await cluster.validityDeadline(grant) else {
      throw Diagnostic("the lock was lost before the command was started", ExitCode.lockLost)
    }
    var environment = try target.childEnvironment()
    // A write is guarded by a single lock, as with a `Grant` in the client library.
    environment["ROOST_LOCK"] = grant.locks[0].bytes
    environment["ROOST_FENCE"] = Array("\(grant.token)".utf8)
    let process = try Watchdog.start(
      command,
      as: .lockHolder,
      environment,
      timing: (deadline, gracePeriod),
      reading: pipe
    )
    let deadlineTask = Task { await sendDeadlines(grant, from: deadline) }
    let lossTask = Task {
      if let loss = await cluster.loss(of: grant) { pipe.send(.lockLost(loss)) }
    }
    let code = await SignalRelay.relay(untilExitOf: process) {
      self.pipe.send(.signal($0, isFromTerminal: $1))
    }
    deadlineTask.cancel()
    lossTask.cancel()
    return code
  }

  /// Sends the lock's validity deadline to the watchdog whenever a renewal extends it.
  private func sendDeadlines(_ grant: Grant, from initialDeadline: UInt64) async {
    var lastDeadline = initialDeadline
    while !Task.isCancelled, let deadline = await cluster.validityDeadline(grant) {
      if deadline > lastDeadline {
        lastDeadline = deadline
        pipe.send(.deadline(deadline))
      }
      // Poll faster as SIGTERM approaches, so that a late renewal still prevents it.
      let validity = deadline - min(deadline, SystemClock.monotonicNanoseconds())
      let delay = min(gracePeriod, .nanoseconds(validity) - gracePeriod) / 2
      try? await Task.sleep(for: max(delay, .milliseconds(1)))
    }
  }
}
