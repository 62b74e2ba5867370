import RoostBase

/// The highest recent storage usage, and the furthest that deletions took the usage below it.
///
/// Time is divided into periods, and both figures cover the current and the previous one. A
/// deletion is therefore remembered for at least one period, even if later writes take its place.
struct PeakUsage: Sendable {
  private var current: (peak: UInt64, drop: UInt64) = (0, 0)
  private var previous: (peak: UInt64, drop: UInt64) = (0, 0)
  /// The cluster time at which the current period ends.
  private(set) var periodEnd = ClusterTime.zero

  init() {}

  /// The largest amount by which the usage has recently fallen below its peak.
  var deletedByteCount: UInt64 { max(current.drop, previous.drop) }

  /// Records the usage before an entry, which has been the usage since the previous entry.
  @inline(__always)
  mutating func record(_ usage: UInt64, at now: ClusterTime, period: UInt64) {
    if now >= periodEnd {
      previous = now.nanoseconds(since: periodEnd) < period ? current : (0, 0)
      current = (0, 0)
      periodEnd = now.adding(nanoseconds: period)
    }
    current.peak = max(current.peak, usage)
  }

  /// Records the usage after an entry that lowered it.
  mutating func didDrop(to usage: UInt64) {
    current.drop = max(current.drop, max(current.peak, previous.peak) - usage)
  }
}

/// The snapshot format: each period's peak and drop, and the end of the current one (8 bytes each).
extension PeakUsage: WireCodable {
  init(decoding input: inout Span<UInt8>) throws(WireError) {
    current = (try input.read(), try input.read())
    previous = (try input.read(), try input.read())
    periodEnd = try ClusterTime(decoding: &input)
  }

  func encode(into output: inout [UInt8]) {
    output.append(littleEndian: [
      current.peak, current.drop, previous.peak, previous.drop, periodEnd.rawValue,
    ])
  }
}
