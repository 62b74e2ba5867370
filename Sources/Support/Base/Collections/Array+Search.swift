extension Array {
  /// Returns the number of leading elements that satisfy the predicate, using binary search.
  ///
  /// All matching elements must come first.
  @inlinable @inline(__always)
  package func partitionPoint(_ predicate: (Element) -> Bool) -> Int {
    var low = 0
    var high = count
    while low < high {
      let middle = (low + high) / 2
      if predicate(self[middle]) { low = middle + 1 } else { high = middle }
    }
    return low
  }
}
