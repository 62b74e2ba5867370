import RoostRaft
import Foundation
import TestSupport
import Testing

/// Thousands of random lives: safety while they last, and recovery when they end.
@Suite struct RandomTests {
  static let blockCount: UInt64 = scaled(1, full: 4)

  /// In blocks of seeds, so that all cores work.
  ///
  /// `ROOST_LIVES=20000 swift test --filter RandomTests` makes each block longer.
  // Invariants: B6, D21.
  @Test(arguments: 0..<blockCount)
  func randomLivesBreakNoPromise(block: UInt64) {
    let asked = ProcessInfo.processInfo.environment["ROOST_LIVES"].flatMap { UInt64($0) }
    let count = asked.map { $0 / Self.blockCount } ?? 100
    var coverage = Coverage()
    for seed in block * count..<(block + 1) * count {
      var schedule = Schedule(seed: seed)
      if let violation = schedule.run(steps: 250) {
        Issue.record("seed \(seed): \(violation)")
        return
      }
      coverage.add(schedule.world.coverage)
    }
    for event in Coverage.Event.allCases {
      #expect(coverage.counts[event] ?? 0 >= 5, "\(event) hardly ever happened")
    }
  }

  #if INJECTED_BUGS
  /// Those mistakes that a few dozen lives show; the exhaustive search is there for the others.
  @Test(
    arguments: [
      .voteBeforeSync, .campaignBeforeSync, .countOwnBeforeSync, .acknowledgeBeforeSync,
      .countLearner, .ignoreTermOfReplies, .skipPreviousCheck, .forgetTruncationInLedger,
      .readBeforeOpening, .ignoreIncarnation,
    ] as [ConsensusBug]
  )
  func randomLivesFind(_ bug: ConsensusBug) {
    // Start at a seed known to find the bug. The search continues if the schedules change.
    let knownSeeds: [ConsensusBug: UInt64] = [
      .ignoreTermOfReplies: 90, .skipPreviousCheck: 115, .readBeforeOpening: 76,
      .ignoreIncarnation: 27,
    ]
    for seed in knownSeeds[bug, default: 0]..<400 {
      var schedule = Schedule(seed: seed)
      schedule.world.plant(bug)
      if schedule.run(steps: 400) != nil { return }
    }
    Issue.record("\(bug) is not found")
  }
  #endif
}
