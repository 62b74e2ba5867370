package import RoostWire
import RoostBase
package import RoostStore

/// News for one request of a session, in ``ClientEvents/lockBytes``.
package struct SessionLockEvent: Equatable, Sendable {
  package let session: SessionID
  package let range: Range<Int>
}

/// What a node tells clients without being asked at that moment.
///
/// Every replica has the same news of locks; each tells those sessions that are connected to it.
package struct ClientEvents: Sendable {
  package var watches = WatchOutput()
  /// Events about locks, one behind the other.
  package var lockBytes: [UInt8] = []
  package var locks: [SessionLockEvent] = []

  package init() {}

  package var isEmpty: Bool { locks.isEmpty && watches.events.isEmpty }

  /// Forgets what sessions were told, and keeps the memory.
  package mutating func removeLockEvents() {
    lockBytes.removeAll(keepingCapacity: true)
    locks.removeAll(keepingCapacity: true)
  }
}
