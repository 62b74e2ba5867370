import RoostRaft

/// The limits and sizes of a ``Journal``.
package struct JournalSettings: Equatable, Sendable {
  /// The maximum segment size accepted in a segment header.
  static let maxSegmentByteCount = 4 << 30
  static let supportedBlockSizes = [512, 1024, 2048, 4096]

  /// The maximum size of new segments in bytes.
  package var segmentByteCount: Int
  /// The size of the first segment in bytes, which must fit the largest entry.
  ///
  /// Startup waits for this segment to be zero-filled. Each later segment is twice as large as the
  /// one before it, up to `segmentByteCount`.
  package var initialSegmentByteCount: Int
  /// The alignment of log writes, which should match the disk's block size.
  ///
  /// A smaller value saves space when small entries are written individually, but makes the disk
  /// rewrite blocks that contain acknowledged data.
  package var blockSize: Int
  /// The maximum number of in-flight log writes, or `nil` to use the disk's preferred limit.
  package var inFlightLimit: Int?
  /// The maximum number of record bytes per write.
  ///
  /// A single large record may exceed this limit.
  package var groupByteLimit: Int
  /// The maximum payload size of an appended entry.
  package var payloadLimit: Int
  /// The size of a snapshot chunk, which is the unit of checksumming.
  package var snapshotChunkByteCount = 262_144
  /// The minimum number of bytes of applied entries that recovery keeps in memory.
  package var minRetainedLogBytes = 16 << 20
  /// The number of bytes per second that the scrubber reads, or 0 to check only that files exist.
  package var scrubRate = 8 << 20
  /// The minimum interval between the starts of two passes over the files' contents.
  ///
  /// The first pass starts when the journal is opened.
  package var scrubInterval = Duration.seconds(3600)
  /// A full segment is repacked if its records occupy less than `1 / repackDivisor` of it.
  package var repackDivisor = 2
  /// The number of snapshot bytes written between fsyncs.
  var snapshotSyncInterval: Int { snapshotChunkByteCount * 32 }
  /// The maximum size, in bytes, of the old segments that are retained for lagging members even
  /// though the newest snapshot covers them.
  ///
  /// The effective limit is at least twice the size of that snapshot.
  package var maxRetainedLogBytes = 1 << 30
  /// The maximum number of old segments retained for reuse.
  ///
  /// No new files need to be created if this limit is at least the number of segments written
  /// between two snapshots.
  package var maxRecycledSegments = 4
  /// The maximum age at which a file can be recycled without being zero-filled.
  ///
  /// A file's age is its new segment number minus its original one. Sectors store only the low 30
  /// bits of the group number, so the numbers of a file's stale and new groups must be close enough
  /// to compare despite wraparound.
  package var reuseLimit: UInt64
  #if INJECTED_BUGS
  var injectedBug: JournalBug?
  #endif

  package init(
    segmentByteCount: Int = 64 << 20,
    blockSize: Int = 4096,
    inFlightLimit: Int? = nil,
    groupByteLimit: Int = 8 << 20,
    payloadLimit: Int = LogEntry.payloadLimit
  ) {
    precondition(
      Self.supportedBlockSizes.contains(blockSize),
      "block size must be 512, 1024, 2048, or 4096"
    )
    let requiredByteCount =
      SegmentHeader.areaByteCount + blockSize
      + GroupHeader.sectorCount(recordByteCount: payloadLimit + 64) * Sector.byteCount
    precondition(
      segmentByteCount % 4096 == 0 && segmentByteCount <= Self.maxSegmentByteCount
        && segmentByteCount >= requiredByteCount,
      "segment size must be a multiple of 4096, at most 4 GiB, and fit the largest entry"
    )
    precondition(inFlightLimit ?? 1 > 0 && groupByteLimit > 0, "write limits must be positive")
    self.segmentByteCount = segmentByteCount
    initialSegmentByteCount = (requiredByteCount >> 20 + 1) << 20
    // A group occupies at least two sectors, so `reuseLimit` segments hold at most 2^28 groups.
    // That is within the distance of 2^29 over which `Sector.isTag(_:before:)` can order groups.
    reuseLimit = UInt64(min(1024, (1 << 28) * 2 * Sector.byteCount / segmentByteCount))
    self.blockSize = blockSize
    self.inFlightLimit = inFlightLimit
    self.groupByteLimit = groupByteLimit
    self.payloadLimit = payloadLimit
  }

  /// The size of the first segment, and of every segment while disk space is short.
  var minSegmentByteCount: Int { min(initialSegmentByteCount, segmentByteCount) }

  /// Returns whether a segment contains enough padding to be worth repacking.
  func isSparse(_ recordByteCount: Int, in byteCount: Int) -> Bool {
    recordByteCount < byteCount / repackDivisor
  }

  /// Settings with very small segments, so that tests reach boundary conditions quickly.
  package static let tiny = {
    var settings = JournalSettings(
      segmentByteCount: 16384,
      blockSize: 512,
      inFlightLimit: 1,
      groupByteLimit: 2048,
      payloadLimit: 1500
    )
    settings.snapshotChunkByteCount = 20_000
    settings.maxRetainedLogBytes = 65536
    settings.reuseLimit = 6
    settings.scrubInterval = .seconds(10)
    settings.maxRecycledSegments = 1
    return settings
  }()
}
