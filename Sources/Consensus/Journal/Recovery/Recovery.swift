import RoostBase
import RoostRaft

/// A read-only pass that reconstructs the log from a data directory.
///
/// Recovery replays groups until the next one is missing. It then scans everything after that
/// offset to distinguish a torn tail from corruption:
///
/// - After a power failure, each sector is either completely written or still zero. A sector that
///   is neither is corrupt.
/// - Each group records which groups were durable when it was written. If one of those is missing,
///   the log is corrupt.
/// - A torn write only adds groups with new numbers. If the end of the log is followed by a group
///   number that was already used, or by a segment header in which an earlier recovery truncated
///   the log, then replay stopped too early and the log is corrupt.
/// - Anything else is truncated as a torn tail. An acknowledged group looks the same if one of its
///   sectors turned to zeros, and no other group was written after it became durable.
///
/// A corrupt log is also truncated (*cut*), but recovery preserves its previous end position. Every
/// group stores the vote and the last log position in both its first and its last sector. As long
/// as no corruption follows the last recognizable group, the node's latest vote and acknowledged
/// position are known (see ``DurableSummary/merge(_:)``). Otherwise the node must be replaced.
///
/// A cut caused by corruption is provisional, because the cause may be temporary: a file that was
/// still being copied, or one bad read. The journal keeps all files until the log has been
/// repaired, and every start checks whether the entries after the cut have become readable again.
struct Recovery {
  let disk: any Disk
  let identity: JournalIdentity
  private let settings: JournalSettings
  /// Called with the name of each segment before it is read.
  var progress: (String) -> Void = { _ in }

  /// Loads a snapshot during verification, so that the file is read only once.
  ///
  /// If the snapshot is corrupt, the read throws partway through and recovery tries the previous
  /// one.
  var readSnapshot: (inout SnapshotReader) throws(JournalError) -> Void = { _ in }

  /// Applies the next committed entry after the snapshot, or returns `false` to stop.
  ///
  /// Applying entries during replay avoids holding the entire log in memory.
  var applyEntry: ((LogEntry) -> Bool)?
  /// The extent of the log that `applyEntry` accepted.
  private(set) var appliedLog: AppliedLog?

  /// Whether to tolerate corruption that may have destroyed a vote.
  ///
  /// This is safe only if the recovered vote won't be used.
  var toleratesLostVote = false

  /// The newest valid snapshot, after which replay starts.
  private(set) var snapshot: StoredSnapshot?
  private(set) var snapshotFiles: Set<LogIndex> = []
  private(set) var segments: [SegmentFile] = []
  /// The segment numbers from the `last-segment-*` marker files, in ascending order.
  ///
  /// A marker records that the log reached a segment, so recovery can detect a missing segment.
  private(set) var markers: [UInt64] = []
  /// The headers in which earlier recoveries marked a range of the log as void (discarded).
  private var cutHeaders: [SegmentHeader] = []
  private(set) var replay = LogReplay(after: DurableSummary())
  private(set) var findings: [RecoveryFinding] = []
  /// The offset at which the next group is expected.
  private(set) var end = LogOffset(segment: 0, offset: 0)
  private(set) var expectedGroup: UInt64 = 1
  /// Whether the last replayed group is anything but a confirmation.
  private(set) var needsConfirmation = false
  /// The reason the log must be truncated at `end`, or `nil` if the log ends cleanly.
  private(set) var cut: CutReason?
  /// The number of the segment whose header records the earliest truncation to undo, if any.
  ///
  /// Recovery undoes a truncation when the discarded entries have become readable again.
  private(set) var revokesCutsFrom: UInt64?
  /// Whether the log is contiguous with the snapshot and so doesn't need to be reset.
  private(set) var continuesSnapshot = true
  /// The numbers of the segments before the one where replay starts.
  private(set) var obsoleteSegments: [UInt64] = []
  /// The segments after the end of the log that were never written to.
  private(set) var unusedSegments: [SegmentFile] = []
  /// The number of record bytes in each replayed segment.
  private(set) var recordByteCounts: [UInt64: Int] = [:]
  /// The number of the last replayed group in each segment.
  private(set) var lastGroups: [UInt64: UInt64] = [:]
  private var image: SegmentImage?
  /// The last index of the next batch of applied entries to discard from memory, and the total
  /// number of bytes applied through that index.
  private var discardCheckpoint = (index: LogIndex.zero, byteCount: 0)

