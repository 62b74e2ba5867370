import RoostBase
import RoostRaft
import RoostReplica
import RoostStore
import RoostWire
import TestSupport
import Testing
@testable import RoostServer

/// Tests that certificates stop working for former addresses, and that members still catch up.
@Suite struct MemberRemovalTests {
  private static func makeCluster(count: UInt64 = 3) throws -> ServerNetwork {
    let network = try ServerNetwork(count: count, usesTLS: true)
    try network.createCluster()
    return network
  }

  /// Connects to node 2 with everything that a former member knows: its identity and incarnation.
  private func verdict(
    as member: UInt64,
    _ certificate: PeerCertificate,
    in network: ServerNetwork
  ) throws -> HandshakeResult {
    let hello = Hello(
      role: .member,
      cluster: ClusterID(7),
      identity: network[2].identity,
      sender: NodeID(member),
      receiver: NodeID(network[2].consensus.incarnation.rawValue)
    )
    return try network.connect(to: 2, from: .network, certificate: certificate, sending: hello)
      .result
  }

  private func stopAllButNode2(of network: ServerNetwork) throws {
    for id in network.hosts.keys.sorted() where id != 2 { network.stop(id) }
    try network.run(for: .seconds(2))
  }

  // Invariants: I12.
  @Test(arguments: [false, true])
  func rejectsKnownIDWithRightIncarnationButWrongAddress(hasLeader: Bool) throws {
    let network = try Self.makeCluster()
    if !hasLeader { try stopAllButNode2(of: network) }
    #expect(network[2].server.replica.hasActiveLeader(now: network[2].server.now) == hasLeader)
    let certificates: [PeerCertificate] = [.member("m9"), .member("m3"), .member("m1")]
    let verdicts = try certificates.map { try verdict(as: 1, $0, in: network) }
    #expect(verdicts == [.wrongCertificate, .wrongCertificate, .accepted])
  }

  // Invariants: I12.
  @Test(arguments: [false, true])
  func rejectsCertificateOfRemovedAddressUnderAnyID(hasLeader: Bool) throws {
    let network = try Self.makeCluster()
    try network.change(MemberUpdate(NodeID(3), .removed))
    if !hasLeader { try stopAllButNode2(of: network) }
    let verdicts = try [1, 3, 9].map { try verdict(as: $0, .member("m3"), in: network) }
    #expect(verdicts == [.unknownMember, .unknownMember, .unknownMember])
    #expect(try verdict(as: 1, .member("m3", "m1"), in: network) == .accepted)
    #expect(
      try verdict(as: 9, .member("m9"), in: network) == (hasLeader ? .unknownMember : .accepted)
    )
  }

  // Invariants: I12.
  @Test(arguments: [1, 3] as [UInt64])
  func restartRemembersRemovalThatNoWriteFollowed(id: UInt64) throws {
    let network = try Self.makeCluster()
    var change = MembershipChange([MemberUpdate(NodeID(id), .removed)])
    change.repliesImmediately = true
    try network.administer(.change(change))
    try network.run(for: .seconds(1))
    for other: UInt64 in [1, 3] { network.stop(other) }
    try network.start(2, on: network.stop(2))
    #expect(try verdict(as: id, .member("m\(id)"), in: network) == .unknownMember)
  }

  // Invariants: I12.
  @Test func memberCannotKeepAccessByAnnouncingAddressesBeforeRemoval() throws {
    let network = try Self.makeCluster()
    var notice = BootstrapNotice(incarnation: network[3].consensus.incarnation, condition: .member)
    notice.identity = network[2].identity
    let forged = [1, 2].map { Member(NodeID($0), contact: Array("m3".utf8)) }
    var bytes = Membership(bootstrap: forged, identity: notice.identity).encoded()
    bytes[7] = 0x40
    notice.membership = try Membership(decodingAll: bytes)
    let hello = Hello(role: .member, cluster: ClusterID(7), sender: NodeID(3), receiver: NodeID(2))
    let peer = try network.connect(
      to: 2,
      from: .network,
      certificate: .member("m3"),
      sending: hello
    )
    network.write(.frame(.bootstrap, 0, notice.encoded()), to: 2, over: peer.id)
    try network.run(for: .milliseconds(100))
    try network.change(MemberUpdate(NodeID(3), .removed))
    try network.run(for: .seconds(1))
    #expect(try verdict(as: 1, .member("m3"), in: network) == .unknownMember)
  }

  @Test(.slow, arguments: [1, 3] as [UInt64])
  func removedMemberLearnsOfRemovalOverTLS(id: UInt64) throws {
    let network = try Self.makeCluster()
    // A leader that removes itself steps down before it can confirm the change.
    var change = MembershipChange([MemberUpdate(NodeID(id), .removed)])
    change.repliesImmediately = true
    try network.administer(.change(change))
    try network.run(for: .seconds(2))
    #expect(network[id].server.replica.isNonMember)
    #expect(network[2].consensus.isMembershipCommitted && network[2].consensus.leader != .zero)
  }

  @Test func removedAddressWorksAgainAfterItIsAdded() throws {
    let network = try Self.makeCluster()
    try network.change(MemberUpdate(NodeID(3), .removed))
    network.stop(3)
    try network.start(4, at: "m3")
    let incarnation = network[4].consensus.incarnation.rawValue
    try network.change(
      MemberUpdate(NodeID(4), .voter, incarnation: incarnation, address: Array("m3".utf8))
    )
    network.stop(2)
    try network.execute(.put("k"))
    #expect(
      network[4].state.status.keys == 1 && network[4].consensus.membership.removedContacts == []
    )
  }

  /// With two members, the lagging one can learn the new address only from an introduction.
  @Test(.slow, arguments: [2, 3] as [UInt64])
  func memberCatchesUpAfterMissingManyChangesAndMoveOfLeader(count: UInt64) throws {
    let network = try Self.makeCluster(count: count)
    if count == 2 { try network.change(MemberUpdate(NodeID(2), .learner)) }
    let disk = network.stop(count)
    for id in UInt64(10)..<14 {
      let address = Array("m\(id)".utf8)
      try network.change(MemberUpdate(NodeID(id), .learner, incarnation: id, address: address))
      try network.change(MemberUpdate(NodeID(id), .removed))
    }
    try network.change(MemberUpdate(NodeID(1), .voter, address: Array("new".utf8)))
    try network.start(1, at: "new", on: network.stop(1))
    try network.run(for: .seconds(3))
    // The reply to a forwarded request is lost with the old leader.
    _ = try network.call(.admin, AdminRequest.transferLeadership(NodeID(1)).encoded(), on: 1)
    try network.run(for: .seconds(1))
    try #require(network[1].consensus.isLeader)
    try network.execute(.put("k"))

    try network.start(count, on: disk)
    try network.run(for: .seconds(5))
    #expect(network[count].consensus.membership == network[1].consensus.membership)
    #expect(network[count].state.status.keys == 1, "\(network[count].logLines)")
    #expect(try verdict(as: 1, .member("m1"), in: network) == .unknownMember)
  }
}
