import RoostBase
import RoostJournal
import RoostRaft
import RoostSimulation
import TestSupport
import Testing

/// Tests that when a file is missing or corrupt, startup keeps the data that depends on that file.
@Suite struct MissingFileTests {
  enum Fault: CaseIterable {
    case missingSnapshot, corruptSnapshot, missingSegment, corruptSegment
  }

  private static let vote = HardState(term: Term(9), vote: NodeID(2))

  /// A journal with 60 entries in several segments and a snapshot through entry 25.
  private let harness: JournalHarness
  private let snapshot: String
  private let segment: String

  init() throws {
    harness = try JournalHarness()
    for index in 1...60 as ClosedRange<UInt64> {
      harness.append([1000], committed: LogIndex(index - 1))
      if index == 30 {
        harness.journal.saveSnapshot(
          SnapshotTests.makeHeader(25),
          from: SnapshotTests.ChunkSource([[1]])
        )
      }
      harness.runUntilIdle()
    }
    let names = try harness.disk.list()
    snapshot = try #require(names.first { $0.hasSuffix(".snapshot") })
    segment = try #require(names.filter { $0.hasSuffix(".log") }.dropLast(3).last)
  }

  /// Injects the fault, or reverts it if it is already present.
  private func toggle(_ fault: Fault) throws {
    switch fault {
    case .corruptSnapshot: try harness.disk.flipBit(8 * 40, of: snapshot)
    case .corruptSegment: try harness.disk.flipBit(8 * 4700, of: segment)
    case .missingSnapshot, .missingSegment:
      let name = fault == .missingSnapshot ? snapshot : segment
      let isMissing = try harness.disk.list().contains("moved")
      try harness.disk.perform(isMissing ? .rename("moved", to: name) : .rename(name, to: "moved"))
      try harness.disk.perform(.syncDirectory)
    }
  }

  private func restartAndVote() throws {
    try harness.reopen()
    harness.journal.append(ticket: 1, hardState: Self.vote)
    harness.runUntilIdle()
  }

  private func expectCompleteLog(_ recovered: RecoveryResult) {
    let hasAllEntries = recovered.entries == Array(harness.latest.entries[25...])
    #expect(hasAllEntries, "recovered \(recovered.entries.count) entries after \(recovered.base)")
    #expect(recovered.lastPositionBeforeCorruption == nil)
    #expect(recovered.hardState == Self.vote)
  }

  @Test(arguments: Fault.allCases, scaled([2], full: [1, 2, 3]))
  func recoversLogWhenMissingFileIsRestored(fault: Fault, restartCount: Int) throws {
    for _ in 0..<2 {
      try toggle(fault)
      for _ in 0..<restartCount {
        try restartAndVote()
        #expect(harness.recovered.lastPositionBeforeCorruption == harness.latest.last)
      }
      try toggle(fault)
      expectCompleteLog(
        try JournalInspection(of: harness.disk).check(forQuorumRecovery: true).recovered
      )
      try harness.reopen()
      expectCompleteLog(harness.recovered)
      harness.append([10])
      harness.runUntilIdle()
      harness.disk.crash { false }
      try harness.reopen()
      harness.runUntilIdle()
      expectCompleteLog(harness.recovered)
      #expect(harness.recovered.findings.isEmpty)
    }
  }

