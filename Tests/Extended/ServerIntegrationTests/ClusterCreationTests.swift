import RoostBase
import RoostJournal
import RoostRaft
import RoostReplica
import RoostStorage
import RoostStore
import RoostWire
import TestSupport
import Testing
@testable import RoostServer

/// Tests creating and restoring a cluster at an operator's request.
@Suite struct ClusterCreationTests {
  private static let formerIdentity = ClusterIdentity(0xA1)

  /// Returns the backup of a cluster that has one key, and a member at the address "old".
  static func backup(isAuthEnabled: Bool) throws -> [UInt8] {
    var state = ReplicatedState()
    try state.execute(.put("k", byteCount: 5000))
    if isAuthEnabled {
      try state.execute(.user(.setAuthEnabled(true, initialAdmin: Credential(token: "root"))))
    }
    let members = [Member(NodeID(1), contact: Array("old".utf8))]
    let mark = SnapshotMetadata(
      index: state.appliedIndex,
      term: Term(4),
      time: state.time,
      membership: Membership(bootstrap: members, identity: formerIdentity)
    )
    let encoder = StateEncoder(backupOf: state)
    let header = SnapshotFileHeader(metadata: mark, stateHash: encoder.stateHash)
    var stream = SnapshotStream(header, of: ClusterID(7), from: encoder)
    var bytes: [UInt8] = []
    while !stream.isFinished { bytes += stream.next() }
    return bytes
  }

  private func identities(in network: ServerNetwork) -> Set<ClusterIdentity> {
    Set(network.hosts.values.map(\.identity))
  }

  @Test func bootstrapNoticeRoundTrips() {
    var notice = BootstrapNotice(incarnation: Incarnation(5), condition: .empty)
    EncodingChecks.expectRoundTrip(notice)
    notice.condition = .member
    notice.identity = Self.formerIdentity
    notice.receiverIncarnation = Incarnation(6)
    notice.creationMode = .restore
    notice.admitsAnonymousClients = true
    notice.initialMembers = [NodeID(1), NodeID(4)]
    notice.membership = Membership(bootstrap: [Member(NodeID(1))], identity: Self.formerIdentity)
    EncodingChecks.expectRoundTrip(notice)
    EncodingChecks.expectBitFlipsChangeValue(notice)
    notice.initialMembers.reverse()
    #expect((try? BootstrapNotice(decodingAll: notice.encoded())) == nil)
  }

  // Invariants: B2.
  @Test(arguments: [1, 3] as [UInt64])
  func emptyNodesWaitForInitThroughAnyNode(id: UInt64) throws {
    let network = try ServerNetwork()
    try network.run(for: .seconds(3))
    #expect(identities(in: network) == [.zero] && network[2].dialCount + network[3].dialCount == 0)
    #expect(network[2].logLines.contains { $0.contains("run 'kvctl init'") })
    let reply = try network.requestCreation(through: id)
    try network.run(for: .seconds(2))
    #expect(reply.stage == .exists && reply.identity != .zero)
    #expect(identities(in: network) == [reply.identity] && !network[3].state.isAuthEnabled)
    try network.execute(.put("k"))
    let repeated = try network.send(InitRequest(), to: id)
    #expect(repeated == InitReply(.exists, "node \(id) already has data", identity: reply.identity))
  }

  @Test(arguments: [1, 3] as [UInt64])
  func bootstrapOptionNeedsNoInitAndDrawsNewIdentityEachTime(count: UInt64) throws {
    let network = try ServerNetwork(count: count) { $0.creationMode = .bootstrap }
    try network.run(for: .seconds(1))
    let first = identities(in: network)
    for id in 1...count { network.stop(id) }
    for id in 1...count { try network.start(id) { $0.creationMode = .bootstrap } }
    try network.run(for: .seconds(1))
    let second = identities(in: network)
    #expect(first.count == 1 && second.count == 1 && first.union(second).union([.zero]).count == 3)
  }

  @Test func initIncludesNodesThatOnlyClientLists() throws {
    let network = try ServerNetwork(count: 2)
    try network.start(4)
    var request = InitRequest()
    request.members = [NodeID(4): "m4"]
    request.identity = try network.send(request).identity
    try network.run(for: .milliseconds(300))
    #expect(try network.send(request).text == "node 1 is writing its first log entry")
    try network.run(for: .seconds(2))
    #expect(try network.send(request).stage == .exists)
    #expect(network[4].consensus.membership.members.map(\.id.rawValue) == [1, 2, 4])
  }

  // MARK: Authorization

