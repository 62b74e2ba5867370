import RoostBase

/// A pass over all connections that takes several turns, and may rank some of them for closing.
///
/// It visits every connection that exists from its start to its end exactly once.
struct ConnectionScan: Sendable {
  /// A connection to close, which sorts before the valuable ones and before lighter ones.
  struct Candidate: Comparable, Sendable {
    let id: ConnectionID
    let weight: Double
    var isValuable = false

    static func < (left: Self, right: Self) -> Bool {
      guard left.isValuable == right.isValuable else { return right.isValuable }
      return (right.weight, left.id.token) < (left.weight, right.id.token)
    }
  }

  /// The ranked connections, some of which may have closed since their visit.
  var candidates = Heap<[Candidate]>()
  private(set) var isFinished = false
  private var nextSlot = 0

  /// Returns the connections in the next `slotCount` slots of the table.
  mutating func next(_ slotCount: Int, in table: ConnectionTable) -> [ConnectionID] {
    let slots = nextSlot..<min(nextSlot + slotCount, table.slotCount)
    nextSlot = slots.upperBound
    isFinished = slots.upperBound == table.slotCount
    return table.ids(in: slots)
  }
}
