import RoostBase
import RoostRaft

/// The run-length encoded terms of the log, used to find the last position after a truncation.
struct LogTerms: Equatable {
  private struct Run: Equatable {
    let first: LogIndex
    let term: Term
  }

  private var runs: [Run] = []
  /// The position before the first entry.
  private(set) var base: LogPosition
  private(set) var last: LogPosition

  init(after base: LogPosition) {
    self.base = base
    last = base
  }

  mutating func append(_ position: LogPosition) {
    precondition(
      position.index.rawValue == last.index.rawValue + 1 && position.term >= last.term,
      "entries must be appended in order"
    )
    if runs.last?.term != position.term {
      runs.append(Run(first: position.index, term: position.term))
    }
    last = position
  }

  /// Extends the most recently appended run through `index`.
  mutating func extend(through index: LogIndex) {
    precondition(index >= last.index, "entries must be appended in order")
    last = LogPosition(term: last.term, index: index)
  }

  mutating func truncate(from index: LogIndex) {
    precondition(index > base.index, "cannot truncate entries covered by a snapshot")
    guard index <= last.index else { return }
    while let run = runs.last, run.first >= index { runs.removeLast() }
    let lastIndex = LogIndex(index.rawValue - 1)
    last =
      lastIndex == base.index
      ? base : LogPosition(term: runs.last?.term ?? base.term, index: lastIndex)
  }

  /// Returns the term at `index`, or `nil` if the index is outside `base...last`.
  func term(at index: LogIndex) -> Term? {
    guard index >= base.index, index <= last.index else { return nil }
    if index == base.index { return base.term }
    return runs.last { $0.first <= index }?.term
  }

  mutating func reset(after position: LogPosition) { self = LogTerms(after: position) }

  /// Discards the terms before `position`.
  ///
  /// Does nothing if the log has a conflicting entry at that index, because a pending truncation
  /// may still need the earlier terms.
  mutating func drop(through position: LogPosition) {
    guard position.index > base.index, term(at: position.index) == position.term else { return }
    base = position
    while runs.count > 1, runs[1].first <= position.index { runs.removeFirst() }
  }
}
