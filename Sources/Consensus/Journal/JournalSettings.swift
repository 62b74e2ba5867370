import RoostRaft

/// The limits and sizes of a ``Journal``.
package struct JournalSettings: Equatable, Sendable {
  /// The largest segment that a header may claim.
  static let segmentLimit = 4 << 30
  static let units = [512, 1024, 2048, 4096]

  /// The length of new segments.
  package var segmentByteCount: Int
  /// Writes of the log start and end at multiples of this: the block that a disk writes as one.
  ///
  /// A smaller one saves room when single small entries are written, but then the disk rewrites a
  /// block that holds acknowledged bytes.
  package var unit: Int
  /// How many writes of the log may be under way at once; nil for as many as suit the disk.
  package var inFlightLimit: Int?
  /// The most bytes of records in one write, unless one record alone is longer.
  package var groupByteLimit: Int
  /// The longest payload of an entry that is appended.
  package var payloadLimit: Int
  /// The length of the chunks of the snapshots that are written: what is checked, and taken up again, as one.
  package var snapshotChunkByteCount = 262_144
  /// Snapshots of states that are so long get a file of their keys too, unless it is longer than this percentage of them.
  package var keyIndexThreshold = 64 << 20
  package var keysPercentage = 50
  /// Whether full segments and old snapshots are moved into the ``Archive`` instead of being removed.
  package var archivesLog = false
  /// A full segment is packed if records take less than one part in so many of it.
  package var packingDivisor = 2
  /// How much of a snapshot is written between two syncs.
  var snapshotSyncInterval: Int { snapshotChunkByteCount * 32 }
  /// How much of the log before the newest snapshot is kept for members that lack it, unless that snapshot is longer than half of
  /// it.
  package var keptLogByteCount = 1 << 30
  /// How many old segments may wait to become new ones: as many as are written between two snapshots need never be made.
  package var maxRecycledSegments = 4
  /// How many numbers after it was made the file of a segment may become another one without being filled with zeros.
  ///
  /// Cells name their groups by 30 bits, so the groups of one file must not lie too far apart.
  package var reuseLimit: UInt64
  #if INJECTED_BUGS
  var injectedBug: JournalBug?
  #endif

  package init(
    segmentByteCount: Int = 64 << 20,
    unit: Int = 4096,
    inFlightLimit: Int? = nil,
    groupByteLimit: Int = 8 << 20,
    payloadLimit: Int = LogEntry.payloadLimit
  ) {
    precondition(Self.units.contains(unit), "the unit is 512, 1024, 2048 or 4096")
    precondition(
      segmentByteCount % 4096 == 0 && segmentByteCount <= Self.segmentLimit
        && segmentByteCount - SegmentHeader.areaByteCount
          >= GroupHeader.sectorCount(recordByteCount: payloadLimit + 64) * Sector.byteCount + unit,
      "a segment is whole pages, and has room for the longest entry"
    )
    precondition(inFlightLimit ?? 1 > 0 && groupByteLimit > 0, "something is written")
    self.segmentByteCount = segmentByteCount
    // A group takes two cells at least.
    reuseLimit = UInt64(min(1024, (1 << 28) * 2 * Sector.byteCount / segmentByteCount))
    self.unit = unit
    self.inFlightLimit = inFlightLimit
    self.groupByteLimit = groupByteLimit
    self.payloadLimit = payloadLimit
  }

  /// Whether a segment with so many bytes of records is worth being written again.
  func isSparse(_ recordByteCount: Int, in byteCount: Int) -> Bool {
    recordByteCount < byteCount / packingDivisor
  }

  /// Whether a start saves much by reading the keys of a snapshot alone.
  func shouldKeepKeyIndex(keysByteCount: Int, of byteCount: Int) -> Bool {
    keysByteCount / max(keysPercentage, 1) <= byteCount / 100
  }

  /// Segments of a few pages, so that tests meet every border soon.
  package static let tiny = {
    var settings = JournalSettings(
      segmentByteCount: 16384,
      unit: 512,
      inFlightLimit: 1,
      groupByteLimit: 2048,
      payloadLimit: 1500
    )
    settings.snapshotChunkByteCount = 20_000
    settings.keptLogByteCount = 65536
    settings.reuseLimit = 6
    settings.maxRecycledSegments = 1
    return settings
  }()
}
