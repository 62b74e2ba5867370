import RoostBase
@testable import RoostJournal
import RoostRaft
import RoostSimulation
import TestSupport
import Testing

/// Tests that recovery applies committed entries while it reads the log.
@Suite struct AppliedLogTests {
  private struct StartupResult {
    /// The index of the most recently loaded snapshot.
    var snapshot = LogIndex.zero
    var applied: [LogEntry] = []
    var loadCount = 0
    var recovered: RecoveryResult?
  }

  private static func recover(
    _ disk: SimulatedDisk,
    _ settings: JournalSettings = .tiny,
    applyingAtMost limit: Int = .max
  ) throws -> StartupResult {
    var startup = StartupResult()
    (_, startup.recovered) = try Journal.open(
      on: disk,
      as: JournalHarness.identity,
      settings: settings,
      load: { reader throws(JournalError) in
        while try reader.nextChunk(from: disk) != nil {}
        startup.snapshot = reader.header.index
        startup.applied = []
        startup.loadCount += 1
      },
      apply: { entry in
        guard startup.applied.count < limit else { return false }
        startup.applied.append(entry)
        return true
      }
    )
    return startup
  }

  /// Returns a journal with 6 entries, 4 of them committed, and a snapshot through entry 2.
  private static func makeHarness() throws -> JournalHarness {
    let harness = try JournalHarness()
    harness.append([10, 10, 10])
    harness.runUntilIdle()
    harness.journal.saveSnapshot(
      SnapshotTests.makeHeader(2),
      from: SnapshotTests.ChunkSource([[1]])
    )
    harness.runUntilIdle()
    harness.append([10, 10], committed: LogIndex(3))
    harness.append([10], committed: LogIndex(4))
    harness.runUntilIdle()
    return harness
  }

  @Test func recoveryAppliesCommittedEntries() throws {
    let harness = try Self.makeHarness()
    let startup = try Self.recover(harness.disk)
    #expect(startup.applied == Array(harness.latest.entries[2..<4]))
    let recovered = try #require(startup.recovered)
    #expect(recovered.appliedLog?.metadata.index == LogIndex(4))
    #expect(recovered.appliedLog?.byteCount == startup.applied.reduce(0) { $0 + $1.byteCount })
    #expect(recovered.entries == Array(harness.latest.entries[2...]))
  }

  @Test func recoveryReturnsRemainingEntriesWhenReplayStops() throws {
    let harness = try Self.makeHarness()
    let startup = try Self.recover(harness.disk, applyingAtMost: 1)
    #expect(startup.applied == [harness.latest.entries[2]])
    #expect(startup.recovered?.appliedLog?.metadata.index == LogIndex(3))
    #expect(startup.recovered?.entries == Array(harness.latest.entries[2...]))
    let refused = try #require(Self.recover(harness.disk, applyingAtMost: 0).recovered)
    #expect(refused.appliedLog == nil && refused.entries == startup.recovered?.entries)
  }

  @Test func recoveryAppliesCommittedEntriesWithoutSnapshot() throws {
    let harness = try JournalHarness()
    harness.append([10, 10, 10], committed: LogIndex(2))
    harness.runUntilIdle()
    let startup = try Self.recover(harness.disk)
    #expect(startup.applied == Array(harness.latest.entries[..<2]))
    #expect(startup.recovered?.entries == harness.latest.entries)
  }

  /// Entries that follow a snapshot from the leader are unusable if that snapshot is missing.
  @Test func recoveryDiscardsEntriesAppliedBeforeLogReset() throws {
    let harness = try Self.makeHarness()
    harness.journal.append(
      ticket: 100,
      restartAfter: LogPosition(term: Term(1), index: LogIndex(50)),
      entries: [JournalHarness.entry(51, byteCount: 10)],
      committed: LogIndex(51)
    )
    harness.runUntilIdle()
    let startup = try Self.recover(harness.disk)
    let recovered = try #require(startup.recovered)
    #expect(startup.loadCount == 2 && startup.applied.isEmpty)
    #expect(recovered.appliedLog == nil && recovered.entries.isEmpty)
    #expect(
      recovered.lastPositionBeforeCorruption == LogPosition(term: Term(1), index: LogIndex(51))
    )
  }

  /// After random writes and a power loss, recovery must apply only committed entries and return
  /// the rest of the log.
  // Invariants: D2.
  @Test(arguments: UInt64(0)...scaled(2, full: 30))
  func appliesOnlyCommittedEntriesAfterCrash(seed: UInt64) throws {
    var random = SplitMix64(seed: seed)
    let harness = try JournalHarness(settings: CrashConsistencyTests.variants[Int(seed % 3)])
    var committed: UInt64 = 0
    var snapshotIndex: UInt64 = 0
    var appliedCount = 0
    for _ in 0..<60 {
      let last = UInt64(harness.latest.entries.count)
      let shouldTruncate = random.chance(1, in: 6) && last > committed
      let truncationIndex = shouldTruncate ? committed + 1 + random.below(last - committed) : nil
      let term = Term((harness.latest.hardState.term.rawValue) + (shouldTruncate ? 1 : 0))
      harness.append(
        (0..<random.below(4)).map { _ in Int(random.below(300)) },
        truncateFrom: truncationIndex,
        hardState: shouldTruncate ? HardState(term: max(term, Term(2))) : nil,
        committed: LogIndex(committed)
      )
      committed += random.below(UInt64(harness.latest.entries.count) - committed + 1)
      if random.chance(3, in: 4) { harness.runUntilIdle() }
      if random.chance(1, in: 10), committed > snapshotIndex {
        harness.runUntilIdle()
        snapshotIndex = committed
        harness.journal.saveSnapshot(
          SnapshotTests.makeHeader(
            snapshotIndex,
            term: harness.latest.entries[Int(snapshotIndex) - 1].term.rawValue
          ),
          from: SnapshotTests.ChunkSource([[1]])
        )
        harness.runUntilIdle()
      }
      let copy = harness.disk.copy()
      copy.crash { random.chance(1, in: 2) }
      let startup = try Self.recover(copy, harness.settings)
      let recovered = try #require(startup.recovered)
      let end = Int(startup.snapshot.rawValue) + startup.applied.count
      #expect(end <= committed || startup.applied.isEmpty)
      #expect(
        startup.applied == Array(harness.latest.entries[Int(startup.snapshot.rawValue)..<end])
      )
      #expect(recovered.appliedLog.map { Int($0.metadata.index.rawValue) } ?? end == end)
      if let violation = harness.findViolation(in: recovered) { Issue.record("\(violation)") }
      appliedCount += startup.applied.count
    }
    #expect(appliedCount > 0 || snapshotIndex == 0)
  }
}
