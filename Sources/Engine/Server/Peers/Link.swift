import RoostBase
import RoostCodec
import RoostRaft
import RoostReplica
import RoostWire

/// The outbound connections to one member, which are redialed automatically.
///
/// A link has two lanes so that client traffic can't block Raft. The *consensus* lane carries
/// elections, heartbeats, and log entries. The *bulk* lane carries forwarded requests, their
/// replies, and snapshots. The peer sends its own messages over the connections that it dialed.
/// Messages are dropped while disconnected, which is safe because Raft retransmits.
///
/// After a network outage, TCP's exponential backoff can stall a connection for about as long again
/// as the outage lasted, even if the peer is reachable over another connection. The node therefore
/// sends *probes* on active connections and redials if the peer doesn't reply on the same
/// connection. If the peer's kernel acknowledged the data, the peer is probably just busy and gets
/// a longer timeout. A probe doesn't time out while the data ahead of it is being delivered.
///
/// Idle connections are probed too, but less often. Without these probes, a firewall could silently
/// drop an idle connection, and the next request on it would be lost.
struct Link: Sendable {
  enum Lane: Sendable { case consensus, bulk }

  /// The sender ID of a connection that only delivers a notice.
  ///
  /// No member has this ID, so the peer treats the sender as an unknown member.
  static let introducer = NodeID(.max)

  /// A probe that hasn't been answered.
  struct Probe: Sendable {
    let sentAt: Instant
    /// The later of ``sentAt`` and the last time that data ahead of the probe was delivered.
    var progressAt: Instant
    /// The stream offset of the end of the probe.
    var endOffset = 0
    /// The stream offset up to which the peer had acknowledged the data at the last inspection.
    var deliveredOffset: Int?
  }

  /// The connection, backoff, and probe state of one lane.
  struct LaneState: Sendable {
    var connection: ConnectionID?
    /// The address that `connection` was dialed to.
    var address = ""
    var isOpen = false
    /// Whether the last connection attempt was refused.
    var wasRefused = false
    /// The peer's reason for rejecting the last connection attempt, if it did.
    var rejection: HandshakeResult?
    var nextAttempt = Instant(nanoseconds: 0)
    var failures = 0
    /// Whether anything was sent since the last probe.
    var hasSent = false
    var probe: Probe?
    /// The earliest time to send the next probe.
    var nextProbe = Instant(nanoseconds: 0)

    mutating func didFail(now: Instant) {
      failures += 1
      nextAttempt = now.advanced(by: redialDelay)
      connection = nil
      isOpen = false
      hasSent = false
      probe = nil
    }

    private var redialDelay: Duration {
      // Find out quickly whether the member's process has exited.
      if isOpen { return .milliseconds(5) }
      // A refusal is a failure hint, which must not outlast its cause. Otherwise, it could combine
      // with another follower's hint and depose a leader that a majority can reach.
      if wasRefused { return .milliseconds(50) }
      // The limit of 400 ms lets a recovered member reconnect within an election timeout.
      return .milliseconds(25 << min(failures, 4))
    }
  }

  let member: NodeID
  /// The addresses to try in rotation: the one from the membership, then the configured one.
  var addresses: [String]
  /// The time at which to close the link to a removed member, or `nil` for a current member.
  var expiresAt: Instant?
  var consensus = LaneState()
  var bulk = LaneState()
  /// The last logged failure reason, used to avoid repeating the warning on every attempt.
  var lastFailureReason: String?
  /// Whether the node at the member's address had another cluster's data at the last attempt.
  var isOtherCluster = false
  /// Whether the consensus lane's current or next attempt is an introduction.
  ///
  /// A peer that missed this node's move to a new address rejects its certificate. The node then
  /// connects once as ``Link/introducer``, only to send a notice with the current membership.
  var isIntroducing = false
  /// The failures and round-trip times of the consensus lane.
  var statistics = LinkStatistics()
  /// The last few of those round trips.
  var recentRoundTrips: [Duration] = []
  /// The time until which a slow transfer in either direction may delay the probes of both lanes.
  var congestedUntil = Instant(nanoseconds: 0)

