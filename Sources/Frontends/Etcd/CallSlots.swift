/// A permit for one call to use a large amount of memory.
///
/// Each connection has a few slots of each kind, and calls wait for them in order.
enum CallSlot: Int, CaseIterable, Sendable {
  /// A read of one page at a time.
  case scan
  /// A response that is sorted or collected in memory. This slot also permits page reads.
  case collect
  /// A write whose reply contains values, and therefore can't be discarded and requested again.
  case write

  var capacity: Int {
    switch self {
    case .scan: 8
    case .collect: 2
    case .write: 32
    }
  }
}

/// A set of ``CallSlot`` kinds.
struct CallSlots: OptionSet, Sendable {
  let rawValue: UInt8

  init(rawValue: UInt8) { self.rawValue = rawValue }
  init(_ slot: CallSlot) { rawValue = 1 << slot.rawValue }
}

/// The slots of one connection and the calls that are waiting for them.
struct CallSlotPool: Sendable {
  private var usedCounts = SIMD4<Int>.zero
  private var waiters: [WaitQueue] = []
  /// The kinds that have a free slot.
  private(set) var available = CallSlots(rawValue: .max)

  /// Records that a call which held `old` now holds `new`.
  mutating func update(from old: CallSlots, to new: CallSlots) {
    for slot in CallSlot.allCases {
      let member = CallSlots(slot)
      usedCounts[slot.rawValue] += (new.contains(member) ? 1 : 0) - (old.contains(member) ? 1 : 0)
      if usedCounts[slot.rawValue] < slot.capacity {
        available.formUnion(member)
      } else {
        available.subtract(member)
      }
    }
  }

  mutating func wait(_ callID: UInt64, for slot: CallSlot) {
    if waiters.isEmpty { waiters = CallSlot.allCases.map { _ in WaitQueue() } }
    waiters[slot.rawValue].insert(callID)
  }

  mutating func stopWaiting(_ callID: UInt64) {
    for index in waiters.indices { waiters[index].remove(callID) }
  }

  /// Assigns a free slot to the call that has waited longest for it, if there is one.
  mutating func grantNext() -> (callID: UInt64, slot: CallSlots)? {
    guard !waiters.isEmpty else { return nil }
    for slot in CallSlot.allCases where available.contains(CallSlots(slot)) {
      guard let callID = waiters[slot.rawValue].popFirst() else { continue }
      update(from: [], to: CallSlots(slot))
      return (callID, CallSlots(slot))
    }
    return nil
  }
}
