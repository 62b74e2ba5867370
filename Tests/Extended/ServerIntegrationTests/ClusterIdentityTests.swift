import RoostBase
import RoostReplica
import RoostStore
import RoostWire
import TestSupport
import Testing
@testable import RoostRaft
@testable import RoostServer

/// Tests that nodes with different cluster identities never exchange Raft messages.
@Suite struct ClusterIdentityTests {
  private static let own = ClusterIdentity(0xA1)
  private static let other = ClusterIdentity(0xB1)
  private static let incarnation: UInt64 = 5

  private static func makeMember() -> ServerDriver {
    ServerDriver(voters: [1, 2, 3], incarnation: incarnation, identity: own)
  }

  private func connect(
    to node: inout ServerDriver,
    as member: UInt64,
    _ identity: ClusterIdentity,
    cluster: UInt64 = 7
  ) throws -> (id: ConnectionID, reply: HelloReply) {
    let accepted = node.server.didAccept()
    let id = try #require(accepted)
    let hello = Hello(
      role: .member,
      cluster: ClusterID(cluster),
      identity: identity,
      sender: NodeID(member),
      receiver: NodeID(1)
    )
    node.receive(hello.encoded(), on: id)
    node.turn()
    let bytes = Array(node.takeSent(on: id).prefix(HelloReply.byteCount))
    return (id, try HelloReply(decodingAll: bytes))
  }

  /// Returns the notice of a member whose membership lists `incarnation` for the receiver.
  private func notice(_ identity: ClusterIdentity, listing incarnation: UInt64) -> [UInt8] {
    var notice = BootstrapNotice(incarnation: Incarnation(Self.incarnation), condition: .member)
    notice.identity = identity
    notice.receiverIncarnation = Incarnation(incarnation)
    return .frame(.bootstrap, 0, notice.encoded())
  }

  /// Returns a leader's message with the first entry of a cluster.
  private func firstEntry(_ identity: ClusterIdentity, term: UInt64) -> [UInt8] {
    let incarnation = Incarnation(Self.incarnation)
    let members = (1...3).map {
      Member(NodeID($0), incarnation: incarnation, contact: Array("m\($0)".utf8))
    }
    let entry = LogEntry(
      term: Term(1),
      index: LogIndex(1),
      time: .zero,
      kind: .membership,
      payload: Membership(bootstrap: members, identity: identity).encoded()
    )
    let request = AppendRequest(previous: .start, commit: .zero, entries: [entry])
    let message = Message(term: Term(term), incarnation: incarnation, body: .append(request))
    return .frame(.consensus, 0, message.encoded())
  }

