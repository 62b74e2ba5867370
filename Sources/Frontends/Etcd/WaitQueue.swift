import RoostBase

/// A first-in, first-out queue of distinct call or stream IDs that supports removal.
struct WaitQueue: Sendable {
  /// The IDs in order, including removed ones that haven't been skipped yet.
  private var order = ReleasingQueue<UInt64>()
  private var members: Set<UInt64> = []

  var isEmpty: Bool { members.isEmpty }

  /// Appends `id` unless it is already queued.
  mutating func insert(_ id: UInt64) {
    if members.insert(id).inserted { order.append(id) }
  }

  mutating func remove(_ id: UInt64) {
    guard !members.isEmpty, members.remove(id) != nil, order.count > 2 * members.count + 64 else {
      return
    }
    var compacted = WaitQueue()
    while let next = popFirst() { compacted.insert(next) }
    self = compacted
  }

  mutating func popFirst() -> UInt64? {
    while let id = order.popFirst() {
      if members.remove(id) != nil { return id }
    }
    return nil
  }
}
