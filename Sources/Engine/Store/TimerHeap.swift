import RoostBase

/// When something has to happen, and to what.
struct Timer: Comparable, Sendable {
  /// What a timer is for; the order decides among those due at one moment.
  enum Kind: UInt8, Sendable {
    case sessionEnd = 0
    case leaseEnd = 1
    case claimDeadline = 2
    case lockDelay = 3
    case sessionReap = 4
    case leaseReap = 5
    case lockAdvance = 6
  }

  let time: UInt64
  let kind: Kind
  let id: UInt64

  static func < (left: Timer, right: Timer) -> Bool {
    (left.time, left.kind.rawValue, left.id) < (right.time, right.kind.rawValue, right.id)
  }
}

/// All that waits for its time, the earliest first.
///
/// A deadline that is put off keeps its timer; when that comes up it is seen to be early and is put back
/// with the right time. So a renewal costs a store, not a search, and each object has one timer.
/// A binary heap in pieces, so that copies stay cheap.
typealias TimerHeap = Heap<ChunkedArray<Timer>>

extension ChunkedArray: HeapStorage {}
