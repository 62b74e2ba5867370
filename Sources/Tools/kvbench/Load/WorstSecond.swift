/// The worst second of a run: the one with the fewest answers, and the one whose answers took longest.
///
/// A pause of a second disappears in the percentiles of minutes; here it is what is left.
struct WorstSecond: Sendable {
  private static let length: UInt64 = 1_000_000_000

  private var end: UInt64
  private var current = Histogram()
  /// Of the whole seconds that are over.
  private(set) var minResponses: UInt64?
  private(set) var maxP99: UInt64 = 0

  /// Counts seconds from `start`, a moment in nanoseconds, on.
  init(start: UInt64 = 0) { end = start + Self.length }

  @inline(__always)
  mutating func add(_ latency: UInt64, now: UInt64) {
    if now >= end { advance(to: now) }
    current.add(latency)
  }

  /// Ends all seconds that are over by `now`, also those without an answer.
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
