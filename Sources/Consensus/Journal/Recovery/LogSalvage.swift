package import RoostBase
package import RoostRaft

/// A read-only pass that returns every readable log entry, continuing past damage.
///
/// Unlike ``Recovery``, it doesn't produce a valid Raft log, so its result can only seed a new
/// cluster. It uses only groups whose checksums match, after correcting one flipped bit per sector.
package struct LogSalvage {
  /// The indexes of the entries that are known to be missing.
  package private(set) var lostRanges: [ClosedRange<LogIndex>] = []
  /// Whether an unknown number of entries may be missing at the end of the log.
  package private(set) var isTailDamaged = false
  /// The index of the first returned entry that may be obsolete, or `nil` if there is none.
  ///
  /// If the end of the log is damaged, the unreadable records may have replaced any entry that
  /// wasn't known to be committed.
  package private(set) var firstUncertainIndex: LogIndex?
  /// The number of flipped bits that were corrected.
  package private(set) var correctedBitCount = 0
  /// The index of the last entry that was returned, or of the entry to start after.
  package private(set) var lastIndex: LogIndex
  /// The highest term that the log has reached, including in entries that weren't returned.
  package private(set) var maxTerm = Term.zero

  private let disk: any Disk
  private let identity: JournalIdentity
  /// The entries that a later record may still replace.
  private var uncommitted: [LogEntry] = []
  /// The number of the first group that `uncommitted` doesn't reflect.
  private var nextGroup: UInt64 = 0
  /// The end of the log according to the latest header that wasn't part of a torn write.
  private var knownEnd = LogIndex.zero

  /// Creates a pass over the entries after `index`.
  package init(of inspection: JournalInspection, after index: LogIndex) {
    disk = inspection.disk
    identity = inspection.identity
    lastIndex = index
  }

  /// Calls `apply` with each readable entry, and `progress` with the name of each segment.
  ///
  /// The pass ends early if `apply` returns `false`.
  package mutating func run(
    progress: (String) -> Void,
    apply: (LogEntry) -> Bool
  ) throws(JournalError) {
    var findings: [RecoveryFinding] = []
    let segments = try SegmentFile.all(on: disk, of: identity, findings: &findings)
    let cuts = segments.activeCutHeaders
    let settledCuts = cuts.filter { isSettled($0, in: segments) }
    let first = segments.lastIndex {
      ($0.header?.summary.last.index ?? LogIndex(.max)) <= lastIndex
    }
    for file in segments[(cuts.isEmpty ? first ?? 0 : 0)...] {
      progress(file.name)
      guard read(file, skipping: settledCuts, apply) else { return }
    }
    let names = try Journal.mapDiskError { () throws(DiskError) in try disk.list() }
    let lastStarted = segments.last { $0.state != .unstarted }?.number ?? 0
    if lastStarted < names.compactMap(FileName.markedSegment).max() ?? 1 { isTailDamaged = true }
    if isTailDamaged { firstUncertainIndex = uncommitted.first?.index }
    guard flush(through: LogIndex(.max), apply) else { return }
    if knownEnd > lastIndex { lostRanges.append(LogIndex(lastIndex.rawValue + 1)...knownEnd) }
  }

  /// Returns whether a cut is *settled*, which means that the entries it discarded aren't needed.
  ///
  /// Either the cut removed only a torn write, which was never acknowledged, or the log has since
  /// regained the position that it had reached before the corruption.
  private func isSettled(_ cut: SegmentHeader, in segments: [SegmentFile]) -> Bool {
    let previousEnd = cut.summary.lastPositionBeforeCorruption
    guard previousEnd > .start else { return true }
    return segments.contains { file in
      guard file.number >= cut.number, let image = try? file.read(from: disk, as: identity) else {
        return false
      }
      return image.writtenSectors(from: SegmentHeader.areaByteCount).contains { offset in
        guard case .valid(.trailer, _) = image.state(at: offset) else { return false }
        return image.header(at: offset)?.summary.last ?? .start >= previousEnd
      }
    }
  }

  /// Replays the complete groups in a segment and returns whether to continue.
  private mutating func read(
    _ file: SegmentFile,
    skipping cuts: [SegmentHeader],
    _ apply: (LogEntry) -> Bool
  ) -> Bool {
    let isVoid = { (offset: Int) in
      let location = LogOffset(segment: file.number, offset: offset)
      return cuts.contains { file.number < $0.number && location >= $0.voidStart ?? location }
    }
    guard var image = try? file.read(from: disk, as: identity) else {
      isTailDamaged = true
      return true
    }
    if let header = file.header, !isVoid(0) {
      // If this header records a cut that isn't settled, the entries that the cut discarded may
      // have been acknowledged. Set `nextGroup` so that `skipGroups` doesn't drop them.
      if header.voidStart != nil, !cuts.contains(header) { nextGroup = header.firstGroup }
      skipGroups(before: header.firstGroup, endingAt: header.summary.last)
      recordEnd(header.summary)
    }
    correctedBitCount += image.correctFlippedBits()
    var nextOffset = SegmentHeader.areaByteCount
    for offset in image.writtenSectors(from: nextOffset)
    where offset >= nextOffset && !isVoid(offset) {
      let state = image.state(at: offset)
      if state == .corrupt { isTailDamaged = true }
      guard case .valid(let kind, _) = state, kind != .body, let group = image.header(at: offset)
      else { continue }
      let first = image.lastGroup == nil ? group.number : group.durableThrough + 1
      guard kind == .header, case .complete(_, let bytes, let end) = image.group(first, at: offset),
        let records = try? group.decode(bytes)
      else {
        // An incomplete group may be just a torn write. But if it records an unread group as
        // durable, that group was completely written, so it must have been damaged afterward.
        if group.durableThrough >= nextGroup { isTailDamaged = true }
        guard isTailDamaged else { continue }
        skipGroups(before: group.number + 1, endingAt: group.summary.last)
        recordEnd(group.summary)
        continue
      }
      skipGroups(before: first, endingAt: group.summary.last)
      nextGroup = group.number + 1
      nextOffset = end
      isTailDamaged = false
      guard replay(records, group.summary, apply) else { return false }
    }
    if file.byteCount < file.header?.segmentByteCount ?? 0 { isTailDamaged = true }
    return true
  }

  /// Drops the entries that any unread groups before `group` may have replaced.
  ///
  /// `end` is the end of the log at some point after those groups. An entry that has the same term
  /// as `end` and no higher index came from the same leader, so it was still in the log at that
  /// point. By the Log Matching property, so were all entries before it. Only those entries are
  /// kept.
  private mutating func skipGroups(before group: UInt64, endingAt end: LogPosition) {
    guard group != nextGroup else { return }
    nextGroup = group
    while let last = uncommitted.last, last.term != end.term || last.index > end.index {
      uncommitted.removeLast()
    }
  }

  private mutating func recordEnd(_ summary: DurableSummary) {
    knownEnd = max(summary.last.index, summary.lastPositionBeforeCorruption.index)
    maxTerm = max(maxTerm, summary.last.term)
  }

  private mutating func replay(
    _ records: [LogRecord],
    _ summary: DurableSummary,
    _ apply: (LogEntry) -> Bool
  ) -> Bool {
    for record in records {
      let firstReplaced =
        switch record {
        case .entry(let entry): entry.index
        case .truncate(let index): index
        case .reset(let position): LogIndex(position.index.rawValue + 1)
        }
      while let last = uncommitted.last, last.index >= firstReplaced { uncommitted.removeLast() }
      // A reset record replaces the log with a snapshot. Unless the uncommitted entries lead up to
      // the snapshot's position, they may never have been committed, so drop them.
      if case .reset(let position) = record, uncommitted.last?.position != position {
        uncommitted = []
      }
      if case .entry(let entry) = record, entry.index > lastIndex { uncommitted.append(entry) }
    }
    recordEnd(summary)
    return flush(through: summary.commitHint, apply)
  }

  private mutating func flush(through index: LogIndex, _ apply: (LogEntry) -> Bool) -> Bool {
    let count = uncommitted.firstIndex { $0.index > index } ?? uncommitted.count
    defer { uncommitted.removeFirst(count) }
    for entry in uncommitted[..<count] {
      let expected = LogIndex(lastIndex.rawValue + 1)
      if entry.index > expected { lostRanges.append(expected...LogIndex(entry.index.rawValue - 1)) }
      guard apply(entry) else { return false }
      lastIndex = entry.index
    }
    return true
  }
}
