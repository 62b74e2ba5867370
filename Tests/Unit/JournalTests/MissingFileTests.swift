import RoostBase
import RoostJournal
import RoostRaft
import RoostSimulation
import Testing

/// Starting with a missing or unreadable file must not destroy data that the file makes usable.
@Suite struct MissingFileTests {
  enum Fault: CaseIterable {
    case missingSnapshot, corruptSnapshot, missingSegment, corruptSegment
  }

  private static let vote = HardState(term: Term(9), vote: NodeID(2))

  /// A journal with 60 entries in several segments and a snapshot through entry 25.
  private let bench: JournalBench
  private let snapshot: String
  private let segment: String

  init() throws {
    bench = try JournalBench()
    for index in 1...60 as ClosedRange<UInt64> {
      bench.append([1000], committed: LogIndex(index - 1))
      if index == 30 {
        bench.journal.saveSnapshot(SnapshotTests.label(25), from: SnapshotTests.Pieces([[1]]))
      }
      bench.finish()
    }
    let names = try bench.disk.list()
    snapshot = try #require(names.first { $0.hasSuffix(".snapshot") })
    segment = try #require(names.filter { $0.hasSuffix(".log") }.dropLast(3).last)
  }

  /// Injects the fault, or reverts it if it is already present.
  private func toggle(_ fault: Fault) throws {
    switch fault {
    case .corruptSnapshot: try bench.disk.flipBit(8 * 40, of: snapshot)
    case .corruptSegment: try bench.disk.flipBit(8 * 4700, of: segment)
    case .missingSnapshot, .missingSegment:
      let name = fault == .missingSnapshot ? snapshot : segment
      let isMissing = try bench.disk.list().contains("moved")
      try bench.disk.perform(isMissing ? .rename("moved", to: name) : .rename(name, to: "moved"))
      try bench.disk.perform(.syncDirectory)
    }
  }

  private func restartAndVote() throws {
    try bench.reopen()
    bench.journal.append(ticket: 1, hardState: Self.vote)
    bench.finish()
  }

  private func expectCompleteLog(_ recovered: RecoveryResult) {
    let hasAllEntries = recovered.entries == Array(bench.latest.entries[25...])
    #expect(hasAllEntries, "recovered \(recovered.entries.count) entries after \(recovered.base)")
    #expect(recovered.lastPositionBeforeCorruption == nil)
    #expect(recovered.hardState == Self.vote)
  }

  @Test(arguments: Fault.allCases, [1, 3])
  func recoversLogWhenFileReturns(fault: Fault, restartCount: Int) throws {
    for _ in 0..<2 {
      try toggle(fault)
      for _ in 0..<restartCount {
        try restartAndVote()
        #expect(bench.recovered.lastPositionBeforeCorruption == bench.latest.last)
      }
      try toggle(fault)
      expectCompleteLog(try JournalInspection(of: bench.disk).check(forRescue: true).recovered)
      try bench.reopen()
      expectCompleteLog(bench.recovered)
      bench.append([10])
      bench.finish()
      bench.disk.crash { false }
      try bench.reopen()
      bench.finish()
      expectCompleteLog(bench.recovered)
      #expect(bench.recovered.findings.isEmpty)
    }
  }

