import Testing

@testable import kvbench

/// Checks that open-loop arrival times don't depend on when the schedule is polled.
@Suite struct ScheduleTests {
  @Test func spacesArrivalsEvenly() {
    var schedule = Schedule(perSecond: 1000, start: 5_000)
    #expect(schedule.take(by: 4_999) == nil)
    #expect(schedule.take(by: 5_000) == 5_000)
    #expect(schedule.take(by: 5_000) == nil)
    #expect(schedule.next == 1_005_000)
    #expect(schedule.take(by: 1_005_000) == 1_005_000)
  }

  @Test func overdueArrivalsKeepScheduledTimes() {
    var schedule = Schedule(perSecond: 10, start: 0)
    #expect(schedule.backlog(at: 350_000_000) == 4)
    var arrivals: [UInt64] = []
    while let arrival = schedule.take(by: 350_000_000) { arrivals.append(arrival) }
    #expect(arrivals == [0, 100_000_000, 200_000_000, 300_000_000])
    #expect(schedule.backlog(at: 350_000_000) == 0)
  }

  @Test func fractionalIntervalDoesNotDrift() {
    var schedule = Schedule(perSecond: 3, start: 0)
    while schedule.take(by: 3_600_000_000_000 - 1) != nil {}
    #expect(schedule.issuedCount == 3 * 3600)
  }
}
