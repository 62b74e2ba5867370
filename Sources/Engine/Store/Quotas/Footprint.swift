/// An amount of memory and disk space in bytes, as counted by the storage quotas.
///
/// The amounts are estimates that depend only on the replicated state. They must not reflect what
/// a node has evicted or how its allocator has placed the records, or the replicas would disagree
/// on whether a write fits.
package struct Footprint: Hashable, Sendable {
  /// The size from which values don't count toward the memory quota, because they can be evicted.
  package static let minEvictableSize = 128
  /// The share of a quota at which a node logs a warning.
  package static let warningPercentage: UInt64 = 80
  /// A lease's slot, timer, and entry in the index of client-assigned IDs.
  static let lease = Footprint(memory: 160, disk: 80)
  /// A record's header, alignment, and share of a tree node.
  private static let recordOverhead = 104
  /// A record's metadata and framing in a snapshot.
  private static let snapshotOverhead = 51

  package var memory: UInt64 = 0
  package var disk: UInt64 = 0

  /// Returns whether either amount is at or above the corresponding quota.
  @inline(__always)
  package func reaches(_ quota: Footprint) -> Bool { memory >= quota.memory || disk >= quota.disk }

  /// Returns `amount` as a percentage of a nonzero quota, rounded down.
  package static func percentage(_ amount: UInt64, of quota: UInt64) -> UInt64 {
    amount * 100 / quota
  }
}

extension Footprint {
  /// Creates the footprint of a live key.
  @inline(__always)
  init(of record: KeyRecord) {
    let (key, value) = (record.keyByteCount, record.valueByteCount)
    var bytes = key + (value < Self.minEvictableSize ? value : KeyRecord.locationByteCount)
    var overhead = Self.recordOverhead
    if record.lease != 0 {
      // The index of attached keys has a second copy of the key.
      bytes += key
      overhead += Self.recordOverhead
    }
    // Size classes are an eighth apart.
    memory = UInt64(truncatingIfNeeded: overhead &+ bytes &+ bytes >> 3)
    disk = UInt64(truncatingIfNeeded: Self.snapshotOverhead &+ key &+ value)
  }

  @inline(__always)
  mutating func add(_ other: Footprint) {
    memory &+= other.memory
    disk &+= other.disk
  }

  @inline(__always)
  mutating func subtract(_ other: Footprint) {
    memory &-= other.memory
    disk &-= other.disk
  }
}
