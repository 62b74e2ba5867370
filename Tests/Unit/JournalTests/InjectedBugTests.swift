import RoostJournal
import RoostSimulation
import Testing

#if INJECTED_BUGS
/// The laws are worth something: they find every mistake that is planted.
@Suite struct InjectedBugTests {
  @Test(arguments: JournalBug.allCases)
  func theLawsFindIt(bug: JournalBug) throws {
    switch bug {
    case .acknowledgeBeforeSync, .acknowledgeOutOfOrder, .forgetCut, .removeBeforeSnapshot,
      .ignoreEarlierWrites:
      #expect(try Self.isFoundByCrashes(bug))
    case .cutDamage, .forgetLaterGroups, .ignoreDurableThrough:
      #expect(try Self.isFoundByDamage(bug))
    case .packWithoutProof:
      #expect(try Self.isFoundByCrashes(bug, entries: 0..<60))
    }
  }

  private static func isFoundByCrashes(
    _ bug: JournalBug,
    entries: Range<UInt64> = 0..<1500
  ) throws -> Bool {
    for seed in UInt64(1)...200 {
      var life = try JournalLife(seed: seed, entries: entries, bug: bug)
      do {
        try life.run(rounds: 60)
        if !life.objections.isEmpty { return true }
      } catch is JournalError {
        // What was written can't be read: found as well.
        return true
      }
    }
    return false
  }

  private static func isFoundByDamage(_ bug: JournalBug) throws -> Bool {
    let bench = try DamageLawTests.journal()
    let planted = bench.settings.injecting(bug)
    for name in try bench.disk.list() where name.hasSuffix(".log") {
      for start in stride(from: 4096, to: 16384, by: 512) {
        for isLost in [true, false] {
          let disk = bench.disk.copy()
          try disk.damage(name, start..<start + 512) { isLost ? 0 : $0 ^ 1 }
          // What no journal can notice does not count: a last write that was lost without a trace.
          if isSound(disk.copy(), bench, bench.settings), !isSound(disk, bench, planted) {
            return true
          }
        }
      }
    }
    return false
  }

  private static func isSound(
    _ disk: SimulatedDisk,
    _ bench: JournalBench,
    _ settings: JournalSettings
  ) -> Bool {
    DamageLawTests.objection(to: disk, bench, settings: settings, mayRefuse: false) == nil
  }
}
#endif