  enum CutReason: Equatable {
    case torn
    case corrupt(Corruption)
  }

  init(
    disk: any Disk,
    identityFile: IdentityFile,
    settings: JournalSettings = JournalSettings()
  ) {
    self.disk = disk
    identity = identityFile.owner
    self.settings = settings
    if let corruption = identityFile.corruption { findings.append(.harmlessCorruption(corruption)) }
  }

  /// Loads the newest valid snapshot and replays the log after it.
  mutating func run() throws(JournalError) {
    let names = try Journal.mapDiskError { () throws(DiskError) in try disk.list() }
    markers = names.compactMap(FileName.markedSegment)
    try findSnapshot(among: names)
    segments = try SegmentFile.all(on: disk, of: identity, findings: &findings)
    try checkLastSegment()
    let initialRecovery = self
    try readLog()
    for header in initialRecovery.segments.compactMap(\.header).reversed()
    where needsRepair && header.voidStart != nil
      && header.summary.lastPositionBeforeCorruption > replay.summary.last
    {
      try revokeCutsIfPossible(from: header.number, rereading: initialRecovery)
    }
    if case .corrupt = cut { return }
    if needsRepair {
      findings.append(
        .incompleteLog(
          last: replay.summary.last.index,
          previousEnd: replay.summary.lastPositionBeforeCorruption
        )
      )
    }
  }

  /// Detects the loss of the newest segments, which would otherwise look like the end of the log.
  private mutating func checkLastSegment() throws(JournalError) {
    guard let last = markers.last,
      !segments.contains(where: { $0.number >= last && $0.state != .unstarted })
    else { return }
    let reason = "the last log segment is missing or empty"
    let corruption = Corruption(file: FileName.segment(last), offset: 0, reason: reason)
    guard toleratesLostVote else { throw .unrecoverableCorruption(corruption) }
    findings.append(.missingTail(corruption))
  }

  /// Whether the log lacks entries that this node may have acknowledged.
  var needsRepair: Bool { replay.summary.lastPositionBeforeCorruption != .start }

  /// Tries to undo earlier truncations by replaying only the segments before `number`.
  ///
  /// The resulting log is adopted only if it extends the current log, so it contains every entry
  /// acknowledged since the truncation. The latest term, vote, and pre-corruption position are
  /// carried over, to stay consistent with this node's votes and acknowledgments.
  private mutating func revokeCutsIfPossible(
    from number: UInt64,
    rereading initialRecovery: Recovery
  ) throws(JournalError) {
    var candidate = initialRecovery
    candidate.segments.removeAll { $0.number >= number }
    guard !candidate.segments.isEmpty else { return }
    candidate.applyEntry = nil
    // The latest vote is already known, so even a corrupt segment can't contain a newer vote.
    candidate.toleratesLostVote = true
    try candidate.readLog()
    let last = replay.summary.last
    guard candidate.replay.summary.last > last, candidate.replay.term(at: last.index) == last.term
    else {
      return
    }
    candidate.replay.recordCorruption(replay.summary)
    candidate.revokesCutsFrom = number
    candidate.segments += initialRecovery.segments.filter { $0.number >= number }
    candidate.unusedSegments = unusedSegments
    candidate.appliedLog = appliedLog
    self = candidate
  }

  private mutating func readLog() throws(JournalError) {
    cutHeaders = segments.activeCutHeaders
    let startIndex = segmentStarts.lastIndex { $0.previousIndex <= snapshotPosition.index }
    guard let first = startIndex, let header = segments[first].header else {
      return try handleMissingLogStart()
    }
    obsoleteSegments = segments[..<first].map(\.number)
    segments.removeFirst(first)
    replay = LogReplay(after: header.summary)
    expectedGroup = header.firstGroup
    end = LogOffset(segment: header.number, offset: SegmentHeader.areaByteCount)
    let replayError = try replayGroups()
    try classifyTail(replayError)
    finish()
  }

