import RoostBase
import RoostCodec
import RoostRaft
import RoostReplica

/// Carries out the actions of a ``GracefulShutdown``.
extension Server {
  /// Whether shutdown is complete and the driver can release its resources.
  package var isStopped: Bool { shutdown.isFinished }

  package mutating func beginShutdown() {
    guard !shutdown.hasBegun else { return }
    timers.scheduleHousekeeping(at: now)
    shutdown.begin(now: now)
    handOver()
  }

  /// Advances the shutdown until it has to wait.
  mutating func advanceShutdown() {
    timers.scheduleHousekeeping(noLaterThan: now.advanced(by: .milliseconds(2)))
    while true {
      switch shutdown.advance(shutdownConditions, connections, now: now) {
      case .wait: return
      case .proceed: break
      case .closeListener: context.node.isStopping = true
      case .notify(let ids, let isLastBatch):
        for id in ids where isTranslated(id) {
          connections[id].beginGracefulShutdown()
          connections.scheduleFlush(id)
        }
        guard isLastBatch else { return }
      case .rejectNewRequests: replica.policy.beginShutdown()
      case .handOver: handOver()
      case .reportDamagedFiles:
        log(.error, "stopping with damaged files; the next start may need a leader to repair them")
      }
    }
  }

  private var shutdownConditions: GracefulShutdown.Conditions {
    GracefulShutdown.Conditions(
      isLeader: replica.consensus.isLeader,
      hasLeader: replica.leader != .zero,
      hasScheduledRetries: retries.hasScheduledRetries,
      hasRequestsInFlight: !replica.isIdle,
      hasPostponedReplies: replica.waiterBudget.isExhausted,
      isSavingSnapshot: replica.isSavingSnapshot
    )
  }

  /// Starts a leadership transfer if this node leads, so the cluster needn't wait for a timeout.
  private mutating func handOver() {
    if replica.consensus.isLeader, peers.hasOpenLink, replica.transferLeadership(now: now) {
      shutdown.didBeginHandover(now: now)
    }
  }
}
