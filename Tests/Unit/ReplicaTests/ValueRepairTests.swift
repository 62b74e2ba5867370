import RoostBase
import RoostRaft
@testable import RoostReplica
@testable import RoostStore
import RoostWire
import Testing

/// Tests the repair of corrupt evicted values from other members.
@Suite struct ValueRepairTests {
  private static func key(_ number: Int) -> String { "k\(1000 + number)" }
  private static func bytes(_ number: Int) -> [UInt8] { Array(key(number).utf8) }
  private static func value(_ number: Int) -> String { "<value \(1000 + number)>" }

  private static func makeCluster(_ size: Int = 3, keys: Int = 4) throws -> (ReplicaCluster, Int) {
    var cluster = ReplicaCluster(size)
    cluster.savesSnapshots = true
    let leader = try cluster.elect()
    for number in 0..<keys {
      let put = ReplicaCluster.put(key(number), value(number), requestID: UInt64(1000 + number))
      _ = cluster.request(put, at: leader, UInt64(1000 + number))
    }
    cluster.run(for: .milliseconds(200))
    return (cluster, leader)
  }

  /// Evicts all of a member's values to a file that is never cached, and corrupts some of them.
  private static func evict(
    _ member: Int,
    in cluster: inout ReplicaCluster,
    corrupting numbers: [Int] = [],
    isUnreadable: Bool = false
  ) throws {
    var encoder = StateEncoder(of: cluster.replicas[member].state)
    var content: [UInt8] = []
    while let chunk = encoder.nextChunk() { content += chunk }
    let corrupt = numbers.map { Array(value($0).utf8) }
    let file = ValueFile(byteCount: content.count) { [content] offset, byteCount, isBlocking in
      guard isBlocking, !isUnreadable else { return nil }
      let value = Array(content[Int(offset)..<Int(offset) + byteCount])
      return corrupt.contains(value) ? [value[0] ^ 1] + value.dropFirst() : value
    }
    var decoder = StateDecoder()
    decoder.values = SnapshotValues(of: LogIndex(1), in: [LogIndex(1): file], minEvictedSize: 8)
    try decoder.add(content)
    cluster.replicas[member].state = try decoder.finish()
  }

  private static func send(
    _ command: Command,
    to member: Int,
    in cluster: inout ReplicaCluster,
    _ id: UInt64
  ) -> ClientTicket {
    let identity = RequestIdentity.oneShot(
      OneShotID(high: 2, low: id),
      expiry: ClusterTime(30_000_000_000)
    )
    return cluster.request(Request(identity, command).encoded(), at: member, id)
  }

  private static func append(to number: Int) -> Command {
    .operation(.update(Update(key: bytes(number), .append([33]))))
  }

  private static func text(of reply: Reply?) -> String? {
    guard case .value(_, let entry?)? = reply else { return nil }
    return String(decoding: entry.value, as: UTF8.self)
  }

  private static func watch(from member: Int, in cluster: inout ReplicaCluster) {
    let request = WatchRequest(watch: 1, range: .all, start: Revision(1)).encoded()
    cluster.replicas[member].handleWatchRequest(
      request.span,
      from: ClientTicket(connection: 7, correlationID: 7),
      into: &cluster.effects[member]
    )
  }

  private static func expectAgreement(_ cluster: ReplicaCluster) {
    #expect(Set(cluster.replicas.map(\.state.stateHash)).count == 1)
    #expect(cluster.replicas.allSatisfy { $0.corruptValueCount == 0 && !$0.isDiverged })
  }

