import RoostBase
import RoostRaft
import RoostReplica
import RoostServer
import RoostWire
import RoostFuzzer
import Testing

/// Tests the server's connection management.
@Suite struct ServerTests {
  // MARK: Peer connections

  // Invariants: I3.
  @Test func redialsDeadPeerConnection() throws {
    var node = ServerDriver(voters: [1, 2])
    node.turn()
    let connection = try #require(node.dialed.first?.id)
    node.completeHandshake(connection, as: 2)
    // The node starts an election, and that outbound traffic triggers a probe.
    for _ in 0..<20 { node.turn(after: .milliseconds(50)) }
    #expect(node.sentFrameKinds(on: connection, after: Hello.byteCount).contains(.probe))
    #expect(!node.closed.contains(connection), "should stay open while all bytes are acknowledged")
    node.node.unacknowledgedByteCount = 20
    for _ in 0..<20 { node.turn(after: .milliseconds(50)) }
    #expect(node.closed.contains(connection))
    #expect(node.dialed.filter { $0.address == "m2" }.count > 2)
  }

  @Test func probeReplyKeepsConnectionOpen() throws {
    var node = ServerDriver(voters: [1, 2])
    node.turn()
    let connection = try #require(node.dialed.first?.id)
    node.completeHandshake(connection, as: 2)
    node.node.unacknowledgedByteCount = 20
    for _ in 0..<100 {
      node.receive(.frame(.probeReply, 0), on: connection)
      node.turn(after: .milliseconds(50))
    }
    #expect(!node.closed.contains(connection))
  }

  @Test func probesIdleConnectionPeriodically() throws {
    var node = ServerDriver(voters: [1, 2])
    node.turn()
    node.completeHandshake(try #require(node.dialed.first?.id), as: 2)
    node.turn()
    let bulk = try #require(node.dialed.last?.id)
    node.completeHandshake(bulk, as: 2)
    for _ in 0..<100 { node.turn(after: .milliseconds(50)) }
    #expect(node.sentFrameKinds(on: bulk, after: Hello.byteCount) == [.bootstrap])
    node.turn(after: .seconds(5))
    #expect(node.sentFrameKinds(on: bulk, after: Hello.byteCount) == [.bootstrap, .probe])
  }

  // Invariants: I3.
  @Test func peerConnectionAttemptTimesOut() throws {
    var node = ServerDriver(voters: [1, 2])
    node.turn()
    let connection = try #require(node.dialed.first?.id)
    for _ in 0..<20 { node.turn(after: .milliseconds(50)) }
    #expect(node.closed.contains(connection))
  }

  @Test func repliesToProbeOnSameConnection() throws {
    var node = ServerDriver(voters: [1, 2])
    let accepted = node.server.didAccept()
    let id = try #require(accepted)
    let hello = Hello(role: .member, cluster: ClusterID(7), sender: NodeID(2), receiver: NodeID(1))
    node.receive(hello.encoded() + .frame(.probe, 0), on: id)
    node.turn()
    #expect(node.sentFrameKinds(on: id, after: HelloReply.byteCount).contains(.probeReply))
  }

  @Test func repliesToForwardWhileBulkLaneIsConnecting() throws {
    var node = ServerDriver(voters: [1, 2])
    node.turn()
    let consensus = try #require(node.dialed.first?.id)
    node.completeHandshake(consensus, as: 2)
    let accepted = node.server.didAccept()
    let inbound = try #require(accepted)
    let hello = Hello(role: .member, cluster: ClusterID(7), sender: NodeID(2), receiver: NodeID(1))
    node.receive(hello.encoded() + .frame(.forward, 1), on: inbound)
    node.turn()
    #expect(node.sentFrameKinds(on: consensus, after: Hello.byteCount).contains(.forwardReply))
  }

  @Test func failsForwardedRequestsWhenLeaderReconnects() throws {
    var node = ServerDriver(voters: [1, 2])
    node.turn()
    node.completeHandshake(try #require(node.dialed.first?.id), as: 2)
    let bulk = try #require(node.dialed.last?.id)
    node.completeHandshake(bulk, as: 2)
    let hello = Hello(role: .member, cluster: ClusterID(7), sender: NodeID(2), receiver: NodeID(1))
    let heartbeat = Heartbeat(commit: .zero, round: 1, time: .zero)
    let message = Message(term: Term(1), incarnation: .zero, body: .heartbeat(heartbeat))
    var input = hello.encoded()
    input.appendFrame(.consensus, correlationID: 0) { message.encode(into: &$0) }
    let first = node.server.didAccept()
    node.receive(input, on: try #require(first))
    node.turn()

    let connected = node.connectClient()
    let client = try #require(connected)
    var request: [UInt8] = []
    request.appendFrame(.admin, correlationID: 1) { AdminRequest.holdLevel(true).encode(into: &$0) }
    node.receive(request, on: client)
    node.turn()
    #expect(node.sentFrameKinds(on: bulk, after: Hello.byteCount).contains(.forwardAdmin))
    #expect(node.sentFrameKinds(on: client, after: HelloReply.byteCount).isEmpty)

    let second = node.server.didAccept()
    node.receive(hello.encoded(), on: try #require(second))
    node.turn()
    #expect(node.sentFrameKinds(on: client, after: HelloReply.byteCount) == [.reply])
  }

  // Invariants: I4.
  @Test func prioritizesMemberInputOverClientInput() throws {
    var node = ServerDriver(voters: [1, 2])
    let clients = (0..<10).compactMap { _ in node.connectClient() }
    let accepted = node.server.didAccept()
    let member = try #require(accepted)
    let hello = Hello(role: .member, cluster: ClusterID(7), sender: NodeID(2), receiver: NodeID(1))
    node.receive(hello.encoded(), on: member)
    node.turn()
    for id in clients + [member] { node.receive(.frame(.status, 1), on: id) }
    let initialReadCount = node.reads.count
    node.turn()
    #expect(node.reads[initialReadCount] == member)
  }

  // MARK: Limits

  // Invariants: K17.
  @Test func throttlesRepeatedConnectionErrorLogs() {
    var node = ServerDriver()
    for _ in 0..<500 {
      guard let id = node.server.didAccept() else { continue }
      node.receive([1, 2, 3], on: id)
      node.turn()
    }
    #expect(node.logLines.count { $0.contains("closing connection") } == 1)
    for _ in 0..<70 { node.turn(after: .milliseconds(500)) }
    #expect(node.logLines.contains { $0.contains("(499 more times in 30 s)") }, "\(node.logLines)")
  }
}
