import RoostCSystem
import RoostLibc

/// A pollable event, like an `eventfd`, that any thread can raise and a single thread clears.
package struct Signal: ~Copyable, Sendable {
  private let event: Descriptor

  package init() throws(SystemError) {
    let fd = roost_event_create()
    guard fd >= 0 else { throw SystemError("create event descriptor") }
    event = Descriptor(adopting: fd)
  }

  /// A descriptor that is readable after ``raise()`` until the next ``clear()``.
  package var descriptor: Int32 { event.rawValue }

  package func raise() { roost_event_raise(event.rawValue) }

  package func clear() { roost_event_clear(event.rawValue) }

  /// Blocks until the signal is raised, then clears it.
  package func wait() {
    var pollDescriptor = pollfd(fd: event.rawValue, events: Int16(POLLIN), revents: 0)
    // SAFETY: the count of 1 matches the single `pollfd` passed in.
    while unsafe poll(&pollDescriptor, 1, -1) < 1 {}
    clear()
  }
}
