import RoostCSystem
import RoostLibc

/// A descriptor that any thread makes readable, and one thread clears.
package struct Signal: ~Copyable, Sendable {
  private let event: Descriptor

  package init() throws(SystemError) {
    let number = roost_event_create()
    guard number >= 0 else { throw SystemError("make a signal") }
    event = Descriptor(adopting: number)
  }

  /// Readable from ``raise()`` to ``clear()``.
  package var descriptor: Int32 { event.number }

  package func raise() { roost_event_raise(event.number) }

  package func clear() { roost_event_clear(event.number) }

  /// Waits until the descriptor is readable, and clears it.
  package func wait() {
    var place = pollfd(fd: event.number, events: Int16(POLLIN), revents: 0)
    // SAFETY: one place is given and counted.
    while unsafe poll(&place, 1, -1) < 1 {}
    clear()
  }
}