  /// Returns whether a client of node `id` may begin an attempt.
  private func mayInit(
    _ network: ServerNetwork,
    on id: UInt64,
    from source: ConnectionSource,
    _ certificate: PeerCertificate? = nil
  ) throws -> Bool {
    let client = try network.connect(to: id, from: source, certificate: certificate).id
    let reply = try network.call(.initialize, InitRequest().encoded(), on: id, over: client)
    if (try? InitReply(decodingAll: reply)) != nil { return true }
    #expect(try Failure(decodingAll: reply).code == .permissionDenied)
    return false
  }

  @Test(arguments: [1, 2] as [UInt64])
  func initOverTLSRequiresAdminCertificateOrAdminSocket(id: UInt64) throws {
    let network = try ServerNetwork(usesTLS: true)
    let others: [(ConnectionSource, PeerCertificate?)] = [
      (.network, .member("m3")), (.network, .client("anna")), (.network, nil), (.loopback, nil),
      (.unixSocket, nil),
    ]
    #expect(try others.filter { try mayInit(network, on: id, from: $0, $1) }.isEmpty)
    #expect(try mayInit(network, on: id, from: .network, .client("admin")))
    #expect(try mayInit(network, on: id, from: .dataDirectory))
  }

  @Test(arguments: [false, true])
  func initWithoutTLSRequiresAdminSocketOrLoopbackCluster(isLoopback: Bool) throws {
    let network = try ServerNetwork { $0.isLoopback = { _ in isLoopback } }
    let sources: [ConnectionSource] = [.dataDirectory, .loopback, .network]
    let verdicts = try sources.map { try mayInit(network, on: 2, from: $0) }
    #expect(verdicts == [true, isLoopback, false])
  }

  /// An empty node accepts any member certificate under an unknown ID.
  @Test func founderIgnoresInitThatUnknownPeerForwards() throws {
    let network = try ServerNetwork(usesTLS: true)
    let hello = Hello(role: .member, cluster: ClusterID(7), sender: NodeID(9), receiver: NodeID(1))
    let stranger = try network.connect(
      to: 1,
      from: .network,
      certificate: .member("m9"),
      sending: hello
    )
    let peer = try network.connect(
      to: 1,
      from: .network,
      certificate: .member("m3"),
      sending: hello
    )
    network.write(.frame(.forwardInit, 1, InitRequest().encoded()), to: 1, over: peer.id)
    try network.run(for: .milliseconds(50))
    #expect(stranger.result == .wrongCertificate && peer.result == .accepted)
    #expect(try network.send(InitRequest()).identity != .zero, "no attempt is in progress")
  }

  // MARK: Obstacles

