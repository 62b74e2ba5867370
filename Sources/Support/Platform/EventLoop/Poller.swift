import RoostCSystem
import RoostLibc

/// A poller that blocks the calling thread and supports microsecond timeouts.
///
/// Use this in programs that run their own loop and need precise timing. For a dedicated thread
/// that accepts work from other threads, use ``EventLoop``.
package final class Poller {
  private let poller: Descriptor
  private var events = [roost_ready](repeating: roost_ready(), count: 256)

  package init() throws(SystemError) { poller = try .makePoller() }

  /// Registers a descriptor for read events and, optionally, write events.
  ///
  /// The registration lasts until the descriptor is closed.
  package func register(
    _ descriptor: Int32,
    token: UInt64,
    forWriting: Bool = false
  ) throws(SystemError) {
    let flags = ROOST_CAN_READ | (forWriting ? ROOST_CAN_WRITE : 0)
    try poller.watch(ROOST_WATCH_ADD, descriptor, flags: flags, token: token)
  }

  /// Enables or disables write events for a registered descriptor.
  package func update(
    _ descriptor: Int32,
    token: UInt64,
    forWriting: Bool
  ) throws(SystemError) {
    let flags = ROOST_CAN_READ | (forWriting ? ROOST_CAN_WRITE : 0)
    try poller.watch(ROOST_WATCH_CHANGE, descriptor, flags: flags, token: token)
  }

  /// Waits up to `nanoseconds` and returns the number of events available through the subscript.
  package func wait(atMost nanoseconds: UInt64) -> Int {
    var milliseconds: Int32 = 0
    if nanoseconds >= 5_000_000 {
      milliseconds = Int32(min(nanoseconds / 1_000_000, 1_000_000))
    } else if nanoseconds > 0 {
      // `roost_poller_wait` has millisecond resolution, which is too coarse when responses take
      // about 100 microseconds.
      guard roost_wait_readable(poller.rawValue, nanoseconds) > 0 else { return 0 }
    }
    let count = poller.poll(milliseconds, in: &events)
    precondition(count >= 0 || errno == EINTR, "poll failed with errno \(errno)")
    return Int(max(count, 0))
  }

  /// Accesses an event from the most recent wait.
  package subscript(_ index: Int) -> Readiness { Readiness(events[index]) }
}

extension Descriptor {
  static func makePoller() throws(SystemError) -> Descriptor {
    let fd = roost_poller_create()
    guard fd >= 0 else { throw SystemError("create poller") }
    return Descriptor(adopting: fd)
  }

  /// Waits on this poller, and returns the number of events or -1.
  func poll(_ milliseconds: Int32, in events: inout [roost_ready]) -> Int32 {
    // SAFETY: the call writes at most `buffer.count` events.
    unsafe events.withUnsafeMutableBufferPointer { buffer in
      unsafe roost_poller_wait(rawValue, buffer.baseAddress, Int32(buffer.count), milliseconds)
    }
  }

  /// Adds or changes a registration with the poller that this descriptor refers to.
  func watch(_ operation: Int, _ descriptor: Int32, flags: Int, token: UInt64) throws(SystemError) {
    let result = roost_poller_watch(rawValue, Int32(operation), descriptor, UInt32(flags), token)
    guard result == 0 else { throw SystemError("register descriptor with poller") }
  }
}
