import RoostBase
import RoostCodec
import RoostRaft
import RoostReplica
import RoostWire

/// Handling of nodes that use a member's ID with a different incarnation.
///
/// Such a node either lost its disk or runs on a disk that was replaced. It sends a bootstrap
/// notice to its peers periodically, which lets the leader report and replace it.
extension Server {
  /// Returns whether to pass a message to Raft, and notifies a sender that may have been replaced.
  mutating func accept(_ message: Message, from member: NodeID, on id: ConnectionID) -> Bool {
    if hasBootstrapState, let bootstrap { return bootstrap.accepts(message, from: member) }
    // If a leader has an unexpected incarnation, this node's membership is usually the stale one.
    if message.leaderCommit == nil, isUnexpected(message.incarnation, of: member) {
      sendBootstrapNotice(on: id)
    }
    return true
  }

  private func isUnexpected(_ incarnation: Incarnation, of member: NodeID) -> Bool {
    replica.consensus.membership[member].map { $0.incarnation != incarnation } ?? false
  }

  /// Sends notices if another incarnation has this node's place in the membership.
  mutating func announceIfDisplaced() {
    if replica.isReplaced || replica.consensus.isDisplaced { broadcastBootstrapNotice() }
  }

  /// Handles a notice on a node that has a membership.
  mutating func compareIncarnations(
    in notice: BootstrapNotice,
    from member: NodeID,
    on id: ConnectionID
  ) {
    // Reply only to peers that have no membership yet, to avoid an endless exchange.
    if notice.condition != .member {
      sendBootstrapNotice(on: peers.connection(to: member, .consensus) ?? id)
    }
    // A peer that only knows this node's incarnation hasn't proved which member it is.
    guard connections[id].admission.evidence?.matchesAddress == true || !connections[id].isEncrypted
    else {
      return
    }
    if isUnexpected(notice.incarnation, of: member) {
      let claim = MemberClaim(
        notice.incarnation,
        isEmpty: !notice.hasData,
        isAuthenticated: connections[id].isEncrypted || isLoopbackPeer(id)
      )
      replica.recordClaim(claim, to: member, now: now)
      redialAdvertisedAddress(of: member)
    }
    guard notice.condition == .member, !replica.isReplaced else { return }
    replica.handleListing(of: notice.receiverIncarnation, atVersion: notice.membership.version)
    guard replica.isReplaced else { return }
    log(
      .error,
      """
      member \(member) reports that this data directory was replaced, so this node can't vote or \
      serve requests. Run kvctl doctor for the next steps
      """
    )
    reconcileLinks()
  }

  /// Closes the connections that lead to a member's former address and dials its current one.
  ///
  /// If a replacement has a new address, the replaced node may still answer at the old one.
  private mutating func redialAdvertisedAddress(of member: NodeID) {
    let staleConnections = peers.connectionsToOtherAddresses(of: member)
    guard !staleConnections.isEmpty else { return }
    for id in staleConnections { close(id, because: "the node has a different incarnation") }
    peers.restartAddressRotation(of: member)
  }
}
