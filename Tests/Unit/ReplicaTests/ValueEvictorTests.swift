import RoostBase
import RoostStore
import Testing

@testable import RoostReplica

@Suite struct ValueEvictorTests {
  private var evictor = ValueEvictor(reloading: [7, 3])
  private var state = ReplicatedState()

  @Test mutating func reloadsFilesSeriallyFromOldestToNewest() {
    var order: [UInt64] = []
    while let scan = evictor.nextReloadScan(totalByteCount: 0) {
      #expect(!evictor.isReadyToReload)
      order.append(scan.snapshot.rawValue)
      evictor.didScan(nil, for: scan, in: &state)
    }
    #expect(order == [3, 7])
  }

  @Test mutating func abandonsReloadWhenValuesDoNotFit() {
    evictor.limits.byteCount = 10
    let scan = evictor.nextReloadScan(totalByteCount: 11)
    #expect(scan == nil && !evictor.isReadyToReload)
  }

  @Test(arguments: [false, true]) mutating func defragmentsOnlyAfterEviction(evicts: Bool) throws {
    if evicts { evictor.evict(to: LogIndex(9)) } else { evictor.relocate(to: LogIndex(9)) }
    let scan = evictor.nextEvictionScan()
    evictor.didScan(nil, for: try #require(scan), in: &state)
    // The first step covers the history, and the second covers the live keys.
    let steps = [evictor.defragment(&state), evictor.defragment(&state)]
    #expect(steps == [false, evicts])
    #expect(!evictor.isMovingValues && !evictor.isDefragmenting)
  }

  @Test mutating func waitsForCancelledScanAndIgnoresItsResult() throws {
    evictor.evict(to: LogIndex(9))
    let stale = evictor.nextEvictionScan()
    evictor.cancel()
    evictor.evict(to: LogIndex(12))
    #expect(evictor.nextEvictionScan() == nil)
    evictor.didScan(nil, for: try #require(stale), in: &state)
    #expect(evictor.nextEvictionScan()?.snapshot == LogIndex(12))
  }
}
