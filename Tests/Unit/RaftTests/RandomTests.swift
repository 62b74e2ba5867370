import RoostRaft
import Foundation
import TestSupport
import Testing

/// Runs random fault schedules, checking safety throughout and liveness once the faults stop.
@Suite struct RandomTests {
  static let blockCount: UInt64 = scaled(1, full: 4)

  /// Runs the seeds in blocks so that they execute in parallel.
  ///
  /// To run more seeds, use `ROOST_RANDOM_SEEDS=20000 swift test --filter RandomTests`.
  // Invariants: B6, D21.
  @Test(arguments: 0..<blockCount)
  func randomSchedulesPreserveInvariants(block: UInt64) {
    let requestedCount = ProcessInfo.processInfo.environment["ROOST_RANDOM_SEEDS"].flatMap {
      UInt64($0)
    }
    let count = requestedCount.map { $0 / Self.blockCount } ?? scaled(30, full: 100)
    var coverage = Coverage()
    for seed in block * count..<(block + 1) * count {
      var schedule = RandomSchedule(seed: seed)
      if let violation = schedule.run(steps: 250) {
        Issue.record("seed \(seed): \(violation)")
        return
      }
      coverage.add(schedule.cluster.coverage)
    }
    let minCount = scaled(1, full: 5)
    for event in Coverage.Event.allCases {
      #expect(coverage.counts[event] ?? 0 >= minCount, "\(event) is too rare")
    }
  }

  #if INJECTED_BUGS
  /// The bugs that random schedules find quickly, which leaves the others to the model checker.
  static let bugs: [ConsensusBug] =
    [
      .voteBeforeSync, .campaignBeforeSync, .acknowledgeBeforeSync, .ignoreReplyTerm,
      .staleWriteMarkedDurable, .readBeforeNoOpCommit, .ignoreIncarnation,
    ] + scaled([], full: [.countLeaderBeforeSync, .countLearner, .skipPreviousTermCheck])

  @Test(.slow, arguments: bugs)
  func randomSchedulesDetectInjectedBug(_ bug: ConsensusBug) {
    // Start at a seed known to find the bug. The search continues if the schedules change.
    let knownSeeds: [ConsensusBug: UInt64] = [
      .ignoreReplyTerm: 1291, .skipPreviousTermCheck: 69, .readBeforeNoOpCommit: 30,
      .ignoreIncarnation: 30,
    ]
    for seed in knownSeeds[bug, default: 0]..<2000 {
      var schedule = RandomSchedule(seed: seed)
      schedule.cluster.inject(bug)
      if schedule.run(steps: 400) != nil { return }
    }
    Issue.record("\(bug) was not detected")
  }
  #endif
}
