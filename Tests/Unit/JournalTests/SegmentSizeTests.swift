import RoostBase
import RoostJournal
import RoostRaft
import RoostSimulation
import Testing

/// Tests segments that start small and grow, and the reserve that keeps a full disk writable.
@Suite struct SegmentSizeTests {
  private static let settings = {
    var settings = JournalSettings.tiny
    settings.segmentByteCount = 32768
    settings.initialSegmentByteCount = 8192
    return settings
  }()

  private static func segmentSizes(on disk: SimulatedDisk) throws -> [Int] {
    try disk.list().filter { $0.hasSuffix(".log") }.map { try disk.byteCount(of: $0) }
  }

  /// Regression test: the first start zero-filled 64 MiB before it could elect a leader.
  @Test func firstStartFillsOnlySmallSegment() throws {
    #expect(JournalSettings().initialSegmentByteCount == 5 << 20)
    let harness = try JournalHarness(settings: Self.settings)
    #expect(try Self.segmentSizes(on: harness.disk) == [8192])
    // The largest entry doesn't have to wait for the next segment.
    harness.append([Self.settings.payloadLimit])
    harness.disk.step(try #require(harness.disk.pendingJobIDs.last))
    harness.poll()
    #expect(harness.acknowledged == 1)
    harness.runUntilIdle()
    #expect(try Self.segmentSizes(on: harness.disk) == [8192, 16384])
    for _ in 0..<20 {
      harness.append([1300])
      harness.runUntilIdle()
    }
    #expect(try Self.segmentSizes(on: harness.disk).suffix(2) == [32768, 32768])
  }

  @Test(arguments: [true, false])
  func recoversFromCrashAtEveryStepWhileSegmentsGrow(keepsUnsyncedData: Bool) throws {
    let harness = try JournalHarness(settings: Self.settings)
    for _ in 0..<3 {
      harness.append([1300, 1300, 1300, 1300])
      while let job = harness.disk.pendingJobIDs.last {
        harness.disk.step(job)
        harness.poll()
        let copy = harness.disk.copy()
        copy.crash { keepsUnsyncedData }
        let recovered = try JournalHarness(settings: Self.settings, disk: copy).recovered
        #expect(harness.findViolation(in: recovered) == nil)
      }
    }
    #expect(harness.acknowledged == 3)
  }

  @Test func reserveKeepsLogWritableAfterOtherFilesFillDisk() throws {
    let disk = SimulatedDisk()
    disk.size = 1 << 20
    let harness = try JournalHarness(settings: Self.settings, disk: disk)
    harness.journal.retry()
    harness.runUntilIdle()
    #expect(try disk.byteCount(of: "reserve") == harness.journal.reserveByteCount)
    disk.capacity = disk.usedByteCount
    // The preallocated segments hold only 16 of these writes.
    for _ in 0..<24 {
      try #require(harness.journal.logSpace != .exhausted)
      harness.append([10])
      harness.runUntilIdle()
      harness.journal.retry()
      harness.runUntilIdle()
    }
    try harness.reopen()
    #expect(harness.recoveredState == harness.latest)
    disk.capacity = nil
    for _ in 0..<2 {
      harness.journal.retry()
      harness.runUntilIdle()
    }
    #expect(try disk.list().contains("reserve"))
  }

  @Test func startsWithTornTailOnFullDisk() throws {
    let disk = SimulatedDisk()
    disk.size = 1 << 20
    let harness = try JournalHarness(settings: Self.settings, disk: disk)
    harness.journal.retry()
    harness.runUntilIdle()
    try disk.tamper(.remove(try #require(try disk.list().last { $0.hasSuffix(".log") })))
    harness.append([1300])
    var keepsSector = false
    disk.crash {
      keepsSector.toggle()
      return keepsSector
    }
    disk.capacity = disk.usedByteCount
    try harness.reopen()
    #expect(!harness.recovered.findings.isEmpty, "the tail should be torn")
    harness.adoptRecoveredState()
    harness.append([10])
    harness.runUntilIdle()
    #expect(harness.acknowledged == 1)
  }
}
