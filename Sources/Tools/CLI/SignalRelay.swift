package import RoostPlatform
import RoostCSystem
import RoostLibc
import Synchronization

/// Passes SIGHUP, SIGUSR1, SIGUSR2, and SIGQUIT on to a supervised command.
///
/// SIGHUP requests a reload, unless it coincides with the loss of the controlling terminal. That is
/// a hangup, which becomes ``Signals/termination``.
///
/// It also reports the signals that the supervisor's ``SharedTerminal`` needs.
package enum SignalRelay {
  package typealias Receiver = @Sendable (_ signal: Int32, _ isFromTerminal: Bool) -> Void

  /// Whether the user has pressed Ctrl-C, even if the command had the terminal.
  package static var wasInterrupted: Bool { didInterrupt.load(ordering: .relaxed) }

  /// Whether this process started with SIGHUP ignored, as it does under `nohup`.
  package static var survivesHangUp: Bool { wasHangUpIgnored.load(ordering: .relaxed) }

  package static var didHangUp: Bool { Signals.termination == SIGHUP }

  private static let wasHangUpIgnored = Atomic(false)
  /// The pipe from the signal handler to the relay's thread.
  private static let writingDescriptor = Atomic<Int32>(-1)
  private static let receiver = Mutex<Receiver?>(nil)
  private static let didInterrupt = Atomic(false)
  /// The process ID of the latest supervisor, or `.min` before the first.
  private static let supervisor = Atomic<Int32>(.min)
  /// The bit that marks a number in the pipe as a signal from the terminal.
  private static var terminalFlag: UInt64 { 1 << 32 }
  /// The nanoseconds between two checks of the terminal.
  private static let pollInterval: UInt64 = 200_000_000
  /// The nanoseconds by which a hangup's signal may precede or follow the loss of the terminal.
  private static let hangUpWindow: UInt64 = 1_000_000_000

  /// Installs the handlers, which drop signals while there is no receiver.
  ///
  /// Call this once, after ``Signals/installHandlers()``.
  package static func start() throws(SystemError) {
    let pipe = try NumberPipe()
    writingDescriptor.store(pipe.writingDescriptor, ordering: .sequentiallyConsistent)
    // The default action is a null pointer, and a new process has no handlers.
    wasHangUpIgnored.store(signal(SIGHUP, SIG_IGN) != nil, ordering: .relaxed)
    for number in [SIGHUP, SIGUSR1, SIGUSR2, SIGQUIT] { catchSignal(number) }
    let canHangUp = !survivesHangUp && hasTerminal
    try Thread.start(named: "roost-relay") { relay(from: pipe, canHangUp: canHangUp) }
  }

  /// Passes signals to `closure` until a command's supervisor exits, and returns its exit code.
  package static func relay(
    untilExitOf process: ChildProcess,
    to closure: @escaping Receiver
  ) async -> Int32 {
    supervisor.store(process.id, ordering: .relaxed)
    receiver.withLock { $0 = closure }
    var numbers = hasTerminal ? [SIGTTIN, SIGTTOU, SIGWINCH, SharedTerminal.requestSignal] : []
    // Ctrl-Z doesn't suspend a command that reads from the terminal, whichever group has it.
    if SharedTerminal.isInput { numbers.append(SIGTSTP) }
    numbers.forEach(catchSignal)
    defer {
      for number in numbers { signal(number, SIG_DFL) }
      receiver.withLock { $0 = nil }
    }
    let code = await process.waitForExit()
    if process.wasInterrupted { didPressInterrupt() }
    return code
  }

  /// Terminates this process with SIGINT if Ctrl-C has ended its command or the wait for it.
  ///
  /// After an ordinary exit, bash assumes that the signal was handled and continues its script.
  /// A supervisor also reports Ctrl-C this way, because its exit can overtake a signal handler.
  package static func propagateInterrupt(exitCode: Int32) {
    // A session leader has no calling shell.
    guard wasInterrupted, exitCode == 128 + SIGINT, getsid(0) != getpid() else { return }
    // Other threads may all block SIGINT, which would leave it pending until after the exit.
    var emptyMask = sigset_t()
    // SAFETY: `pthread_sigmask` only reads the mask.
    unsafe pthread_sigmask(SIG_SETMASK, &emptyMask, nil)
    Process.clearStatusLine()
    signal(SIGINT, SIG_DFL)
    kill(getpid(), SIGINT)
  }

  /// Whether a signal came from the supervisor, which means that the command already has it.
  static func isSupervisor(_ sender: Int32) -> Bool {
    sender == supervisor.load(ordering: .relaxed)
  }

  static func didReceiveInterrupt(from sender: Int32) {
    let didStart = writingDescriptor.load(ordering: .sequentiallyConsistent) >= 0
    if didStart, sender == 0 { didPressInterrupt() }
  }

  static func didPressInterrupt() { didInterrupt.store(true, ordering: .relaxed) }

  /// Whether this process has a controlling terminal that is still open.
  package static var hasTerminal: Bool {
    // SAFETY: The path is a string literal.
    let descriptor = unsafe open("/dev/tty", O_RDONLY | O_NONBLOCK | O_CLOEXEC)
    // Exclusive mode and a shortage of descriptors don't mean that the terminal is gone.
    guard descriptor >= 0 else { return [EBUSY, EMFILE, ENFILE].contains(errno) }
    close(descriptor)
    return true
  }

  private static func catchSignal(_ number: Int32) {
    roost_catch_signal(number) { number, sender in
      guard !SignalRelay.isSupervisor(sender) else { return }
      let flag: UInt64 =
        switch number {
        case SIGHUP, SIGUSR1, SIGUSR2: 0
        case SIGQUIT where sender != 0: 0
        default: SignalRelay.terminalFlag
        }
      let descriptor = SignalRelay.writingDescriptor.load(ordering: .sequentiallyConsistent)
      NumberPipe.send(UInt64(number) | flag, to: descriptor)
    }
  }

  private static func relay(from pipe: borrowing NumberPipe, canHangUp: Bool) {
    var terminalLostAt: UInt64?
    var lastHangUpAt: UInt64?
    while true {
      let isPolling = canHangUp && terminalLostAt == nil
      let deadline = isPolling ? SystemClock.monotonicNanoseconds() + pollInterval : .max
      let isReadable = Readable.wait(for: [pipe.readingDescriptor], until: deadline)[0]
      let number = isReadable ? NumberPipeReader.receive(from: pipe.readingDescriptor) : nil
      let isHangUpSignal = number == UInt64(SIGHUP)
      // A shell signals its jobs just before it exits and takes the terminal away.
      if isHangUpSignal, isPolling { usleep(50_000) }
      let now = SystemClock.monotonicNanoseconds()
      if isHangUpSignal { lastHangUpAt = now }
      if isPolling, !hasTerminal { terminalLostAt = now }
      if let terminalLostAt, let lastHangUpAt,
        now - min(terminalLostAt, lastHangUpAt) < hangUpWindow
      {
        Signals.requestTermination(SIGHUP)
      } else if let number {
        receiver.withLock { $0?(Int32(number & ~terminalFlag), number & terminalFlag != 0) }
      }
    }
  }
}