  @Test func handshakeChecksIdentityOfMembersAndClusterIDOfEmptyNodes() throws {
    var node = Self.makeMember()
    let cases: [(ClusterIdentity, UInt64)] = [
      (Self.own, 7), (Self.other, 7), (.zero, 7), (.zero, 8),
    ]
    let replies = try cases.map { try connect(to: &node, as: 2, $0, cluster: $1).reply }
    #expect(replies.map(\.result) == [.accepted, .otherCluster, .accepted, .otherCluster])
    #expect(replies.allSatisfy { $0.identity == Self.own })
    let accepted = node.connectClient()
    let reply = try HelloReply(decodingAll: node.takeSent(on: try #require(accepted)))
    #expect(reply.result == .accepted && reply.identity == .zero && reply.cluster == ClusterID(7))
  }

  @Test(arguments: [false, true]) func dialerChecksIdentityInReply(isSame: Bool) throws {
    var node = Self.makeMember()
    node.turn()
    let id = try #require(node.dialed.first?.id)
    node.completeHandshake(id, as: 2, identity: isSame ? Self.own : Self.other)
    #expect(node.closed.contains(id) == !isSame)
    guard isSame else { return }
    let hello = try Hello(decodingAll: Array(node.takeSent(on: id).prefix(Hello.byteCount)))
    #expect(hello.identity == Self.own)
  }

  @Test func memberClosesConnectionWhenEmptyPeerJoinsAnotherCluster() throws {
    var node = Self.makeMember()
    let id = try connect(to: &node, as: 2, .zero).id
    node.receive(notice(Self.other, listing: 0) + firstEntry(Self.other, term: 9), on: id)
    node.turn()
    #expect(node.closed.contains(id) && node.server.replica.consensus.term == .zero)
  }

  /// A node whose log was emptied by corruption has lost its identity, but not its incarnation.
  @Test(arguments: [false, true])
  func nodeWithoutMembershipAdoptsOnlyClusterThatListsIt(hasLostLog: Bool) throws {
    let end = hasLostLog ? LogPosition(term: Term(1), index: LogIndex(1)) : .start
    var node = ServerDriver(voters: [], incarnation: Self.incarnation, lostLogEnd: end)
    let stranger = try connect(to: &node, as: 3, Self.other).id
    let leader = try connect(to: &node, as: 2, Self.own).id
    node.receive(notice(Self.other, listing: 77) + firstEntry(Self.other, term: 9), on: stranger)
    node.turn()
    #expect(node.server.replica.consensus.lastIndex == .zero && !node.closed.contains(stranger))

    node.receive(notice(Self.own, listing: Self.incarnation), on: leader)
    node.receive(firstEntry(Self.own, term: 2), on: leader)
    node.turn()
    let consensus = node.server.replica.consensus
    #expect(consensus.membership.identity == Self.own && consensus.term == Term(2))
    #expect(node.closed.contains(stranger) && !node.closed.contains(leader))
    #expect(node.sentFrameKinds(on: leader, after: 0).contains(.bootstrap))
    #expect(try connect(to: &node, as: 3, Self.other).reply.result == .otherCluster)
  }

  @Test func emptyNodeThatTwoClustersListJoinsNeither() throws {
    var node = ServerDriver(voters: [], incarnation: Self.incarnation)
    let first = try connect(to: &node, as: 2, Self.own).id
    let second = try connect(to: &node, as: 3, Self.other).id
    node.receive(notice(Self.own, listing: Self.incarnation), on: first)
    node.receive(notice(Self.other, listing: Self.incarnation), on: second)
    node.turn()
    node.receive(firstEntry(Self.own, term: 1), on: first)
    node.turn()
    #expect(node.server.replica.consensus.isNewCluster)
  }

  // Invariants: B2.
  @Test(arguments: [ServerSettings.CreationMode.onRequest, .bootstrap])
  func founderWhoseLogWasEmptiedByCorruptionCreatesNoCluster(
    mode: ServerSettings.CreationMode
  ) throws {
    let end = LogPosition(term: Term(1), index: LogIndex(9))
    var node = ServerDriver(voters: [], incarnation: Self.incarnation, lostLogEnd: end) {
      $0.creationMode = mode
      $0.peers = [ServerSettings.Peer(id: NodeID(1), address: "m1")]
    }
    let accepted = node.connectClient(from: .dataDirectory)
    let client = try #require(accepted)
    _ = node.takeSent(on: client)
    node.receive(.frame(.initialize, 1, InitRequest().encoded()), on: client)
    for _ in 0..<10 { node.turn(after: .milliseconds(100)) }
    let reply = InitReply(.exists, "node 1 already has data")
    #expect(node.takeSent(on: client) == .frame(.reply, 1, reply.encoded()))
    #expect(node.server.replica.consensus.lastIndex == .zero)
  }

  @Test(.slow) func clusterCreatedOnEmptyDisksLeavesReturningDisksUnchanged() throws {
    let network = try ServerNetwork()
    try network.createCluster()
    try network.execute(.put("original"))
    let identity = network[3].identity
    let lastIndex = network[3].consensus.lastIndex
    let disks = (1...3).map { network.stop($0) }
    for id in UInt64(1)...3 { try network.start(id) }
    try network.createCluster()
    for key in ["a", "b", "c"] { try network.execute(.put(key)) }

    network.stop(3)
    try network.start(3, on: disks[2])
    try network.run(for: .seconds(3))
    #expect(network[3].identity == identity && network[3].consensus.lastIndex == lastIndex)
    #expect(network[1].server.status().members.map(\.fault) == [nil, nil, .otherCluster])

    network.stop(1)
    try network.start(1, on: disks[0])
    try network.run(for: .seconds(3))
    try network.execute(.put("later"))
    #expect(
      try network[3].state.entries().map(\.key) == ["later", "original"].map { Array($0.utf8) }
    )
    #expect(network[2].identity != identity && network[2].state.status.keys == 3)
  }
}
