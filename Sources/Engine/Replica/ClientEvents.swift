package import RoostWire
import RoostBase
package import RoostStore

/// The recipient of a lock event and the event's location in ``ClientEvents/lockBytes``.
package struct SessionLockEvent: Equatable, Sendable {
  package let session: SessionID
  package let range: Range<Int>
}

/// Watch and lock events to push to clients.
///
/// Every replica generates the same lock events, but delivers them only to its connected sessions.
package struct ClientEvents: Sendable {
  package var watches = WatchOutput()
  /// The concatenated encodings of the lock events.
  package var lockBytes: [UInt8] = []
  package var locks: [SessionLockEvent] = []

  package init() {}

  package var isEmpty: Bool { locks.isEmpty && watches.events.isEmpty }

  /// Removes all lock events, keeping the allocated capacity.
  package mutating func removeLockEvents() {
    lockBytes.removeAll(keepingCapacity: true)
    locks.removeAll(keepingCapacity: true)
  }
}
