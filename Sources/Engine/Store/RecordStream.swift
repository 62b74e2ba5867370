/// The records of a map in order, which lets go of each part of the map once it has handed it out.
///
/// Nodes that no other map shares are freed on the way, by whoever reads.
struct RecordStream: Sendable {
  /// Subtrees that are still to come, the next one last.
  private var waiting: [MapRoot]
  /// The leaf whose turn it is, and the next place in it.
  private var leaf: MapRoot?
  private var place = 0
  /// Where the records lie.
  private let memory: RecordMemory?

  init(_ root: MapRoot?, in memory: RecordMemory?) {
    waiting = root.map { [$0] } ?? []
    self.memory = memory
  }

  /// Shows the next record; false after the last.
  mutating func next(_ body: (borrowing Record) -> Void) -> Bool {
    while true {
      if let node = leaf?.node, place < node.count {
        node.withRecord(at: place, body)
        place += 1
        return true
      }
      guard let next = nextLeaf() else { return false }
      leaf = next
      place = 0
    }
  }

  private mutating func nextLeaf() -> MapRoot? {
    leaf = nil
    while let next = waiting.popLast() {
      let node = next.node
      if node.isLeaf { return next }
      for index in (0..<node.count).reversed() { waiting.append(MapRoot(node.child(at: index))) }
    }
    return nil
  }
}