  @Test func repairsDifferentCorruptValueOnEveryMember() throws {
    var (cluster, _) = try Self.makeCluster()
    for member in 0..<3 { try Self.evict(member, in: &cluster, corrupting: [member, 3 - member]) }
    let reads = (0..<3).map { cluster.query(Self.key($0), .linearizable, at: $0, 1) }
    cluster.run(for: .seconds(3))
    #expect(reads.map { Self.text(of: cluster.replies[$0]) } == (0..<3).map(Self.value))
    #expect(cluster.warnings.allSatisfy { $0.contains { $0.contains("repaired corrupt values") } })
    // The snapshot after the first repair finds the value that no client has read.
    for replica in cluster.replicas { #expect(replica.state.evictedByteCount == 2 * 12) }
    Self.expectAgreement(cluster)
  }

  @Test func repairsCorruptValueFromFollowerWhileLeaderIsDown() throws {
    var (cluster, leader) = try Self.makeCluster()
    let follower = (leader + 1) % 3
    try Self.evict(follower, in: &cluster, corrupting: [0])
    cluster.isolated = [leader]
    let read = cluster.query(Self.key(0), .serializable, at: follower, 1)
    cluster.run(for: .seconds(1))
    #expect(Self.text(of: cluster.replies[read]) == Self.value(0))
  }

  @Test func failedSnapshotRepairsEveryValueInUnreadableFile() throws {
    var (cluster, leader) = try Self.makeCluster(keys: 300)
    try Self.evict(leader, in: &cluster, isUnreadable: true)
    cluster.replicas[leader].checkEvictedValues()
    cluster.run(for: .milliseconds(1500))
    #expect(cluster.failedSnapshots[leader] == 1)
    #expect(cluster.replicas[leader].state.evictedByteCount == 0)
    #expect(cluster.replicas[leader].consensus.snapshot != nil)
    Self.expectAgreement(cluster)
  }

  @Test func rangeDeletionWaitsForDifferentCorruptValueOnEveryMember() throws {
    var (cluster, leader) = try Self.makeCluster()
    for member in 0..<3 { try Self.evict(member, in: &cluster, corrupting: [member]) }
    let delete = Command.operation(.deleteRange(DeleteRange(.all, wantsPrevious: true)))
    let ticket = Self.send(delete, to: (leader + 1) % 3, in: &cluster, 1)
    cluster.run(for: .seconds(1))
    guard case .deleted(let reply)? = cluster.replies[ticket] else {
      Issue.record("expected a deletion, got \(String(describing: cluster.replies[ticket]))")
      return
    }
    #expect(reply.previous.map(\.value) == (0..<4).map { Array(Self.value($0).utf8) })
    Self.expectAgreement(cluster)
  }

  @Test func watchWaitsForCorruptHistoricalValue() throws {
    var (cluster, leader) = try Self.makeCluster()
    _ = cluster.request(ReplicaCluster.put(Self.key(1), "new", requestID: 1), at: leader, 1)
    cluster.run(for: .milliseconds(200))
    try Self.evict(leader, in: &cluster, corrupting: [1])
    Self.watch(from: leader, in: &cluster)
    cluster.run(for: .milliseconds(500))
    let values = cluster.watchEvents.flatMap(\.changes).map(\.entry.value)
    #expect(values == ((0..<4).map(Self.value) + ["new"]).map { Array($0.utf8) })
    Self.expectAgreement(cluster)
  }

  @Test(arguments: [1, 3])
  func lostValueFailsOnlyItsOwnKeyUntilOverwritten(size: Int) throws {
    var (cluster, leader) = try Self.makeCluster(size)
    for member in 0..<size { try Self.evict(member, in: &cluster, corrupting: [1]) }
    let lostRead = cluster.query(Self.key(1), .linearizable, at: leader, 1)
    Self.watch(from: leader, in: &cluster)
    cluster.run(for: .seconds(1))
    let otherRead = cluster.query(Self.key(2), .linearizable, at: leader, 2)
    cluster.run(for: .milliseconds(100))
    #expect(Self.text(of: cluster.replies[otherRead]) == Self.value(2))
    #expect(cluster.replies[lostRead] == nil && cluster.watchEvents.isEmpty)
    cluster.run(for: .seconds(3))
    #expect(cluster.replies[lostRead] == .failure(Failure(.valueCorrupt)))
    #expect(cluster.watchEvents.map(\.compactedBelow) == [Revision(3)])
    #expect(cluster.replicas[leader].status(now: cluster.now)[.corruptValues] == 1)
    #expect(cluster.warnings[leader].contains { $0.contains("\"k1001\" at revision 2") })

    let update = Self.send(Self.append(to: 1), to: leader, in: &cluster, 3)
    _ = cluster.request(ReplicaCluster.put(Self.key(1), "new", requestID: 4), at: leader, 4)
    _ = Self.send(.compact(Revision(5)), to: leader, in: &cluster, 5)
    cluster.run(for: .seconds(1))
    let newRead = cluster.query(Self.key(1), .linearizable, at: leader, 6)
    cluster.run(for: .seconds(1))
    #expect(cluster.replies[update] == .failure(Failure(.valueCorrupt)))
    #expect(Self.text(of: cluster.replies[newRead]) == "new")
  }

  @Test func singleMemberNeverProposesRequestThatNeedsCorruptValue() throws {
    var (cluster, leader) = try Self.makeCluster(1)
    try Self.evict(leader, in: &cluster, corrupting: [1])
    let rejected = Self.send(Self.append(to: 1), to: leader, in: &cluster, 1)
    _ = Self.send(Self.append(to: 2), to: leader, in: &cluster, 2)
    cluster.run(for: .milliseconds(100))
    #expect(cluster.replies[rejected] == .failure(Failure(.busy)))
    #expect(cluster.replicas[leader].state.revision == Revision(5))
  }

  @Test func entryThatNeedsCompactedValueIsRepairedBySnapshot() throws {
    var (cluster, leader) = try Self.makeCluster()
    let follower = (leader + 1) % 3
    try Self.evict(follower, in: &cluster, corrupting: [1])
    cluster.heartbeatOnlyMembers = [follower]
    _ = Self.send(Self.append(to: 1), to: leader, in: &cluster, 1)
    cluster.run(for: .milliseconds(100))
    _ = Self.send(.compact(Revision(5)), to: leader, in: &cluster, 2)
    cluster.run(for: .milliseconds(100))
    cluster.heartbeatOnlyMembers = []
    cluster.run(for: .seconds(3))
    #expect(cluster.warnings[follower].contains { $0.contains("state repaired by a snapshot") })
    Self.expectAgreement(cluster)
  }

  @Test func repairRejectsCopyWithWrongChecksum() throws {
    var (cluster, leader) = try Self.makeCluster(1)
    try Self.evict(leader, in: &cluster, corrupting: [1])
    var state = cluster.replicas[leader].state
    var reply: [UInt8] = []
    let query = Query.get(Get(key: Self.bytes(1))).encoded()
    state.read(query.span, into: &reply)
    let corruptValues = state.takeCorruptValues()
    let id = try #require(corruptValues.first)
    #expect(state.copy(of: id) == .unavailable)
    let results = [2, 1].map { state.repair(id, with: Array(Self.value($0).utf8)) }
    #expect(results == [false, true])
    #expect(state.stateHash == cluster.replicas[leader].state.stateHash)

    let copies: [ValueCopy] = [state.copy(of: id), .compacted, .unavailable]
    let items = copies.map { ValueRepairMessage.Item(id: id, copy: $0) }
    for message in [ValueRepairMessage.request(serial: 1, [id]), .reply(serial: 2, items)] {
      #expect(try ValueRepairMessage(decodingAll: message.encoded()) == message)
    }
  }

  @Test func startupReplayStopsBeforeEntryThatNeedsCorruptValue() throws {
    var (cluster, leader) = try Self.makeCluster(1)
    try Self.evict(leader, in: &cluster, corrupting: [1])
    let identity = RequestIdentity.oneShot(OneShotID(high: 2, low: 1), expiry: ClusterTime(1 << 34))
    for number in [1, 2] {
      var state = cluster.replicas[leader].state
      var payload: [UInt8] = []
      RequestBatch.append(Request(identity, Self.append(to: number)), to: &payload)
      let isPrepared = state.prepareToReplay(payload)
      let isApplied = state.replay(payload, at: LogIndex(100), time: state.time)
      #expect(isPrepared == (number == 2) && isApplied == isPrepared)
    }
  }

  @Test func leaderProposesEntryWhenRepairNeedsSnapshot() throws {
    var (cluster, leader) = try Self.makeCluster()
    let lastIndex = cluster.replicas[leader].consensus.lastIndex
    let message = ValueRepairMessage.entryRequest.encoded()
    cluster.replicas[leader].handleValueRepair(message, from: NodeID(UInt64((leader + 1) % 3 + 1)))
    cluster.run(for: .milliseconds(100))
    #expect(cluster.replicas[leader].consensus.lastIndex.rawValue == lastIndex.rawValue + 1)
  }
}
