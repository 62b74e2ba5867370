package import RoostBase
import RoostRaft

// Entries for members that lack more than memory holds, read by the disk's background thread.

/// Where a reader of the log stands: behind it come the entries from ``next`` on.
struct LogCursor: Sendable {
  fileprivate(set) var next: LogIndex
  fileprivate var walk: SegmentIterator
  /// Entries of the last group that were not asked for yet.
  fileprivate var rest: ArraySlice<LogEntry> = []
}

/// Reads entries of the log from the segments.
///
/// An index may stand there more than once, as leaders have replaced what was not committed; the entry of the log is the one
/// whose term is the log's.
struct ReadLogJob: DiskWork {
  /// How many bytes of records are looked at before other work has its turn.
  private static let stepByteCount = 1 << 20

  let tag: UInt64
  let range: ClosedRange<LogIndex>
  let byteLimit: Int
  /// Whether it goes on where another reading stopped.
  let isContinued: Bool
  /// The place before the first entry; nil if the log does not reach back to there.
  let previous: LogPosition?
  private let identity: JournalIdentity
  private let terms: LogTerms
  /// The segments that may hold the entries, in order.
  private var segments: ArraySlice<UInt64>
  private var next: LogIndex
  private var byteCount = 0
  private(set) var entries: [LogEntry] = []
  /// Where whoever wants what follows can go on.
  private(set) var place: LogCursor?

  init(
    tag: UInt64,
    _ range: ClosedRange<LogIndex>,
    byteLimit: Int,
    of journal: Journal,
    from place: LogCursor?
  ) {
    self.tag = tag
    self.byteLimit = byteLimit
    self.range = range
    self.place = place
    isContinued = place != nil
    next = range.lowerBound
    identity = journal.identity
    terms = journal.terms
    let before = LogIndex(range.lowerBound.rawValue - 1)
    previous = journal.terms.term(at: before).map { LogPosition(term: $0, index: before) }
    // What a cut has voided counts for nothing.
    let known = journal.segments.filter { $0.after < LogIndex(.max) }
    let start = known.lastIndex { $0.after < range.lowerBound }
    segments = start.map { known[$0...].map(\.number)[...] } ?? []
    if let place { segments = segments.filter { $0 > place.walk.number }[...] }
  }

  mutating func next(reading files: any ReadableFiles) -> DiskOperation? {
    guard previous != nil else { return nil }
    var left = Self.stepByteCount
    collect(place?.rest ?? [])
    while !isDone {
      guard left > 0 else { return .pause }
      guard let group = nextGroup(reading: files) else {
        place = nil
        return nil
      }
      left -= max(group.records.count, Sector.byteCount)
      guard group.header.summary.last.index >= next else { continue }
      guard let records = try? group.header.decode(group.records) else {
        place = nil
        return nil
      }
      collect(
        records.compactMap { record in
          if case .entry(let entry) = record { entry } else { nil }
        }[...]
      )
    }
    place?.next = next
    return nil
  }

  private var isDone: Bool { next > range.upperBound || byteCount >= byteLimit }

  /// Takes the entries that come next in the log, and keeps what is more than was asked for.
  private mutating func collect(_ found: ArraySlice<LogEntry>) {
    var found = found
    while !isDone, let entry = found.popFirst() {
      guard entry.index == next, terms.term(at: next) == entry.term else { continue }
      // A single large entry goes alone.
      if !entries.isEmpty, byteCount + entry.byteCount > byteLimit {
        byteCount = byteLimit
        found = [entry] + found
        break
      }
      entries.append(entry)
      byteCount += entry.byteCount
      next = LogIndex(next.rawValue + 1)
    }
    place?.rest = found
  }

  /// The next group of this segment, or the first of the next one if that goes on where this one ends.
  private mutating func nextGroup(
    reading files: any ReadableFiles
  ) -> (header: GroupHeader, records: [UInt8])? {
    if let group = place?.walk.next(reading: files) { return group }
    let expected = place?.walk.nextGroup
    while let number = segments.popFirst() {
      guard let walk = SegmentIterator(number, of: identity, reading: files),
        walk.nextGroup == expected ?? walk.nextGroup
      else { return nil }
      place = LogCursor(next: next, walk: walk)
      if let group = place?.walk.next(reading: files) { return group }
    }
    return nil
  }
}

extension Journal {
  /// How many readers are remembered, so that each can go on where it stopped.
  private static let maxCursors = 4

  /// Starts reading entries of the log for another member; ``JournalReport/logParts`` has them under the tag.
  ///
  /// There are as many as `byteLimit` allows but at least one, or none if the first is not there any more or can't be read.
  package func startReadingLog(_ range: ClosedRange<LogIndex>, byteLimit: Int, tag: UInt64) {
    guard failure == nil else { return }
    let known = logCursors.firstIndex { $0.next == range.lowerBound }
    let place = known.map { logCursors.remove(at: $0) }
    readLog(range, byteLimit: byteLimit, tag: tag, from: place)
  }

  private func readLog(
    _ range: ClosedRange<LogIndex>,
    byteLimit: Int,
    tag: UInt64,
    from place: LogCursor?
  ) {
    let work = ReadLogJob(tag: tag, range, byteLimit: byteLimit, of: self, from: place)
    disk.submit(work, number: background.start(.readLog))
  }

  func didReadLog(_ completion: DiskCompletion, into report: inout JournalReport) {
    guard let reading = completion.work as? ReadLogJob else {
      failure = failure ?? completion.error
      return
    }
    if let place = reading.place, neededLog != nil {
      logCursors.append(place)
      if logCursors.count > Self.maxCursors { logCursors.removeFirst() }
    }
    guard let previous = reading.previous, !reading.entries.isEmpty else {
      if reading.isContinued {
        // The segment was packed meanwhile, so that nothing stands where it stood.
        return readLog(
          reading.range,
          byteLimit: reading.byteLimit,
          tag: reading.tag,
          from: nil
        )
      }
      return report.logParts.append((reading.tag, nil))
    }
    report.logParts.append((reading.tag, FoundEntries(after: previous, reading.entries)))
  }

  /// Keeps the log from an entry on for members that lack it, also where a snapshot holds it; nil: nobody does.
  ///
  /// The segments before the newest snapshot take no more than ``JournalSettings/keptLogByteCount``, or twice as much as that
  /// snapshot if that is more, and go when the disk is full.
  package func keepLog(from first: LogIndex?) {
    let hadMore = neededLog.map { needed in first.map { $0 > needed } ?? true } ?? false
    neededLog = first
    if first == nil { logCursors = [] }
    guard hadMore, let newest = snapshots.newest else { return }
    retireSegments(through: newest.label.mark.position)
    removeFiles(takeExcessRecycledSegments())
  }
}
