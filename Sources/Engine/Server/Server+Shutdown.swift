import RoostBase
import RoostCodec
import RoostRaft
import RoostReplica

/// How far a node is that ends politely; each step has until the given moment.
enum ShutdownPhase: Sendable {
  /// What was accepted is finished, and nothing new is.
  case draining(until: Instant)
  /// Another member takes over what this one leads.
  case transferringLeadership(until: Instant)
  /// What was answered is read by those who asked.
  case flushing(until: Instant)
  case stopped
}

/// Ending: finish, hand over, flush.
extension Server {
  package mutating func beginShutdown() {
    replica.admission.beginShutdown()
    shutdownPhase = .draining(until: now.advanced(by: settings.shutdownGracePeriod))
    timers.scheduleHousekeeping(at: now)
    for id in connections.frontendClients() {
      connections[id].beginGracefulShutdown()
      connections.scheduleFlush(id)
    }
  }

  /// Whether the node has ended and the driver may close everything.
  package var isStopped: Bool { if case .stopped = shutdownPhase { true } else { false } }

  /// Goes on with the end.
  mutating func advanceShutdown() {
    timers.scheduleHousekeeping(noLaterThan: now.advanced(by: .milliseconds(2)))
    if case .draining(let until) = shutdownPhase {
      guard replica.isIdle || now >= until else { return }
      // A leader hands over, so that the cluster is not without one for an election timeout.
      let handsOver = peers.hasOpenLink && replica.transferLeadership(now: now)
      shutdownPhase = .transferringLeadership(
        until: handsOver ? now.advanced(by: settings.shutdownGracePeriod) : now
      )
    }
    if case .transferringLeadership(let until) = shutdownPhase {
      guard !replica.consensus.isLeader || now >= until else { return }
      shutdownPhase = .flushing(until: now.advanced(by: .seconds(1)))
    }
    guard case .flushing(let until) = shutdownPhase else { return }
    if !connections.hasPendingClientOutput || now >= until { shutdownPhase = .stopped }
  }
}
