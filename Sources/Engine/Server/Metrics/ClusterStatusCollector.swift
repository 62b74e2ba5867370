import RoostBase
import RoostCodec
import RoostRaft
import RoostReplica
import RoostWire

/// Asks all members how they are, for clients that want to see the whole cluster.
///
/// However many clients ask, members are asked once: those who come while a survey is under way, or shortly after, share its
/// result. A member that did not answer the last time is asked again, and not waited for.
struct ClusterStatusCollector: Sendable {
  /// How long a member may take to answer.
  static let timeout = Duration.milliseconds(150)
  /// How long a result is good for further clients.
  static let cacheTTL = Duration.milliseconds(100)

  /// Clients that wait for the result.
  private var waiting: [ClientTicket] = []
  /// Members that have not answered yet; nil: no survey is under way.
  private var missing: [NodeID]?
  private(set) var deadline = Instant.distantFuture
  private var responses: [NodeStatus] = []
  /// Members that did not answer in time.
  private var silent: [NodeID] = []
  /// The newest result, and until when it is good.
  private var result: [UInt8] = []
  private var resultUntil = Instant(nanoseconds: 0)

  /// Whether a survey is running and all members that are worth waiting for have replied.
  var isComplete: Bool { missing?.allSatisfy { silent.contains($0) } ?? false }

  func cachedResult(now: Instant) -> [UInt8]? { now < resultUntil ? result : nil }

  /// Queues a client for the next result.
  ///
  /// Returns whether the caller must begin a survey.
  mutating func enqueue(_ client: ClientTicket) -> Bool {
    waiting.append(client)
    return missing == nil
  }

  mutating func begin(awaiting members: [NodeID], now: Instant) {
    responses = []
    missing = members
    deadline = now.advanced(by: Self.timeout)
  }

  mutating func record(_ status: NodeStatus, from member: NodeID) {
    silent.removeAll { $0 == member }
    guard status.node == member, let index = missing?.firstIndex(of: member) else { return }
    missing?.remove(at: index)
    responses.append(status)
  }

  /// Stops waiting for the remaining members if the deadline has passed.
  mutating func expire(now: Instant) {
    if now >= deadline, let missing { silent = missing }
  }

  /// Ends the survey and returns the encoded cluster status and the clients waiting for it.
  mutating func finish(
    localStatus: NodeStatus,
    now: Instant
  ) -> (result: [UInt8], clients: [ClientTicket]) {
    missing = nil
    deadline = .distantFuture
    result = ClusterStatus(asked: localStatus.node, nodes: responses + [localStatus]).encoded()
    resultUntil = now.advanced(by: Self.cacheTTL)
    defer { waiting = [] }
    return (result, waiting)
  }
}

extension Server {
  /// Answers a client how the cluster is, at once or when the members have answered.
  mutating func collectClusterStatus(for client: ClientTicket) {
    if let cached = statusCollector.cachedResult(now: now) {
      return sendReply(cached.span, to: client)
    }
    guard statusCollector.enqueue(client) else { return }
    var asked: [NodeID] = []
    for member in replica.consensus.membership.members where member.id != settings.id {
      guard let id = peers.connection(to: member.id, .bulk) else { continue }
      append(to: id) { $0.appendFrame(.memberStatus, correlationID: 0) { _ in } }
      asked.append(member.id)
    }
    statusCollector.begin(awaiting: asked, now: now)
    finishStatusCollectionIfComplete()
  }

  /// Tells a member how this node is.
  mutating func handleStatusRequest(of member: NodeID) {
    guard let id = peers.connection(to: member, .bulk) else { return }
    let status = self.status()
    append(to: id) { output in
      output.appendFrame(.memberStatusReply, correlationID: 0) { status.encode(into: &$0) }
    }
  }

  /// Takes in how a member is.
  mutating func handleStatusReply(
    _ body: borrowing Span<UInt8>,
    of member: NodeID
  ) throws(WireError) {
    statusCollector.record(try NodeStatus(decodingAll: body), from: member)
    finishStatusCollectionIfComplete()
  }

  /// Ends a survey whose members have had their time.
  mutating func expireStatusCollection() {
    statusCollector.expire(now: now)
    finishStatusCollectionIfComplete()
  }

  private mutating func finishStatusCollectionIfComplete() {
    guard statusCollector.isComplete else { return }
    let (result, clients) = statusCollector.finish(localStatus: status(), now: now)
    for client in clients { sendReply(result.span, to: client) }
  }

  /// Answers a client with what the replica knows nothing of.
  mutating func sendReply(_ reply: borrowing Span<UInt8>, to client: ClientTicket) {
    let id = ConnectionID(token: client.connection)
    guard hasConnection(id) else { return }
    if connections[id].codec.isTranslated {
      handleReply(reply, to: client.correlationID, on: id)
    } else {
      connections[id].outbox.appendFrame(.reply, correlationID: client.correlationID, reply)
      connections.scheduleFlush(id)
    }
  }
}
