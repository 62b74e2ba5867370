package import RoostPlatform
import RoostLibc
import Synchronization

/// Passes SIGHUP, SIGUSR1, SIGUSR2, and SIGQUIT on to a supervised command.
///
/// SIGHUP requests a reload, unless it coincides with the loss of the controlling terminal. That is
/// a hangup, which becomes ``Signals/termination``.
package enum SignalRelay {
  /// Whether this process started with SIGHUP ignored, as it does under `nohup`.
  package static var survivesHangUp: Bool { wasHangUpIgnored.load(ordering: .relaxed) }

  package static var didHangUp: Bool { Signals.termination == SIGHUP }

  private static let wasHangUpIgnored = Atomic(false)
  /// The pipe from the signal handler to the relay's thread.
  private static let writingDescriptor = Atomic<Int32>(-1)
  private static let receiver = Mutex<(@Sendable (Int32) -> Void)?>(nil)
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
    for number in [SIGHUP, SIGUSR1, SIGUSR2, SIGQUIT] {
      signal(number) { number in
        let descriptor = SignalRelay.writingDescriptor.load(ordering: .sequentiallyConsistent)
        let savedError = errno
        NumberPipe.send(UInt64(number), to: descriptor)
        errno = savedError
      }
    }
    let canHangUp = !survivesHangUp && hasTerminal
    try Thread.start(named: "roost-relay") { relay(from: pipe, canHangUp: canHangUp) }
  }

  /// Sets the closure that receives the signals' numbers.
  package static func setReceiver(_ closure: (@Sendable (Int32) -> Void)?) {
    receiver.withLock { $0 = closure }
  }

  /// Whether this process has a controlling terminal that is still open.
  package static var hasTerminal: Bool {
    // SAFETY: The path is a string literal.
    let descriptor = unsafe open("/dev/tty", O_RDONLY | O_NONBLOCK | O_CLOEXEC)
    // Exclusive mode and a shortage of descriptors don't mean that the terminal is gone.
    guard descriptor >= 0 else { return [EBUSY, EMFILE, ENFILE].contains(errno) }
    close(descriptor)
    return true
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
        receiver.withLock { $0?(Int32(number)) }
      }
    }
  }
}
