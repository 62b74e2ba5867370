/// A map from integer IDs to values, for IDs that are mostly inserted in increasing order.
///
/// A lookup is a binary search, which is cheaper than hashing and has no worst case that a client
/// could choose IDs for. Removing a value leaves its slot empty, so putting it back moves nothing.
@usableFromInline
package struct SortedTable<Value: Sendable>: Sendable {
  /// The ID of each slot, in increasing order.
  @usableFromInline var slotIDs: [UInt64] = []
  @usableFromInline var slots: [Value?] = []
  @usableFromInline var valueCount = 0

  @inlinable
  package init() {}

  @inlinable
  package var count: Int { valueCount }
  /// The number of allocated slots, which depends on the most values that the table has held.
  @inlinable
  package var capacity: Int { slots.capacity }
  /// The IDs of the values, in increasing order.
  @inlinable
  package var ids: [UInt64] { slots.indices.compactMap { slots[$0] == nil ? nil : slotIDs[$0] } }

  /// Accesses a value, which is mutated without being copied.
  ///
  /// Don't assign to the subscript itself: use ``insert(_:for:)`` and ``remove(_:)``.
  @inlinable
  package subscript(id: some FixedWidthInteger) -> Value? {
    get { slot(of: UInt64(id)).flatMap { slots[$0] } }
    @inline(__always) _modify {
      // An accessor with a second `yield` can't be inlined, and would allocate.
      let slot = slot(of: UInt64(id))
      var value: Value?
      if let slot { swapValue(&value, withSlot: slot) }
      defer { if let slot { swapValue(&value, withSlot: slot) } }
      yield &value
    }
  }

  /// Adds a value under an ID that doesn't have one.
  ///
  /// - Complexity: O(*n*) if the ID is new and isn't the highest, or else amortized O(log *n*).
  @inlinable
  package mutating func insert(_ value: consuming Value, for id: some FixedWidthInteger) {
    let slot = slot(of: UInt64(id)) ?? addSlot(for: UInt64(id))
    slots[slot] = consume value
    valueCount += 1
  }

  @inlinable @discardableResult
  package mutating func remove(_ id: some FixedWidthInteger) -> Value? {
    guard let slot = slot(of: UInt64(id)) else { return nil }
    var span = slots.mutableSpan
    guard let value = span[slot].take() else { return nil }
    valueCount -= 1
    return value
  }

  @inlinable
  mutating func swapValue(_ value: inout Value?, withSlot slot: Int) {
    var span = slots.mutableSpan
    swap(&span[slot], &value)
  }

  @inlinable
  func slot(of id: UInt64) -> Int? {
    let slot = firstSlot(notBelow: id)
    return slot < slotIDs.count && slotIDs[slot] == id ? slot : nil
  }

  @inlinable
  func firstSlot(notBelow id: UInt64) -> Int {
    var low = 0
    var high = slotIDs.count
    // The newest value is the most likely one.
    if let last = slotIDs.last, id >= last { return id == last ? high - 1 : high }
    while low < high {
      let middle = (low &+ high) >> 1
      if slotIDs[middle] < id { low = middle &+ 1 } else { high = middle }
    }
    return low
  }

  /// Adds an empty slot, after dropping the other empty slots if they are at least half of all.
  @inlinable
  mutating func addSlot(for id: UInt64) -> Int {
    if slots.count >= 2 * valueCount {
      var keptCount = 0
      for slot in slots.indices where keptCount < valueCount && slots[slot] != nil {
        slotIDs[keptCount] = slotIDs[slot]
        slots.swapAt(keptCount, slot)
        keptCount += 1
      }
      slotIDs.removeLast(slotIDs.count - keptCount)
      slots.removeLast(slots.count - keptCount)
    }
    let slot = firstSlot(notBelow: id)
    slotIDs.append(id)
    slots.append(nil)
    for higher in (slot..<(slots.count - 1)).reversed() {
      slotIDs.swapAt(higher, higher + 1)
      slots.swapAt(higher, higher + 1)
    }
    return slot
  }
}
