import RoostBase
import RoostRaft
import RoostReplica
import RoostStore
import RoostWire

/// An initial member's view of the cluster bootstrap protocol.
///
/// A node with an empty disk can't tell whether it is new or has lost its data, regardless of its
/// command-line flags, so it checks with its peers:
///
/// 1. Each initial member starts with an empty log, no membership, and a unique incarnation.
/// 2. The members periodically exchange incarnations. A member acknowledges each peer's incarnation
///    and then ignores messages from that peer's earlier incarnations.
/// 3. Once every peer has acknowledged the member with the lowest ID and none has a membership,
///    that member writes the first entry and campaigns. The entry lists every initial member with
///    its incarnation.
/// 4. A peer that already has a membership replies with the incarnation recorded for the sender. A
///    mismatch means that the sender lost its disk and must not participate until an operator
///    replaces it.
///
/// When restoring a backup, all initial members must start from the same restored state.
///
/// As a result, a node that lost its disk never bootstraps the cluster again, and its votes and
/// acknowledgments never count for its previous incarnation.
struct BootstrapState: Sendable {
  /// The interval between bootstrap notices.
  static let interval = Duration.milliseconds(50)

  /// The most recently reported state of another initial member.
  struct Peer {
    var incarnation: Incarnation
    /// Whether the peer has no membership and has acknowledged this node's current incarnation.
    var isReady: Bool
  }

  var peers: [NodeID: Peer] = [:]
  var nextNoticeAt = Instant(nanoseconds: 0)
  /// Whether this node has lost its data.
  ///
  /// The loss is detected when a peer has a membership that doesn't list this node's current
  /// incarnation.
  var hasLostDisk = false

  /// Returns `false` if a message doesn't match the sender's last announced incarnation.
  ///
  /// A node that lost its disk accepts all messages, so that an operator can add it back to the
  /// cluster.
  func accepts(_ message: Message, from member: NodeID) -> Bool {
    guard !hasLostDisk, let peer = peers[member] else { return true }
    return peer.incarnation == message.incarnation
  }
}

extension Server {
  /// Starts the bootstrap protocol if the log is empty and the configuration allows it.
  mutating func beginBootstrap() {
    let consensus = replica.consensus
    guard settings.allowsBootstrap, consensus.incarnation != .zero, consensus.isNewCluster,
      settings.peers.contains(where: { $0.id == settings.id })
    else { return }
    bootstrap = BootstrapState()
    replica.admission.isBootstrapping = true
    log(.info, "waiting for all initial members (\(settings.peers.count)) before bootstrapping")
  }

  /// Advances the bootstrap protocol, which ends once this node has a membership.
  mutating func advanceBootstrap() {
    guard let bootstrap else { return }
    guard replica.consensus.membership.members.isEmpty else {
      self.bootstrap = nil
      replica.admission.isBootstrapping = false
      return reconcileLinks()
    }
    guard !bootstrap.hasLostDisk else { return }
    let otherPeers = settings.peers.filter { $0.id != settings.id }
    if now >= bootstrap.nextNoticeAt {
      let next = now.advanced(by: BootstrapState.interval)
      self.bootstrap?.nextNoticeAt = next
      for peer in otherPeers {
        if let id = peers.connection(to: peer.id, .consensus) { sendBootstrapNotice(on: id) }
      }
    }
    guard settings.peers.allSatisfy({ $0.id >= settings.id }),
      otherPeers.allSatisfy({
        bootstrap.peers[$0.id]?.isReady == true && peers.connection(to: $0.id, .consensus) != nil
      })
    else { return }
    bootstrapCluster(bootstrap)
  }

  /// The hash of the state restored from a backup, or 0 if there is none.
  private var initialStateHash: UInt64 {
    replica.consensus.isNewCluster && replica.applied > .zero ? replica.state.stateHash : 0
  }

