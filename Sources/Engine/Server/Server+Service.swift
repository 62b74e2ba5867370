import RoostBase
import RoostCodec
import RoostReplica
import RoostWire

/// The server's part in acting on the node's ``ServiceState``.
extension Server {
  /// Returns whether a client has waited long enough for this node to serve again.
  func mustLeave(_ id: ConnectionID) -> Bool {
    let state = context.node.service
    // The time of the client's admission stands in for the time at which it connected.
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
