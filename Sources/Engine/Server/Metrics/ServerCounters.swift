package import RoostBase
import RoostCodec
import RoostRaft
import RoostReplica
package import RoostWire

/// What has happened to connections since the start.
package struct ServerCounters: Sendable {
  var accepted: UInt64 = 0
  var rejectedAtConnectionLimit: UInt64 = 0
  var rejectedHandshakes: UInt64 = 0
  package internal(set) var malformed: UInt64 = 0
  var oversized: UInt64 = 0
  var silent: UInt64 = 0
  var slow: UInt64 = 0
  var flooding: UInt64 = 0
  var acceptFailures: UInt64 = 0
  var events: UInt64 = 0
  var snapshotBytes: UInt64 = 0

  func fill(_ status: inout NodeStatus) {
    status[.accepted] = accepted
    status[.refusedBusy] = rejectedAtConnectionLimit
    status[.refusedHellos] = rejectedHandshakes
    status[.malformed] = malformed
    status[.oversized] = oversized
    status[.silent] = silent
    status[.slow] = slow
    status[.flooding] = flooding
    status[.acceptFailures] = acceptFailures
    status[.events] = events
    status[.snapshotBytes] = snapshotBytes
  }
}

extension Server {
  package var counters: ServerCounters { metrics.counters }

  /// How this node is, at this moment.
  package func status() -> NodeStatus {
    var status = replica.status(now: now)
    status.cluster = settings.cluster
    status.journal = settings.journalBackEnd
    if bootstrap?.hasLostDisk == true { status[.fault] = UInt64(MemberFault.lostData.rawValue) }
    status[.watches] = UInt64(replica.watchCount)
    connections.report(into: &status)
    metrics.report(into: &status, now: now)
    return status
  }

  // MARK: Measuring

  /// Takes in what only the driver can measure.
  package mutating func didMeasure(_ field: StatusField, _ value: UInt64) {
    metrics.setGauge(field, to: value)
  }

  /// Takes in how long the last turn took, and answers when the next one is due at the latest; nil: the node has ended.
  ///
  /// One call for all that: for a getter the compiler copies the whole server.
  package mutating func endTurn(nanoseconds: UInt64) -> Instant? {
    metrics.recordTurn(nanoseconds: nanoseconds)
    return isStopped ? nil : nextDeadline
  }

  /// Counts a client's request, whose reply leaves now.
  mutating func measure(_ reply: borrowing Span<UInt8>, to ticket: ClientTicket) {
    metrics.recordReply(to: ticket, error: ErrorCode(in: reply), now: now)
    if let request = audits.takeRequest(for: ticket) {
      finishAudit(request, reply: reply, to: ticket)
    }
  }

  mutating func measureTurn() {
    metrics.didTurn(
      leader: replica.leader,
      term: replica.consensus.term,
      lastIndex: replica.consensus.lastIndex,
      quietNanoseconds: replica.nanosecondsSinceLeaderContact(now: now),
      now: now
    )
  }

  mutating func measureSyncs(through ticket: UInt64) {
    metrics.didSync(through: ticket, now: now)
  }

  /// Remembers something that happened to this node.
  mutating func recordEvent(_ kind: NodeHistoryEvent.Kind, number: UInt64) {
    metrics.recordEvent(kind, number: number, now: now)
  }
}

extension OperationKind {
  /// What kind of work a client's request is.
  init(of kind: FrameKind, _ body: borrowing Span<UInt8>) {
    guard kind == .request else {
      self = .read
      return
    }
    // The command stands behind the identity, which is longer without a session.
    let isOneShot = body.count >= 8 && (0..<8).allSatisfy { body[$0] == 0 }
    let place = isOneShot ? 32 : 24
    self = body.count > place && (48...50).contains(body[place]) ? .lock : .write
  }
}