  /// The starting point of each segment in the log.
  ///
  /// A void segment's header describes discarded history, so replay must never start there.
  var segmentStarts: [Journal.SegmentStart] {
    segments.map { file in
      let isVoid = isVoid(LogOffset(segment: file.number, offset: 0))
      let previousIndex = isVoid ? nil : file.header?.summary.last.index
      // New groups may get the same numbers as discarded groups, so a file that contains discarded
      // groups must be zero-filled before reuse.
      let isReusable = !isCut(file.number)
      let header = file.header.flatMap { isReusable && $0.packed == nil ? $0 : nil }
      return Journal.SegmentStart(
        number: file.number,
        previousIndex: previousIndex ?? LogIndex(.max),
        originalNumber: header?.originalNumber,
        byteCount: file.byteCount
      )
    }
  }

  /// The number of the last segment that was written to.
  var lastUsedSegment: UInt64 {
    let unusedNumbers = Set(unusedSegments.map(\.number))
    return segments.last { !unusedNumbers.contains($0.number) }?.number ?? 0
  }

  /// The full segments that can be repacked, oldest first.
  ///
  /// Segments that an earlier cut made wholly or partly void are excluded. A cut is recorded as a
  /// file offset, which repacking would invalidate by moving the groups.
  var repackCandidates: [Journal.RepackCandidate] {
    zip(segments, segments.dropFirst()).compactMap { file, next in
      guard next.number <= end.segment, let header = file.header, let nextHeader = next.header,
        header.packed == nil, !isCut(file.number),
        settings.isSparse(recordByteCounts[file.number, default: 0], in: header.segmentByteCount)
      else { return nil }
      return Journal.RepackCandidate(number: file.number, lastGroup: nextHeader.firstGroup - 1)
    }
  }

  private var snapshotPosition: LogPosition { snapshot?.header.metadata.position ?? .start }

  private mutating func findSnapshot(among names: [String]) throws(JournalError) {
    for name in names.reversed() {
      guard let index = FileName.snapshotIndex(name) else { continue }
      snapshotFiles.insert(index)
      guard snapshot == nil else { continue }
      do throws(JournalError) {
        var reader = try SnapshotReader(name, in: disk, of: identity.cluster)
        try readSnapshot(&reader)
        snapshot = try reader.verify(in: disk)
      } catch .corruptSnapshot(let corruption) {
        findings.append(.corruptSnapshot(corruption))
      }
    }
  }

  /// Handles a gap between the snapshot and the first usable segment.
  private mutating func handleMissingLogStart() throws(JournalError) {
    guard let first = segments.first else {
      let corruption = Corruption(
        file: FileName.segment(1),
        offset: 0,
        reason: "no log segments found"
      )
      throw .unrecoverableCorruption(corruption)
    }
    expectedGroup = 0
    end = LogOffset(segment: first.number, offset: 0)
    let reason = "earlier segments are missing, or the segment header is corrupt"
    try classifyTail(Corruption(file: first.name, offset: 0, reason: reason))
    finish()
  }

  /// Whether new groups are numbered higher than every group that was durable before this start.
  ///
  /// Otherwise a recycled spare segment is unsafe, because it may contain a stale group with the
  /// same number as a new one. Corruption can rewind the numbering to before that segment's
  /// previous use.
  var continuesGroupNumbers: Bool {
    if case .corrupt = cut { return false }
    return expectedGroup > 0 && revokesCutsFrom == nil
  }

  /// Whether the applied entries are invalid, so recovery must run again without applying any.
  ///
  /// This happens if a snapshot from another node is missing: replay then starts at an earlier
  /// point, and applies entries before it reaches the record that replaced them with that snapshot.
  /// It also happens if a cut was revoked, because the entries were applied from the replay that
  /// still honored the cut.
  var mustReloadSnapshot: Bool {
    replay.hasTruncatedAppliedEntries || revokesCutsFrom != nil && appliedLog != nil
  }

