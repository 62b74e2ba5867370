import RoostBase
import RoostRaft

/// The in-memory log that recovery rebuilds by replaying records.
struct LogReplay {
  /// The position before the first entry.
  ///
  /// If a truncation moves the base backward, the new base's term is unknown and is set to 0.
  private(set) var base: LogPosition { didSet { terms = LogTerms(after: base) } }
  /// The terms of discarded entries, up to ``base``.
  private(set) var terms: LogTerms
  private(set) var entries: [LogEntry] = []
  private(set) var summary: DurableSummary
  /// The index of the last entry applied during recovery.
  var appliedIndex = LogIndex.zero
  /// Whether a later record removed an entry that had already been applied.
  private(set) var hasTruncatedAppliedEntries = false

  init(after summary: DurableSummary) {
    base = summary.last
    terms = LogTerms(after: summary.last)
    self.summary = summary
  }

  /// Returns the entry at `index`, or `nil` if it isn't in memory.
  func entry(at index: LogIndex) -> LogEntry? {
    guard index > base.index, index <= summary.last.index else { return nil }
    return entries[Int(index.rawValue - base.index.rawValue) - 1]
  }

  /// Returns the term at `index`, or `nil` if it is neither the base nor an in-memory entry.
  func term(at index: LogIndex) -> Term? {
    index == base.index ? base.term : entry(at: index)?.term
  }

  /// Discards the entries up to and including `index`, keeping their terms.
  mutating func discardEntries(through index: LogIndex) {
    guard let last = entry(at: index) else { return }
    let count = Int(index.rawValue - base.index.rawValue)
    var terms = terms
    for entry in entries[..<count] { terms.append(entry.position) }
    entries.removeFirst(count)
    base = last.position
    self.terms = terms
  }

  /// Replays a complete group.
  ///
  /// Throws if the group is inconsistent with the log so far, in which case replay can't continue.
  mutating func apply(_ records: [LogRecord], of header: GroupHeader) throws(WireError) {
    for record in records { try apply(record) }
    if summary.last.term == .zero, summary.last.index == header.summary.last.index {
      // After a truncation below the base, only the header has the term of the last entry.
      base = header.summary.last
      summary.last = base
    }
    guard summary.last == header.summary.last else {
      throw .invalid("last position in group header")
    }
    summary = header.summary
  }

  private mutating func apply(_ record: LogRecord) throws(WireError) {
    switch record {
    case .entry(let entry):
      guard entry.index.rawValue == summary.last.index.rawValue + 1,
        entry.term >= summary.last.term
      else { throw .invalid("entry order") }
      entries.append(entry)
      summary.last = entry.position
    case .truncate(let index): truncate(from: index)
    case .reset(let position): reset(after: position)
    }
  }

  private mutating func truncate(from index: LogIndex) {
    guard index > .zero, index <= summary.last.index else { return }
    if index <= appliedIndex { hasTruncatedAppliedEntries = true }
    let lastKeptIndex = index.rawValue - 1
    if lastKeptIndex >= base.index.rawValue {
      entries.removeLast(entries.count - Int(lastKeptIndex - base.index.rawValue))
      summary.last = entries.last?.position ?? base
    } else {
      entries = []
      base = LogPosition(term: .zero, index: LogIndex(lastKeptIndex))
      summary.last = base
    }
  }

  /// Discards all entries and restarts the log after `position`.
  mutating func reset(after position: LogPosition) {
    if appliedIndex > .zero { hasTruncatedAppliedEntries = true }
    entries = []
    base = position
    summary.last = position
    summary.clearCorruptionIfRepaired()
  }

  /// Resumes replay from the summary that an earlier recovery saved when it truncated the log.
  mutating func resume(from summary: DurableSummary) {
    if summary.last.index < self.summary.last.index {
      truncate(from: LogIndex(summary.last.index.rawValue + 1))
    }
    if summary.last != self.summary.last { reset(after: summary.last) }
    self.summary = summary
  }

  /// Adopts the latest known hard state and log end after corruption has truncated the log.
  mutating func recordCorruption(_ latestSummary: DurableSummary) {
    summary.hardState = latestSummary.hardState
    summary.lastPositionBeforeCorruption = latestSummary.lastPositionBeforeCorruption
    summary.clearCorruptionIfRepaired()
  }

  /// Drops the entries covered by a snapshot and returns whether the log is contiguous with it.
  ///
  /// Entries after the snapshot may already have been discarded. If the result is `false`, the
  /// caller must discard the entire log.
  mutating func drop(through snapshot: LogPosition) -> Bool {
    guard snapshot.index >= base.index else {
      guard terms.term(at: snapshot.index) == snapshot.term else { return false }
      terms.drop(through: snapshot)
      return true
    }
    let count = snapshot.index.rawValue - base.index.rawValue
    guard count <= UInt64(entries.count) else { return false }
    let term = count == 0 ? base.term : entries[Int(count) - 1].term
    guard term == snapshot.term else { return false }
    entries.removeFirst(Int(count))
    base = snapshot
    return true
  }
}
