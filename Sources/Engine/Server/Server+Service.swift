import RoostBase
import RoostCodec
import RoostReplica
import RoostWire

/// The server's part in acting on the node's ``ServiceState``.
extension Server {
  /// Publishes the state for this turn, and logs when the node gets stuck or stops being so.
  mutating func updateServiceState() {
    context.node.service = replica.updateServiceState(now: now)
    context.node.lagNanoseconds = replica.lagNanoseconds(now: now)
    readiness = replica.readiness
    switch context.node.service {
    case .unavailable(.replicaTooStale, _, _) where !hasLoggedStall:
      hasLoggedStall = true
      log(.warning, "this node makes no progress behind its leader; sending its clients elsewhere")
    case .serving where hasLoggedStall:
      hasLoggedStall = false
      log(.info, "this node has caught up; accepting clients again")
    case .serving, .leaderless, .unavailable: break
    }
  }

  /// Returns whether a client has waited long enough for this node to serve again.
  func mustLeave(_ id: ConnectionID) -> Bool {
    let state = context.node.service
    // A client's account changes when it is admitted, which is shortly after it connects.
    return now >= state.streamDeadline(connectionTime: connections[id].accountChangedAt)
      && connections[id].codec.mustLeave(state)
  }

  /// Returns the error that makes a frontend's request either end or wait on an unavailable node.
  ///
  /// A request that a stopping leader has rejected waits for the next leader.
  mutating func replacement(for error: ErrorCode, of ticket: ClientTicket) -> ErrorCode {
    if error == .shuttingDown, !context.node.isStopping { return .notLeader }
    switch context.node.service {
    case .serving, .leaderless: return error
    case .unavailable(let code, _, _):
      guard error == code || error.isRetryable && error.execution == .notExecuted else {
        return error
      }
      let id = ConnectionID(token: ticket.connection)
      return retries.keepWaiting(ticket.correlationID, on: id, now: now) ? .busy : code
    }
  }

  /// The reply to a liveness probe, which has only the information that needs no permission.
  var probeReply: [UInt8] {
    var status = NodeStatus()
    status.node = settings.id
    status.cluster = settings.cluster
    status.leader = context.node.service == .serving ? replica.leader : .zero
    status.clusterTime = context.clusterTime
    status.nanosecondsSinceContact = context.node.lagNanoseconds
    return status.encoded()
  }
}
