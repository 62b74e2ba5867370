import RoostBase
import RoostRaft
import RoostReplica
import RoostStore
import RoostWire
import Testing

/// Tests queries that read evicted values from snapshot files.
@Suite struct ColdQueryTests {
  private static let key = Array("k".utf8)
  private static let value = [UInt8](repeating: 7, count: 200)

  /// Returns a state with one evicted value that is never in the page cache.
  private static func makeState() throws -> ReplicatedState {
    var payload: [UInt8] = []
    let identity = RequestIdentity.oneShot(
      OneShotID(high: 0, low: 1),
      expiry: ClusterTime(1_000_000_000)
    )
    let put = Command.operation(.put(Put(key: key, value: value)))
    RequestBatch.append(Request(identity, put), to: &payload)
    var state = ReplicatedState()
    var output = AppliedOutput()
    state.apply(payload, at: LogIndex(1), time: ClusterTime(1), into: &output)
    var encoder = StateEncoder(of: state)
    var content: [UInt8] = []
    while let chunk = encoder.nextChunk() { content += chunk }
    let file = ValueFile(byteCount: content.count) {
      [content] offset, byteCount, mayBlock in
      mayBlock ? Array(content[Int(offset)..<Int(offset) + byteCount]) : nil
    }
    var decoder = StateDecoder()
    decoder.values = SnapshotValues(
      of: LogIndex(1),
      in: [LogIndex(1): file],
      minEvictedSize: 100
    )
    try decoder.add(content)
    return try decoder.finish()
  }

  @Test func defersQueryReplyUntilEvictedValueIsRead() throws {
    let now = Instant(nanoseconds: 1_000_000_000)
    let metadata = SnapshotMetadata(
      index: LogIndex(1),
      term: Term(1),
      time: ClusterTime(1),
      membership: Membership(voters: [NodeID(1)])
    )
    var replica = Replica(
      id: NodeID(1),
      settings: RaftConfiguration(),
      initialState: InitialState(metadata: metadata),
      state: try Self.makeState(),
      random: SplitMix64(seed: 1),
      now: now
    )
    var effects = ReplicaEffects()
    let ticket = ClientTicket(connection: 1, correlationID: 1)
    let query = [ReadLevel.serializable.rawValue] + Query.get(Get(key: Self.key)).encoded()
    replica.handleQuery(query.span, from: ticket, now: now, into: &effects)
    var readCount = 0
    while case .readValues(let read) = effects.storageRequests.popLast() {
      #expect(effects.replies.isEmpty && effects.replyBytes.isEmpty)
      #expect(!replica.isIdle)
      read.values.fetch()
      replica.handle(.readValues(read), now: now)
      replica.applyAndServe(now: now, into: &effects)
      readCount += 1
    }
    #expect(readCount == 3, "expected a blocking read after three background attempts")
    let queuedReply = try #require(effects.replies.first)
    #expect(queuedReply.ticket == ticket && replica.isIdle)
    let reply = try Reply(decodingAll: Array(effects.replyBytes[queuedReply.range]))
    guard case .value(_, let entry?) = reply else {
      Issue.record("expected a value, got \(reply)")
      return
    }
    #expect(entry.value == Self.value)
  }
}
