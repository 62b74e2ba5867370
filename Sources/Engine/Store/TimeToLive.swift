import RoostBase
import RoostWire

/// The lifetime of a session or lease, validated so that arithmetic on it can't overflow.
struct TimeToLive: Sendable {
  let nanoseconds: UInt64

  init(milliseconds: UInt64, limit: UInt64 = StateLimits.maxTTL) throws(Failure) {
    guard (StateLimits.minTTL...limit).contains(milliseconds) else {
      throw Failure(.invalidTTL, detail: milliseconds)
    }
    nanoseconds = milliseconds * 1_000_000
  }

  /// Returns the cluster time at which a lifetime that starts at `time` ends.
  func deadline(after time: ClusterTime) throws(Failure) -> ClusterTime {
    let (deadline, overflow) = time.rawValue.addingReportingOverflow(nanoseconds)
    guard !overflow else { throw Failure(.invalidTTL, detail: nanoseconds / 1_000_000) }
    return ClusterTime(deadline)
  }
}
