import RoostBase
@testable import RoostJournal
import RoostSimulation
import Testing

/// Tests incremental snapshots, which reference data in earlier snapshot files.
@Suite struct IncrementalSnapshotTests {
  private typealias ChunkSource = SnapshotTests.ChunkSource

  private static func makeHeader(
    _ index: UInt64,
    on baseSnapshots: [SnapshotFileReference]
  ) -> SnapshotFileHeader {
    let header = SnapshotTests.makeHeader(index)
    return SnapshotFileHeader(
      metadata: header.metadata,
      stateHash: header.stateHash,
      baseSnapshots: baseSnapshots
    )
  }

  /// Returns a journal with a full snapshot through entry 2 and an incremental one through entry 4.
  private static func makeHarness() throws -> JournalHarness {
    let harness = try JournalHarness()
    harness.append([10, 10, 10, 10, 10, 10, 10, 10])
    harness.runUntilIdle()
    harness.journal.saveSnapshot(
      SnapshotTests.makeHeader(2),
      from: ChunkSource(SnapshotTests.chunks)
    )
    harness.runUntilIdle()
    let header = makeHeader(4, on: harness.journal.availableBaseSnapshots)
    harness.journal.saveSnapshot(header, from: ChunkSource([[1, 2, 3]]))
    harness.runUntilIdle()
    return harness
  }

  private static func snapshots(_ disk: SimulatedDisk) throws -> [UInt64] {
    try disk.list().compactMap { FileName.snapshotIndex($0)?.rawValue }
  }

  // Invariants: D6.
  @Test func retainsBaseSnapshotsWhileReferenced() throws {
    let harness = try Self.makeHarness()
    #expect(try Self.snapshots(harness.disk) == [2, 4])
    #expect(harness.journal.newestSnapshot?.isSelfContained == false)
    harness.disk.crash { false }
    try harness.reopen()
    #expect(harness.recovered.snapshot?.header.baseSnapshots.map(\.index.rawValue) == [2])
    #expect(harness.recovered.findings.isEmpty)
    #expect(harness.journal.availableBaseSnapshots.map(\.index.rawValue) == [2, 4])
    let baseSnapshots = harness.journal.availableBaseSnapshots.filter { $0.index.rawValue == 4 }
    harness.journal.saveSnapshot(Self.makeHeader(6, on: baseSnapshots), from: ChunkSource([[1]]))
    harness.runUntilIdle()
    #expect(try Self.snapshots(harness.disk) == [4, 6])
    harness.journal.saveSnapshot(SnapshotTests.makeHeader(8), from: ChunkSource([[1]]))
    harness.runUntilIdle()
    #expect(try Self.snapshots(harness.disk) == [8])
  }

  /// A full snapshot can replace an incremental one at the same index, because only self-contained
  /// snapshots can be sent to peers.
  @Test func fullSnapshotReplacesIncrementalSnapshot() throws {
    let harness = try Self.makeHarness()
    harness.journal.saveSnapshot(
      SnapshotTests.makeHeader(4),
      from: ChunkSource(SnapshotTests.chunks)
    )
    harness.runUntilIdle()
    #expect(harness.journal.newestSnapshot?.isSelfContained == true)
    #expect(try Self.snapshots(harness.disk) == [4])
    harness.disk.crash { false }
    try harness.reopen()
    #expect(harness.recovered.snapshot?.header == SnapshotTests.makeHeader(4))
    #expect(try harness.loadSnapshot() == SnapshotTests.content)
  }

