/// The division of a process's memory between the state and the buffers around it.
///
/// After a fixed overhead, the quota gets 3/8 of the memory. A snapshot or backup retains the
/// records that are overwritten while it runs, which can take as much again.
package struct MemoryBudget: Equatable, Sendable {
  /// The budget of a process whose memory isn't known.
  package static let unlimited = MemoryBudget(processByteCount: .max)
  /// The memory for code, the recent log, and connections.
  private static let overhead = 128 << 20

  /// The memory that the process may use.
  package let processByteCount: Int
  /// The operator's limit on the quota, or `nil` if there is none.
  private let maxQuota: Int?

  package init(processByteCount: Int, maxQuota: Int? = nil) {
    self.processByteCount = processByteCount
    self.maxQuota = maxQuota
  }

  /// The largest quota that the process can support, or `nil` if its memory isn't known.
  package var quota: Int? {
    processByteCount == .max ? maxQuota : min(defaultQuota, maxQuota ?? .max)
  }

  private var defaultQuota: Int {
    max(processByteCount - Self.overhead, processByteCount / 2) / 8 * 3
  }

  /// The limit for each of the queues that hold client requests and log entries.
  package var bufferByteCount: Int { max(processByteCount / 16, 16 << 20) }

  /// The limit for the state of users' connections, such as TLS sessions and watches.
  ///
  /// Part of this overlaps the room for snapshots. See ``roomForConnections(besides:)``.
  package var clientStateByteCount: Int { 7 * unauthenticatedByteCount }
  /// The limit for all unauthenticated connections.
  package var unauthenticatedByteCount: Int { processByteCount / 128 * 5 }

  /// Returns the memory that is left for connections if the rest of the process uses `byteCount`.
  package func roomForConnections(besides byteCount: Int) -> Int {
    processByteCount / 100 * 85 - max(byteCount, 0)
  }

  /// Returns whether a state with the given footprint fits in memory.
  ///
  /// Any state that was accepted under this budget's quota fits. The largest is a full store whose
  /// history still holds the deletion of all its previous keys.
  package func fits(_ footprint: UInt64) -> Bool { footprint <= defaultQuota / 3 * 7 }

  /// Returns an error message if a state with the given footprint doesn't fit in memory.
  ///
  /// The message names the amount of memory whose quota holds the state.
  package func shortage(for footprint: UInt64) -> String? {
    guard !fits(footprint) else { return nil }
    let size = footprint >> 20 + 1
    let overhead = UInt64(Self.overhead >> 20)
    let neededSize = (size * 8 + 2) / 3
    return """
      not enough memory: about \(size) MiB of data and history need a node with \
      \(neededSize + min(neededSize, overhead)) MiB, but this process may use \
      \(processByteCount >> 20) MiB
      """
  }

  /// Returns the pressure on a process that uses `byteCount` bytes and was under `previous`.
  package func pressure(at byteCount: Int, after previous: MemoryPressure) -> MemoryPressure {
    let percentage = byteCount / max(processByteCount / 100, 1)
    if percentage >= (previous == .exhausted ? 85 : 90) { return .exhausted }
    return percentage >= 80 ? .high : .normal
  }
}

/// How close a process is to its memory limit, based on a local measurement.
///
/// This covers what the quota can't count, such as an application's state machine and the records
/// that backups retain. It affects which writes are proposed, but never how they are applied.
package enum MemoryPressure: Comparable, Sendable {
  case normal
  /// The node cancels a backup that retains many records if a snapshot could take it this far.
  case high
  /// The leader rejects writes that may grow the store.
  case exhausted
}
