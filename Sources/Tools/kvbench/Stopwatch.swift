import RoostPlatform

/// Measures the current thread's CPU time, which is less sensitive to system load than wall-clock
/// time.
struct Stopwatch {
  private let start = ResourceUsage.threadCPUNanoseconds

  /// The CPU time since the stopwatch was created, in nanoseconds.
  var nanoseconds: UInt64 { ResourceUsage.threadCPUNanoseconds - start }

  /// Returns the resident set size of this process, in bytes.
  static func residentBytes() -> Int { Int(ResourceUsage.residentByteCount ?? 0) }
}
