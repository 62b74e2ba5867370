import RoostBase
import RoostJournal
import RoostRaft
import RoostSimulation
import TestSupport
import Testing

/// Tests that repacking shrinks full segments of small groups without changing their contents.
@Suite struct RepackTests {
  static let firstSegmentName = CorruptionTests.firstSegmentName

  private static func packedCount(_ disk: SimulatedDisk) throws -> Int {
    var count = 0
    try JournalInspection(of: disk).dump { if $0.contains("packed through") { count += 1 } }
    return count
  }

  // Invariants: K6.
  @Test(arguments: CrashConsistencyTests.variants)
  func repackShrinksSegmentsAndPreservesEntries(settings: JournalSettings) throws {
    let harness = try JournalHarness(settings: settings)
    for round in UInt64(0)..<80 {
      let hardState = HardState(term: Term(round / 7 + 1), vote: NodeID(round % 3))
      harness.append(
        round % 11 == 3 ? [] : [20, Int(round)],
        truncateFrom: round % 13 == 12 ? UInt64(harness.latest.entries.count) : nil,
        hardState: round % 5 == 0 ? hardState : nil
      )
      harness.runUntilIdle()
    }
    let byteCounts = try harness.disk.list().filter { $0.hasSuffix(".log") }
      .map { try harness.disk.byteCount(of: $0) }
    #expect(byteCounts.dropLast(2).allSatisfy { $0 < settings.segmentByteCount / 2 + 4096 })
    #expect(try Self.packedCount(harness.disk) == byteCounts.count - 2)
    harness.disk.crash { false }
    try harness.reopen()
    #expect(harness.recoveredState == harness.latest)
    #expect(harness.recovered.findings.isEmpty)
    #expect(try JournalInspection(of: harness.disk).check().verdict == .intact)
  }

  @Test(.slow, arguments: scaled([.tiny], full: CrashConsistencyTests.variants))
  func survivesCrashDuringRepack(settings: JournalSettings) throws {
    var random = SplitMix64(seed: 8)
    let harness = try JournalHarness(settings: settings)
    var crashCount = 0
    for round in 0..<40 {
      harness.append([40], hardState: HardState(term: Term(UInt64(round) / 9 + 1)))
      while let job = harness.disk.pendingJobIDs.randomChoice(&random) {
        harness.disk.step(job)
        harness.poll()
        guard round > 6 else { continue }
        try CrashConsistencyTests.forEachCrashOutcome(of: harness.disk, random: &random) { disk in
          crashCount += 1
          try CrashConsistencyTests.verifyRecovery(disk, harness)
        }
      }
    }
    #expect(crashCount > 300, "\(crashCount)")
    #expect(try Self.packedCount(harness.disk) > 0)
  }

  @Test func resumesRepackingAfterRestart() throws {
    let harness = try JournalHarness()
    for _ in 0..<40 {
      harness.append([40])
      // Complete the log writes, but advance background jobs only as far as necessary.
      for job in harness.disk.pendingJobIDs where job % 2 == 0 { harness.disk.step(job) }
      harness.poll()
      while harness.journal.admitsWrites, !harness.journal.isIdle,
        let job = harness.disk.pendingJobIDs.first
      {
        harness.disk.step(job)
        harness.poll()
      }
    }
    harness.disk.crash { false }
    try harness.reopen()
    harness.runUntilIdle()
    #expect(try Self.packedCount(harness.disk) > 0)
    harness.disk.crash { false }
    try harness.reopen()
    #expect(harness.recoveredState == harness.latest)
    #expect(harness.recovered.findings.isEmpty)
  }

  @Test func skipsRepackOfCorruptSegment() throws {
    let harness = try JournalHarness()
    while try !harness.disk.list().contains("0000000000000002.log") {
      harness.append([40])
      harness.runUntilIdle()
    }
    try harness.disk.flipBit(8 * 5000, of: Self.firstSegmentName)
    for _ in 0..<40 {
      harness.append([40])
      harness.runUntilIdle()
    }
    #expect(
      try harness.disk.byteCount(of: Self.firstSegmentName) == harness.settings.segmentByteCount
    )
    #expect(try harness.disk.list().allSatisfy { !$0.hasSuffix(".new") })
    #expect(harness.journal.failure == nil)
    try harness.reopen()
    #expect(harness.recovered.lastPositionBeforeCorruption == harness.latest.last)
  }

  @Test func abortsRepackWhenDiskIsFull() throws {
    let harness = try JournalHarness()
    for _ in 0..<14 {
      harness.append([40])
      for job in harness.disk.pendingJobIDs where job % 2 == 0 { harness.disk.step(job) }
      harness.poll()
    }
    harness.disk.nextOperationFailure = .noSpace
    harness.disk.operationsBeforeFailure = 4
    harness.runUntilIdle()
    #expect(harness.journal.failure == nil)
    harness.append([40])
    harness.runUntilIdle()
    harness.disk.crash { false }
    try harness.reopen()
    #expect(harness.recoveredState == harness.latest)
    #expect(harness.recovered.findings.isEmpty)
  }

  // Invariants: D9.
  @Test func snapshotDuringRepackLeavesNoObsoleteSegments() throws {
    let harness = try JournalHarness()
    for _ in 0..<30 {
      harness.append([40])
      while !harness.journal.isIdle, let job = harness.disk.pendingJobIDs.first {
        harness.disk.step(job)
        harness.poll()
      }
    }
    harness.journal.saveSnapshot(
      SnapshotTests.makeHeader(28),
      from: SnapshotTests.ChunkSource([[1, 2, 3]])
    )
    harness.runUntilIdle()
    for _ in 0..<20 {
      harness.append([40])
      harness.runUntilIdle()
    }
    harness.journal.saveSnapshot(
      SnapshotTests.makeHeader(45),
      from: SnapshotTests.ChunkSource([[1, 2, 3]])
    )
    harness.runUntilIdle()
    #expect(try harness.disk.list().filter { $0.hasSuffix(".log") }.count <= 4)
    harness.disk.crash { false }
    try harness.reopen()
    #expect(harness.recovered.entries == Array(harness.latest.entries[45...]))
    #expect(harness.recovered.findings.isEmpty)
  }
}
