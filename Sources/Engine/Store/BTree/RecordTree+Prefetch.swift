/// Batched prefetching for upcoming writes.
///
/// A write to a large tree incurs a cache miss at each node on its path and at the record it
/// replaces. Descending the tree for several keys in lockstep beforehand lets those misses overlap.
extension RecordTree {
  /// The maximum number of keys prefetched together.
  static let prefetchWidth = 16

  /// Prefetches the likely path to each key and returns the records at the ends of those paths.
  ///
  /// Each key is a range of `bytes`. A misprediction affects only performance.
  @discardableResult
  func prefetch(
    _ keys: InlineArray<16, Range<Int>>,
    count: Int,
    in bytes: [UInt8]
  ) -> InlineArray<16, KeyRecord?> {
    var records = InlineArray<16, KeyRecord?>(repeating: nil)
    guard let topNode = rootNode, !topNode.isLeaf, count > 1 else { return records }
    // Subscripting the array itself would copy all of it each time.
    let keys = keys.span
    var nodes = InlineArray<16, RecordTreeNode.PrefetchCursor>(
      repeating: RecordTreeNode.PrefetchCursor(topNode)
    )
    for _ in 0..<topNode.level {
      for index in 0..<count {
        nodes[index] = nodes[index].likelyChild(for: bytes.span.extracting(keys[index]))
        nodes[index].prefetch()
      }
    }
    var indices = InlineArray<16, Int>(repeating: 0)
    for index in 0..<count {
      indices[index] = nodes[index].likelyIndex(for: bytes.span.extracting(keys[index]))
    }
    for index in 0..<count {
      records[index] = nodes[index].record(at: indices[index])
      records[index]?.prefetch()
    }
    return records
  }
}

extension RecordTree {
  /// Prefetches the records for the given keys, including the start of each value.
  func prefetchVersions(_ keys: InlineArray<16, Range<Int>>, count: Int, in bytes: [UInt8]) {
    let records = prefetch(keys, count: count, in: bytes)
    for index in 0..<count { records[index]?.prefetch(384) }
  }
}

extension MVCCStore {
  /// Prefetches the free slots, tree nodes, and change log entries needed to write the given keys.
  func prefetch(_ keys: InlineArray<16, Range<Int>>, count: Int, in bytes: [UInt8]) {
    tree.allocator?.prefetch(count)
    let records = tree.prefetch(keys, count: count, in: bytes)
    for index in 0..<count {
      if let record = records[index] { changes.prefetch(at: record.position) }
    }
  }
}