  private mutating func bootstrapCluster(_ bootstrap: BootstrapState) {
    let members = settings.peers.map { peer in
      Member(
        peer.id,
        incarnation: bootstrap.peers[peer.id]?.incarnation ?? replica.consensus.incarnation,
        contact: Array(peer.address.utf8)
      )
    }
    log(
      .info,
      settings.peers.count > 1
        ? "bootstrapping the cluster: all initial members responded"
        : """
        bootstrapping a single-node cluster; remove --bootstrap after adding members, or this \
        node will create a new cluster if it loses its data
        """
    )
    replica.bootstrap(Membership(bootstrap: members), now: now)
    self.bootstrap = nil
    replica.admission.isBootstrapping = false
    reconcileLinks()
  }

  /// Sends this node's bootstrap state to a peer.
  mutating func sendBootstrapNotice(on id: ConnectionID) {
    guard case .member(let member) = connections[id].peer else { return }
    let membership = replica.consensus.membership
    let receiver =
      membership.members.isEmpty
      ? bootstrap?.peers[member]?.incarnation : membership[member]?.incarnation
    let notice = BootstrapNotice(
      incarnation: replica.consensus.incarnation.rawValue,
      knowsMembership: !membership.members.isEmpty,
      receiverIncarnation: receiver?.rawValue ?? 0,
      initialMembers: settings.peers.map(\.id),
      initialStateHash: initialStateHash
    )
    append(to: id) { output in
      output.appendFrame(.bootstrap, correlationID: 0) { notice.encode(into: &$0) }
    }
  }

  /// Handles a peer's bootstrap notice.
  mutating func handleBootstrapNotice(
    _ body: borrowing Span<UInt8>,
    from member: NodeID,
    on id: ConnectionID
  ) throws(WireError) {
    let notice = try BootstrapNotice(decodingAll: body)
    let matchesIncarnation = notice.receiverIncarnation == replica.consensus.incarnation.rawValue
    guard let bootstrap else {
      // Reply only to peers that have no membership yet, to avoid an endless exchange.
      if !notice.knowsMembership {
        sendBootstrapNotice(on: peers.connection(to: member, .consensus) ?? id)
      }
      return
    }
    if notice.knowsMembership {
      guard !matchesIncarnation else {
        // The peer may have changed incarnation between its last notice and the bootstrap.
        let peer = BootstrapState.Peer(incarnation: Incarnation(notice.incarnation), isReady: false)
        self.bootstrap?.peers[member] = peer
        return
      }
      if !bootstrap.hasLostDisk { handleLostDisk(reportedBy: member) }
      return
    }
    guard notice.initialMembers == settings.peers.map(\.id) else {
      return logThrottled(
        .error,
        """
        initial member list mismatch: member \(member) has \(notice.initialMembers), but this \
        node has \(settings.peers.map(\.id)); configure the same list on every node
        """
      )
    }
    guard notice.initialStateHash == initialStateHash else {
      return logThrottled(
        .error,
        """
        initial state mismatch with member \(member): start all initial members with the same \
        --restore FILE, or all without it. Only the members with the wrong data need to be \
        restarted with an empty data directory
        """
      )
    }
    let peer = BootstrapState.Peer(
      incarnation: Incarnation(notice.incarnation),
      isReady: matchesIncarnation
    )
    self.bootstrap?.peers[member] = peer
    if bootstrap.peers[member]?.incarnation != peer.incarnation {
      sendBootstrapNotice(on: peers.connection(to: member, .consensus) ?? id)
    }
    advanceBootstrap()
  }

  private mutating func handleLostDisk(reportedBy member: NodeID) {
    bootstrap?.hasLostDisk = true
    replica.admission.isBootstrapping = false
    log(
      .error,
      """
      this node's log is empty, but member \(member) reports that the cluster already exists. \
      The disk was lost or replaced, so this node can't vote or replicate. To rejoin, run \
      kvctl member remove \(settings.id), then kvctl member add ADDRESS
      """
    )
  }
}
