import RoostPlatform
import RoostStore

/// Measures the process's memory use and limit for a running node.
struct MemoryMonitor {
  /// The nanoseconds between measurements, in which a busy node allocates tens of megabytes.
  private static let interval: UInt64 = 50_000_000
  /// The nanoseconds between checks of the limit, which can change while the process runs.
  private static let limitInterval: UInt64 = 2_000_000_000
  /// The amount by which the state must shrink before the heap is trimmed.
  private static let minShrinkage = 8 << 20

  private let limits: NodeLimits
  private(set) var budget: MemoryBudget
  private var nextMeasurement: UInt64 = 0
  private var nextLimitCheck: UInt64 = 0
  private var nextTrim: UInt64 = 0
  /// The largest size of the state since the heap was last trimmed.
  private var peakStateByteCount = 0

  init(_ limits: NodeLimits) {
    self.limits = limits
    budget = limits.memoryBudget
  }

  /// Returns the memory that the process uses, or `nil` if no measurement is due or possible.
  mutating func measure(now: UInt64, stateByteCount: @autoclosure () -> Int) -> Int? {
    guard now >= nextMeasurement else { return nil }
    nextMeasurement = now + Self.interval
    if now >= nextLimitCheck {
      nextLimitCheck = now + Self.limitInterval
      budget = limits.memoryBudget
    }
    guard let byteCount = ResourceUsage.anonymousByteCount else { return nil }
    let stateByteCount = stateByteCount()
    peakStateByteCount = max(peakStateByteCount, stateByteCount)
    let hasShrunk = peakStateByteCount - stateByteCount > Self.minShrinkage
    guard hasShrunk || byteCount > budget.processByteCount / 10 * 7, now >= nextTrim else {
      return Int(byteCount)
    }
    peakStateByteCount = stateByteCount
    // The allocator retains freed memory, which must not count as pressure. Trimming a large heap
    // is slow, so limit it to a twentieth of the time.
    Memory.releaseFreeMemory()
    nextTrim = now + 20 * (SystemClock.monotonicNanoseconds() - now)
    return ResourceUsage.anonymousByteCount.map { Int($0) }
  }
}

extension NodeLimits {
  /// The division of the memory that is currently available to the process.
  var memoryBudget: MemoryBudget {
    MemoryBudget(
      processByteCount: Int(clamping: ResourceUsage.memoryByteLimit),
      maxQuota: maxMemoryBytes
    )
  }
}