  private mutating func finish() {
    image = nil
    continuesSnapshot = replay.drop(through: snapshotPosition)
    if !continuesSnapshot { discardLog() }
    if case .corrupt(let corruption) = cut {
      findings.append(
        .corruptLog(
          corruption,
          keptThrough: replay.summary.last.index,
          previousEnd: replay.summary.lastPositionBeforeCorruption
        )
      )
    }
  }

  /// Discards a log that isn't contiguous with the snapshot.
  ///
  /// A gap between the snapshot and the log means that a newer snapshot has been lost. The node may
  /// have acknowledged the log's entries, so this case is treated as corruption.
  private mutating func discardLog() {
    var latestSummary = replay.summary
    let startsAfterSnapshot = replay.base.index > snapshotPosition.index
    replay.reset(after: snapshotPosition)
    guard startsAfterSnapshot else { return }
    latestSummary.lastPositionBeforeCorruption = max(
      latestSummary.lastPositionBeforeCorruption,
      latestSummary.last
    )
    replay.recordCorruption(latestSummary)
    if case .corrupt = cut { return }
    let reason = "the snapshot preceding the log is missing or corrupt"
    cut = .corrupt(
      Corruption(file: FileName.segment(end.segment), offset: end.offset, reason: reason)
    )
  }
}

// MARK: Replay

extension Recovery {
  /// Replays groups until the log ends, and returns the corruption that stopped replay, if any.
  private mutating func replayGroups() throws(JournalError) -> Corruption? {
    while true {
      while let header = headerAfterVoidRange() {
        replay.resume(from: header.summary)
        expectedGroup = header.firstGroup
        end = LogOffset(segment: header.number, offset: SegmentHeader.areaByteCount)
      }
      guard try load(end.segment) else {
        return Corruption(
          file: FileName.segment(end.segment),
          offset: 0,
          reason: "the segment is missing"
        )
      }
      switch image?.group(expectedGroup, at: end.offset) {
      case .complete(let header, let records, let groupEnd)?:
        // A confirmation changes nothing, and records the previous group as durable.
        needsConfirmation =
          header.recordCount > 0 || header.summary != replay.summary
          || header.durableThrough < header.number - 1
        try apply(records, of: header)
        applyCommitted()
        recordByteCounts[end.segment, default: 0] += header.recordByteCount
        lastGroups[end.segment] = header.number
        end = LogOffset(segment: end.segment, offset: aligned(groupEnd))
        expectedGroup = header.number + 1
      case .corrupt(let corruption)?:
        return corruption
      case .incomplete?, nil:
        guard try advanceToNextSegment() else { return nil }
      }
    }
  }

  private mutating func apply(_ records: [UInt8], of header: GroupHeader) throws(JournalError) {
    do throws(WireError) {
      try replay.apply(try header.decode(records), of: header)
    } catch {
      throw .inconsistentData(
        Corruption(
          file: FileName.segment(end.segment),
          offset: end.offset,
          reason: "group \(header.number): \(error)"
        )
      )
    }
  }

  /// Applies entries up to the commit hint of the last replayed group.
  private mutating func applyCommitted() {
    guard let applyEntry else { return }
    let base = snapshot?.header.metadata ?? SnapshotMetadata(bootstrap: .none)
    var appliedLog = appliedLog ?? AppliedLog(after: base)
    guard appliedLog.metadata.index < replay.summary.commitHint,
      replay.term(at: appliedLog.metadata.index) == appliedLog.metadata.term
    else { return }
    while appliedLog.metadata.index < replay.summary.commitHint,
      let entry = replay.entry(at: LogIndex(appliedLog.metadata.index.rawValue + 1))
    {
      guard applyEntry(entry) else {
        self.applyEntry = nil
        break
      }
      appliedLog.add(entry)
    }
    guard appliedLog.byteCount > 0 else { return }
    self.appliedLog = appliedLog
    replay.appliedIndex = appliedLog.metadata.index
    // Keep the most recent entries in memory for members that are slightly behind.
    guard appliedLog.byteCount - discardCheckpoint.byteCount > settings.minRetainedLogBytes else {
      return
    }
    replay.discardEntries(through: discardCheckpoint.index)
    discardCheckpoint = (appliedLog.metadata.index, appliedLog.byteCount)
  }