  @Test(arguments: Fault.allCases)
  func survivesPowerLossWhileUndoingTruncation(fault: Fault) throws {
    try toggle(fault)
    try restartAndVote()
    try toggle(fault)
    var hasOpened = false
    for operationCount in 0... {
      guard !hasOpened else { return #expect(operationCount > 3) }
      let disk = harness.disk.copy()
      disk.nextOperationFailure = .failed
      disk.operationsBeforeFailure = operationCount
      hasOpened = (try? Journal.open(on: disk, as: JournalHarness.identity, settings: .tiny)) != nil
      disk.nextOperationFailure = nil
      disk.crash()
      expectCompleteLog(try Journal.open(on: disk, as: JournalHarness.identity, settings: .tiny).1)
    }
  }

  /// The vote must survive when a file repeatedly becomes unreadable and then readable again.
  ///
  /// Once the file is readable, recovery undoes its earlier log truncation by writing a new segment
  /// header. Until the next write, that header holds the only valid copy of the vote.
  @Test(arguments: Fault.allCases)
  func voteSurvivesRepeatedFileFaults(fault: Fault) throws {
    try toggle(fault)
    try restartAndVote()
    for _ in 0..<3 {
      try toggle(fault)
      try harness.reopen()
      harness.runUntilIdle()
      #expect(harness.recovered.hardState == Self.vote)
    }
    expectCompleteLog(harness.recovered)
  }

  @Test func snapshottingRetainsSegmentsAfterMissingSegment() throws {
    try toggle(.missingSegment)
    try restartAndVote()
    let last = try #require(harness.recovered.entries.last).index.rawValue
    harness.journal.saveSnapshot(
      SnapshotTests.makeHeader(last),
      from: SnapshotTests.ChunkSource([[2]])
    )
    harness.runUntilIdle()
    try restartAndVote()
    try toggle(.missingSegment)
    try harness.reopen()
    #expect(harness.recovered.entries.last?.position == harness.latest.last)
    #expect(harness.recovered.lastPositionBeforeCorruption == nil)
  }

  @Test func keepsNewLeaderEntriesWhenMissingSegmentIsRestored() throws {
    try toggle(.missingSegment)
    try restartAndVote()
    let last = try #require(harness.recovered.entries.last).index.rawValue
    let replacement = JournalHarness.entry(last + 1, term: Self.vote.term, byteCount: 7)
    harness.journal.append(ticket: 2, entries: [replacement])
    harness.runUntilIdle()
    try toggle(.missingSegment)
    try harness.reopen()
    #expect(harness.recovered.entries.last == replacement)
  }

  @Test(arguments: [false, true])
  func refusesToStartWithoutLastSegments(isZeroFilled: Bool) throws {
    for name in try harness.disk.list().filter({ $0.hasSuffix(".log") }).suffix(2) {
      let size = harness.settings.segmentByteCount
      try harness.disk.tamper(isZeroFilled ? .fill(name, byteCount: size) : .remove(name))
    }
    let names = try harness.disk.list()
    let error = #expect(throws: JournalError.self) { try harness.reopen() }
    #expect(error?.description.contains("the last log segment is missing") == true)
    #expect(try harness.disk.list() == names)
    #expect(
      try JournalInspection(of: harness.disk).check(forQuorumRecovery: true).verdict == .corrupt
    )
  }

  @Test func writesLastSegmentMarkerOnceDiskHasSpace() throws {
    // Start a new segment, so that the writes below do not cause a rollover.
    harness.append([1000])
    harness.runUntilIdle()
    let marker = try #require(try harness.disk.list().first { $0.hasPrefix("last-segment-") })
    try harness.disk.tamper(.remove(marker))
    try harness.reopen()
    harness.runUntilIdle()
    for isDiskFull in [true, false] {
      harness.disk.nextOperationFailure = isDiskFull ? .noSpace : nil
      harness.append([10])
      harness.runUntilIdle()
      #expect(try harness.disk.list().contains(marker) == !isDiskFull)
    }
  }

  @Test func reclaimsSpaceWhenDiskFillsUpDuringRepair() throws {
    try toggle(.missingSnapshot)
    try restartAndVote()
    harness.disk.capacity = harness.disk.usedByteCount
    for entry in harness.latest.entries.prefix(30) {
      harness.journal.append(ticket: entry.index.rawValue + 100, entries: [entry])
      for _ in 0..<5 {
        harness.journal.retry()
        harness.disk.finish()
        harness.poll()
      }
    }
    #expect(harness.acknowledged == 130)
  }

  @Test func deletesOldFilesOnceRepairIsDurable() throws {
    let leader = try JournalHarness()
    leader.append([Int](repeating: 20, count: 55))
    leader.journal.saveSnapshot(
      SnapshotTests.makeHeader(55),
      from: SnapshotTests.ChunkSource([[2]])
    )
    leader.runUntilIdle()
    try toggle(.corruptSnapshot)
    for _ in 0..<2 { try restartAndVote() }
    try SnapshotTests.transfer(from: leader, to: harness.journal, finish: harness.runUntilIdle)
    harness.journal.append(ticket: 2, restartAfter: SnapshotTests.makeHeader(55).metadata.position)
    harness.runUntilIdle()
    #expect(Set(try harness.disk.list()).isSuperset(of: [snapshot, segment]))
    harness.journal.append(ticket: 3, entries: Array(harness.latest.entries[55...]))
    harness.runUntilIdle()
    #expect(Set(try harness.disk.list()).isDisjoint(with: [snapshot, segment]))
  }
}
