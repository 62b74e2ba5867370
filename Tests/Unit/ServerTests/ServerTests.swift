import RoostBase
import RoostRaft
import RoostReplica
import RoostServer
import RoostWire
import Testing

/// What a server decides about its connections, step by step.
@Suite struct ServerTests {
  // MARK: Links to members

  // Invariants: I3.
  @Test func aConnectionToAMemberThatIsDeadIsDialledAnew() throws {
    var one = LoneServer(voters: [1, 2])
    one.turn()
    let first = try #require(one.dialled.first?.id)
    one.greet(first, as: 2)
    // The node stands for election, so there is something to send, and the probe follows.
    for _ in 0..<20 { one.turn(after: .milliseconds(50)) }
    #expect(one.kinds(on: first, after: Hello.byteCount).contains(.probe))
    #expect(!one.closed.contains(first), "the member's system has acknowledged everything")
    one.unacknowledged = 20
    for _ in 0..<20 { one.turn(after: .milliseconds(50)) }
    #expect(one.closed.contains(first))
    #expect(one.dialled.filter { $0.address == "m2" }.count > 2)
  }

  @Test func aProbeThatIsAnsweredKeepsTheConnection() throws {
    var one = LoneServer(voters: [1, 2])
    one.turn()
    let first = try #require(one.dialled.first?.id)
    one.greet(first, as: 2)
    one.unacknowledged = 20
    for _ in 0..<100 {
      one.receive(.frame(.probeReply, 0), on: first)
      one.turn(after: .milliseconds(50))
    }
    #expect(!one.closed.contains(first))
  }

  @Test func aConnectionThatNobodyUsesIsProbedNowAndThen() throws {
    var one = LoneServer(voters: [1, 2])
    one.turn()
    one.greet(try #require(one.dialled.first?.id), as: 2)
    one.turn()
    let bulk = try #require(one.dialled.last?.id)
    one.greet(bulk, as: 2)
    for _ in 0..<100 { one.turn(after: .milliseconds(50)) }
    #expect(one.kinds(on: bulk, after: Hello.byteCount).isEmpty)
    one.turn(after: .seconds(5))
    #expect(one.kinds(on: bulk, after: Hello.byteCount) == [.probe])
  }

  // Invariants: I3.
  @Test func aDialHasADeadline() throws {
    var one = LoneServer(voters: [1, 2])
    one.turn()
    let first = try #require(one.dialled.first?.id)
    for _ in 0..<20 { one.turn(after: .milliseconds(50)) }
    #expect(one.closed.contains(first))
  }

  @Test func aProbeOfAnotherMemberIsAnsweredOnItsConnection() throws {
    var one = LoneServer(voters: [1, 2])
    let accepted = one.server.didAccept()
    let id = try #require(accepted)
    let hello = Hello(role: .member, cluster: ClusterID(7), sender: NodeID(2), receiver: NodeID(1))
    one.receive(hello.encoded() + .frame(.probe, 0), on: id)
    one.turn()
    #expect(one.kinds(on: id, after: HelloReply.byteCount).contains(.probeReply))
  }

  // Invariants: I4.
  @Test func membersAreReadBeforeClients() throws {
    var one = LoneServer(voters: [1, 2])
    let clients = (0..<10).compactMap { _ in one.client() }
    let accepted = one.server.didAccept()
    let member = try #require(accepted)
    let hello = Hello(role: .member, cluster: ClusterID(7), sender: NodeID(2), receiver: NodeID(1))
    one.receive(hello.encoded(), on: member)
    one.turn()
    for id in clients + [member] { one.receive(.frame(.status, 1), on: id) }
    let before = one.reads.count
    one.turn()
    #expect(one.reads[before] == member)
  }

  // MARK: Limits

  /// Each reader is within its own limit, and all together are not.
  // Invariants: I5.
  @Test func allClientsTogetherHaveOneBudget() {
    var one = LoneServer { $0.heldByteLimit = 1 << 20 }
    let clients = (0..<20).compactMap { _ in one.client() }
    #expect(clients.count == 20)
    one.stuck = Set(clients)
    var ask: [UInt8] = []
    for number in 0..<100 { ask += .frame(.status, UInt64(number + 1)) }
    for round in 0..<20 {
      for (place, id) in clients.enumerated() where place <= round { one.receive(ask, on: id) }
      one.turn()
    }
    let held = clients.reduce(0) { $0 + one.server.pendingByteCount(on: $1) }
    #expect(held <= 1 << 20 && held > 1 << 18, "\(held) bytes are held")
    #expect(one.closed.first == clients.first, "the greediest goes first")
    #expect(one.server.hasConnection(clients[19]), "the most modest stays")
  }

  // Invariants: I4.
  @Test func aTurnReadsSoMuchOfClientsAndNoMore() {
    var one = LoneServer { $0.maxClientBytesPerTurn = 1000 }
    let clients = (0..<10).compactMap { _ in one.client() }
    for id in clients {
      for number in 0..<20 { one.receive(.frame(.status, UInt64(number + 1)), on: id) }
    }
    let before = one.reads.count
    one.turn()
    #expect(one.reads.count - before == 3, "400 bytes each")
    #expect(one.server.nextDeadline == Instant(nanoseconds: 0), "the rest waits for nothing")
    for _ in 0..<10 { one.turn() }
    #expect(Set(one.reads[before...]) == Set(clients))
  }

  /// A cluster of one has grown, and its founder lost its disk: with the same command line it would start the cluster over.
  // Invariants: B2.
  @Test func aLoneFounderSaysWhatItsCommandLineMustNotKeep() {
    var node = LoneServer(voters: [], incarnation: 5) { settings in
      settings.allowsBootstrap = true
      settings.peers = [ServerSettings.Peer(id: NodeID(1), address: "m1")]
    }
    for _ in 0..<10 { node.turn(after: .milliseconds(100)) }
    #expect(node.server.replica.consensus.membership.members.count == 1)
    #expect(node.lines.contains { $0.contains("without --bootstrap") }, "\(node.lines)")
  }

  // Invariants: K17.
  @Test func whatOthersCanRepeatIsLoggedOnceAndCounted() {
    var one = LoneServer()
    for _ in 0..<500 {
      guard let id = one.server.didAccept() else { continue }
      one.receive([1, 2, 3], on: id)
      one.turn()
    }
    #expect(one.lines.count { $0.contains("is closed") } == 1)
    for _ in 0..<70 { one.turn(after: .milliseconds(500)) }
    #expect(one.lines.contains { $0.contains("(499 more times in 30 s)") }, "\(one.lines)")
  }
}
