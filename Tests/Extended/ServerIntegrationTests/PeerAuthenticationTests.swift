import RoostBase
import RoostReplica
import RoostServer
import RoostStore
import RoostWire
import Testing

@Suite struct PeerAuthenticationTests {
  private static let incarnation: UInt64 = 0x1234_5678_9ABC
  private static let enableAuth = Command.user(
    .setAuthEnabled(true, initialAdmin: Credential(token: "root"))
  )

  /// Connects as `member` and returns the result, using TLS if a certificate's `host` is given.
  private func connect(
    to node: inout ServerDriver,
    as member: UInt64,
    host: String? = nil,
    from source: ConnectionSource = .network,
    receiver: UInt64 = 1
  ) throws -> (result: HandshakeResult, id: ConnectionID) {
    let accepted = node.server.didAccept(from: source)
    let id = try #require(accepted)
    if let host {
      let certificate = PeerCertificate(commonName: host, canBeMember: true, hosts: [host])
      node.server.didCompleteTLSHandshake(id, certificate)
    }
    let hello = Hello(
      role: .member,
      cluster: ClusterID(7),
      sender: NodeID(member),
      receiver: NodeID(receiver)
    )
    node.receive(hello.encoded(), on: id)
    node.turn()
    let reply = Array(node.takeSent(on: id).prefix(HelloReply.byteCount))
    return (try HelloReply(decodingAll: reply).result, id)
  }

  private func errorCode(_ reply: Reply) -> ErrorCode? {
    if case .failure(let failure) = reply { failure.code } else { nil }
  }

  private static func addMember(at address: String) -> [UInt8] {
    let update = MemberUpdate(NodeID(2), .learner, incarnation: 1, address: Array(address.utf8))
    return .frame(.admin, 2, AdminRequest.change(MembershipChange([update])).encoded())
  }

  // MARK: Certificates

  // Invariants: I12.
  @Test(arguments: [[1], [1, 2, 3]] as [[UInt64]], [2, 99] as [UInt64])
  func rejectsUnrelatedCertificate(voters: [UInt64], member: UInt64) throws {
    var node = ServerDriver(voters: voters, incarnation: Self.incarnation) {
      $0.encryption = .required
    }
    for _ in 0..<20 { node.turn(after: .milliseconds(100)) }
    let (result, id) = try connect(to: &node, as: member, host: "web.example")
    #expect(result != .accepted && node.closed.contains(id))
    #expect(node.auditLines.last?.isRejection == true)
  }

  @Test func acceptsUnknownLeaderThatKnowsIncarnation() throws {
    var node = ServerDriver(voters: [1, 2, 3], incarnation: Self.incarnation) {
      $0.encryption = .required
    }
    let wrong = try connect(to: &node, as: 9, host: "m9", receiver: Self.incarnation + 1)
    let right = try connect(to: &node, as: 9, host: "m9", receiver: Self.incarnation)
    #expect(wrong.result == .wrongCertificate && right.result == .accepted)
  }

  // Invariants: I12.
  @Test(arguments: [false, true])
  func emptyNodeChecksAddressesIfItHasPeers(hasPeers: Bool) throws {
    var node = ServerDriver(voters: [], incarnation: Self.incarnation) {
      $0.encryption = .required
      $0.peers = (hasPeers ? [1, 2] : []).map {
        ServerSettings.Peer(id: NodeID($0), address: "m\($0)")
      }
    }
    let known = try connect(to: &node, as: 2, host: "m9", receiver: Self.incarnation)
    let unknown = try connect(to: &node, as: 9, host: "m9", receiver: Self.incarnation + 1)
    let expected: HandshakeResult = hasPeers ? .wrongCertificate : .accepted
    #expect([known.result, unknown.result] == [expected, expected])
  }

  @Test func automaticReplacementRequiresTLSForRemoteMembers() {
    let node = ServerDriver(voters: [1, 2, 3]) {
      $0.autoReplaceDelay = .seconds(5)
      $0.isLoopback = { _ in false }
    }
    let error = node.server.peerConfigurationError
    #expect(error?.hasPrefix("--auto-replace is enabled") == true)
  }

  @Test func sendsIncarnationOnlyOverTLS() throws {
    for isEncrypted in [false, true] {
      var node = ServerDriver(voters: [1, 2], incarnation: Self.incarnation)
      node.turn()
      let id = try #require(node.dialed.first?.id)
      if isEncrypted { node.server.didCompleteTLSHandshake(id, nil) }
      node.server.didConnect(id)
      node.turn()
      let hello = try Hello(decodingAll: node.takeSent(on: id))
      #expect(hello.receiver == NodeID(isEncrypted ? Self.incarnation : 2))
    }
  }

