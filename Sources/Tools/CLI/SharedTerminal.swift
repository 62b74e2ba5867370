package import RoostPlatform
import RoostLibc

/// Shares the controlling terminal between a command's process group and the caller's.
///
/// The caller's group contains this process's parent, along with its pipeline and any calling
/// script. Only one group can be in the foreground, so the terminal moves to whichever stops for
/// it, and its signals are repeated to the other.
package final class SharedTerminal {
  /// The signal that asks another supervisor for the terminal, which other processes ignore.
  static let requestSignal = SIGURG
  /// The nanoseconds until SIGCONT is first repeated.
  private static let resumeInterval: UInt64 = 250_000_000
  /// The nanoseconds for which a command waits for the terminal before a warning.
  private static let warningDelay: UInt64 = 2_000_000_000

  /// The observer for the command's group, or `nil` once it has exited.
  private(set) var observer: SignalObserver?
  /// Whether the command was the last to be given the terminal.
  package private(set) var isLent = false
  private let terminal: Descriptor
  private let caller: Int32
  /// Whether the caller has received a signal that may end the leader of its group.
  package var didInterruptCaller = false
  private var command: Int32?
  /// The groups that have stopped for the terminal, oldest first.
  private var waiters: [Int32] = []
  private var resumeTimes: [UInt64] = []
  private var nextRequestTime: UInt64 = 0
  private var warningTime = UInt64.max

  /// Whether standard input is the controlling terminal.
  static var isInput: Bool { tcgetpgrp(STDIN_FILENO) >= 0 }

  /// Returns `nil` unless this process shares a controlling terminal with its parent.
  package static func open() throws(SystemError) -> SharedTerminal? {
    let parent = getppid()
    let caller = getpgid(parent)
    guard caller > 0, getsid(parent) == getsid(0), SignalRelay.hasTerminal else { return nil }
    // SAFETY: The path is a string literal.
    var descriptor = unsafe RoostLibc.open("/dev/tty", O_RDONLY | O_NONBLOCK | O_CLOEXEC)
    // A terminal in exclusive mode can't be opened again.
    if descriptor < 0, isInput { descriptor = fcntl(STDIN_FILENO, F_DUPFD_CLOEXEC, 0) }
    guard descriptor >= 0 else { return nil }
    // This process is in the background, where using the terminal would otherwise stop it.
    signal(SIGTTOU, SIG_IGN)
    return SharedTerminal(Descriptor(adopting: descriptor), try SignalObserver(), caller: caller)
  }

  private init(_ terminal: consuming Descriptor, _ observer: SignalObserver, caller: Int32) {
    self.terminal = terminal
    self.observer = observer
    self.caller = caller
  }

  /// A descriptor that becomes readable when ``update(now:)`` has a signal to handle.
  package var descriptor: Int32? { observer?.descriptor }

  /// Whether the command waits for the terminal, although no `fg` can give it back.
  ///
  /// The shell has forgotten the job, because an interrupt has ended the program that it started.
  package var isStranded: Bool {
    didInterruptCaller && waiters.contains { $0 == command } && kill(caller, 0) != 0
  }

  private var foreground: Int32 { tcgetpgrp(terminal.rawValue) }

  /// Starts sharing with a command that leads its own group.
  func didStart(_ id: Int32) {
    command = id
    observer?.join(group: id)
    // A program that ignores SIGTTIN fails instead of stopping, so don't wait for a stop.
    if Self.isInput, foreground == caller { moveTerminal(to: id) }
    // The command may have stopped before the observer joined it, and will now try again.
    send(SIGCONT, to: id)
  }

  /// Handles a signal that the terminal has sent to the caller's group.
  package func callerDidReceive(_ signalNumber: Int32) {
    switch signalNumber {
    case SIGTTIN, SIGTTOU, Self.requestSignal:
      if !waiters.contains(caller) { waiters.append(caller) }
    // The parent keeps running, so the shell would never notice that its pipeline has stopped.
    case SIGTSTP: scheduleResumes()
    default: if let command { send(signalNumber, to: command) }
    }
  }

  /// Serves the groups that wait for the terminal, without blocking.
  ///
  /// Call this regularly, because a shell doesn't signal a running job when it brings it to the
  /// foreground.
  package func update(now: UInt64) {
    if let descriptor, Readable.wait(for: [descriptor], until: 0)[0] { receiveCommandSignal() }
    let owner = foreground
    guard owner == caller || owner == command else { return waitInBackground(now) }
    warningTime = .max
    if !waiters.isEmpty {
      let group = waiters.removeFirst()
      moveTerminal(to: group)
      send(SIGCONT, to: group)
      scheduleResumes()
    } else if let time = resumeTimes.first, now >= time {
      resumeTimes.removeFirst()
      send(SIGCONT, to: owner)
    }
  }

  /// Returns the terminal to the caller after the command has exited.
  package func didExit() {
    // The caller must get the Ctrl-C that ended the command.
    while observer != nil { receiveCommandSignal() }
    // A shell that was killed leaves the terminal with one of its jobs. Any other owner, such as
    // the user's own shell, must keep it.
    let owner = foreground
    let isAbandoned = isLent && owner > 1 && kill(-owner, 0) != 0 && errno == ESRCH
    if owner == command || isAbandoned { moveTerminal(to: caller) }
    if foreground == caller, waiters.contains(caller) || !resumeTimes.isEmpty {
      send(SIGCONT, to: caller)
    }
  }

  private func receiveCommandSignal() {
    guard let command, let (signalNumber, sender) = observer?.receive() else {
      observer = nil
      return
    }
    if [SIGTTIN, SIGTTOU, Self.requestSignal].contains(signalNumber) {
      guard !waiters.contains(command), signalNumber != Self.requestSignal || sender != getpid()
      else { return }
      waiters.append(command)
      warningTime = SystemClock.monotonicNanoseconds() + Self.warningDelay
    } else if signalNumber == SIGTSTP {
      // Ctrl-Z may stop only a descendant, whose parent then waits for it forever.
      send(SIGCONT, to: command)
      scheduleResumes()
    } else if isLent, sender != getpid(), sender != command {
      // The sender is the terminal, or a nested supervisor that repeats the terminal's signal.
      if signalNumber != SIGWINCH, kill(caller, 0) == 0 { didInterruptCaller = true }
      send(signalNumber, to: caller)
      if signalNumber == SIGINT { SignalRelay.didPressInterrupt() }
    }
  }

  private func waitInBackground(_ now: UInt64) {
    guard let command, !waiters.isEmpty else { return }
    // A nested or an enclosing supervisor may have the terminal.
    if now >= nextRequestTime {
      nextRequestTime = now + Self.resumeInterval
      if waiters.contains(command) { send(Self.requestSignal, to: caller) }
      if waiters.contains(caller), isLent { send(Self.requestSignal, to: command) }
    }
    guard now >= warningTime else { return }
    warningTime = .max
    // Standard error can block.
    try? Thread.start(named: "roost-notice") {
      Process.printError("warning: the command is stopped because it tried to use the terminal")
    }
  }

  /// Schedules more SIGCONTs, since pagers and prompts catch a signal and stop themselves later.
  private func scheduleResumes() {
    let now = SystemClock.monotonicNanoseconds()
    resumeTimes = [1, 4, 16].map { now + $0 * Self.resumeInterval }
  }

  private func moveTerminal(to group: Int32) {
    if tcsetpgrp(terminal.rawValue, group) == 0 { isLent = group != caller }
  }

  private func send(_ signalNumber: Int32, to group: Int32) {
    // In a container, the group can be 1, but -1 would stand for every process.
    kill(group == 1 ? 1 : -group, signalNumber)
  }
}
