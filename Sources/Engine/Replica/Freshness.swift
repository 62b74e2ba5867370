import RoostBase

/// How old the state of a node may be: when the node had last applied all that a leader said was committed.
///
/// What was said last may always be a little ahead of what is applied. So two moments are remembered: the one that is waited for and the
/// newest one, which takes its place.
struct Freshness: Sendable {
  private struct Word: Sendable {
    let committed: LogIndex
    let moment: Instant
  }

  /// The state held all that was committed then; nil: that never was so since the start.
  private(set) var moment: Instant?
  private var awaited: Word?
  private var newest: Word?

  /// Takes note that a leader said at `moment` that the log is committed up to an index.
  mutating func didHear(committed index: LogIndex, at moment: Instant, applied: LogIndex) {
    // A new leader may not know yet what its predecessor had committed.
    let word = Word(committed: max(index, newest?.committed ?? .zero), moment: moment)
    newest = word
    awaited = awaited ?? word
    didApply(through: applied)
  }

  mutating func didApply(through applied: LogIndex) {
    guard let awaited, awaited.committed <= applied, let newest else { return }
    let isUpToDate = newest.committed <= applied
    moment = max(moment ?? awaited.moment, isUpToDate ? newest.moment : awaited.moment)
    self.awaited = isUpToDate ? nil : newest
  }
}
