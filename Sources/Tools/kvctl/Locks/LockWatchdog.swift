import RoostCLI
import RoostPlatform

/// The process beside `kvctl lock`: starts the command, and ends it before the lock can be another's.
///
/// It is a process of its own so that it does its work while kvctl is stopped or killed. All it knows comes through a pipe: a moment of the
/// monotonic clock until which the lock is surely held; a small number, which is a signal to hand on; or 0: the lock is lost. If the pipe ends,
/// nobody renews the lock any more.
///
/// The command has ended when all that it has started has ended: until then the lock stays, since any of it may still be at work.
struct LockWatchdog {
  /// What tells this start of the program from one by a person.
  static let word = Array("--guard".utf8)
  /// For how long processes that the command has left behind are not worth a word.
  private static let noticeDelay: UInt64 = 1_000_000_000

  private let command: ChildProcess
  private let lead: UInt64
  private var until: UInt64
  private var hasTerminated = false
  private var isLost = false
  private var isListening = true
  /// When it was seen that the command has ended and others go on; the greatest number once that was said.
  private var orphansSince: UInt64?

  /// Runs the guard with the words that `kvctl lock` gives it: until when the lock is held, how long before that moment the
  /// command must end, the lock's name and its token, `--`, and the command.
  static func run(_ words: [[UInt8]]) -> Int32 {
    guard words.count > 5, var until = number(words[0]), let lead = number(words[1]) else {
      Process.printError("error: --guard is for kvctl itself")
      return ExitCode.usage
    }
    Signals.ignoreStops()
    NumberPipeReader.setCloseOnExec(ChildProcess.passedDescriptor)
    Process.setEnvironment("ROOST_LOCK", words[2])
    Process.setEnvironment("ROOST_TOKEN", words[3])
    // Both processes may have been frozen since the lock was granted. What came through the pipe meanwhile counts.
    while Readable.wait(for: [ChildProcess.passedDescriptor], until: 0)[0] {
      guard case .number(let moment) = NumberPipeReader.receive(from: ChildProcess.passedDescriptor)
      else {
        until = 0
        break
      }
      if (1..<64).contains(moment) { return 128 + Int32(moment) }
      until = moment == 0 ? 0 : max(until, moment)
      if moment == 0 { break }
    }
    do throws(SystemError) {
      guard SystemClock.monotonicNanoseconds() + lead * 1_000_000 < until else {
        Process.printError("error: the lock was lost before the command was started")
        return ExitCode.lockLost
      }
      let command = try ChildProcess(Array(words[5...]), inOwnGroup: true, awaitingOrphans: true)
      let ownsTerminal = command.moveToForeground()
      defer { if ownsTerminal { command.reclaimTerminal() } }
      var guardian = LockWatchdog(command: command, lead: lead * 1_000_000, until: until)
      return guardian.watch()
    } catch {
      Process.printError("error: \(error)")
      return ExitCode.notStarted
    }
  }

  private static func number(_ word: [UInt8]) -> UInt64? {
    UInt64(String(decoding: word, as: UTF8.self))
  }

  private init(command: ChildProcess, lead: UInt64, until: UInt64) {
    self.command = command
    self.lead = lead
    self.until = until
  }

  private mutating func watch() -> Int32 {
    while true {
      // Between the two, the command has time to end by itself.
      let next = hasTerminated ? until - min(lead / 4, until) : until - min(lead, until)
      var descriptors = [command.descriptor]
      if isListening { descriptors.append(ChildProcess.passedDescriptor) }
      // Nothing tells that the command has ended and others go on, so it is looked at from time to time.
      let look = SystemClock.monotonicNanoseconds() + Self.noticeDelay / 2
      let ready = Readable.wait(for: descriptors, until: min(next, look))
      if let code = command.exitCode { return isLost ? ExitCode.lockLost : code }
      if isListening, ready[1] { listen() }
      let now = SystemClock.monotonicNanoseconds()
      reportOrphans(now)
      if now >= until - min(lead / 4, until) {
        isLost = true
        killAll()
        return ExitCode.lockLost
      } else if now >= until - min(lead, until) {
        handleLockLoss()
      }
    }
  }

  /// Ends the command and all that it has started: what a process has left behind is seen once that process has ended.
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
    guard command.hasLeftOrphans else { return }
    let since = orphansSince ?? now
    orphansSince = since
    guard since < now, now - since > Self.noticeDelay else { return }
    orphansSince = .max
    Process.printError("the command has ended; what it has started still runs, and keeps the lock")
  }

  private mutating func listen() {
    switch NumberPipeReader.receive(from: ChildProcess.passedDescriptor) {
    case .number(0):
      // Others may hold it already.
      until = min(until, SystemClock.monotonicNanoseconds() + lead)
      handleLockLoss()
    case .number(let signal) where signal < 64: command.signal(Int32(signal))
    case .number(let moment):
      // What was lost stays lost: the command has been told to end.
      if !isLost { until = max(until, moment) }
    case .end:
      isListening = false
      Process.printError(
        "error: kvctl has ended, so that nobody renews the lock; its command is stopped"
      )
      handleLockLoss()
    }
  }

  private mutating func handleLockLoss() {
    isLost = true
    guard !hasTerminated else { return }
    hasTerminated = true
    command.terminate()
  }
}