  /// The round trip without queueing, or zero if it is unknown.
  var roundTrip: Duration { recentRoundTrips.min() ?? .zero }

  subscript(lane: Lane) -> LaneState {
    get { lane == .consensus ? consensus : bulk }
    set { if lane == .consensus { consensus = newValue } else { bulk = newValue } }
  }

  func contains(_ id: ConnectionID) -> Bool { consensus.connection == id || bulk.connection == id }

  func lane(of id: ConnectionID) -> Lane { consensus.connection == id ? .consensus : .bulk }

  /// Returns the address for the lane's current attempt.
  ///
  /// Each failed attempt advances to the next address.
  func address(for lane: Lane) -> String { addresses[self[lane].failures % addresses.count] }
}

/// Outbound connections to other members.
extension Server {
  /// Dials missing connections and probes open ones.
  mutating func maintainLinks() {
    for action in peers.poll(now: now) {
      switch action {
      case .dial(let member, let lane): dial(member, lane)
      case .probe(let id):
        append(to: id) { $0.appendFrame(.probe, correlationID: 0) { _ in } }
        let sentOffset = Int(connections[id].outbox.streamPosition)
        peers.didQueueProbe(on: id, endingAt: sentOffset + pendingByteCount(on: id))
      case .inspect(let id): steps.append(.inspect(id))
      }
    }
  }

  /// Records how much a link has delivered, and closes it if its probe has failed.
  mutating func didInspectLink(_ id: ConnectionID, unacknowledgedByteCount: Int) {
    guard let member = peers.member(dialedOn: id) else { return }
    let offset = Int(connections[id].outbox.streamPosition) - unacknowledgedByteCount
    if peers.didDeliver(through: offset, on: id, now: now) { didObserveSlowTransfer(with: member) }
    guard let sentAt = peers.failedProbe(on: id, backlog: unacknowledgedByteCount, now: now) else {
      return
    }
    close(id, because: "probe timed out after \(now.nanoseconds(since: sentAt) / 1_000_000) ms")
  }

  /// Counts the start of a member's frame as contact, because the rest may take a long time.
  mutating func didReceivePartialFrame(on id: ConnectionID) {
    guard case .member(let member) = connections[id].admission.peer,
      let evidence = connections[id].admission.evidence,
      authenticationError(on: id, as: member, given: evidence) == nil
    else { return }
    connections[id].flow.didMakeProgress(now: now)
    guard !hasBootstrapState else { return }
    metrics.nodeMetrics.recordContact(member, now: now)
    let isSlow = now > connections[id].flow.inputBufferedAt.advanced(by: .milliseconds(10))
    if isSlow { didObserveSlowTransfer(with: member) }
    let buffer = connections[id].flow.input
    let frame = buffer.span.extracting(droppingFirst: connections[id].flow.inputOffset)
    guard FrameHeader.kind(of: frame) == .consensus else { return }
    let message = frame.extracting(droppingFirst: FrameHeader.byteCount)
    replica.didReceivePart(of: message, from: member, now: now)
    if isSlow, member == replica.leader { replica.didReceiveData(now: now) }
  }

  private mutating func didObserveSlowTransfer(with member: NodeID) {
    peers.markCongested(member, now: now)
    replica.didObserveSlowTransfer(with: member, now: now)
  }

  /// Discards the entries that a former leader has yet to send.
  ///
  /// They would make its followers believe that it still leads, and delay its votes.
  mutating func closeBackloggedLinks() {
    for id in peers.consensusConnections
    where connections[id].unflushedByteCount > Consensus.largeTransferByteCount {
      close(id, because: "discarding the entries of an earlier leadership")
    }
  }

  private mutating func dial(_ member: NodeID, _ lane: Link.Lane) {
    let deadline = now.advanced(by: settings.dialTimeout)
    let codec = ConnectionProtocol.native(
      NativeCodec(expecting: .helloReply, bodyLimit: FrameHeader.bodyLimit)
    )
    let id = add(Connection(admission: .outbound(until: deadline), codec: codec, source: .network))
    let address = peers.beginDial(to: member, lane, on: id)
    steps.append(.connect(id, address: address))
  }

