import RoostPlatform
import RoostStore

/// Measures the process's memory use and limit for a running node.
struct MemoryMonitor {
  /// The nanoseconds between measurements, in which a busy node allocates tens of megabytes.
  private static let interval: UInt64 = 50_000_000
  /// The nanoseconds between checks of the limit, which can change while the process runs.
  private static let limitInterval: UInt64 = 2_000_000_000

  private let limits: NodeLimits
  private(set) var budget: MemoryBudget
  private var nextMeasurement: UInt64 = 0
  private var nextLimitCheck: UInt64 = 0
  private var trimPolicy = HeapTrimPolicy()

  init(_ limits: NodeLimits) {
    self.limits = limits
    budget = limits.memoryBudget
  }

  /// Returns the memory that the process uses, or `nil` if no measurement is due or possible.
  mutating func measure(
    now: UInt64,
    stateByteCount: @autoclosure () -> Int
  ) -> (byteCount: Int, isTrimmed: Bool)? {
    guard now >= nextMeasurement else { return nil }
    nextMeasurement = now + Self.interval
    if now >= nextLimitCheck {
      nextLimitCheck = now + Self.limitInterval
      budget = limits.memoryBudget
    }
    guard let byteCount = ResourceUsage.anonymousByteCount.map({ Int($0) }) else { return nil }
    let wasQuiet = trimPolicy.isQuiet
    trimPolicy.didMeasure(cpuTime: ResourceUsage.threadCPUNanoseconds, now: now)
    if trimPolicy.isQuiet != wasQuiet { Memory.setHugePagesPaused(trimPolicy.isQuiet) }
    let shouldTrim = trimPolicy.shouldTrim(
      byteCount: byteCount,
      stateByteCount: stateByteCount(),
      budget: budget,
      now: now
    )
    guard shouldTrim else { return (byteCount, false) }
    Memory.releaseFreeMemory()
    trimPolicy.didTrim(from: now, until: SystemClock.monotonicNanoseconds())
    return (ResourceUsage.anonymousByteCount.map { Int($0) } ?? byteCount, true)
  }
}

extension NodeLimits {
  /// The division of the memory that is currently available to the process.
  var memoryBudget: MemoryBudget {
    MemoryBudget(
      processByteCount: Int(clamping: ResourceUsage.memoryByteLimit),
      maxQuota: maxStorageQuotaBytes
    )
  }
}
