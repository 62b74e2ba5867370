package import RoostBase
package import RoostRaft

// Background log reads for members that need entries that are no longer in memory.

/// A saved read position from which reading can resume at ``nextIndex``.
struct LogCursor: Sendable {
  fileprivate(set) var nextIndex: LogIndex
  fileprivate var iterator: SegmentIterator
  /// Entries from the last decoded group that haven't been returned yet.
  fileprivate var bufferedEntries: ArraySlice<LogEntry> = []
}

/// A job that reads log entries from segment files.
///
/// An index can appear more than once if a leader overwrote uncommitted entries. The job returns
/// the entry whose term matches the current log.
struct ReadLogJob: DiskWork {
  /// The number of record bytes to scan before yielding to other jobs.
  private static let stepByteCount = 1 << 20

  let request: EntryRead
  /// Whether this job resumed from an earlier job's cursor.
  let isResumed: Bool
  /// The position before the first requested entry, or `nil` if the log doesn't contain it.
  let previous: LogPosition?
  private let identity: JournalIdentity
  private let terms: LogTerms
  /// The segments that may hold the entries, in order.
  private var segments: ArraySlice<UInt64>
  private var nextIndex: LogIndex
  private var byteCount = 0
  private(set) var entries: [LogEntry] = []
  /// The cursor from which a subsequent read can resume.
  private(set) var cursor: LogCursor?

  init(_ request: EntryRead, of journal: Journal, from cursor: LogCursor?) {
    self.request = request
    self.cursor = cursor
    isResumed = cursor != nil
    nextIndex = request.first
    identity = journal.identity
    terms = journal.terms
    let previousIndex = LogIndex(request.first.rawValue - 1)
    previous = journal.terms.term(at: previousIndex).map {
      LogPosition(term: $0, index: previousIndex)
    }
    // Skip segments whose contents were discarded by recovery.
    let validSegments = journal.segments.filter { $0.previousIndex < LogIndex(.max) }
    let start = validSegments.lastIndex { $0.previousIndex < request.first }
    segments = start.map { validSegments[$0...].map(\.number)[...] } ?? []
    if let cursor { segments = segments.filter { $0 > cursor.iterator.number }[...] }
  }

  mutating func next(reading files: any ReadableFiles) -> DiskOperation? {
    guard previous != nil else { return nil }
    var remainingBytes = Self.stepByteCount
    collect(cursor?.bufferedEntries ?? [])
    while !isDone {
      guard remainingBytes > 0 else { return .pause }
      guard let group = nextGroup(reading: files) else {
        cursor = nil
        return nil
      }
      remainingBytes -= max(group.records.count, Sector.byteCount)
      guard group.header.summary.last.index >= nextIndex else { continue }
      guard let records = try? group.header.decode(group.records) else {
        cursor = nil
        return nil
      }
      collect(
        records.compactMap { record in
          if case .entry(let entry) = record { entry } else { nil }
        }[...]
      )
    }
    cursor?.nextIndex = nextIndex
    return nil
  }

  private var isDone: Bool { nextIndex > request.last || byteCount >= request.byteLimit }

  /// Collects the requested entries and buffers any surplus in the cursor.
  private mutating func collect(_ candidates: ArraySlice<LogEntry>) {
    var candidates = candidates
    while !isDone, let entry = candidates.popFirst() {
      guard entry.index == nextIndex, terms.term(at: nextIndex) == entry.term else { continue }
      // Always return the first entry, even if it exceeds the limit.
      if !entries.isEmpty, byteCount + entry.byteCount > request.byteLimit {
        byteCount = request.byteLimit
        candidates = [entry] + candidates
        break
      }
      entries.append(entry)
      byteCount += entry.byteCount
      nextIndex = LogIndex(nextIndex.rawValue + 1)
    }
    cursor?.bufferedEntries = candidates
  }

  /// Returns the next group, advancing to the next segment if its group numbers are contiguous.
  private mutating func nextGroup(
    reading files: any ReadableFiles
  ) -> (header: GroupHeader, records: [UInt8])? {
    if let group = cursor?.iterator.next(reading: files) { return group }
    let expected = cursor?.iterator.nextGroup
    while let number = segments.popFirst() {
      guard let iterator = SegmentIterator(number, of: identity, reading: files),
        iterator.nextGroup == expected ?? iterator.nextGroup
      else { return nil }
      cursor = LogCursor(nextIndex: nextIndex, iterator: iterator)
      if let group = cursor?.iterator.next(reading: files) { return group }
    }
    return nil
  }
}

extension Journal {
  /// The maximum number of cursors cached for resuming reads.
  private static let maxCursors = 4

  /// Starts reading log entries for another member.
  ///
  /// The result contains as many entries as fit in the request's limit, but at least one, unless
  /// the first entry is missing or unreadable.
  package func startReading(_ request: EntryRead) {
    guard failure == nil else { return }
    let cursorIndex = logCursors.firstIndex { $0.nextIndex == request.first }
    let cursor = cursorIndex.map { logCursors.remove(at: $0) }
    readLog(request, from: cursor)
  }

  private func readLog(_ request: EntryRead, from cursor: LogCursor?) {
    disk.submit(ReadLogJob(request, of: self, from: cursor), id: backgroundJobs.start(.readLog))
  }

  func didReadLog(_ completion: DiskCompletion) {
    guard let job = completion.work as? ReadLogJob else {
      failure = failure ?? completion.error
      return
    }
    if let cursor = job.cursor, firstNeededIndex != nil {
      logCursors.append(cursor)
      if logCursors.count > Self.maxCursors { logCursors.removeFirst() }
    }
    guard let previous = job.previous, !job.entries.isEmpty else {
      // Repacking may have invalidated the cursor's offset, so retry without it.
      if job.isResumed { return readLog(job.request, from: nil) }
      if job.previous != nil { verifySegment(containing: job.request.first) }
      return events.append(.readEntries(job.request, nil))
    }
    events.append(.readEntries(job.request, EntryReadResult(after: previous, job.entries)))
  }

  /// Retains the log from `first` onward for lagging members, even if a snapshot covers it.
  ///
  /// Pass `nil` if no member is lagging. Segments before the newest snapshot are limited to
  /// ``JournalSettings/maxRetainedLogBytes`` or twice the snapshot's size, whichever is larger, and
  /// are released when the disk is full.
  package func retainLog(from first: LogIndex?) {
    let canReleaseSegments =
      firstNeededIndex.map { needed in first.map { $0 > needed } ?? true } ?? false
    firstNeededIndex = first
    if first == nil { logCursors = [] }
    guard canReleaseSegments, let newest = snapshots.newest else { return }
    retireSegments(through: newest.header.metadata.position)
    removeFiles(takeExcessRecycledSegments())
  }
}
