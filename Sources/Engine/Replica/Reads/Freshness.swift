import RoostBase

/// Tracks the last time at which the local state was known to include every committed entry.
///
/// Under steady load, the applied index may never catch up with the latest commit index. This type
/// therefore keeps one observed commit index as a fixed target. Once that index is applied, the
/// timestamp advances and the latest observation becomes the next target.
struct Freshness: Sendable {
  private struct CommitObservation: Sendable {
    let committed: LogIndex
    let timestamp: Instant
  }

  /// The last time the state was known to be current, or `nil` if it hasn't been since startup.
  private(set) var timestamp: Instant?
  private var pending: CommitObservation?
  private var latest: CommitObservation?

  /// Records the leader's commit index as of `timestamp`.
  mutating func record(committed index: LogIndex, at timestamp: Instant, applied: LogIndex) {
    // A new leader may briefly report a lower commit index than its predecessor.
    let observation = CommitObservation(
      committed: max(index, latest?.committed ?? .zero),
      timestamp: timestamp
    )
    latest = observation
    pending = pending ?? observation
    didApply(through: applied)
  }

  mutating func didApply(through applied: LogIndex) {
    guard let pending, pending.committed <= applied, let latest else { return }
    let isUpToDate = latest.committed <= applied
    timestamp = max(
      timestamp ?? pending.timestamp,
      isUpToDate ? latest.timestamp : pending.timestamp
    )
    self.pending = isUpToDate ? nil : latest
  }
}
