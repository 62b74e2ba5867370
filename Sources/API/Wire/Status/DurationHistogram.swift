package import RoostBase

/// A latency histogram with fixed buckets.
///
/// Histograms from several nodes can be merged to estimate cluster-wide percentiles.
///
///     size  field
///     112   counts   14 buckets with upper bounds of 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 25, 50, 100,
///                    and 250 ms, 1 s, 5 s, and infinity
///     8     sum      total of all samples in nanoseconds
package struct DurationHistogram: Equatable, Sendable {
  /// The inclusive upper bound of each bucket in nanoseconds, excluding the overflow bucket.
  package static let bucketBounds: [UInt64] = [
    100_000, 250_000, 500_000, 1_000_000, 2_500_000, 5_000_000, 10_000_000, 25_000_000,
    50_000_000, 100_000_000, 250_000_000, 1_000_000_000, 5_000_000_000,
  ]

  /// The number of samples in each bucket (not cumulative).
  package private(set) var counts = [UInt64](repeating: 0, count: bucketBounds.count + 1)
  package private(set) var sumNanoseconds: UInt64 = 0

  package init() {}

  package var count: UInt64 { counts.reduce(0, &+) }

  /// Records a duration.
  ///
  /// Most durations are short, so the search starts at the smallest bucket.
  package mutating func add(_ nanoseconds: UInt64) {
    var bucket = 0
    while bucket < Self.bucketBounds.count, nanoseconds > Self.bucketBounds[bucket] { bucket += 1 }
    counts[bucket] &+= 1
    sumNanoseconds &+= nanoseconds
  }

  /// Returns the samples recorded since `earlier`, which must be an older copy of this histogram.
  package func since(_ earlier: DurationHistogram) -> DurationHistogram {
    var difference = self
    for bucket in counts.indices { difference.counts[bucket] &-= earlier.counts[bucket] }
    difference.sumNanoseconds &-= earlier.sumNanoseconds
    return difference
  }

  /// Estimates a quantile in nanoseconds, or returns `nil` if the histogram is empty.
  ///
  /// For example, a `permille` of 990 gives the 99th percentile. Like Prometheus, this interpolates
  /// linearly within a bucket.
  package func quantile(permille: UInt64) -> UInt64? {
    let total = count
    guard total > 0 else { return nil }
    let rank = max(1, (total.multipliedFullWidth(by: permille).low + 999) / 1000)
    var cumulativeCount: UInt64 = 0
    for (bucket, count) in counts.enumerated() where count > 0 {
      guard cumulativeCount + count >= rank else {
        cumulativeCount += count
        continue
      }
      guard bucket < Self.bucketBounds.count else { return Self.bucketBounds[bucket - 1] }
      let start = bucket == 0 ? 0 : Self.bucketBounds[bucket - 1]
      let width = Self.bucketBounds[bucket] - start
      return start + width.multipliedFullWidth(by: rank - cumulativeCount).low / count
    }
    return Self.bucketBounds.last
  }
}

extension DurationHistogram: WireCodable {
  package init(decoding input: inout Span<UInt8>) throws(WireError) {
    for bucket in counts.indices { counts[bucket] = try input.read() }
    sumNanoseconds = try input.read()
  }

  package func encode(into output: inout [UInt8]) {
    output.append(littleEndian: counts)
    output.append(littleEndian: sumNanoseconds)
  }
}

/// An operation whose latency a node measures.
package enum OperationKind: UInt8, CaseIterable, Sendable {
  /// A log write, measured until it is durable.
  case diskSync = 1
  /// One event loop iteration, during which other work has to wait.
  case turn = 2
  /// A client write, measured from its arrival until the reply is sent.
  case write = 3
  case read = 4
  /// A lock acquisition, including the time spent waiting.
  case lock = 5
}
