/// Decides when a node returns its free heap memory to the system.
///
/// A busy node would fault the same pages back in at once. It therefore trims only if its state has
/// shrunk or its memory is running out. A quiet node trims when its load ends, and then once a
/// minute, because freeing a buffer changes no size that the node can measure.
package struct HeapTrimPolicy: Sendable {
  /// The amount by which the state must shrink to justify a trim.
  private static let minShrinkage = 8 << 20
  /// The nanoseconds over which the event loop's CPU time is averaged.
  private static let loadInterval: UInt64 = 500_000_000
  /// The minimum nanoseconds between trims of a node that stays quiet.
  private static let quietInterval: UInt64 = 60_000_000_000

  /// The largest size of the state since the last trim.
  private var peakStateByteCount = 0
  private var nextTrim: UInt64 = 0
  private var nextQuietTrim: UInt64 = 0
  private var loadSample: (time: UInt64, cpuTime: UInt64) = (0, 0)
  /// Whether the event loop used less than a tenth of a core in the last interval.
  package private(set) var isQuiet = false

  package init() {}

  /// Records the CPU time that the event loop has used so far, in nanoseconds.
  package mutating func didMeasure(cpuTime: UInt64, now: UInt64) {
    guard now >= loadSample.time + Self.loadInterval else { return }
    isQuiet = cpuTime < loadSample.cpuTime + (now - loadSample.time) / 10
    if !isQuiet { nextQuietTrim = 0 }
    loadSample = (now, cpuTime)
  }

  /// Returns whether to trim the heap of a process that uses `byteCount` bytes.
  package mutating func shouldTrim(
    byteCount: Int,
    stateByteCount: Int,
    budget: MemoryBudget,
    now: UInt64
  ) -> Bool {
    peakStateByteCount = max(peakStateByteCount, stateByteCount)
    let hasShrunk = peakStateByteCount - stateByteCount > Self.minShrinkage
    let hasSettled = isQuiet && now >= nextQuietTrim
    // Freed memory must not count as pressure.
    let isNearLimit = byteCount > budget.processByteCount / 10 * 7
    guard hasShrunk || hasSettled || isNearLimit, now >= nextTrim else { return false }
    peakStateByteCount = stateByteCount
    if hasSettled { nextQuietTrim = now + Self.quietInterval }
    return true
  }

  /// Records a trim that ran from `start` to `end`.
  package mutating func didTrim(from start: UInt64, until end: UInt64) {
    // Trimming a large heap is slow, so limit it to a twentieth of the time.
    nextTrim = start + 20 * (end - start)
  }
}
