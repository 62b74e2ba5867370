import RoostBase
import RoostRaft
import RoostReplica
import RoostStore
import RoostWire

/// The first start of a cluster, as one of its founders sees it.
///
/// An empty disk can't tell whether it is new or was lost, whatever the command line says. The others can:
///
/// 1. Each founder starts with an empty log, no membership, and an incarnation that no journal had before.
/// 2. It tells the others its incarnation, again and again, and hears theirs. From then on it listens to no earlier life of
///    them, and says so.
/// 3. When all listen to the founder with the lowest id and none knows a membership, that one writes the first entry: the
///    membership, which names every founder with its incarnation. Then it stands for election.
/// 4. Who answers that it knows a membership already says under which incarnation the asker stands in it. If that is
///    another, the asker has lost its disk: it takes no part until an operator replaces it.
///
/// Founders that restore a backup begin with its state instead of an empty one, all of them with the same.
///
/// So a lost disk never starts the cluster over, and its votes and acknowledgements never count for the member that it was.
struct BootstrapState: Sendable {
  /// How often a founder tells the others about itself.
  static let interval = Duration.milliseconds(50)

  /// What another founder said last.
  struct Peer {
    var incarnation: Incarnation
    /// Whether it knows no membership either, and listens to this node as it is now.
    var isReady: Bool
  }

  var peers: [NodeID: Peer] = [:]
  var nextNotice = Instant(nanoseconds: 0)
  /// Whether another node knows this one under another incarnation.
  var hasLostDisk = false

  /// Whether a message is from no earlier life of a founder that this one has heard.
  ///
  /// Who has lost its disk founds nothing: it hears whoever makes it a member again.
  func accepts(_ message: Message, from member: NodeID) -> Bool {
    guard !hasLostDisk, let peer = peers[member] else { return true }
    return peer.incarnation == message.incarnation
  }
}

extension Server {
  /// Takes part in a founding if the log is empty and the operator permits it.
  mutating func beginBootstrap() {
    let core = replica.consensus
    guard settings.allowsBootstrap, core.incarnation != .zero, core.isNewCluster,
      settings.peers.contains(where: { $0.id == settings.id })
    else { return }
    bootstrap = BootstrapState()
    replica.admission.isBootstrapping = true
    log(.info, "founds a cluster as soon as all \(settings.peers.count) founders have answered")
  }

  /// Goes on with the founding; it is over as soon as this node knows a membership.
  mutating func advanceBootstrap() {
    guard let bootstrap else { return }
    guard replica.consensus.membership.members.isEmpty else {
      self.bootstrap = nil
      replica.admission.isBootstrapping = false
      return reconcileLinks()
    }
    guard !bootstrap.hasLostDisk else { return }
    let others = settings.peers.filter { $0.id != settings.id }
    if now >= bootstrap.nextNotice {
      let next = now.advanced(by: BootstrapState.interval)
      self.bootstrap?.nextNotice = next
      for peer in others {
        if let id = peers.connection(to: peer.id, .consensus) { sendBootstrapNotice(on: id) }
      }
    }
    guard settings.peers.allSatisfy({ $0.id >= settings.id }),
      others.allSatisfy({
        bootstrap.peers[$0.id]?.isReady == true && peers.connection(to: $0.id, .consensus) != nil
      })
    else { return }
    bootstrapCluster(bootstrap)
  }

  /// What tells a restored state from every other, and from none.
  private var startHash: UInt64 {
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
        ? "founds the cluster: all founders have answered"
        : "founds the cluster alone: once it has other members, start this node without --bootstrap, or an empty disk starts it over"
    )
    replica.bootstrap(Membership(bootstrap: members), now: now)
    self.bootstrap = nil
    replica.admission.isBootstrapping = false
    reconcileLinks()
  }

  /// Tells another founder what this node is.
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
      start: startHash
    )
    append(to: id) { output in
      output.appendFrame(.bootstrap, correlationID: 0) { notice.encode(into: &$0) }
    }
  }

  /// Takes what another founder says about itself.
  mutating func handleBootstrapNotice(
    _ body: borrowing Span<UInt8>,
    of member: NodeID,
    on id: ConnectionID
  ) throws(WireError) {
    let notice = try BootstrapNotice(decodingAll: body)
    let isKnown = notice.receiverIncarnation == replica.consensus.incarnation.rawValue
    guard let bootstrap else {
      // Who knows a membership answers who still asks; two who know one have nothing to say to each other.
      if !notice.knowsMembership {
        sendBootstrapNotice(on: peers.connection(to: member, .consensus) ?? id)
      }
      return
    }
    if notice.knowsMembership {
      guard !isKnown else {
        // It may have founded the cluster with another disk than it had when it was heard last.
        let peer = BootstrapState.Peer(incarnation: Incarnation(notice.incarnation), isReady: false)
        self.bootstrap?.peers[member] = peer
        return
      }
      guard !bootstrap.hasLostDisk else { return }
      self.bootstrap?.hasLostDisk = true
      replica.admission.isBootstrapping = false
      return log(
        .error,
        """
        this node's log is empty, but member \(member) knows it as a member that had one: its disk was lost or is another \
        one. It can't vote or replicate. To rejoin, run kvctl member remove \(settings.id), then kvctl member add ADDRESS
        """
      )
    }
    guard notice.initialMembers == settings.peers.map(\.id) else {
      return logThrottled(
        .error,
        "member \(member) was told that the founders are \(notice.initialMembers), and this node \(settings.peers.map(\.id))"
      )
    }
    guard notice.start == startHash else {
      return logThrottled(
        .error,
        """
        member \(member) begins with other data than this node: start every founding member with the same --restore FILE, or none \
        with it. Members that are right need no change; give the wrong ones an empty directory
        """
      )
    }
    let peer = BootstrapState.Peer(incarnation: Incarnation(notice.incarnation), isReady: isKnown)
    self.bootstrap?.peers[member] = peer
    if bootstrap.peers[member]?.incarnation != peer.incarnation {
      sendBootstrapNotice(on: peers.connection(to: member, .consensus) ?? id)
    }
    advanceBootstrap()
  }
}
