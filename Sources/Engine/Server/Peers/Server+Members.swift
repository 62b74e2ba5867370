import RoostBase
import RoostCodec
import RoostRaft
import RoostReplica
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
    // Mark the connection open first so that it can't be evicted as a pending handshake.
    connections[id].phase = .open
    let result = validate(hello, on: id)
    let reply = HelloReply(
      result: result,
      cluster: settings.cluster,
      node: settings.id,
      leader: replica.leader,
      clusterTime: context.clusterTime
    )
    if result == .accepted {
      connections[id].peer = hello.role == .member ? .member(hello.sender) : .client
      if hello.role == .member { connections[id].codec.useMemberFrameLimit() }
    } else {
      connections[id].isClosing = true
      if result == .busy {
        metrics.increment(\.rejectedAtConnectionLimit)
      } else {
        metrics.increment(\.rejectedHandshakes)
      }
      if hello.role == .member {
        let isTLSError = [.notEncrypted, .wrongCertificate].contains(result)
        let reason = isTLSError ? certificateError(on: id, for: hello.sender) : nil
        logThrottled(.warning, "rejected member \(hello.sender): \(reason ?? "\(result)")")
      }
    }
    append(to: id) { reply.encode(into: &$0) }
    if hello.role == .member, result == .accepted { peers.didAccept(id, from: hello.sender) }
  }

  private mutating func validate(_ hello: Hello, on id: ConnectionID) -> HandshakeResult {
    guard (hello.minVersion...hello.maxVersion).contains(Hello.version) else {
      return .unknownVersion
    }
    guard !isMissingRequiredTLS(id) else { return .notEncrypted }
    let isAnyCluster = hello.role == .client && hello.cluster == .zero
    guard isAnyCluster || hello.cluster == settings.cluster else { return .otherCluster }
    guard hello.receiver == .zero || hello.receiver == settings.id else { return .otherMember }
    guard hello.role == .member else { return reserveClientCapacity(for: id) ? .accepted : .busy }
    guard certificateError(on: id, for: hello.sender) == nil else { return .wrongCertificate }
    return isAcceptedPeer(hello) ? .accepted : .unknownMember
  }

  /// Returns the reason an inbound connection fails to authenticate as `member`, or `nil` if it
  /// passes.
  ///
  /// The certificate must cover the member's address, which prevents impersonation by clients and
  /// other members. Plaintext connections are still trusted during a migration to TLS.
  private func certificateError(on id: ConnectionID, for member: NodeID) -> String? {
    guard settings.encryption != .off else { return nil }
    guard connections[id].isEncrypted else {
      return settings.encryption == .required ? "TLS is required" : nil
    }
    guard let certificate = connections[id].certificate else {
      return "no certificate was presented"
    }
    guard certificate.canBeMember else {
      return """
        '\(certificate.commonName)' has a client certificate; member certificates must be issued \
        by the peer CA and allow server authentication
        """
    }
    // A joining node doesn't know its peers' addresses yet. It rechecks certificates once it does.
    guard let addresses = peers.addresses(of: member) else { return nil }
    let isValid = addresses.contains { settings.host($0).map(certificate.isValid(for:)) ?? false }
    guard !isValid else { return nil }
    return """
      certificate is valid for \(certificate.hosts.joined(separator: ", ")), not for the member's \
      address \(addresses[0])
      """
  }

  /// Closes inbound member connections whose certificates don't match the current membership.
  private mutating func checkCertificates() {
    guard settings.encryption != .off else { return }
    for id in connections.ids {
      guard case .member(let member) = connections[id].peer else { continue }
      guard !peers.isLink(id), let reason = certificateError(on: id, for: member) else { continue }
      close(id, because: "failed to authenticate member \(member): \(reason)")
    }
  }

  /// Evicts pending handshakes if needed and returns whether a new client fits within the limit.
  ///
  /// Some capacity is reserved for members so that clients can't lock them out.
  mutating func reserveClientCapacity(for id: ConnectionID) -> Bool {
    let limit = settings.connectionLimit - reservedPeerConnections
    evictPendingHandshakes(below: limit + 1, for: id)
    return connections.count <= limit
  }

  /// The number of connections reserved for peers.
  ///
  /// Each peer needs four connections: two lanes in each direction. That number is doubled to allow
  /// for half-open connections.
  private var reservedPeerConnections: Int { 8 * peers.linkCount }

  /// Returns whether to accept a handshake from a node that claims to be a member.
  ///
  /// Without an active leader, the local membership may be stale, so this node accepts any peer
  /// whose handshake has this node's ID and cluster ID. Raft still validates the peer's messages.
  /// With an active leader, an unknown peer is rejected, because it must have been removed. A peer
  /// that is already connected may always open its second lane.
  private func isAcceptedPeer(_ hello: Hello) -> Bool {
    if peers.isKnown(hello.sender) { return true }
    guard hello.receiver == settings.id, hello.sender != hello.receiver else { return false }
    return !replica.hasActiveLeader(now: now)
      && connections.count + reservedPeerConnections < settings.connectionLimit
  }

  // MARK: Membership changes

  mutating func membershipChanged() {
    effects.membershipChanged = false
    reconcileLinks()
    let membership = replica.consensus.membership
    guard replica.consensus.isMembershipCommitted, membership.phase == .settled,
      let line = membershipReporter.report(membership, isNonMember: replica.isNonMember)
    else { return }
    steps.append(.notify(.members(membership.members.map(\.id))))
    if membership.version > 1 { recordEvent(.membershipChanged, number: membership.version) }
    steps.append(.log(line))
  }

  /// Updates the links to match the current membership, or the initial members during bootstrap.
  ///
  /// Links to removed members are kept for a grace period. A node that isn't a member needs no
  /// links.
  mutating func reconcileLinks() {
    var desiredLinks: [(id: NodeID, addresses: [String])] = []
    if bootstrap != nil {
      desiredLinks = settings.peers.map { ($0.id, [$0.address]) }
    } else if !replica.isNonMember {
      desiredLinks = replica.consensus.membership.members.map { ($0.id, addresses(of: $0)) }
    }
    desiredLinks.removeAll { $0.id == settings.id }
    for (member, addresses) in desiredLinks where addresses.isEmpty {
      log(.error, "member \(member) has no valid address to dial")
    }
    peers.setMembers(desiredLinks, now: now)
    checkCertificates()
    timers.scheduleHousekeeping(at: now)
  }

  private func addresses(of member: Member) -> [String] {
    let advertisedAddress = String(decoding: member.contact, as: UTF8.self)
    let configuredAddress = settings.peers.first { $0.id == member.id }?.address
    return [advertisedAddress, configuredAddress == advertisedAddress ? nil : configuredAddress]
      .compactMap { $0 }
      .filter { settings.host($0) != nil }
  }

  /// Closes links to removed members whose grace period has ended.
  mutating func closeExpiredLinks() {
    while let link = peers.popExpiredLink(now: now) {
      replica.didLoseLink(to: link.member, into: &effects)
      for id in [link.consensus.connection, link.bulk.connection] { if let id { close(id) } }
    }
  }
}
