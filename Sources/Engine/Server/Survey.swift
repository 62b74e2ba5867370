import RoostBase
import RoostCodec
import RoostRaft
import RoostReplica
import RoostWire

/// Asks all members how they are, for clients that want to see the whole cluster.
///
/// However many clients ask, members are asked once: those who come while a survey is under way, or shortly after, share its
/// result. A member that did not answer the last time is asked again, and not waited for.
struct Survey: Sendable {
  /// How long a member may take to answer.
  static let patience = Duration.milliseconds(150)
  /// How long a result is good for further clients.
  static let freshness = Duration.milliseconds(100)

  /// Clients that wait for the result.
  private var waiting: [ClientTicket] = []
  /// Members that have not answered yet; nil: no survey is under way.
  private var missing: [NodeID]?
  private(set) var until = Instant.distantFuture
  private var answers: [NodeStatus] = []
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
    answers = []
    missing = members
    until = now.advanced(by: Self.patience)
  }

  mutating func record(_ status: NodeStatus, from member: NodeID) {
    silent.removeAll { $0 == member }
    guard status.node == member, let index = missing?.firstIndex(of: member) else { return }
    missing?.remove(at: index)
    answers.append(status)
  }

  /// Stops waiting for the remaining members if the deadline has passed.
  mutating func expire(now: Instant) {
    if now >= until, let missing { silent = missing }
  }

  /// Ends the survey and returns the encoded cluster status and the clients waiting for it.
  mutating func finish(
    localStatus: NodeStatus,
    now: Instant
  ) -> (result: [UInt8], clients: [ClientTicket]) {
    missing = nil
    until = .distantFuture
    result = ClusterStatus(asked: localStatus.node, nodes: answers + [localStatus]).encoded()
    resultUntil = now.advanced(by: Self.freshness)
    defer { waiting = [] }
    return (result, waiting)
  }
}

extension Server {
  /// Answers a client how the cluster is, at once or when the members have answered.
  mutating func survey(for client: ClientTicket) {
    if let cached = survey.cachedResult(now: now) { return answer(cached.span, to: client) }
    guard survey.enqueue(client) else { return }
    var asked: [NodeID] = []
    for member in replica.consensus.membership.members where member.id != settings.id {
      guard let id = peers.way(to: member.id, .bulk) else { continue }
      append(to: id) { $0.appendFrame(.memberStatus, correlation: 0) { _ in } }
      asked.append(member.id)
    }
    survey.begin(awaiting: asked, now: now)
    finishSurveyIfComplete()
  }

  /// Tells a member how this node is.
  mutating func answerSurvey(of member: NodeID) {
    guard let id = peers.way(to: member, .bulk) else { return }
    let status = self.status()
    append(to: id) { output in
      output.appendFrame(.memberStatusReply, correlation: 0) { status.encode(into: &$0) }
    }
  }

  /// Takes in how a member is.
  mutating func takeStatus(
    _ body: borrowing Span<UInt8>,
    of member: NodeID
  ) throws(WireError) {
    survey.record(try NodeStatus(decodingAll: body), from: member)
    finishSurveyIfComplete()
  }

  /// Ends a survey whose members have had their time.
  mutating func endSurveyInTime() {
    survey.expire(now: now)
    finishSurveyIfComplete()
  }

  private mutating func finishSurveyIfComplete() {
    guard survey.isComplete else { return }
    let (result, clients) = survey.finish(localStatus: status(), now: now)
    for client in clients { answer(result.span, to: client) }
  }

  /// Answers a client with what the replica knows nothing of.
  mutating func answer(_ reply: borrowing Span<UInt8>, to client: ClientTicket) {
    let id = ConnectionID(token: client.connection)
    guard has(id) else { return }
    if connections[id].codec.isTranslated {
      translate(reply, to: client.correlation, on: id)
    } else {
      connections[id].outbox.appendFrame(.reply, correlation: client.correlation, reply)
      connections.markDirty(id)
    }
  }
}
