import RoostBase
import RoostRaft

/// Checks that cluster time doesn't advance faster than simulated time, which would expire leases
/// early.
///
/// The leader timestamps an entry at most one turn before the entry is first written, and always
/// before it is first applied. For an entry A and a later entry B, the timestamps therefore differ
/// by at most the time from A's first write to B's first application, plus a margin for clock
/// drift.
struct TimeChecker {
  private static let maxClockRate = 1.011
  private static let slack = 3_000_000.0

  /// The time at which each entry was first written.
  ///
  /// The key includes the term because a stale leader may write a different entry at the same
  /// index, after which other nodes may write the original again.
  private var firstWrites: [LogPosition: UInt64] = [:]
  private var maxSkew: Double?

  /// Makes cluster time continue from `timestamp` at the simulated time `time`.
  mutating func resume(from timestamp: ClusterTime, at time: UInt64) {
    maxSkew = Double(timestamp.rawValue) - Self.maxClockRate * Double(time)
  }

  mutating func willWrite(_ position: LogPosition, at time: UInt64) {
    firstWrites[position] = firstWrites[position] ?? time
  }

  /// Records the first application of an entry, returning a violation if its timestamp is too far
  /// ahead.
  mutating func didApply(_ entry: LogEntry, at time: UInt64) -> String? {
    let timestamp = Double(entry.time.rawValue)
    let skew = timestamp - Self.maxClockRate * Double(time)
    if let maxSkew, skew > maxSkew + Self.slack {
      let microseconds = Int((skew - maxSkew) / 1000)
      return "timestamp of entry \(entry.index) is \(microseconds) us ahead of simulated time"
    }
    guard let firstWriteTime = firstWrites[entry.position] else { return nil }
    let skewAtWrite = timestamp - Self.maxClockRate * Double(firstWriteTime)
    maxSkew = min(maxSkew ?? skewAtWrite, skewAtWrite)
    return nil
  }
}
