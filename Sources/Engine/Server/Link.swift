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
  struct Way: Sendable {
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
  var endsAt: Instant?
  var consensus = Way()
  var bulk = Way()
  /// The last reason that was logged, so that a member that is down is one line and not one a second.
  var lastReason: String?

  subscript(lane: Lane) -> Way {
    get { lane == .consensus ? consensus : bulk }
    set { if lane == .consensus { consensus = newValue } else { bulk = newValue } }
  }

  func has(_ id: ConnectionID) -> Bool { consensus.connection == id || bulk.connection == id }

  func lane(of id: ConnectionID) -> Lane { consensus.connection == id ? .consensus : .bulk }
}

/// Links: how this node reaches the other members.
extension Server {
  func link(to member: NodeID) -> Int? { links.firstIndex { $0.member == member } }

  func isLink(_ id: ConnectionID) -> Bool { links.contains { $0.has(id) } }

  /// The connection on which something for a member leaves.
  ///
  /// That is the one that this node dialled, or else the one that the member did: who has just been invited knows nobody's
  /// address, and answers where it was asked.
  func way(to member: NodeID, _ lane: Link.Lane) -> ConnectionID? {
    guard let place = link(to: member) else { return inbound[member] }
    let way = links[place][lane]
    if way.isOpen { return way.connection }
    if lane == .bulk, links[place].consensus.isOpen, !links[place].bulk.isOpen { return nil }
    return inbound[member]
  }

  /// Dials what is not there, and probes what is.
  mutating func keepLinks() {
    for place in links.indices where links[place].endsAt == nil {
      probe(place, .consensus)
      probe(place, .bulk)
      if links[place].consensus.connection == nil, now >= links[place].consensus.nextAttempt {
        dial(place, .consensus)
      }
      if links[place].consensus.isOpen, links[place].bulk.connection == nil,
        now >= links[place].bulk.nextAttempt
      {
        dial(place, .bulk)
      }
    }
  }

  /// Closes a connection that has not answered its last probe in time; sends another one if it was used since.
  private mutating func probe(_ place: Int, _ lane: Link.Lane) {
    guard links[place][lane].isOpen, let id = links[place][lane].connection else { return }
    if let probedAt = links[place][lane].probedAt {
      if now >= probedAt.advanced(by: settings.linkSilence) { steps.append(.inspect(id)) }
      return
    }
    let rest = links[place][lane].hasSent ? .zero : settings.linkSilence * 10
    guard now >= links[place][lane].nextProbe.advanced(by: rest) else { return }
    links[place][lane].hasSent = false
    links[place][lane].probedAt = now
    links[place][lane].nextProbe = now.advanced(by: settings.linkSilence / 3)
    append(to: id) { $0.appendFrame(.probe, correlation: 0) { _ in } }
  }

  /// Takes how much of what was sent the other side's system has not acknowledged.
  package mutating func didInspect(_ id: ConnectionID, unacknowledgedByteCount: Int) {
    guard has(id), let place = links.firstIndex(where: { $0.has(id) }),
      let probedAt = links[place][links[place].lane(of: id)].probedAt,
      unacknowledgedByteCount > 0 || now >= probedAt.advanced(by: settings.linkSilence * 8)
    else { return }
    let silence = now.nanoseconds(since: probedAt) / 1_000_000
    close(id, because: "it answered nothing for \(silence) ms")
  }

  /// Bytes have left that had waited: the member's system takes them, so the connection lives.
  mutating func didMove(_ id: ConnectionID) {
    guard let place = links.firstIndex(where: { $0.has(id) }) else { return }
    let lane = links[place].lane(of: id)
    if links[place][lane].probedAt != nil { links[place][lane].probedAt = now }
  }

  private mutating func dial(_ place: Int, _ lane: Link.Lane) {
    let addresses = links[place].addresses
    let address = addresses[links[place][lane].failures % addresses.count]
    let until = now.advanced(by: settings.dialDeadline)
    let codec = Voice.native(
      NativeCodec(expecting: .helloReply, bodyLimit: FrameHeader.bodyLimit)
    )
    let id = add(Connection(codec: codec, phase: .connecting(until: until), source: .network))
    links[place][lane].connection = id
    steps.append(.connect(id, address: address))
  }

  /// A connection that this node opened is there.
  package mutating func didConnect(_ id: ConnectionID) {
    guard has(id), let place = links.firstIndex(where: { $0.has(id) }) else { return }
    let hello = Hello(
      role: .member,
      cluster: settings.cluster,
      sender: settings.id,
      receiver: links[place].member
    )
    append(to: id) { hello.encode(into: &$0) }
  }

  /// Takes the answer to this node's own greeting.
  mutating func take(_ reply: HelloReply, on id: ConnectionID) {
    guard let place = links.firstIndex(where: { $0.has(id) }) else { return }
    let member = links[place].member
    guard reply.verdict == .accepted else { return close(id, because: reason(for: reply.verdict)) }
    guard reply.cluster == settings.cluster, reply.node == member else {
      return close(id, because: "another node answers at its address")
    }
    connections[id.slot].phase = .open
    connections[id.slot].peer = .member(member)
    let lane = links[place].lane(of: id)
    links[place][lane].isOpen = true
    links[place][lane].nextProbe = now
    links[place][lane].failures = 0
    links[place].lastReason = nil
    guard lane == .consensus else { return }
    say(.info, "connected to member \(member) at \(links[place].addresses[0])")
    if links[place].bulk.connection == nil { dial(place, .bulk) }
    if founding != nil { sendNotice(on: id) }
  }

  private func reason(for refusal: HelloVerdict) -> String {
    switch refusal {
    case .unknownMember:
      "it knows no member \(settings.id); if this node was removed from the cluster, end it"
    case .notEncrypted:
      "it takes TLS alone: give this node --tls-certificate, --tls-key and --tls-authority too"
    case .wrongCertificate:
      "it takes this node's certificate for no member \(settings.id)'s; its log says why"
    default: "it refused this node: \(refusal)"
    }
  }

  /// A connection of a link is gone.
  mutating func lose(_ place: Int, _ id: ConnectionID, because reason: String?) {
    let lane = links[place].lane(of: id)
    let (member, wasOpen) = (links[place].member, links[place][lane].isOpen)
    let addresses = links[place].addresses
    let address = addresses[links[place][lane].failures % addresses.count]
    links[place][lane].didFail(now: now)
    // With the bulk lane go the replies to what was forwarded on it.
    if lane == .bulk { return replica.lostLink(to: member, into: &effects) }
    nextHousekeeping = min(nextHousekeeping, links[place].consensus.nextAttempt)
    let text = reason ?? "it closed the connection"
    guard wasOpen || links[place].lastReason != text else { return }
    links[place].lastReason = text
    say(.warning, "no connection to member \(member) at \(address): \(text)")
  }

  /// Something was sent to a member.
  mutating func didUse(_ member: NodeID, _ lane: Link.Lane) {
    if let place = link(to: member) { links[place][lane].hasSent = true }
  }

  /// A member has answered a probe.
  mutating func didAnswerProbe(_ member: NodeID, on id: ConnectionID) {
    guard let place = link(to: member), links[place].has(id) else { return }
    links[place][links[place].lane(of: id)].probedAt = nil
  }

  /// A member said something on a connection that it has dialled.
  mutating func didHear(_ member: NodeID, on id: ConnectionID) {
    meters.didHear(member, now: now)
    if inbound[member] != id, !isLink(id) { inbound[member] = id }
  }
}
