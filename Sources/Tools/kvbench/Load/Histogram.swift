/// A latency histogram with a relative error below one percent.
///
/// As in HdrHistogram, each power of two is divided into 128 equal buckets. The relative error is
/// the same from nanoseconds to minutes, and recording a value costs a shift and a store.
struct Histogram: Equatable, Sendable {
  private static let subBucketBits = 7
  private static let subBucketCount = 1 << subBucketBits

  private var counts = [UInt64](repeating: 0, count: subBucketCount * (64 - subBucketBits + 1))
  private(set) var count: UInt64 = 0
  private(set) var maximum: UInt64 = 0

  mutating func add(_ value: UInt64, times: UInt64 = 1) {
    counts[Self.bucketIndex(of: value)] += times
    count += times
    if value > maximum { maximum = value }
  }

  /// Returns the midpoint of the bucket that contains `quantile`, capped at the maximum recorded
  /// value.
  func percentile(_ quantile: Double) -> UInt64 {
    precondition(quantile > 0 && quantile <= 1, "quantile must be greater than 0 and at most 1")
    guard count > 0 else { return 0 }
    let rank = max(1, UInt64((quantile * Double(count)).rounded(.up)))
    var cumulativeCount: UInt64 = 0
    for (bucket, count) in counts.enumerated() where count > 0 {
      cumulativeCount += count
      if cumulativeCount >= rank { return min(Self.midpoint(of: bucket), maximum) }
    }
    return maximum
  }

  /// Returns the index of the bucket that contains `value`.
  ///
  /// The highest set bit selects the power of two, and the next seven bits select a bucket within
  /// it.
  ///
  /// Each value below 128 has its own bucket.
  private static func bucketIndex(of value: UInt64) -> Int {
    guard value >= subBucketCount else { return Int(value) }
    let shift = 63 - value.leadingZeroBitCount - subBucketBits
    return (shift + 1) << subBucketBits + Int(value >> shift) - subBucketCount
  }

  private static func midpoint(of bucket: Int) -> UInt64 {
    guard bucket >= subBucketCount else { return UInt64(bucket) }
    let shift = bucket >> subBucketBits - 1
    let low = UInt64(bucket & (subBucketCount - 1) + subBucketCount) << shift
    return low + (UInt64(1) << shift - 1) / 2
  }
}
