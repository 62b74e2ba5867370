/// The records of a map in order, which lets go of each part of the map once it has handed it out.
///
/// Nodes that no other map shares are freed on the way, by whoever reads.
struct RecordStream: Sendable {
  /// Subtrees that are still to come, the next one last.
  private var pending: [RecordTreeRoot]
  /// The leaf whose turn it is, and the next place in it.
  private var leaf: RecordTreeRoot?
  private var leafIndex = 0
  /// Where the records lie.
  private let memory: RecordAllocator?

  init(_ root: RecordTreeRoot?, in memory: RecordAllocator?) {
    pending = root.map { [$0] } ?? []
    self.memory = memory
  }

  /// Shows the next record; false after the last.
  mutating func next(_ body: (borrowing KeyRecord) -> Void) -> Bool {
    while true {
      if let node = leaf?.node, leafIndex < node.count {
        node.withRecord(at: leafIndex, body)
        leafIndex += 1
        return true
      }
      guard let next = nextLeaf() else { return false }
      leaf = next
      leafIndex = 0
    }
  }

  private mutating func nextLeaf() -> RecordTreeRoot? {
    leaf = nil
    while let next = pending.popLast() {
      let node = next.node
      if node.isLeaf { return next }
      for index in (0..<node.count).reversed() {
        pending.append(RecordTreeRoot(node.child(at: index)))
      }
    }
    return nil
  }
}
