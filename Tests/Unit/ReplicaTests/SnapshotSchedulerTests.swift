import RoostBase
import RoostRaft
import Testing

@testable import RoostReplica

@Suite struct SnapshotSchedulerTests {
  private var scheduler = SnapshotScheduler(threshold: 100)

  @Test mutating func intervalGrowsWithSnapshotSizeUnlessMemoryIsFull() {
    scheduler.didLoad(.fixture(at: 1), isSelfContained: true)
    scheduler.didApply(byteCount: 399)
    #expect(!scheduler.isDue(memoryUsed: 1000, limit: 1000))
    #expect(scheduler.isDue(memoryUsed: 1001, limit: 1000))
    scheduler.didApply(byteCount: 1)
    #expect(scheduler.isDue(memoryUsed: 0, limit: 1000) && !scheduler.isOverdue)
    scheduler.didApply(byteCount: 800)
    #expect(scheduler.isOverdue)
  }

  @Test mutating func backsOffAfterFailure() {
    scheduler.beginSave()
    #expect(!scheduler.canSave(at: LogIndex(1)))
    scheduler.didApply(byteCount: 100)
    scheduler.didFailToSave()
    scheduler.tick(now: .ms(0))
    scheduler.request()
    #expect(!scheduler.isRequestDue(now: .ms(999)) && scheduler.isRequestDue(now: .ms(1000)))
    #expect(!scheduler.isDue(memoryUsed: 0, limit: 1000))
    scheduler.didApply(byteCount: 25)
    #expect(scheduler.isDue(memoryUsed: 0, limit: 1000))
  }

  @Test mutating func failedRepairDoesNotPostponeRegularSnapshot() {
    scheduler.didApply(byteCount: 100)
    scheduler.beginSave(isRepair: true)
    scheduler.didFailToSave()
    #expect(scheduler.isDue(memoryUsed: 0, limit: 1000))
  }

  @Test mutating func replacesIncrementalSnapshotOnlyOnRequest() {
    scheduler.didLoad(.fixture(at: 5), isSelfContained: false)
    #expect(!scheduler.canSave(at: LogIndex(5)))
    scheduler.request()
    #expect(scheduler.canSave(at: LogIndex(5)))
    scheduler.beginSave()
    let isNewer = scheduler.didSave(.fixture(at: 5), isSelfContained: true)
    scheduler.request()
    #expect(!isNewer && !scheduler.canSave(at: LogIndex(5)))
  }
}