  /// Advances to the next segment if it starts with the expected group, and returns whether it did.
  private mutating func advanceToNextSegment() throws(JournalError) -> Bool {
    guard let next = segments.first(where: { $0.number > end.segment }), let header = next.header,
      next.number == end.segment + 1, header.firstGroup == expectedGroup, header.voidStart == nil
    else { return false }
    guard try load(next.number),
      case .complete? = image?.group(expectedGroup, at: SegmentHeader.areaByteCount)
    else { return false }
    end = LogOffset(segment: next.number, offset: SegmentHeader.areaByteCount)
    return true
  }

  /// Returns the header at which replay resumes, or `nil` if `end` isn't in a discarded range.
  private func headerAfterVoidRange() -> SegmentHeader? {
    cutHeaders.last { header in
      guard let voidStart = header.voidStart else { return false }
      return voidStart <= end && end.segment < header.number
    }
  }

  /// Reads a segment into memory if necessary, and returns whether it exists.
  private mutating func load(_ number: UInt64) throws(JournalError) -> Bool {
    if image?.number == number { return true }
    guard let file = segments.first(where: { $0.number == number }) else { return false }
    image = nil
    progress(file.name)
    if let next = segments.first(where: { $0.number > number }) { disk.prefetch(next.name) }
    image = try file.read(from: disk, as: identity)
    return true
  }

  private func aligned(_ offset: Int) -> Int {
    let unit = segments.first { $0.number == end.segment }?.header?.blockSize ?? 4096
    return (offset + unit - 1) / unit * unit
  }
}

// MARK: Classifying the tail

extension Recovery {
  /// Scans the data after the end of the log to determine whether it is clean, torn, or corrupt.
  private mutating func classifyTail(_ replayError: Corruption?) throws(JournalError) {
    var evidence = Evidence(
      expectedGroup: expectedGroup,
      summary: replay.summary,
      knownEnd: end
    )
    if let replayError { evidence.add(replayError, at: end) }
    var number = end.segment
    for file in segments where file.number >= end.segment {
      if file.number > number + 1, !isVoid(LogOffset(segment: number + 1, offset: 0)) {
        let name = FileName.segment(number + 1)
        evidence.add(
          Corruption(file: name, offset: 0, reason: "the segment is missing"),
          at: LogOffset(segment: number + 1, offset: 0)
        )
      }
      number = file.number
      try scan(through: file, into: &evidence)
    }
    findings += evidence.strayBitSectors.prefix(8).map(RecoveryFinding.harmlessCorruption)
    settings.applyInjectedBug(to: &evidence, after: replay.summary)
    if let corruption = evidence.corruption {
      guard toleratesLostVote || evidence.lastCorruptOffset < evidence.knownEnd else {
        throw .unrecoverableCorruption(corruption)
      }
      cut = .corrupt(corruption)
      replay.recordCorruption(evidence.summary)
    } else if evidence.hasContent {
      cut = .torn
      findings.append(
        .tornTail(
          file: FileName.segment(end.segment),
          offset: end.offset,
          afterIndex: replay.summary.last.index
        )
      )
    }
  }

  private mutating func scan(
    through file: SegmentFile,
    into evidence: inout Evidence
  ) throws(JournalError) {
    guard try load(file.number), let image else { return }
    let containsLogEnd = file.number == end.segment
    if file.state == .corrupt, !isVoid(LogOffset(segment: file.number, offset: 0)) {
      evidence.add(
        image.corruption(0, "both copies of the header are corrupt"),
        at: LogOffset(segment: file.number, offset: 0)
      )
    }
    let start =
      containsLogEnd ? max(end.offset, SegmentHeader.areaByteCount) : SegmentHeader.areaByteCount
    let writtenOffsets = image.writtenSectors(from: start)
    if !containsLogEnd, file.state == .unstarted, writtenOffsets.isEmpty {
      unusedSegments.append(file)
    }
    // A segment header without its first group means that the rest of that write was lost.
    if !containsLogEnd, let header = file.header,
      !isVoid(LogOffset(segment: file.number, offset: 0))
    {
      evidence.hasContent = true
      if header.voidStart != nil {
        // This header records a cut. The groups with the latest vote may be in the void range,
        // which the scan skips, so merge the copy of that vote in the header's summary.
        evidence.summary.merge(header.summary)
        let name = FileName.segment(end.segment)
        let reason = "the log ends before the cut that \(file.name) records"
        evidence.addGap(Corruption(file: name, offset: end.offset, reason: reason))
      }
    }
    for offset in writtenOffsets
    where !isVoid(LogOffset(segment: file.number, offset: offset)) {
      evidence.scan(at: offset, in: image)
    }
    checkLength(of: file, image, into: &evidence)
  }

