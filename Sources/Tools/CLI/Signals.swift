package import RoostPlatform
import RoostCSystem
import RoostLibc
import Synchronization

/// Signals as a program meets them.
///
/// A mask would be simpler than a handler, but the concurrency runtime unblocks every signal of the main thread.
package enum Signals {
  /// The first signal that asked for a stop, or 0.
  private static let receivedSignal = Atomic<Int32>(0)
  /// What the handler makes readable.
  private static let event = Atomic<Int32>(-1)
  /// What a SIGHUP makes readable.
  private static let hangUpEvent = Atomic<Int32>(-1)

  /// Makes a closed pipe or peer an error instead of the end of the process.
  package static func ignoreBrokenPipes() { signal(SIGPIPE, SIG_IGN) }

  /// Leaves the signals that end a process to others of its group.
  package static func ignoreStops() {
    for number in [SIGINT, SIGTERM, SIGHUP] { signal(number, SIG_IGN) }
  }

  /// Leaves Ctrl-C to the programs that this one starts.
  package static func ignoreInterrupts() { signal(SIGINT, SIG_IGN) }

  /// Keeps SIGTERM and SIGINT for ``nextStop()``; a second one ends the process at once.
  package static func installHandlers() throws(SystemError) {
    let descriptor = roost_event_create()
    guard descriptor >= 0 else { throw SystemError("make a signal") }
    event.store(descriptor, ordering: .sequentiallyConsistent)
    for number in [SIGTERM, SIGINT] {
      signal(number) { number in
        guard Signals.receivedSignal.exchange(number, ordering: .sequentiallyConsistent) == 0 else {
          _exit(128 + number)
        }
        roost_event_raise(Signals.event.load(ordering: .sequentiallyConsistent))
      }
    }
  }

  /// Tells each SIGHUP from now on, which ends the process no more; to be called once.
  package static func hangUps() -> AsyncStream<Void> {
    let (stream, continuation) = AsyncStream.makeStream(
      of: Void.self,
      bufferingPolicy: .bufferingNewest(1)
    )
    do throws(SystemError) {
      let descriptor = roost_event_create()
      guard descriptor >= 0 else { throw SystemError("make a signal") }
      hangUpEvent.store(descriptor, ordering: .sequentiallyConsistent)
      try Thread.start(named: "roost-hangups") {
        while true {
          waitUntilReadable(descriptor)
          roost_event_clear(descriptor)
          continuation.yield()
        }
      }
    } catch {
      preconditionFailure("a process can start one thread more: \(error)")
    }
    signal(SIGHUP) { _ in
      roost_event_raise(Signals.hangUpEvent.load(ordering: .sequentiallyConsistent))
    }
    return stream
  }

  private static func waitUntilReadable(_ descriptor: Int32) {
    var place = pollfd(fd: descriptor, events: Int16(POLLIN), revents: 0)
    // SAFETY: one place is given and counted.
    while unsafe poll(&place, 1, -1) < 1 {}
  }

  /// Waits, on a thread of its own, until somebody asks the process to stop, and answers the signal's name.
  package static func nextStop() async -> String {
    await withCheckedContinuation { continuation in
      do throws(SystemError) {
        try Thread.start(named: "roost-signals") {
          continuation.resume(returning: waitForStop())
        }
      } catch {
        preconditionFailure("a process can start one thread more: \(error)")
      }
    }
  }

  private static func waitForStop() -> String {
    let descriptor = event.load(ordering: .sequentiallyConsistent)
    precondition(descriptor >= 0, "signals are taken over before one is waited for")
    waitUntilReadable(descriptor)
    return receivedSignal.load(ordering: .sequentiallyConsistent) == SIGINT ? "SIGINT" : "SIGTERM"
  }
}
