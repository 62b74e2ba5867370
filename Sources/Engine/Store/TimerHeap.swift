import RoostBase

/// A scheduled action on a session, lease, lock, or lock request.
struct Timer: Comparable, Sendable {
  /// The action to perform.
  ///
  /// Timers that are due at the same time fire in order of raw value.
  enum Kind: UInt8, Sendable {
    case sessionExpiry = 0
    case leaseExpiry = 1
    case lockWaitTimeout = 2
    case lockDelay = 3
    case sessionReap = 4
    case leaseReap = 5
    case lockAdvance = 6
    case leaseSweep = 7
  }

  let time: ClusterTime
  let kind: Kind
  /// The ID that the object's slot table generated, even if a client assigned it another ID.
  ///
  /// For `leaseSweep`, which removes the unused leases of removed users, this is the lease slot at
  /// which to continue. The table depends on ``kind``, so the ID has no type of its own.
  let id: UInt64

  static func < (lhs: Timer, rhs: Timer) -> Bool {
    (lhs.time, lhs.kind.rawValue, lhs.id) < (rhs.time, rhs.kind.rawValue, rhs.id)
  }
}

/// A binary min-heap of timers, backed by a chunked array so that copies are cheap.
///
/// Extending a deadline doesn't touch the heap. Instead, the timer is rescheduled when it reaches
/// the top. Renewals therefore need no heap search, and each object has only one timer.
typealias TimerHeap = Heap<ChunkedArray<Timer>>

extension ChunkedArray: HeapStorage {}