  @Test(arguments: Fault.allCases)
  func survivesPowerLossWhileRevokingCut(fault: Fault) throws {
    try toggle(fault)
    try restartAndVote()
    try toggle(fault)
    var hasOpened = false
    for operationCount in 0... {
      guard !hasOpened else { return #expect(operationCount > 3) }
      let disk = bench.disk.copy()
      disk.nextOperationFailure = .failed
      disk.operationsBeforeFailure = operationCount
      hasOpened = (try? Journal.open(on: disk, as: JournalBench.identity, settings: .tiny)) != nil
      disk.nextOperationFailure = nil
      disk.crash()
      expectCompleteLog(try Journal.open(on: disk, as: JournalBench.identity, settings: .tiny).1)
    }
  }

  /// The header that revokes a cut holds the only valid copy of the vote until the next write.
  @Test(arguments: Fault.allCases)
  func keepsVoteWhenFaultRecursBeforeNextWrite(fault: Fault) throws {
    try toggle(fault)
    try restartAndVote()
    for _ in 0..<3 {
      try toggle(fault)
      try bench.reopen()
      bench.finish()
      #expect(bench.recovered.hardState == Self.vote)
    }
    expectCompleteLog(bench.recovered)
  }

  @Test func snapshotOfTruncatedLogKeepsLaterSegments() throws {
    try toggle(.missingSegment)
    try restartAndVote()
    let last = try #require(bench.recovered.entries.last).index.rawValue
    bench.journal.saveSnapshot(SnapshotTests.label(last), from: SnapshotTests.Pieces([[2]]))
    bench.finish()
    try restartAndVote()
    try toggle(.missingSegment)
    try bench.reopen()
    #expect(bench.recovered.entries.last?.position == bench.latest.last)
    #expect(bench.recovered.lastPositionBeforeCorruption == nil)
  }

  @Test func keepsEntriesFromNewLeaderWhenFileReturns() throws {
    try toggle(.missingSegment)
    try restartAndVote()
    let last = try #require(bench.recovered.entries.last).index.rawValue
    let replacement = JournalBench.entry(last + 1, term: Self.vote.term, byteCount: 7)
    bench.journal.append(ticket: 2, entries: [replacement])
    bench.finish()
    try toggle(.missingSegment)
    try bench.reopen()
    #expect(bench.recovered.entries.last == replacement)
  }

  @Test(arguments: [false, true])
  func refusesToStartWithoutLastSegments(isZeroFilled: Bool) throws {
    for name in try bench.disk.list().filter({ $0.hasSuffix(".log") }).suffix(2) {
      let size = bench.settings.segmentByteCount
      try bench.disk.tamper(isZeroFilled ? .fill(name, byteCount: size) : .remove(name))
    }
    let names = try bench.disk.list()
    let error = #expect(throws: JournalError.self) { try bench.reopen() }
    #expect(error?.description.contains("the last log segment is missing") == true)
    #expect(try bench.disk.list() == names)
    #expect(try JournalInspection(of: bench.disk).check(forRescue: true).verdict == .damaged)
  }

  @Test func retriesLastSegmentMarkerAfterFullDisk() throws {
    // Start a new segment, so that the writes below do not cause a rollover.
    bench.append([1000])
    bench.finish()
    let marker = try #require(try bench.disk.list().first { $0.hasPrefix("last-segment-") })
    try bench.disk.tamper(.remove(marker))
    try bench.reopen()
    bench.finish()
    for isDiskFull in [true, false] {
      bench.disk.nextOperationFailure = isDiskFull ? .noSpace : nil
      bench.append([10])
      bench.finish()
      #expect(try bench.disk.list().contains(marker) == !isDiskFull)
    }
  }

  @Test func releasesOldFilesWhenDiskFillsUpDuringRepair() throws {
    try toggle(.missingSnapshot)
    try restartAndVote()
    bench.disk.capacity = bench.disk.usedByteCount
    for entry in bench.latest.entries.prefix(30) {
      bench.journal.append(ticket: entry.index.rawValue + 100, entries: [entry])
      for _ in 0..<5 {
        bench.journal.retry()
        bench.disk.finish()
        bench.poll()
      }
    }
    #expect(bench.acknowledged == 130)
  }

  @Test func deletesOldFilesOnceRepairIsDurable() throws {
    let leader = try JournalBench()
    leader.append([Int](repeating: 20, count: 55))
    leader.journal.saveSnapshot(SnapshotTests.label(55), from: SnapshotTests.Pieces([[2]]))
    leader.finish()
    try toggle(.corruptSnapshot)
    for _ in 0..<2 { try restartAndVote() }
    try SnapshotTests.transfer(from: leader, to: bench.journal, finish: bench.finish)
    bench.journal.append(ticket: 2, restartAfter: SnapshotTests.label(55).mark.position)
    bench.finish()
    #expect(Set(try bench.disk.list()).isSuperset(of: [snapshot, segment]))
    bench.journal.append(ticket: 3, entries: Array(bench.latest.entries[55...]))
    bench.finish()
    #expect(Set(try bench.disk.list()).isDisjoint(with: [snapshot, segment]))
  }
}
