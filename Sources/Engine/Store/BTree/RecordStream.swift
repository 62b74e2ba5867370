/// A consuming iterator over the records of a tree, in key order.
///
/// Each node is released after it's visited, so unshared nodes are freed incrementally on the
/// reading thread.
struct RecordStream: Sendable {
  /// A stack of the subtrees left to visit.
  private var pending: [RecordTreeRoot]
  /// The leaf currently being read.
  private var leaf: RecordTreeRoot?
  private var leafIndex = 0
  /// The allocator, retained to keep the records alive.
  private let allocator: RecordAllocator?

  init(_ root: RecordTreeRoot?, in allocator: RecordAllocator?) {
    pending = root.map { [$0] } ?? []
    self.allocator = allocator
  }

  /// Calls `body` with the next record, or returns `false` if there are no more records.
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
