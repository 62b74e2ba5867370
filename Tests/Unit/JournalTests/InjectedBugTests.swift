import RoostJournal
import RoostSimulation
import TestSupport
import Testing

#if INJECTED_BUGS
/// Verifies that the crash and corruption tests detect every injected journal bug.
@Suite struct InjectedBugTests {
  @Test(.slow, arguments: JournalBug.allCases)
  func detectsInjectedBug(bug: JournalBug) throws {
    switch bug {
    case .acknowledgeBeforeSync, .acknowledgeOutOfOrder, .omitTruncationPoint,
      .deleteOldSnapshotEarly,
      .ignoreInFlightWrites:
      #expect(try Self.isDetectedByCrashTest(bug))
    case .corruptionTreatedAsTornTail, .ignoreLaterGroups, .ignoreDurableThrough:
      #expect(try Self.isDetectedByCorruptionTest(bug))
    case .replaceSegmentBeforeSync:
      #expect(try Self.isDetectedByCrashTest(bug, entries: 0..<60))
    }
  }

  private static func isDetectedByCrashTest(
    _ bug: JournalBug,
    entries: Range<UInt64> = 0..<1500
  ) throws -> Bool {
    for seed in UInt64(1)...200 {
      var workload = try JournalWorkload(seed: seed, entries: entries, bug: bug)
      do {
        try workload.run(rounds: 60)
        if !workload.violations.isEmpty { return true }
      } catch is JournalError {
        // An unreadable journal also counts as detection.
        return true
      }
    }
    return false
  }

  private static func isDetectedByCorruptionTest(_ bug: JournalBug) throws -> Bool {
    let harness = try CorruptionTests.makeJournal()
    let buggySettings = harness.settings.injecting(bug)
    for name in try harness.disk.list() where name.hasSuffix(".log") {
      for start in stride(from: 4096, to: 16384, by: 512) {
        for isZeroed in [true, false] {
          let disk = harness.disk.copy()
          try disk.corrupt(name, start..<start + 512) { isZeroed ? 0 : $0 ^ 1 }
          // Skip faults that a correct journal can't detect either, such as a lost final write.
          if recoversSafely(disk.copy(), harness, harness.settings),
            !recoversSafely(disk, harness, buggySettings)
          {
            return true
          }
        }
      }
    }
    return false
  }

  private static func recoversSafely(
    _ disk: SimulatedDisk,
    _ harness: JournalHarness,
    _ settings: JournalSettings
  ) -> Bool {
    CorruptionTests.findViolation(in: disk, harness, settings: settings, mayFailToOpen: false)
      == nil
  }
}
#endif
