import RoostBase
import RoostStore

/// Slows down writes while memory is full.
///
/// Clients can write values faster than a node can evict them. Without backpressure, sustained
/// writes would get one node after another killed for running out of memory.
struct WriteThrottle: Sendable {
  /// The minimum rate in bytes per second.
  ///
  /// Throttling never stops writes completely, because memory may be full of data that can't be
  /// evicted.
  private static let minByteRate = 1 << 20

  /// The time before which the leader must not propose, or `nil` if it isn't paused.
  private(set) var pausedUntil: Instant?
  /// The memory in use after the last eviction.
  ///
  /// Eviction couldn't free this memory, so throttling starts only above this level.
  private var baseline: Int

  init(baseline: Int) { self.baseline = baseline }

  /// Records the memory in use after an eviction or after loading a snapshot.
  mutating func resetBaseline(to memoryUsed: Int) { baseline = memoryUsed }

  /// Returns whether memory use is so high that the node should accept no entries while it evicts.
  func isOverHardLimit(memoryUsed: Int, limits: MemoryLimits) -> Bool {
    memoryUsed > throttledRange(limits).upperBound
  }

  /// Returns whether memory use is high enough to slow down writes.
  func isThrottling(memoryUsed: Int, limits: MemoryLimits) -> Bool {
    memoryUsed > throttledRange(limits).lowerBound
  }

  /// Pauses after a proposal if memory is full.
  ///
  /// The pause grows as the headroom shrinks.
  mutating func didPropose(byteCount: Int, memoryUsed: Int, limits: MemoryLimits, now: Instant) {
    let range = throttledRange(limits)
    guard memoryUsed > range.lowerBound else { return }
    let byteRate = max((range.upperBound - memoryUsed) / 2, Self.minByteRate)
    pausedUntil = now.advanced(by: .nanoseconds(byteCount * 1_000_000_000 / byteRate))
  }

  /// Ends an expired pause and returns whether the leader may propose.
  mutating func admit(now: Instant) -> Bool {
    if let pausedUntil, now < pausedUntil { return false }
    pausedUntil = nil
    return true
  }

  /// Returns the range of memory use from the start of throttling to the hard limit.
  private func throttledRange(_ limits: MemoryLimits) -> Range<Int> {
    let headroom = limits.headroom
    let (start, overflow) = max(limits.byteCount, baseline).addingReportingOverflow(headroom)
    return overflow ? Int.max..<Int.max : start..<start + min(headroom, Int.max - start)
  }
}
