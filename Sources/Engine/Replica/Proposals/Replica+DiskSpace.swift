import RoostBase
import RoostRaft
import RoostWire

/// Full disks: which requests are refused, who leads then, and what becomes of those that were on their way.
extension Replica {
  /// Whether this node's disk has space for client requests.
  package var admitsRequests: Bool { admission.hasDiskSpace }

  /// Whether an entry could be committed: this node and enough others have room for it.
  var hasSpaceToCommit: Bool { admitsRequests && consensus.quorumHasDiskSpace }

  /// Looks, as a leader, whether the members have room on their disks.
  mutating func checkDiskSpace(now: Instant, into effects: inout ReplicaEffects) {
    let isFull = consensus.isLeader && !consensus.quorumHasDiskSpace
    if admission.updateQuorum(isFull: isFull, now: now), consensus.isLeader, hasPeers {
      effects.warnings.append(
        isFull
          ? "too few members have room on their disks: writes are refused until they have; reads go on"
          : "enough members have room on their disks again: writes go on"
      )
    }
    guard isFull, admission.hasQuorumBeenFull(for: forwardTimeout, now: now) else { return }
    failStalledRequests(into: &effects)
  }

  private var hasPeers: Bool { consensus.membership.members.count > 1 }

  /// Tells those who wait for entries that full disks can't take that nobody knows when, or whether, they will be written.
  private mutating func failStalledRequests(into effects: inout ReplicaEffects) {
    for waiter in proposals.takeWaiters() { respond(waiter, Failure(.timedOut), into: &effects) }
  }
}
