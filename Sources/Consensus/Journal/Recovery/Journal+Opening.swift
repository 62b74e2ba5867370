import RoostBase
package import RoostRaft

extension Journal {
  /// Opens the journal of a node; the first time, makes it.
  ///
  /// - Parameters:
  ///   - disk: The data directory.
  ///   - identity: Whose it is to be.
  ///   - incarnation: Is kept the first time, and comes back every time.
  ///   - settings: Sizes and limits.
  ///   - wasMoved: Whether a copy of a directory takes the place of the original. Only right if the node was
  ///     stopped before the directory was copied, and has not run since.
  ///   - load: Reads the newest snapshot, and may leave its rest unread; if it turns out to be damaged, the one before.
  ///   - apply: Applies an entry behind that snapshot, if it is surely committed; false if it takes no more. Should the log turn out
  ///     not to continue the snapshot, that is loaded again.
  /// - Returns: The journal, and what was in it.
  /// - Throws: If the directory is another node's, is a copy, was written by a newer format, can't be read, or
  ///   is damaged so that the node must be replaced. Then nothing was changed in it.
  package static func open(
    on disk: any Disk,
    as identity: JournalIdentity,
    incarnation: Incarnation = .zero,
    settings: JournalSettings = JournalSettings(),
    wasMoved: Bool = false,
    load: @escaping (inout SnapshotFileReader) throws(JournalError) -> Void = { _ in },
    apply: ((LogEntry) -> Bool)? = nil
  ) throws(JournalError) -> (journal: Journal, recovered: RecoveryResult) {
    let disk = settings.applyInjectedBug(to: disk)
    let names = try attempt { () throws(DiskError) in try disk.list() }
    try waitForEarlierWrites(on: disk, names: names)
    if !names.contains(FileName.identity) {
      guard !names.contains(where: FileName.isRestored) else { throw .replacementUnfinished }
      try requireUnused(disk, as: identity, names: names)
      try bootstrap(on: disk, as: identity, incarnation: incarnation, settings: settings)
    }
    let label = try label(of: disk)
    guard label.owner == identity else {
      throw .foreign(file: FileName.identity, found: label.owner)
    }
    let isCopy = try isCopy(disk, label)
    guard !isCopy || wasMoved else { throw .copied }
    var recovery = Recovery(disk: disk, label: label, settings: settings)
    recovery.readSnapshot = load
    recovery.trustsKeys = true
    let unread = recovery
    recovery.applyEntry = apply
    try recovery.run()
    if recovery.hasAppliedTooMuch {
      recovery = unread
      try recovery.run()
    }
    let journal = Journal(disk: disk, settings: settings, start: start(after: recovery))
    try attempt { () throws(DiskError) in
      try journal.finishRecovery(recovery, names: names)
      if isCopy || label.file == nil || label.damage != nil { try write(label, on: disk) }
    }
    return (journal, RecoveryResult(recovery, incarnation: label.incarnation, wasCopied: isCopy))
  }

  /// Waits until the log stays as it is.
  static func waitForEarlierWrites(on disk: any Disk, names: [String]) throws(JournalError) {
    let logs = names.filter { FileName.segmentNumber($0) != nil }
    try attempt { () throws(DiskError) in try disk.waitForEarlierWrites(to: logs) }
  }

  /// Runs what a disk may refuse.
  static func attempt<Result>(
    _ body: () throws(DiskError) -> Result
  ) throws(JournalError) -> Result {
    do throws(DiskError) {
      return try body()
    } catch {
      throw .disk(error)
    }
  }

  /// Makes the first segment, and then, as the last step, the file that says that all is made.
  private static func bootstrap(
    on disk: any Disk,
    as identity: JournalIdentity,
    incarnation: Incarnation,
    settings: JournalSettings
  ) throws(JournalError) {
    let header = SegmentHeader(
      unit: settings.unit,
      identity: identity,
      number: 1,
      segmentByteCount: settings.segmentByteCount,
      firstGroup: 1,
      summary: DurableSummary()
    )
    let segment = FileName.segment(1)
    try attempt { () throws(DiskError) in
      try disk.perform(preparation(of: 1, byteCount: settings.segmentByteCount))
      try disk.perform([
        .write(segment, offset: 0, bytes: header.areaBytes), .sync(segment),
      ])
      try write(IdentityFile(owner: identity, incarnation: incarnation), on: disk)
    }
  }

