import RoostBase
import RoostJournal
import RoostSimulation
import Testing

/// Tests writes that complete late, such as after their process was killed.
@Suite struct LateWriteTests {
  /// Returns whether writes acknowledged after a restart survive the killed process's late writes.
  private static func survivesLateWrites(
    seed: UInt64,
    _ settings: JournalSettings
  ) throws -> Bool {
    let harness = try JournalHarness(
      settings: settings,
      disk: SimulatedDisk(random: SplitMix64(seed: seed))
    )
    harness.append([100])
    harness.runUntilIdle()
    for _ in 0..<3 { harness.append([700, 700]) }
    harness.disk.kill()
    try harness.reopen()
    harness.adoptRecoveredState()
    for _ in 0..<4 {
      harness.append([300])
      harness.runUntilIdle()
    }
    harness.disk.completeLateWrites()
    harness.disk.crash { false }
    do throws(JournalError) {
      let (_, recovered) = try Journal.open(
        on: harness.disk,
        as: JournalHarness.identity,
        settings: settings
      )
      return harness.findViolation(in: recovered) == nil
    } catch {
      return false
    }
  }

  /// Regression test: late writes overwrote entries that the next process had acknowledged.
  // Invariants: D29.
  @Test func lateWritesFromKilledProcessDoNotCorruptLog() throws {
    let settings = CrashConsistencyTests.variants[1]
    for seed in UInt64(1)...50 {
      #expect(try Self.survivesLateWrites(seed: seed, settings), "seed \(seed)")
    }
    #if INJECTED_BUGS
    let buggySettings = settings.injecting(.ignoreInFlightWrites)
    let failingSeeds = try (UInt64(1)...50).filter {
      try !Self.survivesLateWrites(seed: $0, buggySettings)
    }
    #expect(failingSeeds.count > 10, "ignoring late writes should lose data")
    #endif
  }

  /// Regression test: a slow write completed after its file was recycled as a new segment.
  ///
  /// The cluster had already committed the entry, so a snapshot made the segment obsolete while the
  /// local write was still in flight.
  // Invariants: D30.
  @Test func doesNotRecycleSegmentWithWriteInFlight() throws {
    let harness = try JournalHarness(
      settings: JournalSettings(
        segmentByteCount: 16384,
        blockSize: 512,
        inFlightLimit: 3,
        groupByteLimit: 11_000,
        payloadLimit: 1500
      )
    )
    let nearlyFull = [Int](repeating: 1400, count: 7)
    harness.append(nearlyFull)
    harness.runUntilIdle()
    harness.append([300])
    let slowWrite = try #require(harness.disk.pendingJobIDs.first)
    /// Runs every job except the slow write, which is the last one in the first segment.
    func runOtherJobs() {
      while let job = harness.disk.pendingJobIDs.first(where: { $0 != slowWrite }) {
        harness.disk.step(job)
        harness.poll()
      }
    }
    harness.append(nearlyFull)
    runOtherJobs()
    harness.journal.saveSnapshot(
      SnapshotTests.makeHeader(15),
      from: SnapshotTests.ChunkSource([[1]])
    )
    runOtherJobs()
    #expect(harness.journal.newestSnapshot?.header.index == LogIndex(15))
    // Starting segment 3 preallocates segment 4, which reuses segment 1's file if that is free.
    harness.append([1400])
    runOtherJobs()
    #expect(try harness.disk.list().filter { $0.hasSuffix(".log") }.count == 4)
    harness.disk.step(slowWrite)
    harness.poll()
    try #require(harness.journal.failure == nil, "the slow write's file should still exist")
    harness.runUntilIdle()
    #expect(harness.acknowledged == 4)
    harness.disk.crash { false }
    try harness.reopen()
    #expect(harness.recovered.entries == Array(harness.latest.entries[15...]))
    #expect(harness.recovered.findings.isEmpty)
  }

  @Test func stalledDiskDelaysCompletions() throws {
    let harness = try JournalHarness()
    harness.runUntilIdle()
    func second(_ seconds: UInt64) -> Instant { Instant(nanoseconds: seconds * 1_000_000_000) }
    func durable(at time: Instant) -> UInt64? {
      harness.disk.advance(to: time)
      return harness.journal.pollSummary().durableTicket
    }
    harness.append([10])
    harness.disk.stall(until: second(5))
    #expect(durable(at: second(4)) == nil)
    #expect(harness.disk.isStalled && harness.disk.nextDeadline == second(5))
    #expect(durable(at: second(5)) == 1)
    harness.disk.stall()
    harness.append([10])
    #expect(durable(at: second(900)) == nil && harness.disk.nextDeadline == .distantFuture)
    harness.disk.resume()
    #expect(durable(at: second(900)) == 2)
  }
}
