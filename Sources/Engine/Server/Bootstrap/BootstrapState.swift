import RoostBase
import RoostCodec
import RoostRaft
import RoostReplica
import RoostStore
import RoostWire

/// The state of a node that has no membership and is waiting to be included in a cluster.
///
/// A node with an empty disk can't tell whether it is new or has lost its data, so it does nothing
/// until a peer's membership lists it:
///
/// 1. Each empty node has a unique incarnation, which it sends to its connected peers periodically.
/// 2. A peer that has a membership replies with the incarnation that it lists for the sender. A
///    mismatch means that the sender lost its disk and must wait to be replaced.
/// 3. The node ignores a peer's Raft messages until that peer reports the node's own incarnation.
/// 4. The node's first entry or snapshot has a membership, and with it the cluster's identity.
///
/// The node is first listed when the founder creates a cluster (see ``CreationAttempt``), or when a
/// leader adds it or replaces a member with it. Until then, it doesn't vote or acknowledge entries.
struct BootstrapState: Sendable {
  /// This node's incarnation.
  let incarnation: Incarnation
  /// The founder's attempt to create a cluster, if there is one.
  var attempt: CreationAttempt?
  /// The client whose `InitRequest` was last forwarded to the founder, and the ID of that frame.
  var forwardedRequest: (client: ClientTicket, correlationID: UInt64)?
  /// The latest notice from each peer that has sent one recently.
  private var notices: [NodeID: (notice: BootstrapNotice, expiresAt: Instant)] = [:]

  init(incarnation: Incarnation) { self.incarnation = incarnation }

  subscript(peer: NodeID) -> BootstrapNotice? { notices[peer]?.notice }

  /// The lowest ID among the peers that have data, or `nil` if there is no such peer.
  var peerWithData: NodeID? { notices.filter(\.value.notice.hasData).keys.min() }

  /// Whether the peers' memberships list only other incarnations under this node's ID.
  var hasLostDisk: Bool {
    let listed = notices.values.map(\.notice.receiverIncarnation)
    return listed.contains { $0 != .zero } && !listed.contains(incarnation)
  }

  mutating func record(_ notice: BootstrapNotice, from peer: NodeID, until deadline: Instant) {
    notices[peer] = (notice, deadline)
  }

  /// Discards the expired notices, except for those in which one of `senders` lists this node.
  ///
  /// `senders` are the peers that are in the middle of a frame. On a slow link, the first append
  /// outlasts the notice that admits it, and the next notice waits behind that append.
  mutating func discardExpiredNotices(now: Instant, receivingFrom senders: [NodeID]) {
    notices = notices.filter { peer, entry in
      now < entry.expiresAt
        || entry.notice.receiverIncarnation == incarnation && senders.contains(peer)
    }
  }

  /// Returns whether a message comes from the only cluster that lists this node's incarnation.
  ///
  /// Two clusters can list it if the first one was lost before it reached this node.
  func accepts(_ message: Message, from peer: NodeID) -> Bool {
    guard attempt?.isSaving != true, let notice = self[peer],
      notice.incarnation == message.incarnation, notice.receiverIncarnation == incarnation
    else { return false }
    return notices.values.allSatisfy {
      $0.notice.receiverIncarnation != incarnation || $0.notice.identity == notice.identity
    }
  }
}

extension Server {
  /// The identity of this node's cluster, or 0 if it has no membership.
  var identity: ClusterIdentity { replica.consensus.membership.identity }

  /// Whether this node has no data and is the one that would create the cluster.
  var isWaitingFounder: Bool {
    bootstrap != nil && replica.consensus.isNewCluster && settings.peers.first?.id == settings.id
  }

  /// Starts waiting if the node has no membership.
  mutating func beginBootstrap() {
    let consensus = replica.consensus
    guard consensus.incarnation != .zero, consensus.membership.members.isEmpty else { return }
    bootstrap = BootstrapState(incarnation: consensus.incarnation)
    hasBootstrapState = true
    guard consensus.isNewCluster else { return }
    guard settings.creationMode != .onRequest else {
      return log(
        .warning,
        """
        the data directory is empty, so this node is waiting. If it should have data, stop it and \
        check the directory. Otherwise, run 'kvctl init' to create a cluster, or \
        'kvctl member add' to join one
        """
      )
    }
    replica.policy.isBootstrapping = true
    log(.info, "waiting for all initial members (\(settings.peers.count)) before bootstrapping")
    guard isWaitingFounder else { return }
    let identity = ClusterIdentity(random: &context.random)
    let stage: CreationAttempt.Stage = settings.creationMode == .restore ? .loading("") : .empty
    bootstrap?.attempt = CreationAttempt(identity: identity, members: settings.peers, stage: stage)
  }

