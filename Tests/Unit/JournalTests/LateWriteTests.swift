import RoostBase
import RoostJournal
import RoostSimulation
import Testing

/// Writes that are under way when nobody expects them any more.
@Suite struct LateWriteTests {
  /// A process is killed with writes under way; the next one writes; what the kernel still had lands; the directory is read.
  ///
  /// Answers whether all is there that the second process acknowledged.
  private static func keepsWhatASuccessorAcknowledged(
    seed: UInt64,
    _ settings: JournalSettings
  ) throws -> Bool {
    let bench = try JournalBench(
      settings: settings,
      disk: SimulatedDisk(random: SplitMix64(seed: seed))
    )
    bench.append([100])
    bench.finish()
    for _ in 0..<3 { bench.append([700, 700]) }
    bench.disk.kill()
    try bench.reopen()
    bench.adopt()
    for _ in 0..<4 {
      bench.append([300])
      bench.finish()
    }
    bench.disk.landLateWrites()
    bench.disk.crash { false }
    do throws(JournalError) {
      let (_, recovered) = try Journal.open(
        on: bench.disk,
        as: JournalBench.identity,
        settings: settings
      )
      return bench.objection(to: recovered) == nil
    } catch {
      return false
    }
  }

  /// They landed where the next process had already written, and took with them what it had acknowledged.
  // Invariants: D29.
  @Test func writesOfAKilledProcessDoNotLandInTheLogOfTheNext() throws {
    let settings = CrashLawTests.variants[1]
    for seed in UInt64(1)...50 {
      #expect(try Self.keepsWhatASuccessorAcknowledged(seed: seed, settings), "seed \(seed)")
    }
    #if INJECTED_BUGS
    let hasty = settings.injecting(.ignoreEarlierWrites)
    let lost = try (UInt64(1)...50).filter {
      try !Self.keepsWhatASuccessorAcknowledged(seed: $0, hasty)
    }
    #expect(lost.count > 10, "who does not wait for them loses something")
    #endif
  }

  /// The cluster had committed, and this node saved as a snapshot, what its own disk was slow to write.
  ///
  /// The file of that write was made into a new segment, and the write landed in it.
  // Invariants: D30.
  @Test func aSegmentIsNotUsedAgainWhileAWriteToItIsUnderWay() throws {
    let bench = try JournalBench(
      settings: JournalSettings(
        segmentByteCount: 16384,
        unit: 512,
        inFlightLimit: 3,
        groupByteLimit: 11_000,
        payloadLimit: 1500
      )
    )
    let nearlyFull = [Int](repeating: 1400, count: 7)
    bench.append(nearlyFull)
    bench.finish()
    bench.append([300])
    let slow = try #require(bench.disk.pending.first)
    /// Lets everything go on but the slow write, the last one of the first segment.
    func goOn() {
      while let job = bench.disk.pending.first(where: { $0 != slow }) {
        bench.disk.step(job)
        bench.poll()
      }
    }
    bench.append(nearlyFull)
    goOn()
    bench.journal.saveSnapshot(SnapshotTests.label(15), from: SnapshotTests.Pieces([[1]]))
    goOn()
    #expect(bench.journal.newestSnapshot?.label.index == LogIndex(15))
    // The third segment is begun, and a fourth is made: of the first one, if that is no longer in use.
    bench.append([1400])
    goOn()
    #expect(try bench.disk.list().filter { $0.hasSuffix(".log") }.count == 4)
    bench.disk.step(slow)
    bench.poll()
    try #require(bench.journal.failure == nil, "the write found its file")
    bench.finish()
    #expect(bench.acknowledged == 4)
    bench.disk.crash { false }
    try bench.reopen()
    #expect(bench.recovered.entries == Array(bench.latest.entries[15...]))
    #expect(bench.recovered.findings.isEmpty)
  }

  @Test func aDiskThatStallsCompletesNothingUntilItGoesOn() throws {
    let bench = try JournalBench()
    bench.finish()
    func second(_ number: UInt64) -> Instant { Instant(nanoseconds: number * 1_000_000_000) }
    func durable(at time: Instant) -> UInt64? {
      bench.disk.advance(to: time)
      return bench.journal.poll().durable
    }
    bench.append([10])
    bench.disk.stall(until: second(5))
    #expect(durable(at: second(4)) == nil)
    #expect(bench.disk.isStalled && bench.disk.nextDeadline == second(5))
    #expect(durable(at: second(5)) == 1)
    bench.disk.stall()
    bench.append([10])
    #expect(durable(at: second(900)) == nil && bench.disk.nextDeadline == .distantFuture)
    bench.disk.release()
    #expect(durable(at: second(900)) == 2)
  }
}