  /// Allows time for the handshakes of an outbound connection, given the round trip that TCP took.
  package mutating func didOpenSocket(_ id: ConnectionID) {
    guard hasConnection(id), connections[id].admission.isDialing else { return }
    let deadline = connections[id].admission.deadline
    let roundTrip = now.advanced(by: settings.dialTimeout).nanoseconds(since: deadline)
    handle(.didOpenSocket(until: deadline.advanced(byNanoseconds: 4 * roundTrip)), on: id)
  }

  /// Starts the handshake on a newly established outbound connection.
  package mutating func didConnect(_ id: ConnectionID) {
    guard hasConnection(id), let member = peers.member(dialedOn: id) else { return }
    // The incarnation proves membership to a peer that doesn't know this node yet. It is a secret,
    // so it is sent only after the peer's certificate has been verified.
    var receiver = member
    if connections[id].isEncrypted,
      let incarnation = replica.consensus.membership[member]?.incarnation, incarnation != .zero
    {
      receiver = NodeID(incarnation.rawValue)
    }
    let hello = Hello(
      role: .member,
      cluster: settings.cluster,
      identity: identity,
      sender: peers.isIntroduction(id) ? Link.introducer : settings.id,
      receiver: receiver
    )
    append(to: id) { hello.encode(into: &$0) }
  }

  /// Completes the handshake on an outbound connection.
  mutating func handleHelloReply(_ reply: HelloReply, on id: ConnectionID) {
    guard let member = peers.member(dialedOn: id) else { return }
    guard reply.result == .accepted else {
      let hasMoved = !replica.consensus.membership.removedContacts.isEmpty
      if reply.result != .wrongCertificate || hasMoved { peers.didReject(id, reply.result) }
      return close(id, because: reason(for: reply))
    }
    guard matches(reply.cluster, reply.identity) else {
      return close(id, because: otherClusterReason(reply.identity))
    }
    guard reply.node == member else {
      return close(id, because: "the address belongs to node \(reply.node)")
    }
    var evidence = PeerEvidence(identity: reply.identity)
    update(&evidence, on: id, for: member)
    if let rejection = authenticationError(on: id, as: member, given: evidence) {
      return close(id, because: rejection.reason)
    }
    handle(.didIdentifyMember(member, evidence), on: id)
    sendBootstrapNotice(on: id)
    guard !peers.isIntroduction(id) else { return beginClosing(id) }
    guard peers.didOpen(id, now: now) == .consensus,
      let addresses = peers.addresses(of: member)
    else { return }
    log(.info, "connected to member \(member) at \(addresses[0])")
    // This starts a probe, which measures the round trip.
    peers.didUse(member, .consensus)
    replica.didConnect(to: member)
    if !peers.hasDialed(member, .bulk) { dial(member, .bulk) }
  }

  private func reason(for reply: HelloReply) -> String {
    switch reply.result {
    case .otherCluster: otherClusterReason(reply.identity)
    case .unknownMember where bootstrap != nil:
      "the peer is in a cluster without member \(settings.id); run kvctl member add ADDRESS"
    case .unknownMember:
      """
      the peer doesn't recognize member \(settings.id); stop this node if it was removed, or \
      replace the peer if it stays behind
      """
    case .notEncrypted:
      "the peer requires TLS; start this node with --tls-certificate, --tls-key, and --tls-ca"
    case .wrongCertificate:
      "the peer rejected the certificate for member \(settings.id); see the peer's log for details"
    default: "handshake rejected: \(reply.result)"
    }
  }

  /// Gives Raft a failure hint if the member appears to be down.
  mutating func checkForFailure(of member: NodeID) {
    guard peers.appearsDown(member) else { return }
    if member == replica.leader, !replica.consensus.suspectsLeader {
      logThrottled(.info, "leader \(member) refuses connections; shortening the election timeout")
    }
    replica.suspectFailure(of: member, now: now)
  }

  mutating func handleLinkLoss(_ loss: PeerTransport.Loss) {
    switch loss {
    case .bulk(let member): replica.didLoseLink(to: member)
    case .consensus(let retryAt, let warning):
      timers.scheduleHousekeeping(noLaterThan: retryAt)
      if let warning { log(.warning, warning) }
    }
  }
}
