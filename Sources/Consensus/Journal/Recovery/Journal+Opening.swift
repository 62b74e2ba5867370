import RoostBase
package import RoostRaft

extension Journal {
  /// Opens a node's journal, creating it if necessary.
  ///
  /// - Parameters:
  ///   - disk: The data directory.
  ///   - identity: The expected owner of the directory.
  ///   - incarnation: The incarnation to store if the journal is new.
  ///   - settings: The journal's sizes and limits.
  ///   - wasMoved: Whether to accept a copied directory in place of the original. This is safe only
  ///     if the node was stopped before the copy and hasn't run since.
  ///   - load: Reads all or part of the newest snapshot. If that snapshot is corrupt, the closure
  ///     is called again with the previous one.
  ///   - apply: Applies a committed entry after the snapshot, or returns `false` to stop. If the
  ///     applied entries are later discarded, the snapshot is loaded again.
  /// - Returns: The journal and its recovered contents.
  /// - Throws: ``JournalError`` if the directory belongs to another node, is a copy, has a newer
  ///   format, is unreadable, or has unrecoverable corruption. In these cases it is left unchanged.
  package static func open(
    on disk: any Disk,
    as identity: JournalIdentity,
    incarnation: Incarnation = .zero,
    settings: JournalSettings = JournalSettings(),
    wasMoved: Bool = false,
    load: @escaping (inout SnapshotReader) throws(JournalError) -> Void = { _ in },
    apply: ((LogEntry) -> Bool)? = nil
  ) throws(JournalError) -> (journal: Journal, recovered: RecoveryResult) {
    let disk = settings.applyInjectedBug(to: disk)
    let names = try mapDiskError { () throws(DiskError) in try disk.list() }
    try waitForEarlierWrites(on: disk, names: names)
    if !names.contains(FileName.identity) {
      guard !names.contains(where: FileName.isRestored) else { throw .replacementInterrupted }
      try requireUnused(disk, as: identity, names: names)
      try bootstrap(on: disk, as: identity, incarnation: incarnation, settings: settings)
    }
    let identityFile = try readIdentityFile(of: disk)
    guard identityFile.owner == identity else {
      throw .ownerMismatch(file: FileName.identity, owner: identityFile.owner)
    }
    let isCopy = try isCopy(disk, identityFile)
    guard !isCopy || wasMoved else { throw .copiedDirectory }
    var recovery = Recovery(disk: disk, identityFile: identityFile, settings: settings)
    recovery.readSnapshot = load
    let initialRecovery = recovery
    recovery.applyEntry = apply
    try recovery.run()
    if recovery.mustReloadSnapshot {
      recovery = initialRecovery
      try recovery.run()
    }
    let journal = Journal(disk: disk, settings: settings, start: startupState(after: recovery))
    journal.scrubber.incarnation = identityFile.incarnation
    journal.scrubber.lastGroups = recovery.lastGroups
    try mapDiskError { () throws(DiskError) in
      try journal.finishRecovery(recovery, names: names)
      if isCopy || identityFile.corruption != nil { try write(identityFile, on: disk) }
    }
    return (
      journal, RecoveryResult(recovery, incarnation: identityFile.incarnation, wasCopied: isCopy)
    )
  }

  /// Blocks until a previous process's in-flight log writes have finished.
  static func waitForEarlierWrites(on disk: any Disk, names: [String]) throws(JournalError) {
    let segmentNames = names.filter { FileName.segmentNumber($0) != nil }
    try mapDiskError { () throws(DiskError) in try disk.waitForEarlierWrites(to: segmentNames) }
  }

  /// Calls `body`, wrapping any disk error in a ``JournalError``.
  static func mapDiskError<Result>(
    _ body: () throws(DiskError) -> Result
  ) throws(JournalError) -> Result {
    do throws(DiskError) {
      return try body()
    } catch {
      throw .disk(error)
    }
  }

