import RoostBase
import RoostRaft
import RoostWire

/// Handling of full disks.
extension Replica {
  /// Whether this node's disk has space for client requests.
  package var admitsRequests: Bool { admission.hasDiskSpace }

  /// Whether both this node and a quorum have enough disk space to commit an entry.
  var hasSpaceToCommit: Bool { admitsRequests && consensus.quorumHasDiskSpace }

  /// Logs changes in the quorum's disk space and fails proposals that have stalled for too long.
  mutating func checkDiskSpace(now: Instant, into effects: inout ReplicaEffects) {
    let isFull = consensus.isLeader && !consensus.quorumHasDiskSpace
    if admission.updateQuorum(isFull: isFull, now: now), consensus.isLeader, hasPeers {
      effects.warnings.append(
        isFull
          ? "too few members have free disk space; rejecting writes (reads are unaffected)"
          : "enough members have free disk space again; resuming writes"
      )
    }
    guard isFull, admission.hasQuorumBeenFull(for: forwardTimeout, now: now) else { return }
    failStalledRequests(into: &effects)
  }

  private var hasPeers: Bool { consensus.membership.members.count > 1 }

  /// Replies with a timeout to the requests that can't commit because disks are full.
  ///
  /// These requests are already in the log, so they may still commit later.
  private mutating func failStalledRequests(into effects: inout ReplicaEffects) {
    for waiter in proposals.takeWaiters() { respond(waiter, Failure(.timedOut), into: &effects) }
  }
}