  /// A directory without the file that says whose it is may hold what an unfinished first start left,
  /// and nothing more.
  private static func requireUnused(
    _ disk: any Disk,
    as identity: JournalIdentity,
    names: [String]
  ) throws(JournalError) {
    for name in names {
      guard let number = FileName.segmentNumber(name) else { continue }
      let bytes = try attempt { () throws(DiskError) in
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

  /// Where writing goes on: behind the last group, or, where the log was cut, in a new segment.
  private static func start(after recovery: Recovery) -> Start {
    var summary = recovery.replay.summary
    // What is committed behind the end is still to come, and what comes may not be that at first.
    summary.commitHint = min(summary.commitHint, summary.last.index)
    var terms = recovery.replay.terms
    for entry in recovery.replay.entries { terms.append(entry.position) }
    let header = recovery.segments.first { $0.number == recovery.end.segment }?.header
    let segments = recovery.starts.filter { $0.number <= recovery.end.segment }
    return Start(
      identity: recovery.identity,
      summary: summary,
      terms: terms,
      active: ActiveSegment(
        number: recovery.end.segment,
        // Nothing is added to a packed segment.
        byteCount: header.flatMap { $0.packed == nil ? $0.segmentByteCount : nil } ?? 0,
        offset: recovery.end.offset,
        unit: header?.unit ?? 4096,
        needsHeader: false,
        reuse: header?.reuse,
        recordByteCount: recovery.recordByteCounts[recovery.end.segment, default: 0]
      ),
      segments: segments,
      markers: recovery.markers,
      packable: recovery.packable,
      nextGroup: max(1, recovery.expected),
      snapshot: recovery.snapshot,
      keys: recovery.keys,
      snapshotFiles: recovery.snapshotFiles,
      partial: recovery.partial
    )
  }
}

// MARK: Tidying up

extension Journal {
  /// Makes the directory fit to be written to, after it was read.
  private func finishRecovery(_ recovery: Recovery, names: [String]) throws(DiskError) {
    // A process that was killed may have written what it never synced. It counts from now on, so it
    // has to be durable first.
    for file in recovery.segments where file.header != nil && file.number <= recovery.end.segment {
      try disk.perform(.sync(file.name))
    }
    let partial = recovery.partial.map { FileName.partial($0.descriptor) }
    let keys = snapshots.keys
    for name in names
    where FileName.isNew(name) || FileName.isRestored(name)
      || FileName.isPartial(name) && name != partial || FileName.isKeys(name) && name != keys
    {
      try disk.perform(.remove(name))
    }
    if !isRepairing { try removeUnneededSegments(of: recovery) }
    let spareFile = try keepOneSpare(of: recovery)
    let number = spareFile?.number ?? recovery.newestUsed + 1
    let reuse = spareFile?.preparation?.reuse
    let isCut = recovery.cut != nil || recovery.revokesCutsFrom != nil
    if isCut || active.byteCount != settings.segmentByteCount {
      try begin(number, isReady: spareFile != nil, reuse, after: recovery)
    } else if spareFile != nil {
      spare = .ready(number, reuse)
    }
    try disk.perform(.syncDirectory)
    if let stored = recovery.snapshot, !recovery.continuesSnapshot, recovery.cut == nil {
      pendingWrites.add(.reset(after: stored.label.mark.position))
    }
    durableSegment = active.number
    if isRepairing {
      let retained = recovery.unneeded.map {
        SegmentStart(number: $0, after: LogIndex(.max), madeAs: nil)
      }
      segments = retained + segments
    }
    startWrites()
  }

  /// Archives or deletes the segments that the snapshot replaces.
  private func removeUnneededSegments(of recovery: Recovery) throws(DiskError) {
    if let snapshot = recovery.snapshot, !recovery.unneeded.isEmpty {
      // The snapshot may have been renamed or copied into place without an fsync.
      try disk.perform([.sync(FileName.snapshot(snapshot.label.index)), .syncDirectory])
    }
    for name in recovery.unneeded.map(FileName.segment) {
      try disk.perform(
        settings.archivesLog ? .rename(name, to: "\(Archive.folder)/\(name)") : .remove(name)
      )
    }
  }

  /// Answers the segment that can be written to next, if it was prepared, and removes all other unused ones.
  ///
  /// One at a time, the last one first: a crash in between leaves no gap in the numbers.
  private func keepOneSpare(of recovery: Recovery) throws(DiskError) -> SegmentFile? {
    let unused = recovery.unused.filter { $0.number > recovery.newestUsed }
    let next = unused.first {
      $0.number == recovery.newestUsed + 1 && $0.byteCount == settings.segmentByteCount
        && recovery.continuesGroupNumbers
    }
    for file in unused.reversed() where file.number != next?.number {
      try disk.perform([.remove(file.name), .syncDirectory])
    }
    return next
  }

  /// Starts a segment that says where the log before it ends.
  ///
  /// One that has to be made gets its header before its name, so that it is never seen without.
  private func begin(
    _ number: UInt64,
    isReady: Bool,
    _ reuse: SegmentHeader.Reuse?,
    after recovery: Recovery
  ) throws(DiskError) {
    // What stands behind the end is void from now on.
    segments = recovery.starts.filter { $0.number < number }.map { start in
      guard start.number >= recovery.end.segment else { return start }
      let after = start.number == recovery.end.segment ? start.after : LogIndex(.max)
      return SegmentStart(number: start.number, after: after, madeAs: nil)
    }
    segments.append(
      SegmentStart(number: number, after: summary.last.index, madeAs: reuse?.madeAs ?? number)
    )
    active = ActiveSegment(
      number: number,
      byteCount: settings.segmentByteCount,
      offset: SegmentHeader.areaByteCount,
      unit: settings.unit,
      needsHeader: false,
      reuse: reuse
    )
    var header = segmentHeader(summary: summary)
    header.void = recovery.end
    header.revokesCutsFrom = recovery.revokesCutsFrom
    let name = FileName.segment(number)
    let file = isReady ? name : FileName.new(name)
    if !isReady { try disk.perform(.fill(file, byteCount: settings.segmentByteCount)) }
    try disk.perform([.write(file, offset: 0, bytes: header.areaBytes), .sync(file)])
    if !isReady { try disk.perform([.rename(file, to: name), .syncDirectory]) }
  }
}

extension RecoveryResult {
  init(_ recovery: Recovery, incarnation: Incarnation, wasCopied: Bool) {
    let summary = recovery.replay.summary
    self.init(
      incarnation: incarnation,
      hardState: summary.hardState,
      snapshot: recovery.snapshot,
      incoming: recovery.partial?.incoming,
      applied: recovery.applied,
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
