import RoostBase
import RoostCodec
import RoostRaft
import RoostReplica
import RoostStore
import RoostWire

/// The reasons to believe that a connection comes from a member.
struct PeerEvidence: Sendable {
  /// Whether the certificate covers the address of the member that the peer claims to be.
  var matchesAddress = false
  /// Whether the certificate covers the address of any known member, including this node.
  var matchesAnyAddress = false
  /// Whether the handshake contained this node's incarnation.
  var knowsIncarnation = false
  /// Whether the certificate covers the address of a removed member, but of no current one.
  var isRemoved = false
  /// The identity of the peer's cluster, or 0 if it has reported none.
  var identity = ClusterIdentity.zero
}

/// The cached facts that peer authentication depends on.
struct PeerPolicy: Sendable {
  let lastIndexAtStartup: LogIndex
  /// The address of a member that isn't on loopback, or `nil` if all of them are.
  var remoteAddress: String?
  /// Whether auth was enabled when the open connections were last checked.
  var wasAuthEnabled = false
  /// Whether the state has been up to date at some point since startup.
  var hasCaughtUp = false
  /// The newest committed membership that a peer or the journal reported, which Raft may lack.
  var reportedMembership = Membership.none
}

/// Peer authentication.
///
/// Members are fully trusted, so auth is only as strong as these checks:
///
/// - With auth enabled, peers must use TLS, unless all members are on loopback.
/// - A peer's certificate must cover the address of the member that the peer claims to be. A
///   certificate from the right CA isn't enough, because the CA may also serve other services.
/// - A certificate that covers only removed addresses is never accepted.
/// - A node without a leader may not know that leader's ID. It accepts a peer with an unknown ID if
///   the certificate covers another member's address, or if the peer knows the node's incarnation.
///   The incarnation is a random number that is recorded in the membership and shown only to
///   admins, so members know it and other services don't. An empty node with no other configured
///   peer has no way to recognize a member, so it accepts any member certificate.
/// - A lagging node may have an outdated address for a known ID. It doesn't waive the check, but
///   takes the current addresses from the notice of any peer that it has accepted.
/// - Only current members may forward requests or read this node's status.
extension Server {
  /// The reason for rejecting a peer.
  struct PeerRejection {
    let result: HandshakeResult
    let reason: String
  }

  /// Whether auth is enabled, taking into account recovered entries that aren't applied yet.
  private var isAuthEnabledForPeers: Bool {
    if replica.applied < peerPolicy.lastIndexAtStartup, let isEnabled = settings.isAuthEnabledInLog
    {
      return isEnabled
    }
    return replica.state.isAuthEnabled
  }

  /// Whether any local process could bypass auth by posing as a member.
  var acceptsPlaintextPeersDespiteAuth: Bool {
    isAuthEnabledForPeers && settings.encryption != .required && peerPolicy.remoteAddress == nil
  }

  /// The reason why this node must not start, or `nil` if it can authenticate its peers.
  package var peerConfigurationError: String? {
    // A salvaged node must start so that auth can be disabled. It rejects all peers until then.
    if replica.state.isAccessDenied, replica.consensus.membership.members.count == 1 { return nil }
    guard isAuthEnabledForPeers || settings.autoReplaceDelay != nil, settings.encryption == .off,
      let address = peerPolicy.remoteAddress
    else { return nil }
    let feature = isAuthEnabledForPeers ? "auth" : "--auto-replace"
    return """
      \(feature) is enabled and member address \(address) isn't on loopback, so members must use \
      TLS; pass --tls-certificate, --tls-key, and --tls-ca
      """
  }

  // MARK: Connections

