import RoostCLI
import RoostClient
import RoostPlatform
import Synchronization

/// A supervisor for the command passed to `kvctl lock`, `put`, or `watch`.
///
/// If a lock can't be renewed, the watchdog terminates the command before the lock expires.
///
/// The watchdog is a separate process, so it keeps working if kvctl is suspended or killed. It
/// receives each ``WatchdogMessage`` through a pipe. EOF means that kvctl has exited, so the
/// command must stop. Only the watchdog knows whether it stopped the command, so it prints why.
struct Watchdog {
  /// The purpose of a command, which determines what happens to descendants that outlive it.
  enum Role: String {
    /// The lock is held until they exit, since they may still be using the protected resource.
    case lockHolder
    /// They are stopped, since the service is about to be deregistered.
    case service
    /// They keep running unless the command was interrupted, since it may have started a daemon.
    case handler
  }

  static let signalHelp = """
    SIGHUP, SIGUSR1, SIGUSR2, and SIGQUIT are passed on to COMMAND, and don't stop
    kvctl. Closing the terminal stops both, except under nohup, which also makes
    COMMAND ignore SIGHUP by default.
    """

  /// The time in which a command that holds no lock must stop.
  static let defaultGracePeriod = Duration.seconds(5)
  /// The internal flag that starts kvctl as a watchdog.
  static let flag = Array("--guard".utf8)
  /// The delay, in nanoseconds, before reporting that orphaned processes still hold the lock.
  private static let noticeDelay: UInt64 = 1_000_000_000
  /// The reason for stopping a lock's command, until it has been printed.
  private static let stopReason = Mutex<String?>(nil)

  private let command: ChildProcess
  /// The descriptor from which messages are read.
  private let pipe: Int32
  private let role: Role
  private let gracePeriod: UInt64
  private let terminal: SharedTerminal?
  private let survivesHangUp: Bool
  private var deadline: UInt64
  private var isStopping = false
  private var didForwardSignal = false
  private var isPipeOpen = true
  /// The time at which orphans were first detected, or `.max` once they have been reported.
  private var orphansSince: UInt64?

  /// Starts a watchdog for a command.
  ///
  /// It gets its own process group, because shells and `timeout` signal kvctl's whole group.
  static func start(
    _ command: [[UInt8]],
    as role: Role,
    _ environment: [String: [UInt8]?],
    timing: (deadline: UInt64, grace: Duration),
    reading pipe: borrowing NumberPipe
  ) throws -> ChildProcess {
    // Moving the pipe to a fixed number would replace a descriptor that the command must inherit.
    let descriptor = pipe.readingDescriptor
    NumberPipeReader.setInherited(true, descriptor)
    defer { NumberPipeReader.setInherited(false, descriptor) }
    let settings = [
      Output.format.rawValue, "\(timing.deadline)", "\(timing.grace.milliseconds)", role.rawValue,
      "\(SignalRelay.survivesHangUp)", "\(descriptor)",
    ]
    return try ChildProcess(
      [Process.executablePath, flag] + settings.map { Array($0.utf8) } + command,
      inOwnGroup: true,
      environment: environment
    )
  }

  /// Runs a command that holds no lock under a watchdog, and returns its exit code.
  ///
  /// Canceling the task forwards the signal that kvctl received.
  static func run(
    _ command: [[UInt8]],
    as role: Role,
    _ environment: [String: [UInt8]?],
    grace: Duration = defaultGracePeriod
  ) async throws -> Int32 {
    let pipe = try NumberPipe()
    let process = try start(command, as: role, environment, timing: (.max, grace), reading: pipe)
    return await withTaskCancellationHandler {
      await SignalRelay.relay(untilExitOf: process) { pipe.send(.signal($0, isFromTerminal: $1)) }
    } onCancel: {
      pipe.send(.termination)
    }
  }

