import RoostBase
import RoostCodec
import RoostRaft
import RoostReplica
import RoostWire

/// Members: who is let in, and whom this node dials, as the membership in the log changes.
extension Server {
  mutating func handleGreeting(_ greeting: CodecOutput.Greeting, on id: ConnectionID) {
    switch greeting {
    case .hello(let hello): handleHello(hello, on: id)
    case .helloReply(let reply): handleHelloReply(reply, on: id)
    }
  }

  /// Answers a greeting; who is not welcome is told why.
  private mutating func handleHello(_ hello: Hello, on id: ConnectionID) {
    // From now on it is none of the silent ones.
    connections[id].phase = .open
    let verdict = check(hello, on: id)
    let reply = HelloReply(
      verdict: verdict,
      cluster: settings.cluster,
      node: settings.id,
      leader: replica.leader,
      clusterTime: context.clusterTime
    )
    if verdict == .accepted {
      connections[id].peer = hello.role == .member ? .member(hello.sender) : .client
      if hello.role == .member { connections[id].codec.becomeMember() }
    } else {
      connections[id].isClosing = true
      if verdict == .busy {
        metrics.increment(\.rejectedAtConnectionLimit)
      } else {
        metrics.increment(\.rejectedHandshakes)
      }
      if hello.role == .member {
        let isDoubtful = [.notEncrypted, .wrongCertificate].contains(verdict)
        let reason = isDoubtful ? certificateError(on: id, for: hello.sender) : nil
        logThrottled(.warning, "member \(hello.sender) was refused: \(reason ?? "\(verdict)")")
      }
    }
    append(to: id) { reply.encode(into: &$0) }
    if hello.role == .member, verdict == .accepted { peers.didAccept(id, from: hello.sender) }
  }

  private mutating func check(_ hello: Hello, on id: ConnectionID) -> HelloVerdict {
    guard (hello.oldestVersion...hello.newestVersion).contains(Hello.version) else {
      return .unknownVersion
    }
    guard !isMissingRequiredTLS(id) else { return .notEncrypted }
    let isAnyCluster = hello.role == .client && hello.cluster == .zero
    guard isAnyCluster || hello.cluster == settings.cluster else { return .otherCluster }
    guard hello.receiver == .zero || hello.receiver == settings.id else { return .otherMember }
    guard hello.role == .member else { return reserveClientCapacity() ? .accepted : .busy }
    guard certificateError(on: id, for: hello.sender) == nil else { return .wrongCertificate }
    return isAcceptedPeer(hello) ? .accepted : .unknownMember
  }

  /// Why a connection that others have opened can't be a member's; nil: it is.
  ///
  /// The member has to show a certificate that is valid for its address, so that no client and no other member speaks in its
  /// name. While a cluster changes over to TLS, a connection that is not encrypted is believed, as it is without TLS.
  private func certificateError(on id: ConnectionID, for member: NodeID) -> String? {
    guard settings.encryption != .off else { return nil }
    guard connections[id].isEncrypted else {
      return settings.encryption == .required ? "it is not encrypted" : nil
    }
    guard let certificate = connections[id].certificate else {
      return "it has shown no certificate"
    }
    guard certificate.canBeMember else {
      return """
        its certificate, of '\(certificate.commonName)', is a client's: a member's comes from the authority for members and \
        may serve as a server
        """
    }
    // Who has just been invited knows nobody's address; its certificate is looked at again once it does.
    guard let addresses = peers.addresses(of: member) else { return nil }
    let isValid = addresses.contains { settings.host($0).map(certificate.isValid(for:)) ?? false }
    guard !isValid else { return nil }
    return """
      its certificate is valid for \(certificate.hosts.joined(separator: ", ")), and not for that member's address, \
      \(addresses[0])
      """
  }

  /// Ends connections whose certificates do not fit to what the membership says by now.
  private mutating func checkCertificates() {
    guard settings.encryption != .off else { return }
    for id in connections.ids {
      guard case .member(let member) = connections[id].peer else { continue }
      guard !peers.isLink(id), let reason = certificateError(on: id, for: member) else { continue }
      close(id, because: "it is no member \(member)'s: \(reason)")
    }
  }

  /// Whether another client may stay; members keep room of their own, so that clients can't shut them out.
  mutating func reserveClientCapacity() -> Bool {
    let limit = settings.connectionLimit - reservedPeerConnections
    evictPendingHandshakes(below: limit + 1)
    return connections.count <= limit
  }

  /// Two connections in each direction, and as many that have not noticed their end.
  private var reservedPeerConnections: Int { 8 * peers.linkCount }

  /// Whether a member's greeting is accepted.
  ///
  /// A member may be newer than what this node knows, so while it hears no leader it lets in whoever means this very node of
  /// this very cluster; what such a one may do, the consensus decides. While there is a leader that is not needed:
  /// strangers then are those who were removed. Who was let in may open its second connection too.
  private func isAcceptedPeer(_ hello: Hello) -> Bool {
    if peers.isKnown(hello.sender) { return true }
    guard hello.receiver == settings.id, hello.sender != hello.receiver else { return false }
    return !replica.hasActiveLeader(now: now)
      && connections.count + reservedPeerConnections < settings.connectionLimit
  }

  // MARK: Changes

  mutating func membershipChanged() {
    effects.membershipChanged = false
    reconcileLinks()
    let membership = replica.consensus.membership
    guard replica.consensus.isMembershipCommitted, membership.phase == .settled,
      let line = membershipReporter.report(membership, isNonMember: replica.isNonMember)
    else { return }
    steps.append(.notify(.members(membership.members.map(\.id))))
    if membership.version > 1 { recordEvent(.membersChanged, number: membership.version) }
    steps.append(.log(line))
  }

  /// Makes the links those that the membership in force asks for, or the founders while there is none.
  ///
  /// A member that has left keeps its link for a moment; one that knows that it is none itself needs no links.
  mutating func reconcileLinks() {
    var wanted: [(id: NodeID, addresses: [String])] = []
    if bootstrap != nil {
      wanted = settings.peers.map { ($0.id, [$0.address]) }
    } else if !replica.isNonMember {
      wanted = replica.consensus.membership.members.map { ($0.id, addresses(of: $0)) }
    }
    wanted.removeAll { $0.id == settings.id }
    for (member, addresses) in wanted where addresses.isEmpty {
      log(.error, "member \(member) has an address that can't be dialled")
    }
    peers.setMembers(wanted, now: now)
    checkCertificates()
    timers.scheduleHousekeeping(at: now)
  }

  private func addresses(of member: Member) -> [String] {
    let known = String(decoding: member.contact, as: UTF8.self)
    let configured = settings.peers.first { $0.id == member.id }?.address
    return [known, configured == known ? nil : configured].compactMap { $0 }
      .filter { settings.host($0) != nil }
  }

  /// Ends links to members that left a while ago.
  mutating func closeExpiredLinks() {
    while let link = peers.popExpiredLink(now: now) {
      replica.didLoseLink(to: link.member, into: &effects)
      for id in [link.consensus.connection, link.bulk.connection] { if let id { close(id) } }
    }
  }
}
