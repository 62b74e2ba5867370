import RoostBase
import RoostCodec
import RoostReplica
import RoostWire

/// The way to one other member: connections that this node dials again whenever they are lost.
///
/// There are two, so that consensus never waits behind what clients cause: the *consensus* lane has elections, heartbeats and
/// the log; the *bulk* lane has forwarded requests, their replies, and snapshots. What the member says comes on the connections
/// that it dialled itself. While there is no connection, messages are dropped: the protocol repeats what matters.
///
/// A connection on which packets were lost for a while waits twice as long before each attempt to send them again, so after an
/// outage it is silent for about as long as the outage was, and its other end may be heard all the while over another one. So
/// each connection that is used is *probed*: the member answers on the same connection, or it is closed and dialled anew. Only if
/// the member's system has not even acknowledged what was sent, though: one that has a busy processor is left in peace for longer.
///
/// One that nobody uses is probed now and then too. Firewalls forget connections that are quiet for minutes, and the first request
/// on it would be lost.
struct Link: Sendable {
  enum Lane: Sendable { case consensus, bulk }

  /// One of the two connections.
  struct LaneState: Sendable {
    var connection: ConnectionID?
    var isOpen = false
    var nextAttempt = Instant(nanoseconds: 0)
    var failures = 0
    /// Whether anything was sent since the last probe.
    var hasSent = false
    /// When the probe was sent that is not answered.
    var probedAt: Instant?
    /// No probe is sent before.
    var nextProbe = Instant(nanoseconds: 0)

    mutating func didFail(now: Instant) {
      connection = nil
      isOpen = false
      hasSent = false
      probedAt = nil
      failures += 1
      // 50 ms, doubled up to 0.4 s: a member that is back is found again well within an election.
      nextAttempt = now.advanced(by: .milliseconds(25 << min(failures, 4)))
    }
  }

  let member: NodeID
  /// Where it may be, tried in turn: first where the log says that it is, then where the operator does.
  var addresses: [String]
  /// Set when the member has left: until then it may still be told of that.
  var expiresAt: Instant?
  var consensus = LaneState()
  var bulk = LaneState()
  /// The last reason that was logged, so that a member that is down is one line and not one a second.
  var lastReason: String?

  subscript(lane: Lane) -> LaneState {
    get { lane == .consensus ? consensus : bulk }
    set { if lane == .consensus { consensus = newValue } else { bulk = newValue } }
  }

  func has(_ id: ConnectionID) -> Bool { consensus.connection == id || bulk.connection == id }

  func lane(of id: ConnectionID) -> Lane { consensus.connection == id ? .consensus : .bulk }

  /// Returns the address for the lane's current attempt.
  ///
  /// Each failure advances to the next one.
  func address(for lane: Lane) -> String { addresses[self[lane].failures % addresses.count] }
}

/// Links: how this node reaches the other members.
extension Server {
  /// Dials what is not there, and probes what is.
  mutating func maintainLinks() {
    for action in peers.poll(now: now) {
      switch action {
      case .dial(let member, let lane): dial(member, lane)
      case .probe(let id): append(to: id) { $0.appendFrame(.probe, correlationID: 0) { _ in } }
      case .inspect(let id): steps.append(.inspect(id))
      }
    }
  }

  /// Takes how much of what was sent the other side's system has not acknowledged.
  package mutating func didInspect(_ id: ConnectionID, unacknowledgedByteCount: Int) {
    guard hasConnection(id),
      let probedAt = peers.failedProbe(
        on: id,
        isAcknowledged: unacknowledgedByteCount <= 0,
        now: now
      )
    else { return }
    let silence = now.nanoseconds(since: probedAt) / 1_000_000
    close(id, because: "it answered nothing for \(silence) ms")
  }

  private mutating func dial(_ member: NodeID, _ lane: Link.Lane) {
    let until = now.advanced(by: settings.dialTimeout)
    let codec = ConnectionProtocol.native(
      NativeCodec(expecting: .helloReply, bodyLimit: FrameHeader.bodyLimit)
    )
    let id = connections.add(
      Connection(codec: codec, phase: .connecting(until: until), source: .network)
    )
    let address = peers.beginDial(to: member, lane, on: id)
    steps.append(.connect(id, address: address))
  }

  /// A connection that this node opened is there.
  package mutating func didConnect(_ id: ConnectionID) {
    guard hasConnection(id), let member = peers.member(dialedOn: id) else { return }
    let hello = Hello(
      role: .member,
      cluster: settings.cluster,
      sender: settings.id,
      receiver: member
    )
    append(to: id) { hello.encode(into: &$0) }
  }

  /// Takes the answer to this node's own greeting.
  mutating func handleHelloReply(_ reply: HelloReply, on id: ConnectionID) {
    guard let member = peers.member(dialedOn: id) else { return }
    guard reply.verdict == .accepted else { return close(id, because: reason(for: reply.verdict)) }
    guard reply.cluster == settings.cluster, reply.node == member else {
      return close(id, because: "another node answers at its address")
    }
    connections[id].phase = .open
    connections[id].peer = .member(member)
    guard peers.didOpen(id, now: now) == .consensus, let addresses = peers.addresses(of: member)
    else { return }
    log(.info, "connected to member \(member) at \(addresses[0])")
    if !peers.hasDialed(member, .bulk) { dial(member, .bulk) }
    if bootstrap != nil { sendBootstrapNotice(on: id) }
  }

  private func reason(for refusal: HelloVerdict) -> String {
    switch refusal {
    case .unknownMember:
      "it knows no member \(settings.id); if this node was removed from the cluster, end it"
    case .notEncrypted:
      "it takes TLS alone: give this node --tls-certificate, --tls-key and --tls-ca too"
    case .wrongCertificate:
      "it takes this node's certificate for no member \(settings.id)'s; its log says why"
    default: "it refused this node: \(refusal)"
    }
  }

  mutating func handleLinkLoss(_ loss: PeerTransport.Loss) {
    switch loss {
    case .bulk(let member): replica.didLoseLink(to: member, into: &effects)
    case .consensus(let retryAt, let warning):
      timers.scheduleHousekeeping(noLaterThan: retryAt)
      if let warning { log(.warning, warning) }
    }
  }
}
