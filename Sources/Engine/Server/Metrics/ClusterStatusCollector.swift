import RoostBase
import RoostCodec
import RoostRaft
import RoostReplica
import RoostWire

/// Collects the status of every member to serve cluster status requests.
///
/// Concurrent requests share one round of queries, and the result is cached briefly. Members that
/// timed out in the previous round are still queried but don't delay the result.
struct ClusterStatusCollector: Sendable {
  /// The maximum time to wait for the response of a member that is on a fast link.
  static let timeout = Duration.milliseconds(150)
  /// The lifetime of a cached result.
  static let cacheTTL = Duration.milliseconds(100)

  private var waitingClients = FIFOQueue<ClientTicket>()
  /// The number of clients at the front of the queue whose round has ended.
  private var readyCount = 0
  /// The members that haven't responded yet, or `nil` if no round is in progress.
  private var pendingMembers: [(id: NodeID, deadline: Instant)]?
  private var responses: [NodeStatus] = []
  /// The members that timed out and haven't responded since.
  private var unresponsiveMembers: [NodeID] = []
  /// The most recent encoded result, with the incarnations and with their hashes.
  private var results: (full: [UInt8], masked: [UInt8]) = ([], [])
  private var resultExpiresAt = Instant(nanoseconds: 0)

  /// Whether a round is in progress and all responsive members have replied.
  var isComplete: Bool { pendingMembers != nil && awaitedDeadline == nil }

  var nextDeadline: Instant {
    readyCount > 0 || isComplete ? Instant(nanoseconds: 0) : awaitedDeadline ?? .distantFuture
  }

  /// The last deadline of the members that the round waits for, or `nil` if there are none.
  private var awaitedDeadline: Instant? {
    pendingMembers?.filter { !unresponsiveMembers.contains($0.id) }.map(\.deadline).max()
  }

  var hasWaitingClients: Bool { !waitingClients.isEmpty }

  func hasFreshResult(now: Instant) -> Bool { now < resultExpiresAt }

  func result(showingIncarnations: Bool) -> [UInt8] {
    showingIncarnations ? results.full : results.masked
  }

  /// Queues a client for the next result and returns whether the caller must begin a round.
  mutating func enqueue(_ client: ClientTicket) -> Bool {
    waitingClients.append(client)
    return pendingMembers == nil
  }

  mutating func begin(awaiting members: [(id: NodeID, deadline: Instant)]) {
    responses = []
    pendingMembers = members
  }

  mutating func record(_ status: NodeStatus, from member: NodeID) {
    unresponsiveMembers.removeAll { $0 == member }
    guard status.node == member, let index = pendingMembers?.firstIndex(where: { $0.id == member })
    else { return }
    pendingMembers?.remove(at: index)
    responses.append(status)
  }

  /// Stops waiting for the remaining members if their deadlines have passed.
  mutating func expire(now: Instant) {
    guard let pendingMembers, now >= awaitedDeadline ?? .distantFuture else { return }
    unresponsiveMembers = pendingMembers.map(\.id)
  }

  /// Ends the round, which makes all waiting clients ready.
  mutating func finish(localStatus: NodeStatus, now: Instant) {
    pendingMembers = nil
    let id = localStatus.node
    let nodes = responses + [localStatus]
    results.full = ClusterStatus(responder: id, nodes: nodes).encoded()
    results.masked = ClusterStatus(responder: id, nodes: nodes.map(\.maskingIncarnations)).encoded()
    resultExpiresAt = now.advanced(by: Self.cacheTTL)
    readyCount = waitingClients.count
  }

  mutating func popReadyClient() -> ClientTicket? {
    guard readyCount > 0 else { return nil }
    readyCount -= 1
    return waitingClients.popFirst()
  }
}

extension Server {
  /// Replies with the cluster status, querying the members first if no result is cached.
  mutating func collectClusterStatus(for client: ClientTicket) {
    guard !statusCollector.hasFreshResult(now: now) else { return handleStatusQuery(from: client) }
    guard statusCollector.enqueue(client) else { return }
    var queriedMembers: [(id: NodeID, deadline: Instant)] = []
    for member in replica.consensus.membership.members where member.id != settings.id {
      guard let id = peers.connection(to: member.id, .bulk) else { continue }
      append(to: id) { $0.appendFrame(.memberStatus, correlationID: 0) { _ in } }
      queriedMembers.append((member.id, now.advanced(by: statusTimeout(for: member.id))))
    }
    statusCollector.begin(awaiting: queriedMembers)
  }

  /// Returns the time to wait for a member's status.
  ///
  /// It is also the silence after which the member no longer appears alive, so that a leader that
  /// was silent throughout the wait is reported as missing rather than late.
  func statusTimeout(for member: NodeID) -> Duration {
    ClusterStatusCollector.timeout + peers.delayAllowance(for: member, now: now)
  }

  /// Sends this node's status to the member that requested it.
  mutating func handleStatusRequest(from member: NodeID) {
    guard let id = peers.connection(to: member, .bulk) else { return }
    let status = self.status()
    append(to: id) { output in
      output.appendFrame(.memberStatusReply, correlationID: 0) { status.encode(into: &$0) }
    }
  }

  /// Records a member's status response.
  mutating func handleStatusReply(
    _ body: borrowing Span<UInt8>,
    from member: NodeID
  ) throws(WireError) {
    statusCollector.record(try NodeStatus(decodingAll: body), from: member)
  }

  /// Ends a round that is complete or has timed out, and answers some of the clients that waited.
  mutating func advanceStatusCollection() {
    statusCollector.expire(now: now)
    if statusCollector.isComplete { statusCollector.finish(localStatus: status(), now: now) }
    for _ in 0..<scheduler.visitLimit {
      guard let client = statusCollector.popReadyClient() else { return }
      handleStatusQuery(from: client)
    }
  }
}
