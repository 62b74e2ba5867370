import RoostBase
import RoostRaft
import RoostWire

/// Tracks the connections to other members and decides when to dial, probe, and drop them.
///
/// See ``Link`` for the two lanes and the probe protocol.
struct PeerTransport: Sendable {
  enum Action: Equatable {
    /// Create a connection and pass it to ``PeerTransport/beginDial(to:_:on:)``.
    case dial(NodeID, Link.Lane)
    case probe(ConnectionID)
    /// A probe is overdue. Check whether the peer's kernel acknowledged it.
    case inspect(ConnectionID)
  }

  /// The consequence of losing an outbound connection.
  enum Loss: Equatable {
    /// Replies to requests that were forwarded to the member may be lost.
    case bulk(NodeID)
    /// The consensus lane was lost and will be redialed at `retryAt`.
    ///
    /// `warning` is `nil` if the previous attempt failed for the same reason.
    case consensus(retryAt: Instant, warning: String?)
  }

  /// The time to keep a link to a removed member, so that the member can learn of its removal.
  static let removalGracePeriod = Duration.seconds(2)

  /// The round trip from which a link may lengthen the election timeout, and is always measured.
  private static let longRoundTrip = Duration.milliseconds(30)

  private let probeTimeout: Duration
  private var links: [Link] = []
  /// The most recently active inbound connection from each member.
  private var inbound: [NodeID: ConnectionID] = [:]

  init(probeTimeout: Duration) { self.probeTimeout = probeTimeout }

  // MARK: Lookup

  var linkCount: Int { links.count }

  var hasOpenLink: Bool { links.contains { $0.consensus.isOpen } }

  func isKnown(_ member: NodeID) -> Bool { linkIndex(to: member) != nil || inbound[member] != nil }

  /// Returns the member's addresses (at least one), or `nil` if there is no link to the member.
  func addresses(of member: NodeID) -> [String]? {
    linkIndex(to: member).map { links[$0].addresses }
  }

  /// Adds each link's measurements and findings to `status`.
  func report(into status: inout NodeStatus) {
    for (index, member) in status.members.enumerated() {
      guard let link = linkIndex(to: member.id) else { continue }
      status.members[index].link = links[link].statistics
      if links[link].isOtherCluster { status.members[index].fault = .otherCluster }
    }
  }

  func member(dialedOn id: ConnectionID) -> NodeID? { locate(id).map { links[$0.index].member } }

  /// Returns whether the lane is connecting or open.
  func hasDialed(_ member: NodeID, _ lane: Link.Lane) -> Bool {
    links.contains { $0.member == member && $0[lane].connection != nil }
  }

  private func locate(_ id: ConnectionID) -> (index: Int, lane: Link.Lane)? {
    links.firstIndex { $0.contains(id) }.map { ($0, links[$0].lane(of: id)) }
  }

  private func linkIndex(to member: NodeID) -> Int? { links.firstIndex { $0.member == member } }

  func isLink(_ id: ConnectionID) -> Bool { links.contains { $0.contains(id) } }

  /// Returns the connection to use for sending to a member, or `nil` if none is available.
  ///
  /// Prefers the outbound connection and falls back to an inbound one, because a joining node
  /// doesn't know its peers' addresses yet.
  func connection(to member: NodeID, _ lane: Link.Lane) -> ConnectionID? {
    guard let index = linkIndex(to: member) else { return inbound[member] }
    let state = links[index][lane]
    if state.isOpen { return state.connection }
    if lane == .bulk, links[index].consensus.isOpen, !links[index].bulk.isOpen { return nil }
    return inbound[member]
  }

  /// The consensus connection of each connected peer, in order of ID.
  var consensusConnections: [ConnectionID] {
    Set(links.map(\.member) + inbound.keys).sorted().compactMap { connection(to: $0, .consensus) }
  }

  // MARK: Membership

  /// Adds or updates a link for each member with an address.
  ///
  /// Links to unlisted members expire.
  mutating func setMembers(_ members: [(id: NodeID, addresses: [String])], now: Instant) {
    for (member, addresses) in members where !addresses.isEmpty {
      if let index = linkIndex(to: member) {
        links[index].addresses = addresses
        links[index].expiresAt = nil
      } else {
        links.append(Link(member: member, addresses: addresses))
      }
    }
    for index in links.indices where links[index].expiresAt == nil {
      if !members.contains(where: { $0.id == links[index].member }) {
        links[index].expiresAt = now.advanced(by: Self.removalGracePeriod)
      }
    }
  }

  /// Removes and returns an expired link.
  ///
  /// The caller closes its connections.
  mutating func popExpiredLink(now: Instant) -> Link? {
    links.firstIndex { now >= $0.expiresAt ?? .distantFuture }.map { links.remove(at: $0) }
  }

  // MARK: Outbound connections