  /// Returns the reason why a connection doesn't authenticate as `member`, or `nil` if it does.
  func authenticationError(
    on id: ConnectionID,
    as member: NodeID,
    given evidence: PeerEvidence
  ) -> PeerRejection? {
    guard connections[id].isEncrypted else { return plaintextError(on: id) }
    if evidence.isRemoved {
      return PeerRejection(result: .unknownMember, reason: "its address was removed")
    }
    if evidence.matchesAddress { return nil }
    guard let certificate = connections[id].certificate else {
      return PeerRejection(result: .wrongCertificate, reason: "no certificate was presented")
    }
    guard certificate.canBeMember else {
      let reason = """
        '\(certificate.commonName)' has a client certificate; member certificates must be issued \
        by the peer CA, allow server authentication, and be presented over TLS 1.3
        """
      return PeerRejection(result: .wrongCertificate, reason: reason)
    }
    let address = knownAddresses(of: member).first
    if address == nil {
      // With another leader active, the local membership is current or about to be.
      guard replica.leader == member || !replica.hasActiveLeader(now: now) else {
        return PeerRejection(result: .unknownMember, reason: "not a cluster member")
      }
      let knowsNoAddress = bootstrap != nil && settings.peers.allSatisfy { $0.id == settings.id }
      if evidence.knowsIncarnation || evidence.matchesAnyAddress || knowsNoAddress { return nil }
    }
    let expected = address.map { "the member's address \($0)" } ?? "any known member's address"
    return PeerRejection(
      result: .wrongCertificate,
      reason: "certificate is valid for \(certificate.hosts.joined(separator: ", ")), not for "
        + expected
    )
  }

  private func plaintextError(on id: ConnectionID) -> PeerRejection? {
    guard settings.encryption != .required else {
      return PeerRejection(result: .wrongCertificate, reason: "TLS is required")
    }
    guard isAuthEnabledForPeers else { return nil }
    // A joining node replays the cluster's history, in which auth may be enabled only temporarily.
    if connections[id].admission.isMember, !replica.consensus.isMember,
      settings.isAuthEnabledInLog != true
    {
      return nil
    }
    guard !isLoopbackPeer(id) else { return nil }
    return PeerRejection(result: .notEncrypted, reason: "TLS is required because auth is enabled")
  }

  /// Returns whether a connection is local and all members are on loopback.
  func isLoopbackPeer(_ id: ConnectionID) -> Bool {
    (connections[id].source != .network || peers.isLink(id)) && peerPolicy.remoteAddress == nil
  }

  /// Compares a connection's certificate with the newest known membership.
  func update(_ evidence: inout PeerEvidence, on id: ConnectionID, for member: NodeID) {
    // The driver has verified an outbound connection against the address that it dialed.
    let isOutbound = peers.isLink(id)
    if isOutbound { evidence.matchesAddress = connections[id].isEncrypted }
    guard let certificate = connections[id].certificate, certificate.canBeMember else { return }
    let host = settings.host
    let isCovered = { (address: String) in host(address).map(certificate.isValid(for:)) ?? false }
    let coversContact = { (contact: [UInt8]) in isCovered(String(decoding: contact, as: UTF8.self))
    }
    let ownAddresses = settings.listenAddress.map { [$0] } ?? []
    if !isOutbound {
      evidence.matchesAddress = knownAddresses(of: member).contains(where: isCovered)
    }
    evidence.matchesAnyAddress = (memberAddresses + ownAddresses).contains(where: isCovered)
    // A member is needed until its removal is committed, because it may be the leader.
    let members =
      newest(replica.consensus.membership).members
      + newest(replica.consensus.committedMembership).members
    evidence.isRemoved =
      removedContacts.contains(where: coversContact)
      && !members.contains { coversContact($0.contact) }
  }

  /// Adopts the addresses in a peer's committed membership, if it is newer than the known ones.
  mutating func learnAddresses(from membership: Membership) {
    let known = peerPolicy.reportedMembership
    guard settings.encryption != .off, needsReportedMembership,
      membership.version > replica.consensus.committedMembership.version,
      membership.version > known.version || membership.identity != known.identity
    else { return }
    peerPolicy.reportedMembership = membership
    recheckPeers()
  }