  /// Runs the watchdog and returns its exit code.
  ///
  /// The arguments are the output format, the lock's validity deadline, the grace period in
  /// milliseconds, the role, whether the command ignores SIGHUP, the pipe, and the command.
  static func main(_ arguments: [[UInt8]]) -> Int32 {
    guard arguments.count > 6, let pipe = Int32(String(decoding: arguments[5], as: UTF8.self)),
      let survivesHangUp = Bool(String(decoding: arguments[4], as: UTF8.self)),
      let role = Role(rawValue: String(decoding: arguments[3], as: UTF8.self)),
      let format = Format(rawValue: String(decoding: arguments[0], as: UTF8.self)),
      var deadline = parseInteger(arguments[1]), let graceMilliseconds = parseInteger(arguments[2])
    else {
      Diagnostic("--guard is for internal use only", ExitCode.usage).print()
      return ExitCode.usage
    }
    Output.format = format
    Signals.discardRelayedSignals()
    if survivesHangUp { Signals.ignoreHangUps() }
    NumberPipeReader.setInherited(false, pipe)
    var terminalSignals: [Int32] = []
    // Both kvctl and the watchdog may have been suspended since the lock was granted. Read all
    // pending messages to learn whether the lock is still held before starting the command.
    while deadline > 0, Readable.wait(for: [pipe], until: 0)[0] {
      switch WatchdogMessage.receive(from: pipe) {
      case .lockLost, .hangUp, nil: deadline = 0
      case .terminate(let signal): return 128 + signal
      // A command that has yet to start has nothing to reload.
      case .relay: break
      case .terminal(let signal): terminalSignals.append(signal)
      case .deadline(let time): deadline = max(deadline, time)
      }
    }
    do throws(SystemError) {
      let terminal = try SharedTerminal.open()
      for signal in terminalSignals { terminal?.callerDidReceive(signal) }
      guard SystemClock.monotonicNanoseconds() + graceMilliseconds * 1_000_000 < deadline else {
        let cause = role == .lockHolder ? "the lock was lost" : "kvctl exited"
        Diagnostic("\(cause) before the command was started", ExitCode.lockLost).print()
        return ExitCode.lockLost
      }
      let command = try ChildProcess(
        Array(arguments[6...]),
        inOwnGroup: true,
        awaitingOrphans: role != .handler,
        sharing: terminal
      )
      var watchdog = Watchdog(
        command: command,
        pipe: pipe,
        role: role,
        gracePeriod: graceMilliseconds * 1_000_000,
        terminal: terminal,
        survivesHangUp: survivesHangUp,
        deadline: deadline
      )
      let code = watchdog.supervise()
      terminal?.didExit()
      // Ctrl-C ends a watch even if its handler catches the signal.
      SignalRelay.propagateInterrupt(exitCode: role == .handler ? 130 : code)
      return code
    } catch {
      Diagnostic("\(error)", ExitCode.notStarted).print()
      return ExitCode.notStarted
    }
  }

  private static func parseInteger(_ argument: [UInt8]) -> UInt64? {
    UInt64(String(decoding: argument, as: UTF8.self))
  }

  /// Prints the reason for the stop, or waits for the thread that is printing it.
  private static func printStopReason() {
    stopReason.withLock { reason in
      if let reason { Diagnostic.lockLost("\(reason); stopping the command").print() }
      reason = nil
    }
  }

