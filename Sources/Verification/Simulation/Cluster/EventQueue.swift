import RoostBase

/// A priority queue of events ordered by time, with ties broken by insertion order.
struct EventQueue<Event> {
  /// A heap entry that refers to its event by slot, so that heap operations move only integers.
  private struct Item: Comparable {
    let time: UInt64
    let sequence: UInt64
    let slot: Int

    static func < (left: Item, right: Item) -> Bool {
      left.time != right.time ? left.time < right.time : left.sequence < right.sequence
    }
  }

  private var items = Heap<[Item]>()
  private var events: [Event?] = []
  private var freeSlots: [Int] = []
  private var lastSequence: UInt64 = 0

  var nextTime: UInt64? { items.first?.time }

  mutating func add(_ event: Event, at time: UInt64) {
    lastSequence += 1
    let slot: Int
    if let freeSlot = freeSlots.popLast() {
      slot = freeSlot
      events[slot] = event
    } else {
      slot = events.count
      events.append(event)
    }
    items.insert(Item(time: time, sequence: lastSequence, slot: slot))
  }

  mutating func removeFirst() -> Event? {
    guard let first = items.popFirst() else { return nil }
    freeSlots.append(first.slot)
    return events[first.slot].take()
  }
}
