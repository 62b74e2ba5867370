/// Looking ahead: a batch brings near what its next writes will touch.
///
/// A write to a large map waits for memory at each node of its path and at the record that it replaces. The waits of several
/// writes run side by side if all of them take each step together, before the first of them is performed.
extension RecordTree {
  /// How many keys look ahead together.
  static let prefetchWidth = 16

  /// Brings near the paths to keys, which lie in `bytes`; wrong guesses cost time alone.
  ///
  /// Answers the records that were guessed, which are on their way then.
  @discardableResult
  func prefetch(
    _ keys: InlineArray<16, Range<Int>>,
    count: Int,
    in bytes: [UInt8]
  ) -> InlineArray<16, KeyRecord?> {
    var records = InlineArray<16, KeyRecord?>(repeating: nil)
    guard let top = rootNode, !top.isLeaf, count > 1 else { return records }
    var nodes = InlineArray<16, RecordTreeNode.PrefetchCursor>(
      repeating: RecordTreeNode.PrefetchCursor(top)
    )
    for _ in 0..<top.level {
      for index in 0..<count {
        nodes[index] = nodes[index].likelyChild(for: bytes.span.extracting(keys[index]))
        nodes[index].prefetch()
      }
    }
    var places = InlineArray<16, Int>(repeating: 0)
    for index in 0..<count {
      places[index] = nodes[index].likelyIndex(for: bytes.span.extracting(keys[index]))
    }
    for index in 0..<count {
      records[index] = nodes[index].record(at: places[index])
      records[index]?.prefetch()
    }
    return records
  }
}

extension RecordTree {
  /// Brings near the whole versions of keys, which lie in `bytes`.
  func prefetchVersions(_ keys: InlineArray<16, Range<Int>>, count: Int, in bytes: [UInt8]) {
    let records = prefetch(keys, count: count, in: bytes)
    for index in 0..<count { records[index]?.prefetch(384) }
  }
}

extension MVCCStore {
  /// Brings near what writes to keys, which lie in `bytes`, will touch.
  func prefetch(_ keys: InlineArray<16, Range<Int>>, count: Int, in bytes: [UInt8]) {
    map.memory?.prefetch(count)
    let records = map.prefetch(keys, count: count, in: bytes)
    for index in 0..<count {
      if let record = records[index] { changes.prefetch(at: record.position) }
    }
  }
}
