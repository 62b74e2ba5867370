package import RoostBase
package import RoostRaft

/// What a journal begins with that takes over the data of another cluster.
package struct JournalSeed: Sendable {
  package let identity: JournalIdentity
  package let incarnation: Incarnation
  package let label: SnapshotFileHeader
  package let source: any SnapshotSource

  package init(
    of identity: JournalIdentity,
    incarnation: Incarnation,
    _ label: SnapshotFileHeader,
    from source: any SnapshotSource
  ) {
    self.identity = identity
    self.incarnation = incarnation
    self.label = label
    self.source = source
  }
}

/// A journal that begins with a state, in place of what the directory holds.
///
/// Power may fail at any moment, so the steps are:
///
/// 1. Everything new is written under names that end in `.restored`, `identity.restored` last. Until then the old journal is what it
///    was, and a start goes on with it.
/// 2. The old files are moved into a folder, `identity` first: from then on no node starts here, but ``finishReplacement(on:as:)``
///    goes on.
/// 3. `identity.restored` becomes `identity.ready.restored`, which says that whatever has no such ending is new.
/// 4. The new files get their names, `identity` last.
extension Journal {
  private static let ready = FileName.identity + ".ready"

  /// The folder that the files of the journal before are moved to.
  package static func replacedFolder(for cluster: ClusterID) -> String { "before-\(cluster)" }

  /// Replaces the journal in the directory, if there is one, by a new one.
  ///
  /// - Throws: If the disk fails. Then the old journal is there as it was, or the next try finishes the work.
  package static func replace(
    on disk: any Disk,
    by seed: JournalSeed,
    settings: JournalSettings = JournalSettings()
  ) throws(JournalError) {
    if try finishReplacement(on: disk, as: seed.identity) { return }
    do throws(JournalError) {
      try attempt { () throws(DiskError) in try removeUnfinished(on: disk) }
      try writeSnapshot(of: seed, on: disk, settings)
      try attempt { () throws(DiskError) in
        try writeFirstSegment(of: seed, on: disk, settings)
        let label = IdentityFile(owner: seed.identity, incarnation: seed.incarnation)
        try write(label, on: disk, as: FileName.restored(FileName.identity))
      }
    } catch {
      // It may have taken the last space; the old journal is as it was.
      try? removeUnfinished(on: disk)
      throw error
    }
    try moveIntoPlace(on: disk, as: seed.identity)
  }

  /// Removes the files of a replacement that has not touched the old journal yet.
  private static func removeUnfinished(on disk: any Disk) throws(DiskError) {
    for name in try disk.list() where name.contains(FileName.restored("")) {
      try disk.perform(.remove(name))
    }
  }

  /// For whom a replacement was interrupted once the old journal was on its way out.
  package static func unfinishedReplacement(
    on disk: any Disk
  ) throws(JournalError) -> JournalIdentity? {
    let names = try attempt { () throws(DiskError) in try disk.list() }
    guard !names.contains(FileName.identity) else { return nil }
    let marks = [ready, FileName.identity].map(FileName.restored)
    guard let mark = marks.first(where: { names.contains($0) }) else { return nil }
    return try label(of: disk, in: mark).owner
  }

  /// Goes on with a replacement that was interrupted once the old journal was on its way out; answers whether there was one.
  ///
  /// - Throws: If it was for another cluster or node.
  package static func finishReplacement(
    on disk: any Disk,
    as identity: JournalIdentity
  ) throws(JournalError) -> Bool {
    guard let owner = try unfinishedReplacement(on: disk) else { return false }
    guard owner == identity else { throw .foreign(file: FileName.identity, found: owner) }
    try moveIntoPlace(on: disk, as: identity)
    return true
  }

  private static func writeSnapshot(
    of seed: JournalSeed,
    on disk: any Disk,
    _ settings: JournalSettings
  ) throws(JournalError) {
    var saving = SaveSnapshotJob(
      seed.label,
      of: seed.identity.cluster,
      from: seed.source,
      settings: settings,
      as: FileName.restored(FileName.snapshot(seed.label.index))
    )
    while let operation = saving.next(reading: disk) {
      try attempt { () throws(DiskError) in try disk.perform(operation) }
    }
    if let failure = saving.failure { throw .unusableState(failure) }
  }

  /// An empty log that begins where the snapshot ends.
  private static func writeFirstSegment(
    of seed: JournalSeed,
    on disk: any Disk,
    _ settings: JournalSettings
  ) throws(DiskError) {
    let place = seed.label.mark.position
    let header = SegmentHeader(
      unit: settings.unit,
      identity: seed.identity,
      number: 1,
      segmentByteCount: settings.segmentByteCount,
      firstGroup: 1,
      summary: DurableSummary(
        hardState: HardState(term: place.term, vote: .zero),
        last: place,
        commitHint: place.index
      )
    )
    let name = FileName.restored(FileName.segment(1))
    try disk.perform([
      .fill(name, byteCount: settings.segmentByteCount),
      .write(name, offset: 0, bytes: header.areaBytes), .sync(name), .syncDirectory,
    ])
  }

  private static func moveIntoPlace(
    on disk: any Disk,
    as identity: JournalIdentity
  ) throws(JournalError) {
    let folder = replacedFolder(for: identity.cluster)
    try attempt { () throws(DiskError) in
      let isReady = try disk.list().contains(FileName.restored(ready))
      if !isReady {
        var old = try disk.list().filter(FileName.isJournalFile)
        if let place = old.firstIndex(of: FileName.identity) { old.swapAt(0, place) }
        for name in old {
          try disk.perform([.rename(name, to: "\(folder)/\(name)"), .syncDirectory])
        }
        let mark = FileName.restored(FileName.identity)
        try disk.perform([.rename(mark, to: FileName.restored(ready)), .syncDirectory])
      }
      for name in try disk.list()
      where FileName.isRestored(name) && name != FileName.restored(ready) {
        try disk.perform(.rename(name, to: FileName.withoutRestored(name)))
      }
      try disk.perform([
        .syncDirectory, .rename(FileName.restored(ready), to: FileName.identity), .syncDirectory,
      ])
    }
  }
}

extension FileName {
  private static let restoredSuffix = ".restored"

  /// What a file is called that belongs to a journal which is to take the place of another.
  static func restored(_ name: String) -> String { name + restoredSuffix }

  static func isRestored(_ name: String) -> Bool { name.hasSuffix(restoredSuffix) }

  static func withoutRestored(_ name: String) -> String {
    String(name.dropLast(restoredSuffix.count))
  }

  /// Whether a file is part of the journal that the directory holds.
  static func isJournalFile(_ name: String) -> Bool {
    guard !name.contains("/") else { return false }
    return name == identity || segmentNumber(name) != nil || snapshotIndex(name) != nil
      || isPartial(name)
      || isNew(name) || markedSegment(name) != nil
  }
}