  /// Whether this node is lagging behind a cluster, which is the only reason to take a peer's word.
  private var needsReportedMembership: Bool {
    guard let bootstrap else { return !replica.isUpToDate(now: now) }
    return bootstrap.peerWithData != nil
  }

  /// Returns the membership that a peer has reported, unless `local` is newer.
  private func newest(_ local: Membership) -> Membership {
    let reported = peerPolicy.reportedMembership
    let isComparable = local.members.isEmpty || local.identity == reported.identity
    return isComparable && reported.version >= local.version ? reported : local
  }

  var removedContacts: [[UInt8]] { newest(replica.consensus.committedMembership).removedContacts }

  /// Returns a member's addresses, or an empty array if this node doesn't know the member.
  private func knownAddresses(of member: NodeID) -> [String] {
    let local = replica.consensus.membership
    if let known = newest(local)[member] ?? local[member] {
      // The old address applies until a move is committed.
      let committed = newest(replica.consensus.committedMembership)[member]
      return addresses(of: known) + (committed.map { addresses(of: $0) } ?? [])
    }
    if let addresses = peers.addresses(of: member) { return addresses }
    // Once this node is a member, other configured peers have been removed.
    guard !replica.consensus.isMember else { return [] }
    return settings.peers.filter { $0.id == member }.map(\.address)
  }

  private var memberAddresses: [String] {
    let members = replica.consensus.membership.members
    return members.isEmpty ? settings.peers.map(\.address) : members.flatMap { addresses(of: $0) }
  }

  /// Closes the member connections that no longer authenticate, after a change to the membership or
  /// the auth setting.
  mutating func recheckPeers() {
    let isLoopback = settings.isLoopback
    peerPolicy.remoteAddress = memberAddresses.first { !isLoopback($0) }
    peerPolicy.wasAuthEnabled = isAuthEnabledForPeers
    if let reason = peerConfigurationError { logThrottled(.error, reason) }
    for id in connections.memberIDs {
      guard case .member(let member) = connections[id].admission.peer,
        var evidence = connections[id].admission.evidence
      else { continue }
      update(&evidence, on: id, for: member)
      handle(.didIdentifyMember(member, evidence), on: id)
      // The link to a removed member stays open until the member sends anything on it, so that the
      // member can learn of its removal.
      if peers.isLink(id), replica.consensus.membership[member] == nil { continue }
      closeIfUnauthenticated(id, member)
    }
  }

  mutating func updatePeerPolicy() {
    let dropsReport = peerPolicy.reportedMembership.version > 0 && !needsReportedMembership
    if dropsReport { peerPolicy.reportedMembership = .none }
    if dropsReport || isAuthEnabledForPeers != peerPolicy.wasAuthEnabled { recheckPeers() }
    guard !peerPolicy.hasCaughtUp, replica.consensus.isMember, replica.leader != .zero else {
      return
    }
    peerPolicy.hasCaughtUp =
      replica.applied >= max(peerPolicy.lastIndexAtStartup, replica.consensus.commitIndex)
  }

  private mutating func closeIfUnauthenticated(_ id: ConnectionID, _ member: NodeID) {
    guard let evidence = connections[id].admission.evidence,
      let rejection = authenticationError(on: id, as: member, given: evidence)
    else { return }
    close(id, because: "failed to authenticate member \(member): \(rejection.reason)")
  }

  // MARK: Frames

