import RoostBase
@testable import RoostJournal
import RoostRaft
import RoostSimulation
import TestSupport
import Testing

/// The part of the log that a start applies while it reads it.
@Suite struct AppliedLogTests {
  /// What a start did with a directory.
  private struct Start {
    /// The snapshot that was loaded last, and what was applied behind it.
    var snapshot = LogIndex.zero
    var applied: [LogEntry] = []
    var loadCount = 0
    var recovered: RecoveryResult?
  }

  private static func start(
    _ disk: SimulatedDisk,
    _ settings: JournalSettings = .tiny,
    takes limit: Int = .max
  ) throws -> Start {
    var start = Start()
    (_, start.recovered) = try Journal.open(
      on: disk,
      as: JournalBench.identity,
      settings: settings,
      load: { reader throws(JournalError) in
        while try reader.nextPiece() != nil {}
        start.snapshot = reader.label?.index ?? .zero
        start.applied = []
        start.loadCount += 1
      },
      apply: { entry in
        guard start.applied.count < limit else { return false }
        start.applied.append(entry)
        return true
      }
    )
    return start
  }

  /// A journal with a snapshot after entry 2, and 6 entries of which 4 are committed.
  private static func bench() throws -> JournalBench {
    let bench = try JournalBench()
    bench.append([10, 10, 10])
    bench.finish()
    bench.journal.saveSnapshot(SnapshotTests.label(2), from: SnapshotTests.Pieces([[1]]))
    bench.finish()
    bench.append([10, 10], committed: LogIndex(3))
    bench.append([10], committed: LogIndex(4))
    bench.finish()
    return bench
  }

  @Test func aStartAppliesWhatWasCommitted() throws {
    let bench = try Self.bench()
    let start = try Self.start(bench.disk)
    #expect(start.applied == Array(bench.latest.entries[2..<4]))
    let recovered = try #require(start.recovered)
    #expect(recovered.applied?.mark.index == LogIndex(4))
    #expect(recovered.applied?.byteCount == start.applied.reduce(0) { $0 + $1.byteCount })
    #expect(recovered.entries == Array(bench.latest.entries[2...]))
  }

  @Test func whoeverTakesNoMoreGetsTheRest() throws {
    let bench = try Self.bench()
    let start = try Self.start(bench.disk, takes: 1)
    #expect(start.applied == [bench.latest.entries[2]])
    #expect(start.recovered?.applied?.mark.index == LogIndex(3))
    #expect(start.recovered?.entries == Array(bench.latest.entries[2...]))
  }

  @Test func withoutASnapshotNothingIsApplied() throws {
    let bench = try JournalBench()
    bench.append([10, 10, 10], committed: LogIndex(2))
    bench.finish()
    let start = try Self.start(bench.disk)
    #expect(start.applied.isEmpty && start.recovered?.applied == nil)
    #expect(start.recovered?.entries == bench.latest.entries)
  }

  /// A snapshot from another node is lost, and the log that began behind it is of no use without.
  @Test func whatWasAppliedDoesNotCountIfTheLogBeginsAnew() throws {
    let bench = try Self.bench()
    bench.journal.append(
      ticket: 100,
      restartAfter: LogPosition(term: Term(1), index: LogIndex(50)),
      entries: [JournalBench.entry(51, byteCount: 10)],
      committed: LogIndex(51)
    )
    bench.finish()
    let start = try Self.start(bench.disk)
    let recovered = try #require(start.recovered)
    #expect(start.loadCount == 2 && start.applied.isEmpty)
    #expect(recovered.applied == nil && recovered.entries.isEmpty)
    #expect(
      recovered.lastPositionBeforeCorruption == LogPosition(term: Term(1), index: LogIndex(51))
    )
  }

  /// Whatever is written, and wherever power fails: what a start applies was committed, and the log goes on behind it.
  // Invariants: D2.
  @Test(arguments: UInt64(0)...scaled(5, full: 30))
  func whatIsAppliedWasCommitted(seed: UInt64) throws {
    var random = SplitMix64(seed: seed)
    let bench = try JournalBench(settings: CrashLawTests.variants[Int(seed % 3)])
    var committed: UInt64 = 0
    var saved: UInt64 = 0
    var appliedCount = 0
    for _ in 0..<60 {
      let last = UInt64(bench.latest.entries.count)
      let cut = random.chance(1, in: 6) && last > committed
      let from = cut ? committed + 1 + random.below(last - committed) : nil
      let term = Term((bench.latest.hardState.term.rawValue) + (cut ? 1 : 0))
      bench.append(
        (0..<random.below(4)).map { _ in Int(random.below(300)) },
        truncateFrom: from,
        hardState: cut ? HardState(term: max(term, Term(2))) : nil,
        committed: LogIndex(committed)
      )
      committed += random.below(UInt64(bench.latest.entries.count) - committed + 1)
      if random.chance(3, in: 4) { bench.finish() }
      if random.chance(1, in: 10), committed > saved {
        bench.finish()
        saved = committed
        bench.journal.saveSnapshot(
          SnapshotTests.label(
            saved,
            term: bench.latest.entries[Int(saved) - 1].term.rawValue
          ),
          from: SnapshotTests.Pieces([[1]])
        )
        bench.finish()
      }
      let copy = bench.disk.copy()
      copy.crash { random.chance(1, in: 2) }
      let start = try Self.start(copy, bench.settings)
      let recovered = try #require(start.recovered)
      let end = Int(start.snapshot.rawValue) + start.applied.count
      #expect(end <= committed || start.applied.isEmpty)
      #expect(
        start.applied == Array(bench.latest.entries[Int(start.snapshot.rawValue)..<end])
      )
      #expect(recovered.applied.map { Int($0.mark.index.rawValue) } ?? end == end)
      if let objection = bench.objection(to: recovered) { Issue.record("\(objection)") }
      appliedCount += start.applied.count
    }
    #expect(appliedCount > 0 || saved == 0)
  }
}
