package import RoostStore

/// The division of a process's memory between the state and the buffers around it.
package struct MemoryBudget: Equatable, Sendable {
  /// The memory that the process may use.
  package let processByteCount: Int
  /// The operator's limit for keys and values, or `nil` to derive one.
  private let stateByteCount: Int?

  package init(processByteCount: Int, stateByteCount: Int? = nil) {
    self.processByteCount = processByteCount
    self.stateByteCount = stateByteCount
  }

  /// Half of the process's memory less 64 MiB of overhead, but at least a quarter of it.
  private var defaultStateByteCount: Int {
    max(processByteCount / 4, processByteCount / 2 - 64 << 20)
  }

  /// The limits for eviction and write throttling.
  package var limits: MemoryLimits {
    var limits = MemoryLimits()
    limits.byteCount = stateByteCount ?? defaultStateByteCount
    // Writes stop at two headrooms above the limit, which must leave memory for the buffers.
    limits.maxHeadroom = max(processByteCount / 5 * 3 - limits.byteCount, 0) / 2
    limits.maxByteCount = max(processByteCount / 5 * 3, limits.byteCount) + limits.minHeadroom
    limits.maxUnappliedByteCount = min(limits.maxUnappliedByteCount, bufferByteCount)
    return limits
  }

  /// The limit for each of the queues that hold client requests and log entries.
  package var bufferByteCount: Int { max(processByteCount / 16, 16 << 20) }

  /// The largest memory quota that the process can support.
  ///
  /// The quota leaves room for recently written values that haven't been evicted yet, and for the
  /// tombstones of a request that deletes every key. A low limit for keys and values is a request
  /// to evict early, so it doesn't reduce the quota below 256 MiB.
  package var quota: UInt64 {
    let requested = stateByteCount.map { max($0 / 4 * 3, 256 << 20) } ?? .max
    return UInt64(min(defaultStateByteCount / 4 * 3, requested))
  }

  /// The process size above which the allocator should return its free memory to the system.
  package var trimThreshold: Int { processByteCount / 100 * 70 }

  /// Returns the pressure on a process that uses `byteCount` bytes and was under `previous`.
  package func pressure(at byteCount: Int, after previous: MemoryPressure) -> MemoryPressure {
    let percentage = byteCount / max(processByteCount / 100, 1)
    if percentage >= (previous == .exhausted ? 85 : 90) { return .exhausted }
    return percentage >= 80 ? .high : .normal
  }
}

/// How close a process is to its memory limit, based on a local measurement.
///
/// This covers what the quota can't count, such as an application's state machine and
/// fragmentation. It affects which writes are proposed and when, but never how they are applied.
package enum MemoryPressure: Comparable, Sendable {
  case normal
  /// Writes slow down, and values are evicted even if the state is within its limit.
  case high
  /// The leader also rejects writes that may grow the store.
  case exhausted
}
