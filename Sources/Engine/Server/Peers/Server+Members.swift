import RoostBase
import RoostCodec
import RoostRaft
import RoostReplica
import RoostStore
import RoostWire

/// Handshake validation and link updates after membership changes.
extension Server {
  mutating func handleHandshake(_ handshake: CodecOutput.Handshake, on id: ConnectionID) {
    switch handshake {
    case .hello(let hello): handleHello(hello, on: id)
    case .helloReply(let reply): handleHelloReply(reply, on: id)
    }
  }

  /// Validates a `Hello` and replies with an acceptance or the reason for rejection.
  private mutating func handleHello(_ hello: Hello, on id: ConnectionID) {
    let evidence = hello.role == .member ? self.evidence(in: hello, on: id) : PeerEvidence()
    let result = validate(hello, evidence, on: id)
    let reply = HelloReply(
      result: result,
      cluster: settings.cluster,
      identity: hello.role == .member ? identity : .zero,
      node: settings.id,
      leader: replica.leader,
      clusterTime: context.clusterTime
    )
    if result == .accepted, hello.role == .member {
      handle(.didIdentifyMember(hello.sender, evidence), on: id)
      connections[id].codec.useMemberFrameLimit()
    } else if result != .accepted {
      beginClosing(id)
      if result == .busy {
        metrics.increment(\.rejectedAtConnectionLimit)
      } else {
        metrics.increment(\.rejectedHandshakes)
      }
      if hello.role == .member { recordRejectedMember(hello, evidence, result, on: id) }
    }
    append(to: id) { reply.encode(into: &$0) }
    guard hello.role == .member, result == .accepted else { return }
    peers.didAccept(id, from: hello.sender)
    // The member may be replacing a dead connection on which it replied to forwarded requests.
    replica.didLoseLink(to: hello.sender)
  }

  private func evidence(in hello: Hello, on id: ConnectionID) -> PeerEvidence {
    var evidence = PeerEvidence(identity: hello.identity)
    evidence.knowsIncarnation =
      hello.receiver != .zero && hello.receiver.rawValue == replica.consensus.incarnation.rawValue
    update(&evidence, on: id, for: hello.sender)
    return evidence
  }

  private mutating func validate(
    _ hello: Hello,
    _ evidence: PeerEvidence,
    on id: ConnectionID
  ) -> HandshakeResult {
    guard (hello.minVersion...hello.maxVersion).contains(Hello.version) else {
      return .unknownVersion
    }
    guard !isMissingRequiredTLS(id) else { return .notEncrypted }
    if hello.role == .client, isMissingCertificate(id) {
      reportClosure(of: id, because: Self.missingCertificateMessage)
      return .wrongCertificate
    }
    let isAnyCluster = hello.role == .client && hello.cluster == .zero
    guard isAnyCluster || matches(hello.cluster, hello.identity) else { return .otherCluster }
    // Over TLS, a member sends the incarnation that it expects in place of the ID. The two differ
    // if this node lost its disk. The sender checks the ID in the reply.
    let mayHaveIncarnation = hello.role == .member && connections[id].isEncrypted
    guard mayHaveIncarnation || hello.receiver == .zero || hello.receiver == settings.id else {
      return .otherMember
    }
    guard hello.role == .member else {
      handle(.didIdentifyClient, on: id)
      return reserveClientCapacity(for: id) ? .accepted : .busy
    }
    if let rejection = authenticationError(on: id, as: hello.sender, given: evidence) {
      return rejection.result
    }
    return isAcceptedPeer(hello) ? .accepted : .unknownMember
  }

  /// Returns whether a handshake's cluster ID or identity is compatible with this node.
  ///
  /// An empty node can't judge an identity. It sends its cluster ID, which the peer checks instead.
  func matches(_ cluster: ClusterID, _ other: ClusterIdentity) -> Bool {
    other == .zero ? cluster == settings.cluster : identity == .zero || identity == other
  }

  private mutating func recordRejectedMember(
    _ hello: Hello,
    _ evidence: PeerEvidence,
    _ result: HandshakeResult,
    on id: ConnectionID
  ) {
    let member = hello.sender
    let isTLSError = [.notEncrypted, .wrongCertificate].contains(result)
    let code: ErrorCode = isTLSError ? .notAuthenticated : .notMember
    // The peer chooses the ID, so the log's own throttling can't recognize repeats.
    guard
      recordRejection(
        action: "member.connect",
        code: code,
        credential: .none,
        reason: "member \(member)",
        on: id
      )
    else { return }
    var reason = result == .otherCluster ? otherClusterReason(hello.identity) : nil
    if isTLSError || result == .unknownMember {
      reason = authenticationError(on: id, as: member, given: evidence)?.reason
    }
    logThrottled(.warning, "rejected member \(member): \(reason ?? "\(result)")")
  }

