import RoostBase
import RoostRaft
import Testing

@testable import RoostReplica

@Suite struct SnapshotSchedulerTests {
  private var scheduler = SnapshotScheduler(threshold: 100)

  @Test mutating func intervalGrowsWithSnapshotSize() {
    scheduler.didLoad(.fixture(at: 1))
    scheduler.didApply(byteCount: 399)
    #expect(!scheduler.isDue)
    scheduler.didApply(byteCount: 1)
    #expect(scheduler.isDue && !scheduler.isOverdue)
    scheduler.didApply(byteCount: 800)
    #expect(scheduler.isOverdue)
  }

  @Test mutating func backsOffAfterFailure() {
    scheduler.beginSave(stateByteCount: 0)
    #expect(!scheduler.canSave(at: LogIndex(1)))
    scheduler.didApply(byteCount: 100)
    scheduler.didFailToSave(now: .ms(0))
    scheduler.request()
    #expect(!scheduler.isRequestDue(now: .ms(999)) && scheduler.isRequestDue(now: .ms(1000)))
    #expect(!scheduler.isDue)
    scheduler.didApply(byteCount: 25)
    #expect(scheduler.isDue)
  }

  @Test mutating func failedRepairDoesNotPostponeRegularSnapshot() {
    scheduler.didApply(byteCount: 100)
    scheduler.beginSave(isRepair: true, stateByteCount: 0)
    scheduler.didFailToSave(now: .ms(0))
    #expect(scheduler.isDue)
  }

  @Test mutating func replacesSnapshotAtSameIndexOnlyToRepairIt() {
    scheduler.didLoad(.fixture(at: 5))
    scheduler.request()
    #expect(!scheduler.canSave(at: LogIndex(5)) && scheduler.canSave(at: LogIndex(6)))
    scheduler.repairIndex = LogIndex(5)
    #expect(scheduler.canSave(at: LogIndex(5)))
  }
}
