import RoostStore

/// Checks that the data and its history stay within the memory that the quota stands for.
///
/// `MemoryBudget.fits` allows 7/3 of the quota. A simulated quota can be smaller than one entry,
/// and is often lowered below the state's size, so the bound adds an allowance for each.
struct FootprintChecker {
  /// An upper bound on the footprint that one byte of a request creates.
  private static let growthPerByte: UInt64 = 16

  private var quota = UInt64.max
  /// The footprint when the quota was last lowered.
  private var inheritedFootprint: UInt64 = 0
  /// The highest quota or usage since then.
  private var capacity: UInt64 = 0
  private var maxEntryGrowth: UInt64 = 0

  /// Returns a violation if the state is too large after an entry.
  ///
  /// `replacedByteCount` is the size of the values that the entry overwrote.
  mutating func check(
    _ state: ReplicatedState,
    entryByteCount: Int,
    replacedByteCount: Int
  ) -> String? {
    if state.storageQuota < quota {
      inheritedFootprint = state.footprint
      capacity = 0
    }
    quota = state.storageQuota
    guard quota < .max else { return nil }
    capacity = max(capacity, quota, state.storageUsage)
    let growth = UInt64(entryByteCount) * Self.growthPerByte + UInt64(replacedByteCount)
    maxEntryGrowth = max(maxEntryGrowth, growth)
    let bound = capacity / 3 * 7 + inheritedFootprint / 4 * 5 + maxEntryGrowth
    guard state.footprint > bound else { return nil }
    return "the footprint of \(state.footprint) bytes exceeds \(bound) under a quota of \(quota)"
  }
}
