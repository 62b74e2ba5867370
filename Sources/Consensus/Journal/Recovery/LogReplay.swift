import RoostBase
import RoostRaft

/// The log as it grows while its records are read again.
struct LogReplay {
  /// The place before the first of ``entries``; its term is 0 where a truncation went below it.
  private(set) var base: LogPosition { didSet { terms = LogTerms(after: base) } }
  /// Of the entries that are there no more, up to ``base``.
  private(set) var terms: LogTerms
  private(set) var entries: [LogEntry] = []
  private(set) var summary: DurableSummary
  /// Entries up to here were applied, since they were committed.
  var applied = LogIndex.zero
  /// Whether one of those was cut off all the same.
  private(set) var hasCutApplied = false

  init(after summary: DurableSummary) {
    base = summary.last
    terms = LogTerms(after: summary.last)
    self.summary = summary
  }

  /// The entry at an index, if it is there.
  func entry(at index: LogIndex) -> LogEntry? {
    guard index > base.index, index <= summary.last.index else { return nil }
    return entries[Int(index.rawValue - base.index.rawValue) - 1]
  }

  /// The term of an entry, or of the place before the first; nil if neither is there.
  func term(at index: LogIndex) -> Term? {
    index == base.index ? base.term : entry(at: index)?.term
  }

  /// Lets go of the entries up to and with an index.
  mutating func discardEntries(through index: LogIndex) {
    guard let last = entry(at: index) else { return }
    let count = Int(index.rawValue - base.index.rawValue)
    var terms = terms
    for entry in entries[..<count] { terms.append(entry.position) }
    entries.removeFirst(count)
    base = last.position
    self.terms = terms
  }

  /// Takes in a whole group.
  ///
  /// - Throws: If it contradicts what came before; then nothing can be read any more.
  mutating func apply(_ records: [LogRecord], of header: GroupHeader) throws(WireError) {
    for record in records { try apply(record) }
    if summary.last.term == .zero, summary.last.index == header.summary.last.index {
      // A truncation below the base: only the header knows which term is there.
      base = header.summary.last
      summary.last = base
    }
    guard summary.last == header.summary.last else { throw .invalid("end of the group") }
    summary = header.summary
  }

  private mutating func apply(_ record: LogRecord) throws(WireError) {
    switch record {
    case .entry(let entry):
      guard entry.index.rawValue == summary.last.index.rawValue + 1,
        entry.term >= summary.last.term
      else { throw .invalid("order of entries") }
      entries.append(entry)
      summary.last = entry.position
    case .truncate(let index): truncate(from: index)
    case .reset(let place): reset(after: place)
    }
  }

  private mutating func truncate(from index: LogIndex) {
    guard index > .zero, index <= summary.last.index else { return }
    if index <= applied { hasCutApplied = true }
    let keep = index.rawValue - 1
    if keep >= base.index.rawValue {
      entries.removeLast(entries.count - Int(keep - base.index.rawValue))
      summary.last = entries.last?.position ?? base
    } else {
      entries = []
      base = LogPosition(term: .zero, index: LogIndex(keep))
      summary.last = base
    }
  }

  /// Goes on after another place, without the entries before it.
  mutating func reset(after place: LogPosition) {
    if applied > .zero { hasCutApplied = true }
    entries = []
    base = place
    summary.last = place
    summary.clearCorruptionIfRepaired()
  }

  /// Goes on where a new segment says that the log was cut.
  mutating func resume(from summary: DurableSummary) {
    if summary.last.index < self.summary.last.index {
      truncate(from: LogIndex(summary.last.index.rawValue + 1))
    }
    if summary.last != self.summary.last { reset(after: summary.last) }
    self.summary = summary
  }

  /// Takes over everything that was ever claimed, although the log ends before it.
  mutating func recordCorruption(_ claimed: DurableSummary) {
    summary.hardState = claimed.hardState
    summary.lastPositionBeforeCorruption = claimed.lastPositionBeforeCorruption
    summary.clearCorruptionIfRepaired()
  }

  /// Leaves out what a snapshot holds; a log that does not continue it is left out whole.
  ///
  /// The entries behind it may have gone already.
  ///
  /// - Returns: Whether the log continues the snapshot.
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