  @Test(arguments: ["monitor", "admin"])
  func statusShowsIncarnationsOnlyToAdmins(rule: String) throws {
    var fixture = try AdminFixture(incarnation: Self.incarnation) { $0.encryption = .required }
    let id = try fixture.logIn("anna", [rule])
    let own = try NodeStatus(decodingAll: try fixture.exchange(.frame(.status, 1), on: id))
    let all = try ClusterStatus(
      decodingAll: try fixture.exchange(.frame(.clusterStatus, 1), on: id)
    )
    for status in [own] + all.nodes {
      #expect(status[.incarnation] == status.members[0].incarnation)
      #expect((status[.incarnation] == Self.incarnation) == (rule == "admin"))
    }
  }

  @Test func unknownPeerWithSharedCertificateCannotForwardOrReadStatus() throws {
    var node = ServerDriver(voters: [1, 2, 3]) { $0.encryption = .required }
    for member in [2, 99] as [UInt64] {
      let (result, id) = try connect(to: &node, as: member, host: "m2")
      #expect(result == .accepted)
      node.receive(
        .frame(.forward, 1) + .frame(.forwardAdmin, 2) + .frame(.memberStatus, 0),
        on: id
      )
      node.turn()
      #expect(node.sentFrameKinds(on: id, after: 0).contains(.memberStatusReply) == (member == 2))
      let rejection = [UInt8].frame(.forwardReply, 1, Failure(.notMember).encoded())
      #expect(node.takeSent(on: id).starts(with: rejection) == (member == 99))
    }
  }

  // MARK: Auth requires TLS

  @Test(arguments: [Encryption.off, .accepted, .required])
  func enablingAuthOnRemoteClusterRequiresTLS(encryption: Encryption) throws {
    var fixture = try AdminFixture {
      $0.encryption = encryption
      $0.isLoopback = { _ in false }
    }
    let code = errorCode(try fixture.run(Self.enableAuth))
    #expect(code == (encryption == .required ? nil : .peerTLSRequired))
    #expect(fixture.node.server.status()[.acceptsPlaintextPeers] == 0)
  }

  @Test func loopbackClusterWithAuthWarnsAndRejectsRemoteMember() throws {
    var fixture = try AdminFixture { $0.isLoopback = { $0 != "far" } }
    let request = fixture.request(Self.enableAuth)
    _ = fixture.node.takeSent(on: fixture.owner)
    fixture.node.receive(
      .frame(.request, 1, request) + Self.addMember(at: "far"),
      on: fixture.owner
    )
    for _ in 0..<4 { fixture.node.turn() }
    #expect(fixture.node.server.status()[.acceptsPlaintextPeers] == 1)
    let reply = try fixture.exchange(Self.addMember(at: "far"), on: fixture.owner)
    #expect(errorCode(try Reply(decodingAll: reply)) == .invalidMembership)
    #expect(fixture.node.server.status().members.count == 1)
    _ = try fixture.exchange(Self.addMember(at: "near"), on: fixture.owner)
    #expect(fixture.node.server.status().members.count == 2)
  }

  @Test func enablingAuthClosesRemotePlaintextMemberConnection() throws {
    var fixture = try AdminFixture()
    _ = try fixture.exchange(Self.addMember(at: "m2"), on: fixture.owner)
    let remote = try connect(to: &fixture.node, as: 2)
    let local = try connect(to: &fixture.node, as: 2, from: .loopback)
    #expect(remote.result == .accepted && local.result == .accepted)
    try fixture.run(Self.enableAuth)
    fixture.node.turn(after: .milliseconds(60))
    #expect(fixture.node.closed.contains(remote.id) && !fixture.node.closed.contains(local.id))
    #expect(try connect(to: &fixture.node, as: 2).result == .notEncrypted)
  }

  @Test func migrationModeRejectsPlaintextPeersWhileAuthIsEnabled() throws {
    var fixture = try AdminFixture()
    var state = ReplicatedState()
    var output = AppliedOutput()
    let request = fixture.request(Self.enableAuth)
    var batch: [UInt8] = []
    batch.append(prefixed: request)
    state.apply(batch, at: LogIndex(1), time: fixture.node.server.clusterTime, into: &output)
    var node = ServerDriver(voters: [1, 2], state: state) {
      $0.encryption = .accepted
      $0.isLoopback = { _ in false }
    }
    #expect(try connect(to: &node, as: 2, from: .loopback).result == .notEncrypted)
    #expect(try connect(to: &node, as: 2, host: "m2").result == .accepted)
    let dialed = try #require(node.dialed.first?.id)
    node.completeHandshake(dialed, as: 2)
    #expect(node.closed.contains(dialed))
  }
}
