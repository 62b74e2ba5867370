import RoostBase
package import RoostRaft

/// The initial contents of a journal that is restored from another cluster's data.
package struct JournalSeed: Sendable {
  package let identity: JournalIdentity
  package let incarnation: Incarnation
  package let header: SnapshotFileHeader
  package let source: any SnapshotSource

  package init(
    of identity: JournalIdentity,
    incarnation: Incarnation,
    _ header: SnapshotFileHeader,
    from source: any SnapshotSource
  ) {
    self.identity = identity
    self.incarnation = incarnation
    self.header = header
    self.source = source
  }
}

/// Crash-safe replacement of a directory's journal with one that starts from a snapshot.
///
/// 1. Write the new files with a `.restored` suffix, `identity.restored` last. The old journal is
///    still intact, and a restart would use it.
/// 2. Move the old files into a subdirectory, `identity` first. From this point, a node can't start
///    until ``finishReplacement(on:)`` completes the replacement.
/// 3. Rename `identity.restored` to `identity.ready.restored` to record that all old files are
///    gone, so any file without the suffix is new.
/// 4. Rename the new files into place, `identity` last.
extension Journal {
  private static let readyMarker = FileName.identity + ".ready"

  /// Returns the name of the subdirectory that receives the old journal's files.
  private static func backupDirectory(for identityFile: IdentityFile) -> String {
    "before-\(String(hexadecimal: identityFile.incarnation.rawValue).prefix(8))"
  }

  /// Creates a journal from `seed`, replacing any existing journal in the directory.
  ///
  /// If this method throws, either the old journal is intact or ``finishReplacement(on:)`` must be
  /// called. `progress` is called with the number of snapshot bytes written.
  ///
  /// - Returns: The name of the subdirectory that contains the old journal's files.
  @discardableResult
  package static func replace(
    on disk: any Disk,
    with seed: JournalSeed,
    settings: JournalSettings = JournalSettings(),
    progress: (Int) -> Void = { _ in }
  ) throws(JournalError) -> String {
    let identityFile = IdentityFile(owner: seed.identity, incarnation: seed.incarnation)
    do throws(JournalError) {
      try mapDiskError { () throws(DiskError) in try removeStagedFiles(on: disk) }
      try writeSnapshot(of: seed, on: disk, settings, progress)
      try mapDiskError { () throws(DiskError) in
        try writeFirstSegment(of: seed, on: disk, settings)
        try write(identityFile, on: disk, as: FileName.restored(FileName.identity))
      }
    } catch {
      // The partial files may have filled the disk. The old journal is still intact.
      try? removeStagedFiles(on: disk)
      throw error
    }
    try moveIntoPlace(on: disk, as: identityFile)
    return backupDirectory(for: identityFile)
  }

  /// Removes the files of a replacement that has not touched the old journal yet.
  private static func removeStagedFiles(on disk: any Disk) throws(DiskError) {
    let names = try disk.list().filter { $0.contains(FileName.restored("")) }
    guard !names.isEmpty else { return }
    // The staged identity marks the other files as complete, so it must not outlive any of them.
    try disk.perform([.remove(FileName.restored(FileName.identity)), .syncDirectory])
    try disk.perform(names.map { .remove($0) } + [.syncDirectory])
  }

  /// Resumes a replacement that was interrupted after it began moving the old journal, and returns
  /// whether there was one.
  package static func finishReplacement(on disk: any Disk) throws(JournalError) -> Bool {
    let names = try mapDiskError { () throws(DiskError) in try disk.list() }
    let markers = [readyMarker, FileName.identity].map(FileName.restored)
    guard !names.contains(FileName.identity), let marker = markers.first(where: names.contains)
    else { return false }
    try moveIntoPlace(on: disk, as: try readIdentityFile(of: disk, in: marker))
    return true
  }

  private static func writeSnapshot(
    of seed: JournalSeed,
    on disk: any Disk,
    _ settings: JournalSettings,
    _ progress: (Int) -> Void
  ) throws(JournalError) {
    var job = SaveSnapshotJob(
      seed.header,
      of: seed.identity.cluster,
      from: seed.source,
      settings: settings,
      as: FileName.restored(FileName.snapshot(seed.header.index))
    )
    try job.run(on: disk, progress: progress)
  }

  /// Writes an empty log that starts after the seed's snapshot.
  private static func writeFirstSegment(
    of seed: JournalSeed,
    on disk: any Disk,
    _ settings: JournalSettings
  ) throws(DiskError) {
    let position = seed.header.metadata.position
    let header = SegmentHeader(
      blockSize: settings.blockSize,
      identity: seed.identity,
      number: 1,
      segmentByteCount: settings.minSegmentByteCount,
      firstGroup: 1,
      summary: DurableSummary(
        hardState: HardState(term: position.term, vote: .zero),
        last: position,
        commitHint: position.index
      )
    )
    let name = FileName.restored(FileName.segment(1))
    try disk.perform([
      .fill(name, byteCount: settings.minSegmentByteCount),
      .write(name, offset: 0, bytes: header.areaBytes), .sync(name), .syncDirectory,
    ])
  }

  private static func moveIntoPlace(
    on disk: any Disk,
    as identityFile: IdentityFile
  ) throws(JournalError) {
    let directory = backupDirectory(for: identityFile)
    try mapDiskError { () throws(DiskError) in
      let isReady = try disk.list().contains(FileName.restored(readyMarker))
      if !isReady {
        var oldFiles = try disk.list().filter(FileName.isJournalFile)
        if let index = oldFiles.firstIndex(of: FileName.identity) { oldFiles.swapAt(0, index) }
        for name in oldFiles {
          try disk.perform([.rename(name, to: "\(directory)/\(name)"), .syncDirectory])
        }
        let marker = FileName.restored(FileName.identity)
        try disk.perform([.rename(marker, to: FileName.restored(readyMarker)), .syncDirectory])
      }
      for name in try disk.list()
      where FileName.isRestored(name) && name != FileName.restored(readyMarker) {
        try disk.perform(.rename(name, to: FileName.removingRestoredSuffix(name)))
      }
      try disk.perform([
        .syncDirectory, .rename(FileName.restored(readyMarker), to: FileName.identity),
        .syncDirectory,
      ])
    }
  }
}

extension FileName {
  private static let restoredSuffix = ".restored"

  /// Returns the staging name for a file in a replacement journal.
  static func restored(_ name: String) -> String { name + restoredSuffix }

  static func isRestored(_ name: String) -> Bool { name.hasSuffix(restoredSuffix) }

  static func removingRestoredSuffix(_ name: String) -> String {
    String(name.dropLast(restoredSuffix.count))
  }

  /// Returns whether a file belongs to the directory's current journal.
  static func isJournalFile(_ name: String) -> Bool {
    guard !name.contains("/") else { return false }
    return name == identity || segmentNumber(name) != nil || snapshotIndex(name) != nil
      || isTemporary(name) || markedSegment(name) != nil
  }
}