  /// Regression test: the second startup after falling back to an older snapshot failed.
  ///
  /// If the log doesn't reach back to the older snapshot, group numbers restart at 1. The next
  /// segment was a recycled file that still held a group with the expected number.
  // Invariants: D2.
  @Test func survivesRestartsAfterFallbackToOlderSnapshot() throws {
    var count = 0
    for writeCount in 2...30 {
      let harness = try JournalHarness(settings: SegmentRolloverTests.settings)
      for round in 1...writeCount {
        harness.append([1450, 1450, 1450])
        harness.runUntilIdle()
        // The second snapshot uses the first as its base.
        guard round == 1 || round == writeCount / 2 else { continue }
        let header = Self.makeHeader(
          UInt64(round) * 3 - 1,
          on: harness.journal.availableBaseSnapshots
        )
        harness.journal.saveSnapshot(header, from: ChunkSource([[1]]))
        harness.runUntilIdle()
      }
      guard let newest = harness.journal.newestSnapshot?.header.index, newest > LogIndex(2) else {
        continue
      }
      try harness.disk.flipBit(300, of: FileName.snapshot(newest))
      for _ in 1...3 {
        harness.disk.crash { false }
        try harness.reopen()
        #expect(harness.recovered.snapshot?.header == SnapshotTests.makeHeader(2))
      }
      guard harness.recovered.entries.isEmpty else { continue }
      #expect(
        harness.recovered.lastPositionBeforeCorruption != nil,
        "recovery should record the previous end of the log"
      )
      count += 1
    }
    #expect(count > 5, "only \(count) runs had a gap between the snapshot and the log")
  }

  // Invariants: D9.
  @Test func loadsSnapshotWithMissingOrCorruptBase() throws {
    for isMissing in [false, true] {
      let harness = try Self.makeHarness()
      let name = FileName.snapshot(LogIndex(2))
      if isMissing {
        try harness.disk.tamper(.remove(name))
      } else {
        try harness.disk.flipBit(9000, of: name)
      }
      try harness.reopen()
      let recovered = harness.recovered
      #expect(recovered.snapshot?.header.index == LogIndex(4))
      #expect(recovered.lastPositionBeforeCorruption == nil)
      let isReported = recovered.findings.contains { "\($0)".contains("base file of snapshot") }
      #expect(isReported, "\(recovered.findings)")
      // Later snapshots still refer to the base, so putting it back recovers its values.
      harness.journal.checkFiles()
      let header = Self.makeHeader(6, on: harness.journal.availableBaseSnapshots)
      harness.journal.saveSnapshot(header, from: ChunkSource([[1]]))
      harness.runUntilIdle()
      #expect(harness.journal.availableBaseSnapshots.map(\.index.rawValue) == [2, 4, 6])
    }
  }

  @Test func archivingDisablesIncrementalSnapshots() throws {
    let harness = try Self.makeHarness()
    var settings = JournalSettings.tiny
    settings.archivesLog = true
    let (journal, _) = try Journal.open(
      on: harness.disk.copy(),
      as: JournalHarness.identity,
      settings: settings
    )
    #expect(journal.availableBaseSnapshots.isEmpty)
  }

  /// Payload offsets exclude the headers between chunks.
  @Test func readsPayloadAcrossChunkBoundaries() throws {
    let harness = try JournalHarness()
    harness.append([10, 10])
    harness.runUntilIdle()
    let content = (0..<70_000).map { UInt8(truncatingIfNeeded: $0 &* 31 >> 3) }
    harness.journal.saveSnapshot(SnapshotTests.makeHeader(2), from: ChunkSource([content]))
    harness.runUntilIdle()
    let file = try SnapshotFilePayload(FileName.snapshot(LogIndex(2)), on: harness.disk)
    // An open file stays readable after it's unlinked.
    try harness.disk.tamper(.remove(FileName.snapshot(LogIndex(2))))
    for (offset, count) in [
      (0, 1), (19_990, 20), (19_999, 1), (20_000, 20_000), (5, 69_995), (39_999, 2), (0, 0),
    ] {
      let bytes = file.read(at: UInt64(offset), byteCount: count, blocking: true)
      #expect(bytes == Array(content[offset..<offset + count]), "\(count) bytes at \(offset)")
    }
    #expect(file.read(at: 69_000, byteCount: 2000, blocking: true) == nil)
  }
}
