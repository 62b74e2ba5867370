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
  var waiting: [ClientTicket] = []
  /// Members that have not answered yet; nil: no survey is under way.
  var missing: [NodeID]?
  var until = Instant.distantFuture
  var answers: [NodeStatus] = []
  /// Members that did not answer in time.
  var silent: [NodeID] = []
  /// The newest result, and until when it is good.
  var result: [UInt8] = []
  var resultUntil = Instant(nanoseconds: 0)
}

extension Server {
  /// Answers a client how the cluster is, at once or when the members have answered.
  mutating func survey(for client: ClientTicket) {
    let recent = survey.result
    guard now >= survey.resultUntil else { return answer(recent.span, to: client) }
    survey.waiting.append(client)
    guard survey.missing == nil else { return }
    survey.answers = []
    survey.until = now.advanced(by: Survey.patience)
    var asked: [NodeID] = []
    for member in replica.consensus.membership.members where member.id != settings.id {
      guard let id = way(to: member.id, .bulk) else { continue }
      append(to: id) { $0.appendFrame(.memberStatus, correlation: 0) { _ in } }
      asked.append(member.id)
    }
    survey.missing = asked
    finishSurveyIfComplete()
  }

  /// Tells a member how this node is.
  mutating func answerSurvey(of member: NodeID) {
    guard let id = way(to: member, .bulk) else { return }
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
    let status = try NodeStatus(decodingAll: body)
    survey.silent.removeAll { $0 == member }
    guard status.node == member, let place = survey.missing?.firstIndex(of: member) else { return }
    survey.missing?.remove(at: place)
    survey.answers.append(status)
    finishSurveyIfComplete()
  }

  /// Ends a survey whose members have had their time.
  mutating func endSurveyInTime() {
    guard let missing = survey.missing, now >= survey.until else { return }
    survey.silent = missing
    finishSurvey()
  }

  private mutating func finishSurveyIfComplete() {
    guard let missing = survey.missing else { return }
    if missing.allSatisfy({ survey.silent.contains($0) }) { finishSurvey() }
  }

  private mutating func finishSurvey() {
    let cluster = ClusterStatus(asked: settings.id, nodes: survey.answers + [status()])
    survey.missing = nil
    survey.until = .distantFuture
    let result = cluster.encoded()
    survey.result = result
    survey.resultUntil = now.advanced(by: Survey.freshness)
    let clients = survey.waiting
    survey.waiting = []
    for client in clients { answer(result.span, to: client) }
  }

  /// Answers a client with what the replica knows nothing of.
  mutating func answer(_ reply: borrowing Span<UInt8>, to client: ClientTicket) {
    let id = ConnectionID(token: client.connection)
    guard has(id) else { return }
    if connections.span[id.slot].codec.isTranslated {
      translate(reply, to: client.correlation, on: id)
    } else {
      connections[id.slot].outbox.appendFrame(.reply, correlation: client.correlation, reply)
      markDirty(id)
    }
  }
}
