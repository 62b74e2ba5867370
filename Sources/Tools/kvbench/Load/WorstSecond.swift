/// Tracks the lowest throughput and highest p99 latency across one-second intervals.
///
/// This exposes short pauses that the percentiles of a long run would hide.
struct WorstSecond: Sendable {
  private static let length: UInt64 = 1_000_000_000

  private var end: UInt64
  private var current = Histogram()
  /// The fewest responses in any completed interval, or `nil` if none has completed.
  private(set) var minResponses: UInt64?
  private(set) var maxP99: UInt64 = 0

  /// Creates a tracker whose first interval begins at `start`, in nanoseconds.
  init(start: UInt64 = 0) { end = start + Self.length }

  @inline(__always)
  mutating func add(_ latency: UInt64, now: UInt64) {
    if now >= end { advance(to: now) }
    current.add(latency)
  }

  /// Closes all intervals that have ended by `now`, including those with no responses.
  mutating func advance(to now: UInt64) {
    while now >= end {
      minResponses = min(minResponses ?? .max, current.count)
      if current.count > 0 {
        maxP99 = max(maxP99, current.percentile(0.99))
        current.removeAll()
      }
      end += Self.length
    }
  }
}