  // Invariants: B2.
  @Test(arguments: [1, 2] as [UInt64])
  func initRefusesAndNamesNodeThatHasData(id: UInt64) throws {
    let network = try ServerNetwork()
    try network.createCluster()
    for id in UInt64(1)...2 { network.stop(id) }
    for id in UInt64(1)...2 { try network.start(id) }
    try network.run(for: .seconds(2))
    #expect(
      try network.requestCreation(through: id) == InitReply(.refused, "node 3 already has data")
    )
    #expect(network[1].identity == .zero && network[2].identity == .zero)
  }

  @Test func initNamesUnreachableNodeAndCanBeRepeated() throws {
    let network = try ServerNetwork()
    network.stop(3)
    let blocked = try network.requestCreation()
    #expect(blocked.stage == .blocked && blocked.text.hasPrefix("node 1 cannot reach node 3 at m3"))
    network.stop(1)
    try network.run(for: .milliseconds(100))
    let reply = try network.send(InitRequest(), to: 2)
    #expect(reply.stage == .blocked && reply.text.hasPrefix("node 1 at m1 isn't connected"))
    for id in [1, 3] as [UInt64] { try network.start(id) }
    try network.createCluster()
    #expect(identities(in: network).count == 1)
  }

  @Test func initRefusesNodeThatHasAnotherFounder() throws {
    let network = try ServerNetwork()
    network.stop(3)
    try network.start(3) { $0.peers.removeFirst() }
    try network.run(for: .milliseconds(500))
    let reply = try network.requestCreation()
    #expect(reply.stage == .refused && reply.text.hasPrefix("node 3 at m3 has the initial members"))
  }

  @Test func concurrentInitWaitsUntilAttemptIsAbandoned() throws {
    let network = try ServerNetwork()
    var first = InitRequest()
    var second = InitRequest()
    first.identity = try network.send(first).identity
    let contention = InitReply(.blocked, "another 'kvctl init' is in progress")
    #expect(try network.send(second, to: 2) == contention)
    try network.run(for: .seconds(4))
    #expect(identities(in: network) == [.zero], "an abandoned attempt creates nothing")
    second.identity = try network.send(second, to: 2).identity
    #expect(try network.send(first) == contention)
    _ = try network.send(second, to: 2)
    try network.run(for: .seconds(1))
    #expect(try network.send(second, to: 2).stage == .exists)
    #expect(identities(in: network) == [second.identity] && first.identity != second.identity)
    #expect(try network.send(first).identity == second.identity)
  }

  // MARK: Authentication

  @Test func clusterWithTLSHasAuthEnabledFromFirstSnapshot() throws {
    let network = try ServerNetwork(usesTLS: true)
    #expect(try network.requestCreation().stage == .creating)
    // The founder fails before it has replicated anything.
    try network.start(1, on: network.stop(1))
    #expect(network[1].state.isAuthEnabled && network[2].identity == .zero)
    var servesWithoutAuth = false
    try network.run(for: .seconds(3)) { host in
      guard host.identity != .zero, !host.server.replica.isLoadingState else { return }
      if !host.state.isAuthEnabled { servesWithoutAuth = true }
    }
    #expect(!servesWithoutAuth && identities(in: network).count == 1)
    let credentials = [Credential.none, Credential(commonName: Array("admin".utf8).span)]
    let errors = credentials.map {
      network[3].state.authorizationError(of: .administer, by: $0)?.code
    }
    #expect(errors == [.notAuthenticated, nil])
  }

  @Test(arguments: [false, true])
  func restoreKeepsAuthSettingAndDrawsNewIdentity(isAuthEnabled: Bool) throws {
    let network = try ServerNetwork(usesTLS: true) { $0.requiresClientCertificate = !isAuthEnabled }
    let backup = try Self.backup(isAuthEnabled: isAuthEnabled)
    let reply = try network.requestCreation(through: 2, from: backup)
    try network.run(for: .seconds(2))
    #expect(identities(in: network) == [reply.identity], "\(reply)")
    #expect(![.zero, Self.formerIdentity].contains(reply.identity))
    let state = network[3].state
    #expect(state.status.keys == 1 && state.isAuthEnabled == isAuthEnabled && state.epoch == 1)
    #expect(network[3].consensus.membership.removedContacts == [Array("old".utf8)])
  }

  @Test(arguments: [1, 3] as [UInt64])
  func refusesRestoreWithAuthOffIfNodeAdmitsAnonymousTLSClients(id: UInt64) throws {
    let network = try ServerNetwork(usesTLS: true) {
      $0.requiresClientCertificate = $0.id != NodeID(id)
    }
    let reply = try network.requestCreation(from: Self.backup(isAuthEnabled: false))
    try network.run(for: .seconds(1))
    #expect(reply.stage == .refused && identities(in: network) == [.zero])
    #expect(reply.text.hasPrefix("authentication is off in the backup, and node \(id) has TLS"))
  }

  @Test func remoteNodeRequiresClientCertificateWhileAuthIsOff() throws {
    let network = try ServerNetwork(count: 1, usesTLS: true) { $0.rejectsAnonymousClients = true }
    func verdict(_ certificate: PeerCertificate?) throws -> HandshakeResult {
      try network.connect(to: 1, from: .network, certificate: certificate).result
    }
    #expect(try [verdict(nil), verdict(.client("anna"))] == [.wrongCertificate, .accepted])
    try network.createCluster()
    let client = try network.connect(to: 1, from: .network)
    #expect(client.result == .accepted)
    try network.execute(.user(.setAuthEnabled(false, initialAdmin: .none)))
    #expect(try [verdict(nil), verdict(.client("anna"))] == [.wrongCertificate, .accepted])
    let query = [ReadLevel.linearizable.rawValue] + Query.get(Get(key: [1])).encoded()
    let reply = try Reply(decodingAll: try network.call(.query, query, on: 1, over: client.id))
    #expect(reply.errorCode == .notAuthenticated, "the rule applies to open connections")
  }

  /// The leader's notices wait behind the append, which may also stall for longer than they last.
  @Test(arguments: [Duration.zero, .seconds(2)])
  func emptyNodeAcceptsSlowFirstAppend(stall: Duration) throws {
    let network = try ServerNetwork()
    try network.createCluster()
    for key: UInt8 in 1...8 {
      try network.execute(
        .operation(.put(Put(key: [key], value: Array(repeating: 0, count: 1000))))
      )
    }
    try network.start(4)
    network.slowLinks[4] = 40
    let incarnation = network[4].consensus.incarnation.rawValue
    let update = MemberUpdate(
      NodeID(4),
      .learner,
      incarnation: incarnation,
      address: Array("m4".utf8)
    )
    var change = MembershipChange([update])
    change.repliesImmediately = true
    try network.administer(.change(change))
    try network.run(for: .milliseconds(500))
    network.slowLinks[4] = 0
    try network.run(for: stall)
    network.slowLinks[4] = 40
    try network.run(for: .seconds(3))
    #expect(network[4].consensus.lastIndex > LogIndex(8))
  }
}