  /// Sends this node's periodic notices, and creates the cluster if that needs no request.
  mutating func advanceBootstrap() {
    guard bootstrap != nil else { return }
    let senders: [NodeID] = connections.memberIDs.compactMap { id in
      guard connections[id].flow.hasBufferedInput,
        case .member(let member) = connections[id].admission.peer
      else { return nil }
      return member
    }
    bootstrap?.discardExpiredNotices(now: context.now, receivingFrom: senders)
    broadcastBootstrapNotice()
    advanceUnrequestedAttempt()
  }

  /// Stops waiting if the node has just got a membership.
  ///
  /// Handshakes on the open connections couldn't compare identities, so this method must be called
  /// before the node reads or sends another Raft message.
  mutating func finishBootstrapIfMember() {
    guard hasBootstrapState, !replica.consensus.membership.members.isEmpty else { return }
    let client = bootstrap?.forwardedRequest?.client
    bootstrap = nil
    hasBootstrapState = false
    replica.policy.isBootstrapping = false
    log(.info, "the cluster's identity is \(identity)")
    if let client { sendReply(existingClusterReply.encoded().span, to: client) }
    for id in connections.memberIDs where hasConnection(id) {
      if closeIfOtherCluster(id) { continue }
      sendBootstrapNotice(on: id)
    }
    reconcileLinks()
  }

  /// Closes a member connection and returns `true` if the peer has another identity.
  mutating func closeIfOtherCluster(_ id: ConnectionID) -> Bool {
    let other = connections[id].admission.evidence?.identity ?? .zero
    guard other != .zero, identity != .zero, other != identity else { return false }
    close(id, because: otherClusterReason(other))
    return true
  }

  func otherClusterReason(_ other: ClusterIdentity) -> String {
    guard other != .zero, identity != .zero else { return "the peer has another cluster ID" }
    return """
      the peer has the data of another cluster (identity \(other) instead of \(identity)); run \
      kvctl doctor
      """
  }

  // MARK: Notices

  /// Sends a notice to every connected peer.
  mutating func broadcastBootstrapNotice() {
    for id in peers.consensusConnections { sendBootstrapNotice(on: id) }
  }

  mutating func sendBootstrapNotice(on id: ConnectionID) {
    guard case .member(let member) = connections[id].admission.peer else { return }
    var notice = ownNotice
    notice.receiverIncarnation = replica.consensus.admittedIncarnation(of: member) ?? .zero
    append(to: id) { output in
      output.appendFrame(.bootstrap, correlationID: 0) { notice.encode(into: &$0) }
    }
  }

  /// This node's notice, without the incarnation of a receiver.
  var ownNotice: BootstrapNotice {
    let condition: BootstrapNotice.Condition =
      if !replica.consensus.membership.members.isEmpty {
        .member
      } else if !replica.consensus.isNewCluster {
        .damaged
      } else {
        bootstrap?.peerWithData == nil ? .empty : .expected
      }
    var notice = BootstrapNotice(incarnation: replica.consensus.incarnation, condition: condition)
    notice.identity = identity
    notice.creationMode = settings.creationMode
    notice.admitsAnonymousClients =
      settings.encryption == .accepted
      || settings.encryption == .required && !settings.requiresClientCertificate
    notice.initialMembers = settings.peers.map(\.id)
    notice.membership = replica.consensus.committedMembership
    return notice
  }

  mutating func handleBootstrapNotice(
    _ body: borrowing Span<UInt8>,
    from member: NodeID,
    on id: ConnectionID
  ) throws(WireError) {
    let notice = try BootstrapNotice(decodingAll: body)
    guard var evidence = connections[id].admission.evidence else { return }
    evidence.identity = notice.identity
    handle(.didIdentifyMember(member, evidence), on: id)
    guard !closeIfOtherCluster(id) else { return }
    if bootstrap == nil {
      compareIncarnations(in: notice, from: member, on: id)
    } else {
      recordWhileWaiting(notice, from: member)
    }
    learnAddresses(from: notice.membership)
  }

  private mutating func recordWhileWaiting(_ notice: BootstrapNotice, from member: NodeID) {
    let hadLostDisk = bootstrap?.hasLostDisk
    let deadline = now.advanced(by: max(.seconds(1), settings.probeTimeout))
    bootstrap?.record(notice, from: member, until: deadline)
    guard notice.hasData else { return advanceUnrequestedAttempt() }
    guard notice.receiverIncarnation != replica.consensus.incarnation else { return }
    replica.policy.isBootstrapping = false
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
