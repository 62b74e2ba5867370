import RoostCLI
import RoostPlatform

/// A supervisor for the command passed to `kvctl lock`.
///
/// If the lock can't be renewed, the watchdog terminates the command before the lock expires.
///
/// The watchdog is a separate process, so it keeps working if kvctl is suspended or killed. It
/// receives integers from kvctl through a pipe:
///
/// - 0 means that the lock was lost.
/// - 1 through 63 is a signal to forward to the command.
/// - Any other value is the monotonic time, in nanoseconds, until which the lock is guaranteed to
///   be held.
///
/// EOF means that the lock is no longer being renewed.
///
/// The lock is held until the command and all its descendants have exited, since any of them may
/// still be using the protected resource.
struct LockWatchdog {
  /// The internal flag that starts kvctl as a watchdog.
  static let flag = Array("--guard".utf8)
  /// The delay, in nanoseconds, before reporting that orphaned processes still hold the lock.
  private static let noticeDelay: UInt64 = 1_000_000_000

  private let command: ChildProcess
  private let gracePeriod: UInt64
  private var deadline: UInt64
  private var didSendSIGTERM = false
  private var isLost = false
  private var isPipeOpen = true
  /// The time at which orphans were first detected, or `.max` once they have been reported.
  private var orphansSince: UInt64?

  /// Runs the watchdog and returns its exit code.
  ///
  /// The arguments are the output format, the lock's validity deadline, the grace period in
  /// milliseconds, `--`, and the command.
  static func run(_ arguments: [[UInt8]]) -> Int32 {
    guard arguments.count > 4, arguments[3] == Array("--".utf8),
      let format = Format(rawValue: String(decoding: arguments[0], as: UTF8.self)),
      var deadline = parseInteger(arguments[1]), let graceMilliseconds = parseInteger(arguments[2])
    else {
      Diagnostic("--guard is for internal use only", ExitCode.usage).print()
      return ExitCode.usage
    }
    Output.format = format
    Signals.ignoreTerminationSignals()
    NumberPipeReader.setCloseOnExec(ChildProcess.passedDescriptor)
    // Both kvctl and the watchdog may have been suspended since the lock was granted. Read all
    // pending messages to learn whether the lock is still held before starting the command.
    while Readable.wait(for: [ChildProcess.passedDescriptor], until: 0)[0] {
      guard
        case .number(let message) = NumberPipeReader.receive(from: ChildProcess.passedDescriptor)
      else {
        deadline = 0
        break
      }
      if (1..<64).contains(message) { return 128 + Int32(message) }
      deadline = message == 0 ? 0 : max(deadline, message)
      if message == 0 { break }
    }
    do throws(SystemError) {
      guard SystemClock.monotonicNanoseconds() + graceMilliseconds * 1_000_000 < deadline else {
        Diagnostic("the lock was lost before the command was started", ExitCode.lockLost).print()
        return ExitCode.lockLost
      }
      let command = try ChildProcess(
        Array(arguments[4...]),
        inOwnGroup: true,
        awaitingOrphans: true
      )
      let ownsTerminal = command.moveToForeground()
      defer { if ownsTerminal { command.reclaimTerminal() } }
      var watchdog = LockWatchdog(
        command: command,
        gracePeriod: graceMilliseconds * 1_000_000,
        deadline: deadline
      )
      return watchdog.supervise()
    } catch {
      Diagnostic("\(error)", ExitCode.notStarted).print()
      return ExitCode.notStarted
    }
  }

  private static func parseInteger(_ argument: [UInt8]) -> UInt64? {
    UInt64(String(decoding: argument, as: UTF8.self))
  }

  private init(command: ChildProcess, gracePeriod: UInt64, deadline: UInt64) {
    self.command = command
    self.gracePeriod = gracePeriod
    self.deadline = deadline
  }

  private mutating func supervise() -> Int32 {
    while true {
      // Wake up for SIGTERM first and SIGKILL later, giving the command time to exit cleanly.
      let nextSignalTime =
        didSendSIGTERM
        ? deadline - min(gracePeriod / 4, deadline) : deadline - min(gracePeriod, deadline)
      var descriptors = [command.descriptor]
      if isPipeOpen { descriptors.append(ChildProcess.passedDescriptor) }
      // No descriptor becomes readable if the command exits but leaves descendants running, so poll
      // to detect that case.
      let nextPollTime = SystemClock.monotonicNanoseconds() + Self.noticeDelay / 2
      let ready = Readable.wait(for: descriptors, until: min(nextSignalTime, nextPollTime))
      if let code = command.exitCode { return isLost ? ExitCode.lockLost : code }
      if isPipeOpen, ready[1] { handlePipeMessage() }
      let now = SystemClock.monotonicNanoseconds()
      reportOrphans(now)
      if now >= deadline - min(gracePeriod / 4, deadline) {
        isLost = true
        killAll()
        return ExitCode.lockLost
      } else if now >= deadline - min(gracePeriod, deadline) {
        handleLockLoss()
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

  private mutating func reportOrphans(_ now: UInt64) {
    guard command.hasRunningOrphans else { return }
    let since = orphansSince ?? now
    orphansSince = since
    guard since < now, now - since > Self.noticeDelay else { return }
    orphansSince = .max
    Output.note("the command exited; holding the lock until its child processes exit")
  }

  private mutating func handlePipeMessage() {
    switch NumberPipeReader.receive(from: ChildProcess.passedDescriptor) {
    case .number(0):
      // Another client may already hold the lock.
      deadline = min(deadline, SystemClock.monotonicNanoseconds() + gracePeriod)
      handleLockLoss()
    case .number(let signal) where signal < 64: command.signal(Int32(signal))
    case .number(let newDeadline):
      // Ignore renewals after a loss, because the command has already been sent SIGTERM.
      if !isLost { deadline = max(deadline, newDeadline) }
    case .end:
      isPipeOpen = false
      Diagnostic.lockLost("kvctl exited and is no longer renewing the lock; stopping the command")
        .print()
      handleLockLoss()
    }
  }

  private mutating func handleLockLoss() {
    isLost = true
    guard !didSendSIGTERM else { return }
    didSendSIGTERM = true
    command.terminate()
  }
}

extension Diagnostic {
  /// Returns the error for a lock that was lost after its command had started.
  static func lockLost(_ message: String) -> Diagnostic {
    Diagnostic(message, ExitCode.lockLost).afterChange([])
  }
}
