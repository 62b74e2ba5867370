import RoostBase
import RoostJournal
import RoostRaft
import RoostSimulation
import Testing

@Suite struct JournalTests {
  @Test func opensEmptyDirectoryAsEmptyLog() throws {
    let harness = try JournalHarness()
    #expect(harness.recovered.entries.isEmpty)
    #expect(harness.recovered.hardState == HardState())
    #expect(harness.recovered.findings.isEmpty)
    try harness.reopen()
    #expect(harness.recovered.findings.isEmpty)
  }

  @Test func acknowledgedWritesSurviveCrash() throws {
    let harness = try JournalHarness()
    for round in 0..<40 {
      harness.append(
        [round * 7, 300, 0, 1500],
        hardState: HardState(term: Term(UInt64(round) + 1))
      )
      harness.runUntilIdle()
    }
    #expect(harness.acknowledged == 40)
    harness.disk.crash { false }
    try harness.reopen()
    #expect(harness.recoveredState == harness.latest)
    #expect(harness.recovered.findings.isEmpty)
  }

  // Invariants: A9, C7.
  @Test func acknowledgesOnlyAfterWriteCompletes() throws {
    let harness = try JournalHarness()
    harness.runUntilIdle()
    harness.append([100])
    harness.poll()
    #expect(harness.acknowledged == 0)
    harness.runUntilIdle()
    #expect(harness.acknowledged == 1)
  }

  @Test func batchesPendingWrites() throws {
    let harness = try JournalHarness()
    harness.runUntilIdle()
    for _ in 0..<10 { harness.append([20]) }
    #expect(harness.disk.pendingJobIDs.count == 1)
    harness.disk.finish()
    harness.poll()
    #expect(harness.acknowledged == 1)
    harness.disk.finish()
    harness.poll()
    #expect(harness.acknowledged == 10)
  }

  @Test func replacesTruncatedTail() throws {
    let harness = try JournalHarness()
    harness.append([10, 20, 30, 40])
    harness.append([50, 60], truncateFrom: 3, hardState: HardState(term: Term(2), vote: NodeID(9)))
    harness.append([], truncateFrom: 2)
    harness.append([70])
    harness.runUntilIdle()
    try harness.reopen()
    #expect(harness.recoveredState == harness.latest)
    harness.append([80], truncateFrom: 1)
    harness.runUntilIdle()
    try harness.reopen()
    #expect(harness.recoveredState == harness.latest)
  }

  @Test func recoversCommitHint() throws {
    let harness = try JournalHarness()
    harness.append([1, 2, 3], committed: LogIndex(2))
    harness.runUntilIdle()
    try harness.reopen()
    #expect(harness.recovered.commitHint == LogIndex(2))
  }

  // Invariants: D3.
  @Test func truncatesAndReportsTornTail() throws {
    let harness = try JournalHarness()
    harness.append([100])
    harness.runUntilIdle()
    harness.append([1400])
    var sector = 0
    harness.disk.crash {
      sector += 1
      return sector != 2
    }
    try harness.reopen()
    #expect(harness.recoveredState.entries == harness.state(after: 1).entries)
    guard case .tornTail? = harness.recovered.findings.first else {
      Issue.record("no torn tail in \(harness.recovered.findings)")
      return
    }
    harness.journal.append(ticket: 1, entries: [JournalHarness.entry(2, byteCount: 50)])
    harness.runUntilIdle()
    try harness.reopen()
    #expect(harness.recovered.entries.count == 2)
    #expect(harness.recovered.findings.isEmpty)
  }

  // Invariants: D4.
  @Test func distinguishesMidLogCorruptionFromTornTail() throws {
    let harness = try JournalHarness()
    for _ in 0..<5 {
      harness.append([300], hardState: HardState(term: Term(4), vote: NodeID(2)))
      harness.runUntilIdle()
    }
    try harness.disk.corrupt("0000000000000001.log", 4096 + 1024 + 100..<4096 + 1024 + 110) { ~$0 }
    try harness.reopen()
    #expect(harness.recovered.entries.count == 1)
    #expect(harness.recovered.hardState == HardState(term: Term(4), vote: NodeID(2)))
    #expect(
      harness.recovered.lastPositionBeforeCorruption
        == LogPosition(term: Term(4), index: LogIndex(5))
    )
    guard case .corruptLog? = harness.recovered.findings.last else {
      Issue.record("no corruption reported in \(harness.recovered.findings)")
      return
    }
  }

  // Invariants: D5.
  @Test func clearsCorruptionMarkerOnceLogIsRepaired() throws {
    let harness = try JournalHarness()
    for _ in 0..<3 {
      harness.append([300])
      harness.runUntilIdle()
    }
    try harness.disk.corrupt("0000000000000001.log", 4100..<4101) { ~$0 }
    try harness.reopen()
    #expect(harness.recovered.entries.isEmpty)
    #expect(
      harness.recovered.lastPositionBeforeCorruption
        == LogPosition(term: Term(1), index: LogIndex(3))
    )
    try harness.reopen()
    #expect(
      harness.recovered.lastPositionBeforeCorruption
        == LogPosition(term: Term(1), index: LogIndex(3))
    )
    harness.journal.append(ticket: 1, entries: [harness.latest.entries[0]])
    harness.runUntilIdle()
    try harness.reopen()
    #expect(
      harness.recovered.lastPositionBeforeCorruption
        == LogPosition(term: Term(1), index: LogIndex(3))
    )
    harness.journal.append(
      ticket: 1,
      entries: [UInt8](1...2).map { harness.latest.entries[Int($0)] }
    )
    harness.runUntilIdle()
    try harness.reopen()
    #expect(harness.recovered.lastPositionBeforeCorruption == nil)
    #expect(harness.recoveredState.entries == harness.latest.entries)
  }
}
