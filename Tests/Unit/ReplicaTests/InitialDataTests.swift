import RoostBase
import RoostRaft
import RoostReplica
import RoostStore
import RoostWire
import TestSupport
import Testing

@Suite struct InitialDataTests {
  /// A request that has waited for the first election gets the time of the first snapshot.
  @Test func clustersFromSameDataIssueDifferentIDsAtTheirFirstInstant() throws {
    let identity = RequestIdentity.oneShot(OneShotID(high: 0, low: 1), expiry: ClusterTime(1 << 30))
    var payload: [UInt8] = []
    RequestBatch.append(Request(identity, .openSession(OpenSession(ttl: 10_000))), to: &payload)
    var random = SplitMix64(seed: 1)
    var sessions: Set<SessionID> = []
    for _ in 0..<20 {
      let snapshot = InitialData(ReplicatedState())
        .snapshot(
          members: [Member(NodeID(1), contact: [])],
          identity: ClusterIdentity(random.next())
        )
      var state = snapshot.state
      var output = AppliedOutput()
      state.apply(payload, at: LogIndex(2), time: snapshot.mark.time, into: &output)
      if case .sessionOpened(let reply) = try Reply(decodingAll: output.replyBytes) {
        sessions.insert(reply.session)
      }
    }
    #expect(sessions.count == 20)
  }
}
