import RoostBase

/// What will happen, by the time at which it does; what was put in first comes out first among equals.
struct EventQueue<Event> {
  /// Plain numbers alone are moved about; the event itself stays in its slot.
  private struct Item: Comparable {
    let time: UInt64
    let number: UInt64
    let slot: Int

    static func < (left: Item, right: Item) -> Bool {
      left.time != right.time ? left.time < right.time : left.number < right.number
    }
  }

  private var items = Heap<[Item]>()
  private var events: [Event?] = []
  private var free: [Int] = []
  private var lastNumber: UInt64 = 0

  var isEmpty: Bool { items.isEmpty }
  var count: Int { items.count }
  var nextTime: UInt64? { items.first?.time }

  mutating func add(_ event: Event, at time: UInt64) {
    lastNumber += 1
    let slot: Int
    if let last = free.popLast() {
      slot = last
      events[slot] = event
    } else {
      slot = events.count
      events.append(event)
    }
    items.insert(Item(time: time, number: lastNumber, slot: slot))
  }

  mutating func removeFirst() -> (time: UInt64, event: Event)? {
    guard let first = items.popFirst() else { return nil }
    free.append(first.slot)
    guard let event = events[first.slot].take() else { return nil }
    return (first.time, event)
  }
}
