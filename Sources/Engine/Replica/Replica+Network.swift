package import RoostBase
import RoostRaft

/// What the server observes about the links to other members.
extension Replica {
  /// Handles a hint, which may be wrong, that a member's process has exited.
  package mutating func suspectFailure(of member: NodeID, now: Instant) {
    consensus.suspectFailure(of: member, now: now)
  }

  /// Handles a new connection for sending Raft messages to a member.
  package mutating func didConnect(to member: NodeID) {
    consensus.didConnect(to: member, into: &raftEffects)
  }

  /// Adapts the election timeout to the time that a quorum needs to reply.
  package mutating func didMeasure(roundTrip: Duration) {
    let timeout = consensus.settings.electionTimeout
    consensus.didMeasure(roundTrip: roundTrip)
    // The timeout also decides which members count as alive.
    if consensus.settings.electionTimeout != timeout { scheduleMaintenance() }
  }

  /// Handles the arrival of more bytes of an incomplete Raft message.
  package mutating func didReceivePart(
    of message: borrowing Span<UInt8>,
    from member: NodeID,
    now: Instant
  ) {
    #if INJECTED_BUGS
    if injectedBug == .livenessWaitsForEntries { return }
    #endif
    consensus.didReceivePart(of: message, from: member, now: now, into: &raftEffects)
    if member == leader { leaderTracker.didReceivePart(now: now) }
  }

  /// Keeps forwarded requests from timing out while a slow link to the leader is making progress.
  ///
  /// Their retries would only add to the backlog that they are waiting behind.
  package mutating func didObserveSlowTransfer(with member: NodeID, now: Instant) {
    guard member == leader else { return }
    forwards.minExpiry = now.advanced(by: forwardTimeout)
    #if INJECTED_BUGS
    if injectedBug == .livenessWaitsForEntries { return }
    #endif
    consensus.didObserveSlowTransfer(now: now, into: &raftEffects)
  }
}
