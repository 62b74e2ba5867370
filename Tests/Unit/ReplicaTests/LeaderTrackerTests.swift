import RoostBase
import RoostRaft
import Testing

@testable import RoostReplica

@Suite struct LeaderTrackerTests {
  private var tracker = LeaderTracker(now: .ms(0))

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
}
