import RoostBase
import RoostJournal
import RoostRaft
import RoostSimulation
import Testing

/// Entries are read back from the segments for members that lack them.
@Suite struct LogReadingTests {
  /// What the disk has from an entry on, after as many reads as that takes.
  private static func read(
    _ bench: JournalBench,
    from first: UInt64,
    through last: UInt64,
    byteLimit: Int = 700
  ) -> [LogEntry] {
    var entries: [LogEntry] = []
    var next = LogIndex(first)
    while next <= LogIndex(last), let found = part(bench, next...LogIndex(last), byteLimit) {
      #expect(found.previous.index.rawValue == next.rawValue - 1)
      #expect(
        found.entries.count == 1 || found.entries.reduce(0) { $0 + $1.byteCount } <= byteLimit
      )
      entries += found.entries
      next = LogIndex(found.previous.index.rawValue + UInt64(found.entries.count) + 1)
    }
    return entries
  }

  private static func part(
    _ bench: JournalBench,
    _ range: ClosedRange<LogIndex>,
    _ byteLimit: Int
  ) -> FoundEntries? {
    bench.journal.startReadingLog(range, byteLimit: byteLimit, tag: 5)
    while true {
      bench.disk.finish()
      let report = bench.journal.poll()
      #expect(report.failure == nil)
      if let part = report.logParts.first {
        #expect(part.tag == 5)
        return part.found
      }
    }
  }

  /// Entries of three terms, some of which took the place of others, over several segments.
  private static func bench() throws -> JournalBench {
    var settings = JournalSettings.tiny
    settings.keptLogByteCount = 1 << 20
    let bench = try JournalBench(settings: settings)
    for round in 0..<90 {
      let term = HardState(term: Term(UInt64(round) / 30 + 1))
      let cut = round % 30 == 0 && round > 0 ? UInt64(bench.latest.entries.count) - 2 : nil
      bench.append([300, 40, round], truncateFrom: cut, hardState: term)
      bench.finish()
    }
    return bench
  }

  // Invariants: D26.
  @Test func whatIsReadIsTheLogWhereverItBegins() throws {
    let bench = try Self.bench()
    bench.journal.keepLog(from: LogIndex(1))
    let entries = bench.latest.entries
    let last = UInt64(entries.count)
    for first in [1, 2, 83, 88, 90, 200, last] as [UInt64] {
      #expect(Self.read(bench, from: first, through: last) == Array(entries[(Int(first) - 1)...]))
    }
    #expect(Self.read(bench, from: 5, through: 9, byteLimit: 1 << 20) == Array(entries[4..<9]))
    #expect(Self.read(bench, from: last + 1, through: last + 9).isEmpty)
  }

  // Invariants: D26.
  @Test func aSegmentThatIsPackedMeanwhileSaysTheSame() throws {
    let bench = try JournalBench()
    bench.journal.keepLog(from: LogIndex(1))
    for _ in 0..<20 {
      bench.append([40])
      for job in bench.disk.pending where job % 2 == 0 { bench.disk.step(job) }
      bench.poll()
    }
    let first = try #require(Self.part(bench, LogIndex(1)...LogIndex(20), 200))
    for _ in 0..<60 {
      bench.append([40])
      bench.finish()
    }
    let next = UInt64(first.entries.count) + 1
    #expect(
      first.entries + Self.read(bench, from: next, through: 80, byteLimit: 300)
        == bench.latest.entries
    )
  }

  // Invariants: D26.
  @Test func segmentsStayForThoseWhoLackThemAndNoLonger() throws {
    let bench = try Self.bench()
    func logCount() throws -> Int { try bench.disk.list().filter { $0.hasSuffix(".log") }.count }
    let before = try logCount()
    let last = UInt64(bench.latest.entries.count)
    let half = bench.latest.entries[Int(last / 2)].position
    bench.journal.keepLog(from: LogIndex(last / 2))
    let mark = SnapshotMetadata(
      index: LogIndex(last - 1),
      term: bench.latest.last.term,
      time: .zero,
      membership: Membership(bootstrap: [Member(NodeID(3))])
    )
    bench.journal.saveSnapshot(
      SnapshotFileHeader(mark: mark, stateHash: 1),
      from: SnapshotTests.Pieces([[1]])
    )
    bench.finish()
    let kept = try logCount()
    #expect(kept < before && kept > 3, "\(kept) of \(before)")
    let rest = Array(bench.latest.entries[Int(half.index.rawValue - 1)...])
    #expect(Self.read(bench, from: half.index.rawValue, through: last) == rest)
    #expect(Self.read(bench, from: 1, through: last).isEmpty, "nobody asked for these")
    // Once it has them they go, and what a snapshot does not hold stays.
    bench.journal.keepLog(from: nil)
    bench.finish()
    #expect(try logCount() <= 3)
    #expect(Self.read(bench, from: half.index.rawValue, through: last).isEmpty)
    #expect(Self.read(bench, from: last, through: last) == Array(rest.suffix(1)))
    bench.disk.crash { false }
    try bench.reopen()
    #expect(bench.recovered.entries == Array(rest.suffix(1)))
  }

  // Invariants: D26.
  @Test func noMoreIsKeptThanTheLimit() throws {
    var settings = JournalSettings.tiny
    settings.keptLogByteCount = 2 * settings.segmentByteCount
    let bench = try JournalBench(settings: settings)
    for _ in 0..<60 {
      bench.append([1200])
      bench.finish()
    }
    bench.journal.keepLog(from: LogIndex(1))
    bench.journal.saveSnapshot(SnapshotTests.label(59), from: SnapshotTests.Pieces([[1]]))
    bench.finish()
    let logs = try bench.disk.list().filter { $0.hasSuffix(".log") }
    #expect(logs.count <= 3, "a snapshot serves the member better: \(logs)")
  }

  // Invariants: D26.
  @Test func whatCannotBeReadIsSaidSoAndEndsNothing() throws {
    let bench = try Self.bench()
    bench.journal.keepLog(from: LogIndex(1))
    let last = UInt64(bench.latest.entries.count)
    let log = try #require(try bench.disk.list().first { $0.hasSuffix(".log") })
    try bench.disk.damage(log, 4096 + 600..<4096 + 601) { $0 ^ 1 }
    #expect(Self.read(bench, from: 1, through: last).isEmpty)
    #expect(Self.read(bench, from: last, through: last).count == 1)
    bench.append([10])
    bench.finish()
    #expect(bench.journal.failure == nil)
  }
}