  /// Creates the first segment and then the identity file, which marks the directory as
  /// initialized.
  private static func bootstrap(
    on disk: any Disk,
    as identity: JournalIdentity,
    incarnation: Incarnation,
    settings: JournalSettings
  ) throws(JournalError) {
    let header = SegmentHeader(
      blockSize: settings.blockSize,
      identity: identity,
      number: 1,
      segmentByteCount: settings.minSegmentByteCount,
      firstGroup: 1,
      summary: DurableSummary()
    )
    let segment = FileName.segment(1)
    try mapDiskError { () throws(DiskError) in
      try disk.perform(preallocationOperations(of: 1, byteCount: settings.minSegmentByteCount))
      try disk.perform([
        .write(segment, offset: 0, bytes: header.areaBytes), .sync(segment),
      ])
      try write(IdentityFile(owner: identity, incarnation: incarnation), on: disk)
    }
  }

  /// Verifies that a directory with no identity file contains at most an empty first segment.
  ///
  /// An interrupted first start can leave such a segment behind.
  private static func requireUnused(
    _ disk: any Disk,
    as identity: JournalIdentity,
    names: [String]
  ) throws(JournalError) {
    for name in names {
      guard let number = FileName.segmentNumber(name) else { continue }
      let bytes = try mapDiskError { () throws(DiskError) in
        try disk.read(name, at: 0, byteCount: try disk.byteCount(of: name))
      }
      let image = SegmentImage(
        number: number,
        file: name,
        bytes: bytes,
        identity: identity,
        header: nil
      )
      guard number == 1, image.writtenSectors(from: SegmentHeader.areaByteCount).isEmpty else {
        throw .identityMissing
      }
    }
  }

  /// Returns the journal's initial state, positioned after the last recovered group.
  private static func startupState(after recovery: Recovery) -> StartupState {
    var summary = recovery.replay.summary
    // The commit hint can be past the end of the log if recovery discarded entries. Clamp it,
    // because the entries that this node next receives at those indexes may not be the committed
    // ones, and the hint would mark them as committed.
    summary.commitHint = min(summary.commitHint, summary.last.index)
    var terms = recovery.replay.terms
    for entry in recovery.replay.entries { terms.append(entry.position) }
    let header = recovery.segments.first { $0.number == recovery.end.segment }?.header
    let segments = recovery.segmentStarts.filter { $0.number <= recovery.end.segment }
    return StartupState(
      identity: recovery.identity,
      summary: summary,
      terms: terms,
      active: ActiveSegment(
        number: recovery.end.segment,
        // Packed segments can't be appended to.
        byteCount: header.flatMap { $0.packed == nil ? $0.segmentByteCount : nil } ?? 0,
        offset: recovery.end.offset,
        blockSize: header?.blockSize ?? 4096,
        needsHeader: false,
        reuse: header?.reuse,
        recordByteCount: recovery.recordByteCounts[recovery.end.segment, default: 0]
      ),
      segments: segments,
      markers: recovery.markers,
      repackQueue: recovery.repackCandidates,
      nextGroup: max(1, recovery.expectedGroup),
      needsConfirmation: recovery.needsConfirmation,
      snapshot: recovery.snapshot,
      snapshotFiles: recovery.snapshotFiles
    )
  }
}

// MARK: Cleanup after recovery

extension Journal {
  /// Prepares the recovered directory for writing.
  private func finishRecovery(_ recovery: Recovery, names: [String]) throws(DiskError) {
    // A killed process may have left writes that were never fsynced. Make them durable before
    // relying on them.
    for file in recovery.segments where file.header != nil && file.number <= recovery.end.segment {
      try disk.perform(.sync(file.name))
    }
    for name in names where FileName.isTemporary(name) || FileName.isRestored(name) {
      try disk.perform(.remove(name))
    }
    if !isRepairing { try removeUnneededSegments(of: recovery) }
    let spareFile = try keepOneSpare(of: recovery)
    let number = spareFile?.number ?? recovery.lastUsedSegment + 1
    let isCut = recovery.cut != nil || recovery.revokesCutsFrom != nil
    let spareSegment = spareFile.map {
      SpareSegment(number: number, byteCount: $0.byteCount, reuse: $0.placeholderHeader?.reuse)
    }
    if isCut || active.byteCount == 0 {
      try startSegment(number, in: spareSegment, after: recovery)
    } else if let spareSegment {
      spare = .ready(spareSegment)
    }
    try disk.perform(.syncDirectory)
    if let snapshot = recovery.snapshot, !recovery.continuesSnapshot, recovery.cut == nil {
      pendingWrites.add(.reset(after: snapshot.header.metadata.position))
    }
    durableSegment = active.number
    if isRepairing {
      let retainedSegments = recovery.obsoleteSegments.map {
        SegmentStart(number: $0, previousIndex: LogIndex(.max), originalNumber: nil)
      }
      segments = retainedSegments + segments
    }
    startWrites()
  }

