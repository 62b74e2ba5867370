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

  @Test(arguments: [LogIndex.zero, LogIndex(1)])
  mutating func slowMessageIsProgressUnlessFollowerIsStuck(applied: LogIndex) {
    tracker.didReceive(commit: LogIndex(1), applied: .zero, maxGap: .seconds(1), now: .ms(1))
    tracker.didReceivePart(applied: applied, now: .ms(2))
    #expect(tracker.lastProgress == .ms(applied == .zero ? 0 : 2))
    tracker.didReceive(commit: nil, applied: applied, maxGap: .seconds(1), now: .ms(3))
    tracker.didReceivePart(applied: applied, now: .ms(4))
    #expect(tracker.lastProgress == .ms(applied == .zero ? 0 : 4))
  }
}
