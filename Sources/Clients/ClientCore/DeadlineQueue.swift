import RoostBase

/// Moments at which calls must be looked at, earliest first: a binary heap.
///
/// A call that ends leaves its alarms behind; they are dropped when they come to the front, and all at once when they are
/// more than the calls.
struct DeadlineQueue: Sendable {
  struct Deadline: Comparable, Sendable {
    let time: Instant
    let call: CallID

    static func < (left: Deadline, right: Deadline) -> Bool {
      left.time == right.time ? left.call < right.call : left.time < right.time
    }
  }

  private var heap = Heap<[Deadline]>()

  var first: Deadline? { heap.first }

  mutating func set(_ call: CallID, at time: Instant) {
    guard time != .distantFuture else { return }
    heap.insert(Deadline(time: time, call: call))
  }

  mutating func removeFirst() { _ = heap.popFirst() }

  /// Drops alarms of calls that are over, so that ``first`` is a real one.
  mutating func removeStale(_ calls: CallTable) {
    while let first = heap.first, !calls.contains(first.call) { removeFirst() }
    guard heap.count > 64 + 4 * calls.count else { return }
    heap.removeAll { !calls.contains($0.call) }
  }
}