  /// Deletes the segments that the snapshot replaces.
  private func removeUnneededSegments(of recovery: Recovery) throws(DiskError) {
    if let snapshot = recovery.snapshot, !recovery.obsoleteSegments.isEmpty {
      // The snapshot may have been renamed or copied into place without an fsync.
      try disk.perform([.sync(FileName.snapshot(snapshot.header.index)), .syncDirectory])
    }
    for name in recovery.obsoleteSegments.map(FileName.segment) {
      try disk.perform(.remove(name))
    }
  }

  /// Returns the preallocated next segment if it is usable, and removes all other unused segments.
  ///
  /// Segments are removed one at a time, newest first, so that a crash can't leave a gap in the
  /// numbering.
  private func keepOneSpare(of recovery: Recovery) throws(DiskError) -> SegmentFile? {
    let unused = recovery.unusedSegments.filter { $0.number > recovery.lastUsedSegment }
    let next = unused.first {
      $0.number == recovery.lastUsedSegment + 1 && recovery.continuesGroupNumbers
        && $0.byteCount == $0.placeholderHeader?.segmentByteCount ?? active.byteCount
        && $0.byteCount >= settings.minSegmentByteCount
    }
    for file in unused.reversed() where file.number != next?.number {
      try disk.perform([.remove(file.name), .syncDirectory])
    }
    return next
  }

  /// Starts a new segment whose header records where the recovered log ends.
  ///
  /// A newly created file is renamed into place only after its header is durable.
  private func startSegment(
    _ number: UInt64,
    in spareSegment: SpareSegment?,
    after recovery: Recovery
  ) throws(DiskError) {
    let isPreallocated = spareSegment != nil
    let reuse = spareSegment?.reuse
    let byteCount = if let spareSegment { spareSegment.byteCount } else { try makeRoomAtStartup() }
    // The data after the end of the recovered log is being discarded. Reads must skip it, and the
    // files that contain it must be zero-filled before reuse.
    segments = recovery.segmentStarts.filter { $0.number < number }.map { start in
      guard start.number >= recovery.end.segment else { return start }
      let previousIndex =
        start.number == recovery.end.segment ? start.previousIndex : LogIndex(.max)
      return SegmentStart(
        number: start.number,
        previousIndex: previousIndex,
        originalNumber: nil,
        byteCount: start.byteCount
      )
    }
    segments.append(
      SegmentStart(
        number: number,
        previousIndex: summary.last.index,
        originalNumber: reuse?.originalNumber ?? number,
        byteCount: byteCount
      )
    )
    active = ActiveSegment(
      number: number,
      byteCount: byteCount,
      offset: SegmentHeader.areaByteCount,
      blockSize: settings.blockSize,
      needsHeader: false,
      reuse: reuse
    )
    var header = segmentHeader(summary: summary)
    header.voidStart = recovery.end
    header.revokesCutsFrom = recovery.revokesCutsFrom
    let name = FileName.segment(number)
    let file = isPreallocated ? name : FileName.temporary(name)
    if !isPreallocated { try disk.perform(.fill(file, byteCount: byteCount)) }
    try disk.perform([.write(file, offset: 0, bytes: header.areaBytes), .sync(file)])
    if !isPreallocated { try disk.perform([.rename(file, to: name), .syncDirectory]) }
  }
}

extension RecoveryResult {
  init(_ recovery: Recovery, incarnation: Incarnation, wasCopied: Bool) {
    let summary = recovery.replay.summary
    self.init(
      incarnation: incarnation,
      hardState: summary.hardState,
      snapshot: recovery.snapshot,
      appliedLog: recovery.appliedLog,
      base: recovery.replay.base,
      entries: recovery.replay.entries,
      commitHint: min(summary.commitHint, summary.last.index),
      lastPositionBeforeCorruption: summary.lastPositionBeforeCorruption == .start
        ? nil : summary.lastPositionBeforeCorruption,
      findings: recovery.findings,
      wasCopied: wasCopied
    )
  }
}
