import RoostBase
import RoostRaft
import Testing

@testable import RoostReplica

@Suite struct StorageRequestTests {
  @Test func queuesWritesFirstAndPreservesOrderOfLoads() {
    var effects = ReplicaEffects()
    for index: UInt64 in [2, 1] { effects.enqueue(.load(.fixture(at: index))) }
    effects.enqueue(.write(Effects().write))
    let order = effects.storageRequests.map { request -> UInt64? in
      if case .load(let snapshot) = request { snapshot.metadata.index.rawValue } else { nil }
    }
    #expect(order == [nil, 2, 1])
  }
}
