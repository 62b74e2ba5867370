import RoostBase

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

  private struct EntryKey: Hashable {
    let index: LogIndex
    let term: UInt64
  }

  /// The time at which each entry was first written.
  ///
  /// The key includes the term because a stale leader may write a different entry at the same
  /// index, after which other nodes may write the original again.
  private var firstWrites: [EntryKey: UInt64] = [:]
  private var maxSkew: Double?

  /// Makes cluster time continue from `timestamp` at the simulated time `time`.
  mutating func resume(from timestamp: ClusterTime, at time: UInt64) {
    maxSkew = Double(timestamp.rawValue) - Self.maxClockRate * Double(time)
  }

  mutating func willWrite(_ index: LogIndex, term: UInt64, at time: UInt64) {
    let key = EntryKey(index: index, term: term)
    firstWrites[key] = firstWrites[key] ?? time
  }

  /// Records the first application of an entry, returning a violation if its timestamp is too far
  /// ahead.
  mutating func didApply(
    _ index: LogIndex,
    term: UInt64,
    timestamp: ClusterTime,
    at time: UInt64
  ) -> String? {
    let timestamp = Double(timestamp.rawValue)
    let skew = timestamp - Self.maxClockRate * Double(time)
    if let maxSkew, skew > maxSkew + Self.slack {
      return
        "timestamp of entry \(index) is \(Int((skew - maxSkew) / 1000)) us ahead of simulated time"
    }
    guard let firstWriteTime = firstWrites[EntryKey(index: index, term: term)] else { return nil }
    let skewAtWrite = timestamp - Self.maxClockRate * Double(firstWriteTime)
    maxSkew = min(maxSkew ?? skewAtWrite, skewAtWrite)
    return nil
  }
}
