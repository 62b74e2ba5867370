import RoostBase
import Testing

@testable import RoostRaft
@testable import RoostReplica

@Suite struct LeaderTrackerTests {
  private var tracker = LeaderTracker(heartbeatInterval: .milliseconds(50), now: .ms(0))

  @Test mutating func reportsEachLeadershipChangeOnce() {
    let changes = [1, 1, 2].map { tracker.update(LeaderReport(term: Term($0))) }
    #expect(changes == [true, false, true])
  }

  @Test mutating func measuresStalenessFromLastAppliedCommit() {
    tracker.recordCommit(LogIndex(1), at: .ms(1), applied: .zero)
    tracker.recordCommit(LogIndex(2), at: .ms(2), applied: .zero)
    #expect(tracker.staleness(now: .ms(5)) == .max)
    tracker.didApply(through: LogIndex(1))
    #expect(tracker.staleness(now: .ms(5)) == 4_000_000)
  }

  /// Heartbeats that were sent 50 ms apart arrive 80 ms apart, and so without a gap.
  @Test(arguments: [false, true])
  mutating func countsTimeInQueueButNotClockDrift(isDrift: Bool) {
    var now = Instant.ms(0)
    for step in UInt64(1)...200 {
      now = now.advanced(by: .milliseconds(80))
      tracker.didReceive(round: step * 50_000_000, in: Term(1), now: now)
      tracker.didReceive(commit: LogIndex(step), applied: LogIndex(step), now: now)
      guard tracker.needsProbe else { continue }
      tracker.didStartProbe(ReadID(step), now: now)
      let ready = isDrift ? [ReadyRead(id: ReadID(step), index: LogIndex(step + 1))] : []
      tracker.didFinishReads(ready: ready, failed: [], applied: LogIndex(step), now: now)
    }
    let milliseconds = tracker.staleness(now: now) / 1_000_000
    #expect(isDrift ? milliseconds < 100 : (5900...6100).contains(milliseconds))
  }
}
