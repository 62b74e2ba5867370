import RoostBase
import RoostJournal
import RoostRaft
import RoostSimulation
import TestSupport
import Testing

@Suite struct LogSalvageTests {
  /// The entries that a leader's snapshot replaced may never have committed.
  @Test func skipsUncommittedEntriesThatSnapshotReplaced() throws {
    let harness = try JournalHarness()
    harness.append([10, 10, 10, 10], committed: LogIndex(2))
    harness.runUntilIdle()
    let sender = try SnapshotTests.makeSender()
    try SnapshotTests.transfer(from: sender, to: harness.journal, finish: harness.runUntilIdle)
    let position = SnapshotTests.makeHeader(50).metadata.position
    harness.journal.append(ticket: 8, restartAfter: position)
    harness.journal.append(ticket: 9, entries: [JournalHarness.entry(51, byteCount: 7)])
    harness.runUntilIdle()
    let (entries, salvage) = try Self.salvage(harness.disk)
    #expect(entries.map(\.index.rawValue) == [1, 2, 51])
    #expect(salvage.lostRanges == [LogIndex(3)...LogIndex(50)])
  }

  /// Regression test: the entries that a damaged group had replaced were returned in silence.
  @Test(arguments: [false, true], scaled([5, 17], full: Array(2...17)))
  func reportsEveryWrongEntryAfterDamageToAnyGroup(isPacked: Bool, writeCount: Int) throws {
    let harness = try Self.makeLogWithTruncations(isPacked: isPacked, writeCount: writeCount)
    let expected = harness.latest.entries
    try #expect(Self.salvage(harness.disk).entries == expected)
    let ranges = try Self.damagedRanges(of: harness.disk)
    let (lastFile, lastSector) = try #require(ranges.last)
    #expect(ranges.count > 2 * writeCount)
    for (file, bytes) in ranges {
      // Zeros through the end of the log look like writes that never happened.
      let reachesEnd = file == lastFile && bytes.contains(lastSector.lowerBound)
      for isZeroed in reachesEnd ? [false] : [false, true] {
        let disk = harness.disk.copy()
        try disk.corrupt(file, bytes) { isZeroed ? 0 : ~$0 }
        let damage = "\(isZeroed ? "zeros" : "garbage") in \(bytes) of \(file)"
        try #expect(Self.unreportedErrors(in: disk, expected) == [], "\(damage)")
        // The node may have restarted, and cut its log at the damage.
        guard let node = try? JournalHarness(settings: harness.settings, disk: disk) else {
          continue
        }
        node.append([], hardState: HardState(term: Term(9), vote: .zero))
        node.runUntilIdle()
        // If the cut log is at least as up to date as the lost one, it is the node's log again.
        let needsRepair = node.recovered.lastPositionBeforeCorruption != nil
        let log = needsRepair ? expected : node.recovered.entries
        try #expect(Self.unreportedErrors(in: disk, log) == [], "\(damage), after a restart")
      }
    }
  }

  /// Returns the indexes at which a salvage differs from the true log without saying so.
  private static func unreportedErrors(
    in disk: SimulatedDisk,
    _ expected: [LogEntry]
  ) throws -> [LogIndex] {
    let (entries, salvage) = try salvage(disk)
    let wrong =
      entries.filter { !expected.contains($0) } + expected.filter { !entries.contains($0) }
    let tailStart = salvage.firstUncertainIndex ?? LogIndex(salvage.lastIndex.rawValue + 1)
    return wrong.map(\.index).filter { index in
      !salvage.lostRanges.contains { $0.contains(index) }
        && !(salvage.isTailDamaged && index >= tailStart)
    }
  }

  /// Returns a log in which leaders replace entries with as many, fewer, none, and older ones.
  private static func makeLogWithTruncations(
    isPacked: Bool,
    writeCount: Int
  ) throws -> JournalHarness {
    var settings = JournalSettings.tiny
    if !isPacked { settings.repackDivisor = 1000 }
    let harness = try JournalHarness(settings: settings)
    let writes: [(term: UInt64, truncateFrom: UInt64?, count: Int, committed: UInt64)] = [
      (1, nil, 3, 1), (2, 3, 1, 1), (2, nil, 2, 3), (2, nil, 2, 4), (3, 6, 1, 4), (3, nil, 1, 6),
      (3, nil, 2, 7), (5, 9, 0, 7), (5, nil, 2, 8), (4, 9, 2, 8), (4, nil, 1, 9), (4, nil, 1, 10),
      (6, 12, 1, 10), (6, nil, 1, 12), (7, 13, 2, 12), (7, nil, 1, 14), (8, 15, 1, 14),
    ]
    for write in writes.prefix(writeCount) {
      harness.append(
        Array(repeating: 200, count: write.count),
        truncateFrom: write.truncateFrom,
        hardState: HardState(term: Term(write.term), vote: .zero),
        committed: LogIndex(write.committed)
      )
      harness.runUntilIdle()
    }
    // Only a later group shows that the last write was durable.
    harness.append([], hardState: HardState(term: Term(8), vote: NodeID(1)))
    harness.runUntilIdle()
    return harness
  }

  /// Returns each run of one or four sectors that starts at a written sector of the log.
  private static func damagedRanges(of disk: SimulatedDisk) throws -> [(String, Range<Int>)] {
    try disk.list().filter { $0.hasSuffix(".log") }.flatMap { file in
      let end = try disk.byteCount(of: file)
      return disk.writtenSectors(ofSegment: file).flatMap { start in
        [512, 2048].map { (file, start..<min(start + $0, end)) }
      }
    }
  }

  private static func salvage(_ disk: SimulatedDisk) throws -> (entries: [LogEntry], LogSalvage) {
    var salvage = LogSalvage(of: try JournalInspection(of: disk), after: .zero)
    var entries: [LogEntry] = []
    try salvage.run(
      progress: { _ in },
      apply: { entry in
        entries.append(entry)
        return true
      }
    )
    return (entries, salvage)
  }
}
