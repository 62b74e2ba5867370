/// A slot table of pending calls, each of which belongs to at most one queue.
///
/// Operations on a single call are O(1), because its ID encodes its slot and the queues are
/// intrusive linked lists.
struct CallTable: Sendable {
  private struct Slot: Sendable {
    /// The call ID, or 0 if the slot is free.
    var id: UInt64 = 0
    var next: Int32 = none
    var previous: Int32 = none
    var call: PendingCall?
  }

  fileprivate static let none: Int32 = -1
  private static let slotBits: UInt64 = 24

  private var slots: [Slot] = []
  private var freeSlots: [Int32] = []
  private var lastSerial: UInt64 = 0
  private(set) var count = 0

  /// Inserts a call without adding it to a queue.
  ///
  /// IDs increase monotonically and are never reused.
  mutating func insert(_ call: PendingCall) -> CallID {
    lastSerial += 1
    let slot = freeSlots.popLast() ?? Int32(slots.count)
    precondition(slot < 1 << Self.slotBits, "too many concurrent calls (limit: 2^24)")
    if Int(slot) == slots.count { slots.append(Slot()) }
    let id = lastSerial << Self.slotBits | UInt64(slot)
    slots[Int(slot)].id = id
    slots[Int(slot)].call = call
    count += 1
    return CallID(id)
  }

  /// Removes a call, which must already have been unlinked from its queue.
  mutating func remove(_ id: CallID) {
    guard let slot = slot(of: id) else { return }
    slots[slot] = Slot()
    freeSlots.append(Int32(slot))
    count -= 1
  }

  private func slot(of id: CallID) -> Int? {
    let slot = Int(id.rawValue & (1 << Self.slotBits - 1))
    return slot < slots.count && slots[slot].id == id.rawValue ? slot : nil
  }

  /// Accesses the call with the given ID, which is `nil` once the call has been removed.
  subscript(id: CallID) -> PendingCall? {
    _read {
      if let slot = slot(of: id) { yield slots[slot].call } else { yield nil }
    }
    _modify {
      if let slot = slot(of: id) {
        yield &slots[slot].call
      } else {
        var placeholder: PendingCall?
        yield &placeholder
      }
    }
  }

  func contains(_ id: CallID) -> Bool { slot(of: id) != nil }

  /// The IDs of all pending calls, in insertion order.
  var ids: [CallID] { slots.filter { $0.id != 0 }.map { CallID($0.id) }.sorted() }

  // MARK: Queues

  /// A FIFO queue of calls, linked through the table's slots.
  struct Queue: Sendable {
    fileprivate var firstSlot = CallTable.none
    fileprivate var lastSlot = CallTable.none
    var isEmpty: Bool { firstSlot == CallTable.none }
  }

  /// Returns the call at the head of a queue, or `nil` if the queue is empty.
  func first(of queue: Queue) -> CallID? {
    queue.isEmpty ? nil : CallID(slots[Int(queue.firstSlot)].id)
  }

  /// Returns the call that follows `id` in its queue, if any.
  func next(after id: CallID) -> CallID? {
    guard let slot = slot(of: id), slots[slot].next != Self.none else { return nil }
    return CallID(slots[Int(slots[slot].next)].id)
  }

  mutating func append(_ id: CallID, to queue: inout Queue) {
    guard let slot = slot(of: id) else { return }
    slots[slot].previous = queue.lastSlot
    slots[slot].next = Self.none
    if queue.isEmpty {
      queue.firstSlot = Int32(slot)
    } else {
      slots[Int(queue.lastSlot)].next = Int32(slot)
    }
    queue.lastSlot = Int32(slot)
  }

  mutating func remove(_ id: CallID, from queue: inout Queue) {
    guard let slot = slot(of: id) else { return }
    let previous = slots[slot].previous
    let next = slots[slot].next
    if previous == Self.none { queue.firstSlot = next } else { slots[Int(previous)].next = next }
    if next == Self.none { queue.lastSlot = previous } else { slots[Int(next)].previous = previous }
  }

  /// Moves all calls from `other` to the front of `queue`.
  mutating func prepend(_ other: inout Queue, to queue: inout Queue) {
    guard !other.isEmpty else { return }
    if queue.isEmpty {
      queue.lastSlot = other.lastSlot
    } else {
      slots[Int(other.lastSlot)].next = queue.firstSlot
      slots[Int(queue.firstSlot)].previous = other.lastSlot
    }
    queue.firstSlot = other.firstSlot
    other = Queue()
  }
}
