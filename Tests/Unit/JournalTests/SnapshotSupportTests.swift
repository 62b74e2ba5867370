import RoostBase
@testable import RoostJournal
import RoostSimulation
import Testing

/// Snapshots that lean on the files of earlier ones, and what is read from these while a node runs.
@Suite struct SnapshotSupportTests {
  private typealias Pieces = SnapshotTests.Pieces

  private static func label(
    _ index: UInt64,
    on support: [SnapshotFileReference]
  ) -> SnapshotFileHeader {
    let label = SnapshotTests.label(index)
    return SnapshotFileHeader(mark: label.mark, stateHash: label.stateHash, baseSnapshots: support)
  }

  /// A journal with a whole snapshot after entry 2, and one after entry 4 that leans on it.
  private static func bench() throws -> JournalBench {
    let bench = try JournalBench()
    bench.append([10, 10, 10, 10, 10, 10, 10, 10])
    bench.finish()
    bench.journal.saveSnapshot(SnapshotTests.label(2), from: Pieces(SnapshotTests.pieces))
    bench.finish()
    let label = label(4, on: bench.journal.availableBaseSnapshots)
    bench.journal.saveSnapshot(label, from: Pieces([[1, 2, 3]]))
    bench.finish()
    return bench
  }

  private static func snapshots(_ disk: SimulatedDisk) throws -> [UInt64] {
    try disk.list().compactMap { FileName.snapshotIndex($0)?.rawValue }
  }

  // Invariants: D6.
  @Test func filesStayForAsLongAsTheNewestSnapshotNeedsThem() throws {
    let bench = try Self.bench()
    #expect(try Self.snapshots(bench.disk) == [2, 4])
    #expect(bench.journal.newestSnapshot?.isSelfContained == false)
    bench.disk.crash { false }
    try bench.reopen()
    #expect(bench.recovered.snapshot?.label.baseSnapshots.map(\.index.rawValue) == [2])
    #expect(bench.recovered.findings.isEmpty)
    #expect(bench.journal.availableBaseSnapshots.map(\.index.rawValue) == [2, 4])
    let support = bench.journal.availableBaseSnapshots.filter { $0.index.rawValue == 4 }
    bench.journal.saveSnapshot(Self.label(6, on: support), from: Pieces([[1]]))
    bench.finish()
    #expect(try Self.snapshots(bench.disk) == [4, 6])
    bench.journal.saveSnapshot(SnapshotTests.label(8), from: Pieces([[1]]))
    bench.finish()
    #expect(try Self.snapshots(bench.disk) == [8])
  }

  /// Others can be sent only one that is of use alone, also when nothing has happened since the newest.
  @Test func aWholeSnapshotTakesThePlaceOfOneThatLeans() throws {
    let bench = try Self.bench()
    bench.journal.saveSnapshot(SnapshotTests.label(4), from: Pieces(SnapshotTests.pieces))
    bench.finish()
    #expect(bench.journal.newestSnapshot?.isSelfContained == true)
    #expect(try Self.snapshots(bench.disk) == [4])
    bench.disk.crash { false }
    try bench.reopen()
    #expect(bench.recovered.snapshot?.label == SnapshotTests.label(4))
    #expect(try bench.loadSnapshot() == SnapshotTests.content)
  }

  /// If the newest is damaged, the log may not reach back to the one before, and groups are numbered from 1 again.
  ///
  /// The file of the next segment was an earlier one, and had a group of that number: the second start refused it.
  // Invariants: D2.
  @Test func aNodeThatGoesBackToAnOlderSnapshotStartsAgainAndAgain() throws {
    var count = 0
    for writeCount in 2...30 {
      let bench = try JournalBench(settings: SegmentSwitchTests.settings)
      for number in 1...writeCount {
        bench.append([1450, 1450, 1450])
        bench.finish()
        // The second leans on the first.
        guard number == 1 || number == writeCount / 2 else { continue }
        let label = Self.label(UInt64(number) * 3 - 1, on: bench.journal.availableBaseSnapshots)
        bench.journal.saveSnapshot(label, from: Pieces([[1]]))
        bench.finish()
      }
      guard let newest = bench.journal.newestSnapshot?.label.index, newest > LogIndex(2) else {
        continue
      }
      try bench.disk.flipBit(300, of: FileName.snapshot(newest))
      for _ in 1...3 {
        bench.disk.crash { false }
        try bench.reopen()
        #expect(bench.recovered.snapshot?.label == SnapshotTests.label(2))
      }
      guard bench.recovered.entries.isEmpty else { continue }
      #expect(
        bench.recovered.lastPositionBeforeCorruption != nil,
        "how far the log once went is not forgotten"
      )
      count += 1
    }
    #expect(count > 5, "the log did not reach back \(count) times")
  }

  // Invariants: D9.
  @Test func aSnapshotIsDamagedIfOneIsThatItNeeds() throws {
    for isGone in [false, true] {
      let bench = try Self.bench()
      let name = FileName.snapshot(LogIndex(2))
      if isGone {
        try bench.disk.tamper(.remove(name))
      } else {
        try bench.disk.flipBit(9000, of: name)
      }
      let (_, recovered) = try Journal.open(
        on: bench.disk.copy(),
        as: JournalBench.identity,
        settings: .tiny
      )
      #expect(recovered.snapshot == nil)
      let isFound = recovered.findings.contains { "\($0)".contains("needs it") }
      #expect(isFound, "\(recovered.findings)")
    }
  }

  @Test func anArchiveGetsWholeSnapshots() throws {
    let bench = try Self.bench()
    var settings = JournalSettings.tiny
    settings.archivesLog = true
    let (journal, _) = try Journal.open(
      on: bench.disk.copy(),
      as: JournalBench.identity,
      settings: settings
    )
    #expect(journal.availableBaseSnapshots.isEmpty)
  }

  /// Chunks have headers between them, which are no part of the state.
  @Test func bytesOfTheStateAreReadWhereverTheyLie() throws {
    let bench = try JournalBench()
    bench.append([10, 10])
    bench.finish()
    let content = (0..<70_000).map { UInt8(truncatingIfNeeded: $0 &* 31 >> 3) }
    bench.journal.saveSnapshot(SnapshotTests.label(2), from: Pieces([content]))
    bench.finish()
    let file = try SnapshotFilePayload(FileName.snapshot(LogIndex(2)), on: bench.disk)
    // Out of the directory it is still there for who has it.
    try bench.disk.tamper(.remove(FileName.snapshot(LogIndex(2))))
    for (offset, count) in [
      (0, 1), (19_990, 20), (19_999, 1), (20_000, 20_000), (5, 69_995), (39_999, 2), (0, 0),
    ] {
      let read = file.read(at: UInt64(offset), byteCount: count, waits: true)
      #expect(read == Array(content[offset..<offset + count]), "\(count) bytes from \(offset) on")
    }
    #expect(file.read(at: 69_000, byteCount: 2000, waits: true) == nil)
  }
}
