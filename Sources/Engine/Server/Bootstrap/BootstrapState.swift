import RoostBase
import RoostRaft
import RoostReplica
import RoostStore
import RoostWire

/// The state of a node that has no membership and is waiting to bootstrap, join, or be replaced.
///
/// A node with an empty disk can't tell whether it is new or has lost its data, regardless of its
/// command-line flags, so it checks with its peers:
///
/// 1. Each node starts with an empty log, no membership, and a unique incarnation, which it sends
///    to its peers periodically.
/// 2. An initial member acknowledges the incarnations of the other initial members.
/// 3. Once every peer has acknowledged the member with the lowest ID and none has a membership,
///    that member writes the first entry and campaigns. The entry lists every initial member with
///    its incarnation.
/// 4. A peer that already has a membership replies with the incarnation recorded for the sender. A
///    mismatch means that the sender lost its disk and must wait to be replaced.
/// 5. The node ignores a peer's Raft messages until that peer reports the node's own incarnation.
///
/// When restoring a backup, all initial members must start from the same restored state.
///
/// As a result, a node that lost its disk doesn't vote, acknowledge entries, or bootstrap the
/// cluster again. Its log stays empty until its replacement is committed.
struct BootstrapState: Sendable {
  /// The interval between bootstrap notices.
  static let interval = Duration.milliseconds(50)

  /// The most recently reported state of a peer.
  struct Peer {
    let incarnation: Incarnation
    let knowsMembership: Bool
    /// The incarnation that the peer expects this node to have, or 0 if there is none.
    let expectedIncarnation: Incarnation
  }

  /// This node's incarnation.
  let incarnation: Incarnation
  /// The initial member with the lowest ID, or `nil` if none are configured.
  let firstMember: NodeID?
  /// Whether this node is an initial member and hasn't found a cluster that excludes it.
  var canBootstrap = false
  var peers: [NodeID: Peer] = [:]
  var nextNoticeAt = Instant(nanoseconds: 0)

  /// Whether the peers' memberships list only other incarnations under this node's ID.
  var hasLostDisk: Bool {
    let listed = peers.values.filter(\.knowsMembership).map(\.expectedIncarnation)
    return listed.contains { $0 != .zero } && !listed.contains(incarnation)
  }

  /// Returns whether a peer has no membership and has acknowledged this node's incarnation.
  func isReady(_ member: NodeID) -> Bool {
    peers[member].map { !$0.knowsMembership && $0.expectedIncarnation == incarnation } ?? false
  }

  /// Returns whether a message comes from a peer that expects this node's incarnation.
  ///
  /// The first member's acknowledgment is enough, because it writes the initial membership.
  func accepts(_ message: Message, from member: NodeID) -> Bool {
    guard let peer = peers[member], peer.knowsMembership || member == firstMember else {
      return false
    }
    return peer.incarnation == message.incarnation && peer.expectedIncarnation == incarnation
  }
}

extension Server {
  /// Whether this node has no membership and is configured as one of the initial members.
  var isWaitingInitialMember: Bool {
    bootstrap != nil && settings.allowsBootstrap && settings.peers.contains { $0.id == settings.id }
  }

  /// Starts the bootstrap protocol if the log is empty.
  mutating func beginBootstrap() {
    let consensus = replica.consensus
    guard consensus.incarnation != .zero, consensus.isNewCluster else { return }
    bootstrap = BootstrapState(
      incarnation: consensus.incarnation,
      firstMember: settings.peers.first?.id
    )
    guard isWaitingInitialMember else { return }
    bootstrap?.canBootstrap = true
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
    if now >= bootstrap.nextNoticeAt {
      let next = now.advanced(by: BootstrapState.interval)
      self.bootstrap?.nextNoticeAt = next
      broadcastBootstrapNotice()
    }
    guard bootstrap.canBootstrap, settings.peers.allSatisfy({ $0.id >= settings.id }),
      settings.peers.filter({ $0.id != settings.id }).allSatisfy({
        bootstrap.isReady($0.id) && peers.connection(to: $0.id, .consensus) != nil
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

  /// Sends this node's bootstrap state to every connected peer.
  mutating func broadcastBootstrapNotice() {
    for id in peers.consensusConnections { sendBootstrapNotice(on: id) }
  }

  /// Sends this node's bootstrap state to a peer.
  mutating func sendBootstrapNotice(on id: ConnectionID) {
    guard case .member(let member) = connections[id].peer else { return }
    let knowsMembership = !replica.consensus.membership.members.isEmpty
    var receiver = replica.consensus.admittedIncarnation(of: member)
    if !knowsMembership, let bootstrap, bootstrap.canBootstrap {
      receiver = bootstrap.peers[member]?.incarnation
    }
    let notice = BootstrapNotice(
      incarnation: replica.consensus.incarnation.rawValue,
      knowsMembership: knowsMembership,
      receiverIncarnation: receiver?.rawValue ?? 0,
      initialMembers: settings.peers.map(\.id),
      stateID: knowsMembership ? replica.consensus.committedMembership.version : initialStateHash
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
    guard let bootstrap else { return compareIncarnations(in: notice, from: member, on: id) }
    let peer = BootstrapState.Peer(
      incarnation: Incarnation(notice.incarnation),
      knowsMembership: notice.knowsMembership,
      expectedIncarnation: Incarnation(notice.receiverIncarnation)
    )
    if notice.knowsMembership { return recordExistingCluster(reportedBy: member, peer) }
    guard bootstrap.canBootstrap else { return }
    guard notice.initialMembers == settings.peers.map(\.id) else {
      return logThrottled(
        .error,
        """
        initial member list mismatch: member \(member) has \(notice.initialMembers), but this \
        node has \(settings.peers.map(\.id)); configure the same list on every node
        """
      )
    }
    guard notice.stateID == initialStateHash else {
      return logThrottled(
        .error,
        """
        initial state mismatch with member \(member): start all initial members with the same \
        --restore FILE, or all without it. Only the members with the wrong data need to be \
        restarted with an empty data directory
        """
      )
    }
    self.bootstrap?.peers[member] = peer
    if bootstrap.peers[member]?.incarnation != peer.incarnation {
      sendBootstrapNotice(on: peers.connection(to: member, .consensus) ?? id)
    }
    advanceBootstrap()
  }

  /// Records the state of a peer that has a membership.
  private mutating func recordExistingCluster(
    reportedBy member: NodeID,
    _ peer: BootstrapState.Peer
  ) {
    let hadLostDisk = bootstrap?.hasLostDisk
    bootstrap?.peers[member] = peer
    guard peer.expectedIncarnation != replica.consensus.incarnation else { return }
    if bootstrap?.canBootstrap == true, peer.expectedIncarnation == .zero {
      log(.warning, "the cluster already exists without this node; run kvctl member add ADDRESS")
    }
    bootstrap?.canBootstrap = false
    replica.admission.isBootstrapping = false
    guard hadLostDisk == false, bootstrap?.hasLostDisk == true else { return }
    log(
      .error,
      """
      this node's log is empty, but member \(member) reports that the cluster already exists. \
      The disk was lost or replaced, so this node can't vote or replicate. To rejoin, run \
      kvctl member replace \(settings.id) against another member
      """
    )
  }
}