  /// Returns whether to handle a peer's frame, and replies with an error to a refused forward.
  mutating func acceptPeerFrame(
    _ request: CodecRequest,
    _ body: borrowing Span<UInt8>,
    from member: NodeID,
    on id: ConnectionID
  ) -> Bool {
    closeIfUnauthenticated(id, member)
    guard hasConnection(id) else { return false }
    guard request.kind == .forward || request.kind == .forwardAdmin || request.kind == .memberStatus
    else { return true }
    let isCurrentMember =
      replica.consensus.membership[member] != nil
      && (connections[id].admission.evidence?.matchesAddress == true
        || !connections[id].isEncrypted)
    // A node without a membership has no data, and its status tells the leader why.
    if request.kind == .memberStatus {
      return isCurrentMember || replica.consensus.membership.members.isEmpty
    }
    let failure: Failure?
    if !isCurrentMember {
      recordRejection(
        action: "member.forward",
        code: .notMember,
        credential: .none,
        reason: "member \(member)",
        on: id
      )
      failure = Failure(.notMember)
    } else if request.kind == .forward {
      failure = peerTLSError(for: RequestHeader(body), body)
    } else {
      let offset = min(Credential.byteCount, body.count)
      failure = validationError(forAdminRequest: body.extracting(droppingFirst: offset))
    }
    guard let failure else { return true }
    append(to: id) { output in
      output.appendFrame(.forwardReply, correlationID: request.correlationID) {
        failure.encode(into: &$0)
      }
    }
    return false
  }

  // MARK: Configuration changes

  /// Returns an error if a request would enable auth without peer TLS on a remote cluster.
  ///
  /// Call this method just before submitting any request to the replica.
  mutating func peerTLSError(for header: RequestHeader, _ body: borrowing Span<UInt8>) -> Failure? {
    guard header.kind == .setAuthEnabled, let offset = header.commandOffset,
      settings.encryption != .required, !replica.state.isAuthEnabled
    else { return nil }
    var input = body.extracting(droppingFirst: offset)
    guard case .user(.setAuthEnabled(true, _))? = try? Command(decoding: &input) else { return nil }
    // The cached address doesn't include a member that was added earlier in this turn.
    let isLoopback = settings.isLoopback
    guard let address = memberAddresses.first(where: { !isLoopback($0) }) else {
      replica.willProposeAuthChange()
      return nil
    }
    return Failure(.peerTLSRequired, bytes: Array(Self.peerTLSMessage(address).utf8))
  }

  /// Returns an error if a member at `address` would need peer TLS that this node doesn't require.
  func peerTLSError(forNewAddress address: String) -> Failure? {
    guard settings.encryption != .required, !settings.isLoopback(address) else { return nil }
    guard isAuthEnabledForPeers else { return replica.hasPendingAuthChange ? Failure(.busy) : nil }
    return Failure(.invalidMembership, bytes: Array(Self.peerTLSMessage(address).utf8))
  }

  static func peerTLSMessage(_ address: String) -> String {
    """
    auth requires TLS between members, because \(address) isn't on loopback; first configure \
    TLS on every node, without --tls accept
    """
  }

  // MARK: Hiding incarnations

  /// Returns whether a client may see the incarnations that authenticate peers.
  ///
  /// Until a node has caught up, it may not have applied the entry that enables auth.
  func canSeeIncarnations(_ credential: Credential) -> Bool {
    guard settings.encryption != .off, credential != .owner else { return true }
    return (replica.state.isAuthEnabled || peerPolicy.hasCaughtUp)
      && replica.state.authorizationError(of: .administer, by: credential) == nil
  }

  /// Returns this node's status as it is shown to a client that may monitor the cluster.
  func status(for credential: Credential) -> NodeStatus {
    let status = self.status()
    guard !canSeeIncarnations(credential) else { return status }
    var masked = status.maskingIncarnations
    // An operator needs a joining node's incarnation to add it.
    if !replica.consensus.isMember,
      replica.state.authorizationError(of: .administer, by: credential) == nil
    {
      masked[.incarnation] = status[.incarnation]
    }
    return masked
  }
}

extension NodeStatus {
  /// A copy with each incarnation replaced by its hash, which still reveals a lost data directory.
  var maskingIncarnations: NodeStatus {
    func mask(_ incarnation: UInt64) -> UInt64 {
      SHA256.hash(Incarnation(incarnation).encoded()[...]).prefix(8).reduce(0) {
        $0 << 8 | UInt64($1)
      }
    }
    var masked = self
    masked[.incarnation] = mask(self[.incarnation])
    for index in members.indices {
      masked.members[index].incarnation = mask(members[index].incarnation)
    }
    return masked
  }
}