  /// Returns the dials and probes that are due.
  ///
  /// The caller must perform all of them.
  mutating func poll(now: Instant) -> [Action] {
    var actions: [Action] = []
    for index in links.indices where links[index].expiresAt == nil {
      if let action = probe(index, .consensus, now: now) { actions.append(action) }
      if let action = probe(index, .bulk, now: now) { actions.append(action) }
      let lane: Link.Lane = links[index].consensus.isOpen ? .bulk : .consensus
      if links[index][lane].connection == nil, now >= links[index][lane].nextAttempt {
        actions.append(.dial(links[index].member, lane))
      }
    }
    return actions
  }

  /// Assigns a new connection to a lane and returns the address to connect to.
  mutating func beginDial(to member: NodeID, _ lane: Link.Lane, on id: ConnectionID) -> String {
    guard let index = linkIndex(to: member) else {
      preconditionFailure("no link to member \(member)")
    }
    let address = links[index].address(for: lane)
    links[index][lane].connection = id
    links[index][lane].address = address
    links[index][lane].wasRefused = false
    links[index][lane].rejection = nil
    return address
  }

  /// Returns the open outbound connections that don't lead to the member's first address.
  func connectionsToOtherAddresses(of member: NodeID) -> [ConnectionID] {
    guard let link = links.first(where: { $0.member == member }) else { return [] }
    return [link.consensus, link.bulk]
      .filter { $0.isOpen && $0.address != link.addresses[0] }
      .compactMap(\.connection)
  }

  /// Makes the next attempt on each lane use the member's first address.
  mutating func restartAddressRotation(of member: NodeID) {
    guard let index = linkIndex(to: member) else { return }
    links[index].consensus.failures = 0
    links[index].bulk.failures = 0
  }

  func lastFailureReason(of member: NodeID) -> String? {
    linkIndex(to: member).flatMap { links[$0].lastFailureReason }
  }

  func isIntroduction(_ id: ConnectionID) -> Bool {
    locate(id).map { $0.lane == .consensus && links[$0.index].isIntroducing } ?? false
  }

  /// Records a failed handshake, which determines the form of the next one.
  mutating func didReject(_ id: ConnectionID, _ result: HandshakeResult) {
    if let (index, lane) = locate(id) { links[index][lane].rejection = result }
  }

  /// Records a completed handshake and returns its lane, or `nil` if `id` isn't part of a link.
  mutating func didOpen(_ id: ConnectionID, now: Instant) -> Link.Lane? {
    guard let (index, lane) = locate(id) else { return nil }
    links[index][lane].isOpen = true
    links[index][lane].nextProbe = now
    links[index][lane].failures = 0
    links[index].lastFailureReason = nil
    links[index].isOtherCluster = false
    return lane
  }

  mutating func didReceiveRefusal(on id: ConnectionID) {
    if let (index, lane) = locate(id) { links[index][lane].wasRefused = true }
  }

  /// Returns whether a member refuses new connections and has none open to this node.
  ///
  /// This usually means that its process has exited, but a firewall can have the same effect.
  func appearsDown(_ member: NodeID) -> Bool {
    inbound[member] == nil && links.contains { $0.member == member && $0.consensus.wasRefused }
  }

  /// Schedules a closed connection to be redialed.
  ///
  /// Returns `nil` if `id` isn't part of a link.
  mutating func didLose(_ id: ConnectionID, because reason: String?, now: Instant) -> Loss? {
    guard let (index, lane) = locate(id) else { return nil }
    let member = links[index].member
    let address = links[index].address(for: lane)
    let wasOpen = links[index][lane].isOpen
    links[index][lane].didFail(now: now)
    if lane == .bulk { return .bulk(member) }
    let retryAt = links[index].consensus.nextAttempt
    guard !links[index].isIntroducing else {
      links[index].isIntroducing = false
      return .consensus(retryAt: retryAt, warning: nil)
    }
    links[index].isOtherCluster = links[index].consensus.rejection == .otherCluster
    links[index].isIntroducing = links[index].consensus.rejection == .wrongCertificate
    // The introduction must go to the same address.
    if links[index].isIntroducing { links[index].consensus.failures -= 1 }
    links[index].statistics.failureCount += 1
    let text = reason ?? "connection closed by peer"
    let isRepeat = !wasOpen && links[index].lastFailureReason == text
    links[index].lastFailureReason = text
    return .consensus(
      retryAt: retryAt,
      warning: isRepeat ? nil : "no connection to member \(member) at \(address): \(text)"
    )
  }

  // MARK: Probes