  /// Waits for the command to exit, and prints only on other threads until then, as that can block.
  private mutating func supervise() -> Int32 {
    while true {
      // Wake up for SIGTERM first and SIGKILL later, giving the command time to exit cleanly.
      let nextSignalTime =
        isStopping
        ? deadline - min(gracePeriod / 4, deadline) : deadline - min(gracePeriod, deadline)
      var descriptors = [command.descriptor]
      if isPipeOpen { descriptors.append(pipe) }
      if let descriptor = terminal?.descriptor { descriptors.append(descriptor) }
      // No descriptor becomes readable if the command exits but leaves descendants running, so poll
      // to detect that case.
      let nextPollTime = SystemClock.monotonicNanoseconds() + Self.noticeDelay / 2
      _ = Readable.wait(for: descriptors, until: min(nextSignalTime, nextPollTime))
      if let code = command.exitCode {
        if role == .handler, isStopping || didForwardSignal { command.kill() }
        Self.printStopReason()
        return isStopping && role == .lockHolder ? ExitCode.lockLost : code
      }
      // If the watchdog was suspended, only the last of the pending deadlines is current.
      while isPipeOpen, Readable.wait(for: [pipe], until: 0)[0] { handlePipeMessage() }
      // A hangup may signal only the foreground group, and so miss kvctl.
      if terminal?.isLent == true, !survivesHangUp, !SignalRelay.hasTerminal {
        stopBeforeExpiry(because: "the terminal was closed")
      }
      let now = SystemClock.monotonicNanoseconds()
      terminal?.update(now: now)
      if terminal?.isStranded == true {
        stopWithinGracePeriod(because: "the terminal is no longer available")
      }
      handleOrphans(now)
      if now >= deadline - min(gracePeriod / 4, deadline) {
        command.kill()
        didStop(because: "the lock was not renewed in time")
        killAll()
      } else if now >= deadline - min(gracePeriod, deadline) {
        stop(because: "the lock was not renewed in time")
      }
    }
  }

  /// Kills the command and all its descendants.
  ///
  /// This loops because a process's children only become visible as orphans after it exits.
  private func killAll() {
    while command.exitCode == nil {
      command.kill()
      _ = Readable.wait(
        for: [command.descriptor],
        until: SystemClock.monotonicNanoseconds() + 10_000_000
      )
    }
  }

  private mutating func handleOrphans(_ now: UInt64) {
    guard command.hasRunningOrphans, !isStopping else { return }
    guard role == .lockHolder else { return stopWithinGracePeriod(because: "its parent exited") }
    let since = orphansSince ?? now
    orphansSince = since
    guard since < now, now - since > Self.noticeDelay else { return }
    orphansSince = .max
    try? Thread.start(named: "roost-notice") {
      Output.note("the command exited; holding the lock until its child processes exit")
    }
  }

  private mutating func handlePipeMessage() {
    switch WatchdogMessage.receive(from: pipe) {
    // Another client may already hold the lock.
    case .lockLost(let loss): stopWithinGracePeriod(because: "the lock was lost: \(loss)")
    case .hangUp: stopBeforeExpiry(because: "the terminal was closed")
    case .terminate(let signal):
      didForwardSignal = true
      terminal?.didInterruptCaller = true
      command.terminate(with: signal)
    case .relay(let signal): command.signalOnlyChild(signal)
    case .terminal(let signal): terminal?.callerDidReceive(signal)
    case .deadline(let newDeadline):
      // Ignore renewals after a loss, because the command has already been sent SIGTERM.
      if !isStopping { deadline = max(deadline, newDeadline) }
    case nil:
      isPipeOpen = false
      stopBeforeExpiry(because: "kvctl exited and is no longer renewing the lock")
    }
  }

  /// Stops the command, which may use the rest of its lock's TTL to clean up.
  private mutating func stopBeforeExpiry(because reason: String) {
    if role == .lockHolder { stop(because: reason) } else { stopWithinGracePeriod(because: reason) }
  }

  private mutating func stopWithinGracePeriod(because reason: String) {
    deadline = min(deadline, SystemClock.monotonicNanoseconds() + gracePeriod)
    stop(because: reason)
  }

  private mutating func stop(because reason: String) {
    if !isStopping { command.terminate() }
    didStop(because: reason)
  }

  private mutating func didStop(because reason: String) {
    guard !isStopping else { return }
    isStopping = true
    guard role == .lockHolder else { return }
    Self.stopReason.withLock { $0 = reason }
    try? Thread.start(named: "roost-notice") { Self.printStopReason() }
  }
}

extension Diagnostic {
  /// Returns the error for a lock that was lost after its command had started.
  static func lockLost(_ message: String) -> Diagnostic {
    Diagnostic(message, ExitCode.lockLost).afterChange([])
  }
}
