import RoostBase
import RoostRaft
import Testing

@testable import RoostReplica

@Suite struct StorageRequestTests {
  @Test func queuesWritesFirstAndPreservesScanOrder() {
    let scans = [2, 1].map { ValueScanRequest(snapshot: LogIndex($0), isReload: false) }
    var effects = ReplicaEffects()
    for scan in scans { effects.enqueue(.findValues(scan)) }
    effects.enqueue(.write(Effects().write))
    let order = effects.storageRequests.map { request -> ValueScanRequest? in
      if case .findValues(let scan) = request { scan } else { nil }
    }
    #expect(order == [nil, scans[0], scans[1]])
  }
}