  private mutating func probe(_ index: Int, _ lane: Link.Lane, now: Instant) -> Action? {
    let state = links[index][lane]
    guard state.isOpen, let id = state.connection else { return nil }
    if let start = state.probe?.progressAt {
      return now >= start.advanced(by: probeTimeout) ? .inspect(id) : nil
    }
    let isFar = links[index].recentRoundTrips.last.map { $0 > Self.longRoundTrip } ?? false
    let idleDelay = state.hasSent || lane == .consensus && isFar ? .zero : probeTimeout * 10
    guard now >= state.nextProbe.advanced(by: idleDelay) else { return nil }
    links[index][lane].hasSent = false
    links[index][lane].probe = Link.Probe(sentAt: now, progressAt: now)
    links[index][lane].nextProbe = now.advanced(by: probeTimeout / 3)
    return .probe(id)
  }

  mutating func didQueueProbe(on id: ConnectionID, endingAt offset: Int) {
    if let (index, lane) = locate(id) { links[index][lane].probe?.endOffset = offset }
  }

  /// Restarts the probe's timeout and returns `true` if more of the data ahead of it has arrived.
  mutating func didDeliver(through offset: Int, on id: ConnectionID, now: Instant) -> Bool {
    guard let (index, lane) = locate(id), let probe = links[index][lane].probe else { return false }
    links[index][lane].probe?.deliveredOffset = offset
    guard probe.deliveredOffset ?? .max < min(offset, probe.endOffset) else { return false }
    links[index][lane].probe?.progressAt = now
    return true
  }

  mutating func markCongested(_ member: NodeID, now: Instant) {
    guard let index = linkIndex(to: member) else { return }
    links[index].congestedUntil = now.advanced(by: probeTimeout * 4)
  }

  /// Returns the send time of a timed-out probe, or `nil` if the connection should stay open.
  ///
  /// `backlog` is the number of bytes that the peer's kernel hasn't acknowledged. Without any, the
  /// peer is probably just busy, and with many, the link may be saturated. Both get more time.
  /// Every probe gets at least two timeouts, because measuring the progress of the data ahead of it
  /// starts only after the first.
  func failedProbe(on id: ConnectionID, backlog: Int, now: Instant) -> Instant? {
    guard let (index, lane) = locate(id), let probe = links[index][lane].probe else { return nil }
    let factor = backlog <= 0 || now < links[index].congestedUntil ? 8 : backlog > 4096 ? 3 : 2
    let timeout = probeTimeout * factor + min(links[index].roundTrip * 10, .seconds(2))
    return now >= probe.progressAt.advanced(by: timeout) ? probe.sentAt : nil
  }

  /// Returns the time that a quorum needs to reply, even if the nearest other voter has failed.
  func quorumRoundTrip(in membership: Membership) -> Duration {
    let voters = links.filter { membership.isVoter($0.member) }
    let roundTrips = voters.filter(\.consensus.isOpen).map(\.roundTrip).sorted()
    return roundTrips.prefix((voters.count + 1) / 2 + 1).last ?? .zero
  }

  /// Returns the time by which distance, a lost packet, or a slow transfer can delay a message.
  func delayAllowance(for member: NodeID, now: Instant) -> Duration {
    guard let index = linkIndex(to: member) else { return .zero }
    let pause = now < links[index].congestedUntil ? Consensus.transferGracePeriod : .zero
    return min(links[index].roundTrip * 2, .milliseconds(500)) + pause
  }

  /// Marks a lane as active so that it is probed more often.
  mutating func didUse(_ member: NodeID, _ lane: Link.Lane) {
    if let index = linkIndex(to: member) { links[index][lane].hasSent = true }
  }

  /// Clears the connection's outstanding probe and records its round-trip time.
  mutating func didReceiveProbeReply(_ member: NodeID, on id: ConnectionID, now: Instant) {
    guard let index = linkIndex(to: member), links[index].contains(id) else { return }
    let lane = links[index].lane(of: id)
    guard let probe = links[index][lane].probe.take(), lane == .consensus else { return }
    let nanoseconds = now.nanoseconds(since: probe.sentAt)
    links[index].statistics.roundTrips.add(nanoseconds)
    // A probe that waited behind a transfer only shows that the round trip isn't any longer.
    let roundTrip = Duration.nanoseconds(nanoseconds)
    let wasQueued = now < links[index].congestedUntil && !links[index].recentRoundTrips.isEmpty
    guard !wasQueued || roundTrip < links[index].roundTrip else { return }
    links[index].recentRoundTrips = links[index].recentRoundTrips.suffix(4) + [roundTrip]
  }

  // MARK: Inbound connections

  /// Records an inbound connection, unless the member already has one.
  mutating func didAccept(_ id: ConnectionID, from member: NodeID) {
    if inbound[member] == nil { inbound[member] = id }
  }

  /// Makes `id` the member's preferred inbound connection, unless this node dialed it.
  mutating func recordContact(_ member: NodeID, on id: ConnectionID) {
    if inbound[member] != id, !isLink(id) { inbound[member] = id }
  }

  mutating func removeInbound(_ id: ConnectionID, from member: NodeID) {
    if inbound[member] == id { inbound[member] = nil }
  }
}
