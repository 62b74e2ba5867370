import RoostBase
import RoostJournal
import RoostRaft
import RoostSimulation
import Testing

/// Tests how the journal handles I/O errors and full disks.
@Suite struct FailureTests {
  // Invariants: D1.
  @Test(arguments: [DiskError.Reason.failed, .noSpace, .readOnly])
  func stopsAcknowledgingAfterWriteFailure(reason: DiskError.Reason) throws {
    let harness = try JournalHarness()
    harness.append([10])
    harness.runUntilIdle()
    harness.disk.nextWriteFailure = reason
    harness.append([20])
    harness.append([30])
    harness.disk.finish()
    let report = harness.journal.pollSummary()
    #expect(report.failure?.reason == reason)
    #expect(report.durableTicket == nil)
    harness.append([40])
    harness.disk.finish()
    #expect(harness.journal.pollSummary().durableTicket == nil)
    #expect(harness.journal.pollSummary().failure?.reason == reason)
    #expect(!harness.journal.admitsWrites)
    harness.disk.crash { false }
    try harness.reopen()
    #expect(harness.recoveredState.entries == harness.state(after: 1).entries)
  }

  @Test func acknowledgesWritesInOrder() throws {
    var settings = JournalSettings.tiny
    settings.inFlightLimit = 3
    let harness = try JournalHarness(settings: settings)
    harness.runUntilIdle()
    for size in [10, 20, 30] { harness.append([size]) }
    let jobs = harness.disk.pendingJobIDs
    #expect(jobs.count == 3)
    harness.disk.step(jobs[2])
    harness.disk.step(jobs[1])
    harness.poll()
    #expect(harness.acknowledged == 0)
    harness.disk.step(jobs[0])
    harness.poll()
    #expect(harness.acknowledged == 3)
  }

  // Invariants: D14.
  @Test func fullDiskBlocksWritesUntilSpaceIsFreed() throws {
    let harness = try JournalHarness()
    harness.runUntilIdle()
    harness.disk.capacity = 16384 * 2 + 1000
    var writeCount = 0
    while harness.journal.admitsWrites {
      harness.append([1000])
      harness.runUntilIdle()
      writeCount += 1
      try #require(writeCount < 100, "full disk was not detected")
    }
    #expect(harness.journal.failure == nil)
    // There is still space for votes and leadership transfers.
    harness.append([100], hardState: HardState(term: Term(9), vote: NodeID(1)))
    harness.runUntilIdle()
    #expect(harness.acknowledged == UInt64(writeCount) + 1)
    harness.journal.retry()
    #expect(!harness.journal.admitsWrites, "writes should stay blocked during a retry")
    harness.runUntilIdle()
    #expect(!harness.journal.admitsWrites)
    harness.disk.capacity = nil
    harness.journal.retry()
    harness.runUntilIdle()
    #expect(harness.journal.admitsWrites)
    harness.append([1000])
    harness.runUntilIdle()
    harness.disk.crash { false }
    try harness.reopen()
    #expect(harness.recoveredState == harness.latest)
  }

  /// Regression test: each attempt to preallocate a segment briefly cleared the disk-full state.
  // Invariants: D14.
  @Test func fullDiskBlocksWritesUntilNextSegmentIsAllocated() throws {
    let harness = try JournalHarness()
    harness.runUntilIdle()
    harness.disk.capacity = 16384 * 2 + 1000
    while harness.journal.admitsWrites {
      harness.append([1000])
      harness.runUntilIdle()
    }
    for _ in 0..<3 {
      harness.journal.retry()
      #expect(!harness.journal.admitsWrites)
      while let job = harness.disk.pendingJobIDs.first {
        harness.disk.step(job)
        harness.poll()
        #expect(!harness.journal.admitsWrites)
      }
    }
    harness.disk.capacity = nil
    harness.journal.retry()
    #expect(!harness.journal.admitsWrites)
    harness.runUntilIdle()
    #expect(harness.journal.admitsWrites)
  }