  /// Records corruption if a segment has an unexpected size.
  ///
  /// Segments are preallocated before being renamed into place, so a crash can't leave one short. A
  /// segment without a header or placeholder must match the unpacked size of the previous segment.
  private func checkLength(
    of file: SegmentFile,
    _ image: SegmentImage,
    into evidence: inout Evidence
  ) {
    let newest = segments.filter { $0.number <= file.number }
      .compactMap { $0.header ?? $0.placeholderHeader }.last
    guard let newest else { return }
    let expectedSize =
      newest.number == file.number ? newest.segmentByteCount : newest.unpackedByteCount
    guard file.byteCount != expectedSize,
      !isVoid(LogOffset(segment: file.number, offset: file.byteCount))
    else { return }
    evidence.add(
      image.corruption(file.byteCount, "wrong file size, expected \(expectedSize) bytes"),
      at: LogOffset(segment: file.number, offset: expectedSize)
    )
  }

  /// Returns whether an earlier recovery discarded all or part of a segment.
  private func isCut(_ number: UInt64) -> Bool {
    cutHeaders.contains { header in
      header.voidStart.map { $0.segment <= number && number < header.number } ?? false
    }
  }

  private func isVoid(_ location: LogOffset) -> Bool {
    cutHeaders.contains { header in
      guard let voidStart = header.voidStart else { return false }
      return voidStart <= location && location.segment < header.number
    }
  }
}

/// The results of scanning the data after the end of the log.
struct Evidence {
  /// The number of the first missing group.
  let expectedGroup: UInt64
  /// The merged summaries of all recognized groups.
  var summary: DurableSummary
  /// The end of the last recognized group.
  var knownEnd: LogOffset
  var corruption: Corruption?
  var lastCorruptOffset = LogOffset(segment: 0, offset: 0)
  var strayBitSectors: [Corruption] = []
  /// Whether any data was written after the end of the log.
  var hasContent = false

  mutating func add(_ corruption: Corruption, at location: LogOffset) {
    self.corruption = self.corruption ?? corruption
    lastCorruptOffset = max(lastCorruptOffset, location)
  }

  /// Records that part of the log is missing before an intact group or segment header.
  ///
  /// The intact data was written later and has its own summary, so the missing part can't hide the
  /// latest vote. The gap is recorded at the lowest offset so that it doesn't raise
  /// `lastCorruptOffset`, which decides whether a vote may have been lost.
  mutating func addGap(_ corruption: Corruption) {
    add(corruption, at: LogOffset(segment: 0, offset: 0))
  }

  mutating func scan(at offset: Int, in image: SegmentImage) {
    let location = LogOffset(segment: image.number, offset: offset)
    switch image.state(at: offset) {
    case .zero:
      return
    case .strayBits:
      return strayBitSectors.append(image.corruption(offset, "stray bits in an unwritten sector"))
    case .corrupt:
      add(image.corruption(offset, "checksum mismatch"), at: location)
    case .valid(.body, _):
      break
    case .valid(let kind, _):
      guard let header = image.header(at: offset) else {
        return add(image.corruption(offset, "invalid group header"), at: location)
      }
      summary.merge(header.summary)
      let byteCount = kind == .header ? header.byteCount : Sector.byteCount
      knownEnd = max(knownEnd, LogOffset(segment: image.number, offset: offset + byteCount))
      if header.durableThrough >= expectedGroup {
        addGap(image.corruption(offset, "preceding group \(expectedGroup) is missing"))
      } else if header.number < expectedGroup {
        addGap(image.corruption(offset, "group \(header.number) follows a cut that is missing"))
      }
    }
    hasContent = true
  }
}
