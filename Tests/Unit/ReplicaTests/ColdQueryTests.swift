import RoostBase
import RoostRaft
import RoostReplica
import RoostStore
import RoostWire
import Testing

/// Answers that need values which lie in files.
@Suite struct ColdQueryTests {
  private static let key = Array("k".utf8)
  private static let value = [UInt8](repeating: 7, count: 200)

  /// A state with one key, whose value the system never has at hand.
  private static func state() throws -> ReplicatedState {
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
    var writer = StateEncoder(of: state)
    var content: [UInt8] = []
    while let chunk = writer.nextChunk() { content += chunk }
    let file = ValueFile(byteCount: content.count, fault: ValueFault()) {
      [content] offset, byteCount, waits in
      waits ? Array(content[Int(offset)..<Int(offset) + byteCount]) : nil
    }
    var reader = StateDecoder()
    reader.values = SnapshotValues(
      of: LogIndex(1),
      in: [LogIndex(1): file],
      shortestStored: 100
    )
    try reader.add(content)
    return try reader.finish()
  }

  @Test func anAnswerWaitsForTheDiskBesideTheLoopAndComesInTheEnd() throws {
    let now = Instant(nanoseconds: 1_000_000_000)
    let mark = SnapshotMetadata(
      index: LogIndex(1),
      term: Term(1),
      time: ClusterTime(1),
      membership: Membership(voters: [NodeID(1)])
    )
    var replica = Replica(
      id: NodeID(1),
      settings: RaftConfiguration(),
      restored: InitialState(mark: mark),
      state: try Self.state(),
      random: SplitMix64(seed: 1),
      now: now
    )
    var effects = ReplicaEffects()
    let ticket = ClientTicket(connection: 1, correlationID: 1)
    let query = [ReadLevel.serializable.rawValue] + Query.get(Get(key: Self.key)).encoded()
    replica.query(query.span, from: ticket, now: now, into: &effects)
    var reads = 0
    while case .readValues(let read) = effects.storageRequests.popLast() {
      #expect(effects.replies.isEmpty && effects.replyBytes.isEmpty)
      #expect(!replica.isIdle)
      read.values.fetch()
      replica.handle(.readValues(read), now: now)
      replica.applyCommitted(now: now, into: &effects)
      reads += 1
    }
    #expect(reads == 3, "after that it waits for what the system forgets again and again")
    let place = try #require(effects.replies.first)
    #expect(place.ticket == ticket && replica.isIdle)
    let reply = try Reply(decodingAll: Array(effects.replyBytes[place.range]))
    guard case .value(_, let found?) = reply else {
      Issue.record("no value: \(reply)")
      return
    }
    #expect(found.value == Self.value)
  }
}
