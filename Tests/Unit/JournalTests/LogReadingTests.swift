import RoostBase
import RoostJournal
import RoostRaft
import RoostSimulation
import Testing

/// Tests reading entries back from segments for lagging followers.
@Suite struct LogReadingTests {
  /// Reads a range of entries in batches, stopping at the first batch that is unavailable.
  private static func read(
    _ harness: JournalHarness,
    from first: UInt64,
    through last: UInt64,
    byteLimit: Int = 700
  ) -> [LogEntry] {
    var entries: [LogEntry] = []
    var next = LogIndex(first)
    while next <= LogIndex(last), let batch = readBatch(harness, next...LogIndex(last), byteLimit) {
      #expect(batch.previous.index.rawValue == next.rawValue - 1)
      #expect(
        batch.entries.count == 1 || batch.entries.reduce(0) { $0 + $1.byteCount } <= byteLimit
      )
      entries += batch.entries
      next = LogIndex(batch.previous.index.rawValue + UInt64(batch.entries.count) + 1)
    }
    return entries
  }

  private static func readBatch(
    _ harness: JournalHarness,
    _ range: ClosedRange<LogIndex>,
    _ byteLimit: Int
  ) -> EntryReadResult? {
    let request = EntryRead(range, byteLimit: byteLimit)
    harness.journal.startReading(request)
    while true {
      harness.disk.finish()
      let report = harness.journal.pollSummary()
      #expect(report.failure == nil)
      if let result = report.logReads.first {
        #expect(result.request == request)
        return result.found
      }
    }
  }

  /// Returns a journal that spans three terms and several segments, with some entries overwritten.
  private static func makeHarness() throws -> JournalHarness {
    var settings = JournalSettings.tiny
    settings.maxRetainedLogBytes = 1 << 20
    let harness = try JournalHarness(settings: settings)
    for round in 0..<90 {
      let hardState = HardState(term: Term(UInt64(round) / 30 + 1))
      let truncationIndex =
        round % 30 == 0 && round > 0 ? UInt64(harness.latest.entries.count) - 2 : nil
      harness.append([300, 40, round], truncateFrom: truncationIndex, hardState: hardState)
      harness.runUntilIdle()
    }
    return harness
  }

  // Invariants: D26.
  @Test func readsEntriesFromAnyStartIndex() throws {
    let harness = try Self.makeHarness()
    harness.journal.retainLog(from: LogIndex(1))
    let entries = harness.latest.entries
    let last = UInt64(entries.count)
    for first in [1, 2, 83, 88, 90, 200, last] as [UInt64] {
      #expect(Self.read(harness, from: first, through: last) == Array(entries[(Int(first) - 1)...]))
    }
    #expect(Self.read(harness, from: 5, through: 9, byteLimit: 1 << 20) == Array(entries[4..<9]))
    #expect(Self.read(harness, from: last + 1, through: last + 9).isEmpty)
  }

  // Invariants: D26.
  @Test func readResumesAfterSegmentIsRepacked() throws {
    let harness = try JournalHarness()
    harness.journal.retainLog(from: LogIndex(1))
    for _ in 0..<20 {
      harness.append([40])
      for job in harness.disk.pendingJobIDs where job % 2 == 0 { harness.disk.step(job) }
      harness.poll()
    }
    let first = try #require(Self.readBatch(harness, LogIndex(1)...LogIndex(20), 200))
    for _ in 0..<60 {
      harness.append([40])
      harness.runUntilIdle()
    }
    let next = UInt64(first.entries.count) + 1
    #expect(
      first.entries + Self.read(harness, from: next, through: 80, byteLimit: 300)
        == harness.latest.entries
    )
  }

  // Invariants: D26.
  @Test func retainsSegmentsOnlyWhileFollowerNeedsThem() throws {
    let harness = try Self.makeHarness()
    func logCount() throws -> Int { try harness.disk.list().filter { $0.hasSuffix(".log") }.count }
    let initialCount = try logCount()
    let last = UInt64(harness.latest.entries.count)
    let midpoint = harness.latest.entries[Int(last / 2)].position
    harness.journal.retainLog(from: LogIndex(last / 2))
    let metadata = SnapshotMetadata(
      index: LogIndex(last - 1),
      term: harness.latest.last.term,
      time: .zero,
      membership: Membership(bootstrap: [Member(NodeID(3))])
    )
    harness.journal.saveSnapshot(
      SnapshotFileHeader(metadata: metadata, stateHash: 1),
      from: SnapshotTests.ChunkSource([[1]])
    )
    harness.runUntilIdle()
    let retainedCount = try logCount()
    #expect(
      retainedCount < initialCount && retainedCount > 3,
      "\(retainedCount) of \(initialCount)"
    )
    let remainingEntries = Array(harness.latest.entries[Int(midpoint.index.rawValue - 1)...])
    #expect(Self.read(harness, from: midpoint.index.rawValue, through: last) == remainingEntries)
    #expect(Self.read(harness, from: 1, through: last).isEmpty, "should be compacted")
    // Once the follower catches up, only segments that the snapshot doesn't cover remain.
    harness.journal.retainLog(from: nil)
    harness.runUntilIdle()
    #expect(try logCount() <= 3)
    #expect(Self.read(harness, from: midpoint.index.rawValue, through: last).isEmpty)
    #expect(Self.read(harness, from: last, through: last) == Array(remainingEntries.suffix(1)))
    harness.disk.crash { false }
    try harness.reopen()
    #expect(harness.recovered.entries == Array(remainingEntries.suffix(1)))
  }

  // Invariants: D26.
  @Test func enforcesLogRetentionLimit() throws {
    var settings = JournalSettings.tiny
    settings.maxRetainedLogBytes = 2 * settings.segmentByteCount
    let harness = try JournalHarness(settings: settings)
    for _ in 0..<60 {
      harness.append([1200])
      harness.runUntilIdle()
    }
    harness.journal.retainLog(from: LogIndex(1))
    harness.journal.saveSnapshot(
      SnapshotTests.makeHeader(59),
      from: SnapshotTests.ChunkSource([[1]])
    )
    harness.runUntilIdle()
    let logs = try harness.disk.list().filter { $0.hasSuffix(".log") }
    #expect(logs.count <= 3, "retained segments exceed the limit: \(logs)")
  }

  // Invariants: D26.
  @Test func logReadFailureDoesNotFailJournal() throws {
    let harness = try Self.makeHarness()
    harness.journal.retainLog(from: LogIndex(1))
    let last = UInt64(harness.latest.entries.count)
    let log = try #require(try harness.disk.list().first { $0.hasSuffix(".log") })
    try harness.disk.corrupt(log, 4096 + 600..<4096 + 601) { $0 ^ 1 }
    #expect(Self.read(harness, from: 1, through: last).isEmpty)
    #expect(Self.read(harness, from: last, through: last).count == 1)
    harness.append([10])
    harness.runUntilIdle()
    #expect(harness.journal.failure == nil)
  }
}