  /// Evicts pending handshakes if needed and returns whether a new client fits within the limit.
  ///
  /// Some capacity is reserved for members so that clients can't lock them out.
  mutating func reserveClientCapacity(for id: ConnectionID) -> Bool {
    let limit = settings.connectionLimit - reservedPeerConnections
    evictPendingHandshakes(below: limit + 1, sparing: id)
    guard connections.count <= limit else { return false }
    // With auth enabled, the client stays a stranger until it logs in.
    return context.gate.isValid != nil || isMissingCertificate(id)
      || admit(id, as: connections[id].gate.credential)
  }

  /// The number of connections reserved for peers.
  ///
  /// Each peer needs four connections: two lanes in each direction. That number is doubled to allow
  /// for half-open connections.
  private var reservedPeerConnections: Int { 8 * peers.linkCount }

  /// Returns whether to accept a handshake from a node that claims to be a member.
  ///
  /// Without an active leader, the local membership may be stale, so this node accepts any
  /// authenticated peer that addresses it specifically. Raft still validates the peer's messages.
  /// With an active leader, an unknown peer is rejected, because it must have been removed. A peer
  /// that is already connected may always open its second lane.
  private func isAcceptedPeer(_ hello: Hello) -> Bool {
    if peers.isKnown(hello.sender) { return true }
    guard hello.receiver != .zero, hello.sender != settings.id else { return false }
    return !replica.hasActiveLeader(now: now)
      && connections.count + reservedPeerConnections < settings.connectionLimit
  }

  // MARK: Membership changes

  mutating func membershipChanged() {
    effects.membershipChanged = false
    reconcileLinks()
    let membership = replica.consensus.membership
    guard replica.consensus.isMembershipCommitted else { return }
    // A peer that has missed this change may reject the leader because of it.
    if settings.encryption != .off { broadcastBootstrapNotice() }
    guard membership.phase == .settled,
      let line = membershipReporter.report(
        membership,
        isNonMember: replica.isNonMember,
        wasRemoved: replica.wasRemoved
      )
    else { return }
    steps.append(.notify(.members(membership.members.map(\.id))))
    if membership.version > 1 { recordEvent(.membershipChanged, number: membership.version) }
    steps.append(.log(line))
  }

  /// Updates the links to match the current membership, or the initial members on a founder.
  ///
  /// Links to removed members are kept for a grace period. A node that isn't a member needs no
  /// links.
  mutating func reconcileLinks() {
    var desiredLinks: [(id: NodeID, addresses: [String])] = []
    if isWaitingFounder {
      desiredLinks = (bootstrap?.attempt?.members ?? settings.peers).map { ($0.id, [$0.address]) }
    } else if !replica.isNonMember {
      desiredLinks = replica.consensus.membership.members.map { ($0.id, addresses(of: $0)) }
    }
    desiredLinks.removeAll { $0.id == settings.id }
    for (member, addresses) in desiredLinks where addresses.isEmpty {
      log(.error, "member \(member) has no valid address to dial")
    }
    peers.setMembers(desiredLinks, now: now)
    publishMembership()
    recheckPeers()
    timers.scheduleHousekeeping(at: now)
  }

  /// Updates the identity, members, and host names that codecs see.
  private mutating func publishMembership() {
    let membership = replica.consensus.membership
    context.node.identity = membership.identity
    context.node.members = membership.members.map {
      let address = String(decoding: $0.contact, as: UTF8.self)
      return NodeInfo.Member(id: $0.id, address: address, isVoter: membership.isVoter($0.id))
    }
    let advertised = context.node.members.first { $0.id == settings.id }?.address
    let configured = settings.peers.first { $0.id == settings.id }?.address
    let hosts = [advertised, configured].compactMap { $0.flatMap(settings.host) }
    context.node.hostNames = (hosts + settings.hostNames).map { $0.lowercased() }
  }

  /// Returns a member's advertised address, followed by its configured one if that still applies.
  func addresses(of member: Member) -> [String] {
    let advertisedAddress = String(decoding: member.contact, as: UTF8.self)
    let configuredAddress = settings.peers.first {
      $0.id == member.id && !removedContacts.contains(Array($0.address.utf8))
    }?.address
    return [advertisedAddress, configuredAddress == advertisedAddress ? nil : configuredAddress]
      .compactMap { $0 }
      .filter { settings.host($0) != nil }
  }

  /// Closes links to removed members whose grace period has ended.
  mutating func closeExpiredLinks() {
    while let link = peers.popExpiredLink(now: now) {
      replica.didLoseLink(to: link.member)
      for id in [link.consensus.connection, link.bulk.connection] { if let id { close(id) } }
    }
  }
}
