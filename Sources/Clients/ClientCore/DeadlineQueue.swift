import RoostBase

/// A min-heap of call deadlines.
///
/// Entries for completed calls are removed lazily when they reach the front, or in bulk when they
/// far outnumber the pending calls.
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

  /// Discards entries for completed calls so that ``first`` refers to a pending call.
  mutating func removeStale(_ calls: CallTable) {
    while let first = heap.first, !calls.contains(first.call) { removeFirst() }
    guard heap.count > 64 + 4 * calls.count else { return }
    heap.removeAll { !calls.contains($0.call) }
  }
}
