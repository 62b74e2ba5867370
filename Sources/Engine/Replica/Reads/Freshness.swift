import RoostBase

/// How old the state of a node may be: when the node had last applied all that a leader said was committed.
///
/// What was said last may always be a little ahead of what is applied. So two moments are remembered: the one that is waited for and the
/// newest one, which takes its place.
struct Freshness: Sendable {
  private struct CommitObservation: Sendable {
    let committed: LogIndex
    let timestamp: Instant
  }

  /// The state held all that was committed then; nil: that never was so since the start.
  private(set) var timestamp: Instant?
  private var awaited: CommitObservation?
  private var newest: CommitObservation?

  /// Takes note that a leader said at `moment` that the log is committed up to an index.
  mutating func record(committed index: LogIndex, at timestamp: Instant, applied: LogIndex) {
    // A new leader may not know yet what its predecessor had committed.
    let word = CommitObservation(
      committed: max(index, newest?.committed ?? .zero),
      timestamp: timestamp
    )
    newest = word
    awaited = awaited ?? word
    didApply(through: applied)
  }

  mutating func didApply(through applied: LogIndex) {
    guard let awaited, awaited.committed <= applied, let newest else { return }
    let isUpToDate = newest.committed <= applied
    timestamp = max(
      timestamp ?? awaited.timestamp,
      isUpToDate ? newest.timestamp : awaited.timestamp
    )
    self.awaited = isUpToDate ? nil : newest
  }
}
