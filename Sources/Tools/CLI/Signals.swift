package import RoostPlatform
import RoostCSystem
import RoostLibc
import Synchronization

/// Process-wide signal handling.
///
/// A signal mask would be simpler than handlers, but the concurrency runtime unblocks all signals
/// on the main thread.
package enum Signals {
  /// The termination signal that was received, or 0 if there was none.
  private static let receivedSignal = Atomic<Int32>(0)
  /// The event descriptor that becomes readable when SIGTERM or SIGINT arrives.
  private static let terminationEvent = Atomic<Int32>(-1)
  /// The event descriptor that becomes readable when SIGHUP arrives.
  private static let hangUpEvent = Atomic<Int32>(-1)

  /// The signal that the handlers of ``installHandlers()`` have received, if any.
  package static var termination: Int32? {
    let number = receivedSignal.load(ordering: .sequentiallyConsistent)
    return number == 0 ? nil : number
  }

  /// Ignores SIGPIPE, so that writes to a closed pipe or socket fail with `EPIPE`.
  package static func ignoreBrokenPipes() { signal(SIGPIPE, SIG_IGN) }

  /// Ignores SIGXFSZ, so that writes beyond `ulimit -f` fail with `EFBIG`.
  package static func ignoreFileSizeLimit() { signal(SIGXFSZ, SIG_IGN) }

  /// Ignores SIGHUP until `hangUps()` is called.
  package static func ignoreHangUps() { signal(SIGHUP, SIG_IGN) }

  /// Makes a fatal signal print a backtrace to standard error and end the process.
  ///
  /// A debug build keeps Swift's crash handler, which also prints source lines.
  package static func reportCrashes() {
    #if !DEBUG
    roost_report_crashes()
    #endif
  }

  /// Discards the signals that a parent relays, without making a child ignore them.
  package static func discardRelayedSignals() {
    for signalNumber in [SIGINT, SIGTERM, SIGHUP, SIGUSR1, SIGUSR2, SIGQUIT] {
      signal(signalNumber) { _ in }
    }
  }

  /// Ends ``waitForTermination()`` on behalf of another signal, unless one has already arrived.
  static func requestTermination(_ signalNumber: Int32) {
    _ = receivedSignal.compareExchange(
      expected: 0,
      desired: signalNumber,
      ordering: .sequentiallyConsistent
    )
    roost_event_raise(terminationEvent.load(ordering: .sequentiallyConsistent))
  }

  /// Installs the SIGTERM and SIGINT handlers for ``waitForTermination()``.
  ///
  /// A second signal terminates the process immediately.
  package static func installHandlers() throws(SystemError) {
    let descriptor = roost_event_create()
    guard descriptor >= 0 else { throw SystemError("create event descriptor") }
    terminationEvent.store(descriptor, ordering: .sequentiallyConsistent)
    for signalNumber in [SIGTERM, SIGINT] {
      roost_catch_signal(signalNumber) { signalNumber, sender in
        if signalNumber == SIGINT {
          SignalRelay.didReceiveInterrupt(from: sender)
          if SignalRelay.isSupervisor(sender) { return }
        }
        let previous = Signals.receivedSignal.exchange(
          signalNumber,
          ordering: .sequentiallyConsistent
        )
        guard previous == 0 || previous == SIGHUP else { _exit(128 + signalNumber) }
        roost_event_raise(Signals.terminationEvent.load(ordering: .sequentiallyConsistent))
      }
    }
  }

  /// Installs a SIGHUP handler and returns a stream that yields when the signal arrives.
  ///
  /// Call this only once.
  package static func hangUps() -> AsyncStream<Void> {
    let (stream, continuation) = AsyncStream.makeStream(
      of: Void.self,
      bufferingPolicy: .bufferingNewest(1)
    )
    do throws(SystemError) {
      let descriptor = roost_event_create()
      guard descriptor >= 0 else { throw SystemError("create event descriptor") }
      hangUpEvent.store(descriptor, ordering: .sequentiallyConsistent)
      try Thread.start(named: "roost-hangups") {
        while true {
          waitUntilReadable(descriptor)
          roost_event_clear(descriptor)
          continuation.yield()
        }
      }
    } catch {
      preconditionFailure("failed to start the signal thread: \(error)")
    }
    signal(SIGHUP) { _ in
      roost_event_raise(Signals.hangUpEvent.load(ordering: .sequentiallyConsistent))
    }
    return stream
  }

  private static func waitUntilReadable(_ descriptor: Int32) {
    var pollDescriptor = pollfd(fd: descriptor, events: Int16(POLLIN), revents: 0)
    // SAFETY: `poll` receives a single `pollfd` and a count of 1.
    while unsafe poll(&pollDescriptor, 1, -1) < 1 {}
  }

  /// Waits on a dedicated thread for SIGTERM or SIGINT and returns the signal's name.
  package static func waitForTermination() async -> String {
    await withCheckedContinuation { continuation in
      do throws(SystemError) {
        try Thread.start(named: "roost-signals") {
          continuation.resume(returning: blockUntilTermination())
        }
      } catch {
        preconditionFailure("failed to start the signal thread: \(error)")
      }
    }
  }

  private static func blockUntilTermination() -> String {
    let descriptor = terminationEvent.load(ordering: .sequentiallyConsistent)
    precondition(descriptor >= 0, "installHandlers() must be called before waiting for a signal")
    waitUntilReadable(descriptor)
    return receivedSignal.load(ordering: .sequentiallyConsistent) == SIGINT ? "SIGINT" : "SIGTERM"
  }
}