  /// Regression test: a partially allocated segment used up the space needed to save a snapshot and
  /// compact the log.
  // Invariants: D14.
  @Test func removesPartialSegmentWhenDiskIsFull() throws {
    let harness = try JournalHarness()
    harness.runUntilIdle()
    harness.disk.capacity = 16384 * 3 - 2000
    while harness.journal.admitsWrites {
      harness.append([1000])
      harness.runUntilIdle()
    }
    #expect(try harness.disk.list().allSatisfy { !$0.hasSuffix(".new") })
    harness.journal.saveSnapshot(
      SnapshotTests.makeHeader(9),
      from: SnapshotTests.ChunkSource([[1]])
    )
    harness.runUntilIdle()
    #expect(harness.journal.newestSnapshot != nil)
  }

  @Test func snapshotFreesSpaceOnFullDisk() throws {
    let harness = try JournalHarness()
    for _ in 0..<20 {
      harness.append([1000])
      harness.runUntilIdle()
    }
    let usedBytes = try harness.disk.list().reduce(0) { try $0 + harness.disk.byteCount(of: $1) }
    harness.disk.capacity = usedBytes + 2000
    while harness.journal.admitsWrites {
      harness.append([1000])
      harness.runUntilIdle()
    }
    harness.journal.saveSnapshot(
      SnapshotTests.makeHeader(20),
      from: SnapshotTests.ChunkSource([[1]])
    )
    harness.runUntilIdle()
    harness.journal.retry()
    harness.runUntilIdle()
    #expect(harness.journal.admitsWrites)
    try harness.reopen()
    #expect(harness.recovered.entries == Array(harness.latest.entries[20...]))
  }

  @Test func logStaysWritableWhenSnapshotRunsOutOfSpace() throws {
    let harness = try JournalHarness()
    harness.append([10, 10])
    harness.runUntilIdle()
    harness.disk.nextOperationFailure = .noSpace
    harness.journal.saveSnapshot(
      SnapshotTests.makeHeader(1),
      from: SnapshotTests.ChunkSource([[1]])
    )
    harness.disk.finish()
    #expect(harness.journal.pollSummary().saveFailure?.contains("no space left") == true)
    harness.append([10])
    harness.runUntilIdle()
    #expect(harness.acknowledged == 2)
    #expect(try harness.disk.list().allSatisfy { !$0.hasSuffix(".new") })
    harness.journal.saveSnapshot(
      SnapshotTests.makeHeader(2),
      from: SnapshotTests.ChunkSource([[1]])
    )
    harness.runUntilIdle()
    #expect(harness.journal.newestSnapshot?.header == SnapshotTests.makeHeader(2))
  }

  @Test func openFailsOnReadOnlyDisk() throws {
    let disk = SimulatedDisk()
    disk.nextOperationFailure = .readOnly
    let error = #expect(throws: JournalError.self) {
      try Journal.open(on: disk, as: JournalHarness.identity, settings: .tiny)
    }
    #expect("\(error as Any)".contains("read-only"))
  }

  @Test func writesEntriesLargerThanGroupLimit() throws {
    var settings = JournalSettings.tiny
    settings.groupByteLimit = 100
    let harness = try JournalHarness(settings: settings)
    harness.append([1500, 1, 1500, 2])
    harness.runUntilIdle()
    try harness.reopen()
    #expect(harness.recoveredState == harness.latest)
  }

  @Test func preservesLogWhenSegmentSizeChanges() throws {
    let harness = try JournalHarness()
    harness.append([500])
    harness.runUntilIdle()
    for byteCount in [32768, 8192 + 4096, 16384] {
      var settings = JournalSettings.tiny
      settings.segmentByteCount = byteCount
      let (journal, recovered) = try Journal.open(
        on: harness.disk,
        as: JournalHarness.identity,
        settings: settings
      )
      #expect(recovered.entries == harness.latest.entries)
      #expect(recovered.findings.isEmpty)
      harness.journal = journal
      harness.append([700])
      harness.runUntilIdle()
    }
    try harness.reopen()
    #expect(harness.recoveredState == harness.latest)
    #expect(harness.recovered.findings.isEmpty)
  }
}
