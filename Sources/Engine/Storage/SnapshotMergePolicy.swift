package import RoostBase

/// The policy that bounds the number of base snapshots.
///
/// A base is *merged* by copying its values into the new snapshot. Merging only the smallest base
/// whenever the limit is reached would rewrite the same values over and over. Like size-tiered
/// compaction, this policy also merges the next larger bases while they are of comparable size, so
/// each copy moves a value to a much larger file.
package enum SnapshotMergePolicy {
  /// Returns the bases to keep, given the number of bytes that are still in use in each.
  ///
  /// Beyond the bases that `limit` requires, it merges no more than `maxMergedByteCount` bytes.
  package static func retainedBases(
    of byteCounts: [LogIndex: UInt64],
    limit: Int,
    maxMergedByteCount: UInt64 = .max
  ) -> Set<LogIndex> {
    guard byteCounts.count > limit else { return Set(byteCounts.keys) }
    var bases = byteCounts.sorted { ($0.value, $0.key) < ($1.value, $1.key) }[...]
    var mergedByteCount: UInt64 = 0
    while let smallest = bases.first {
      let isWorthMerging =
        smallest.value <= 2 * mergedByteCount
        && mergedByteCount + smallest.value <= maxMergedByteCount
      guard bases.count > limit || isWorthMerging else { break }
      mergedByteCount += smallest.value
      bases.removeFirst()
    }
    return Set(bases.map(\.key))
  }
}
