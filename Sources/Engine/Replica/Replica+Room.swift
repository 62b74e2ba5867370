import RoostBase
import RoostRaft
import RoostWire

/// Full disks: which requests are refused, who leads then, and what becomes of those that were on their way.
extension Replica {
  /// Whether this node's disk has space for client requests.
  package var admitsRequests: Bool { admission.hasDiskSpace }

  /// Whether an entry could be committed: this node and enough others have room for it.
  var hasRoom: Bool { admitsRequests && consensus.quorumHasRoom }

  /// Looks, as a leader, whether the members have room on their disks.
  mutating func mindRoom(now: Instant, into effects: inout ReplicaEffects) {
    let isFull = consensus.isLeader && !consensus.quorumHasRoom
    if admission.updateQuorum(isFull: isFull, now: now), consensus.isLeader, hasOthers {
      effects.warnings.append(
        isFull
          ? "too few members have room on their disks: writes are refused until they have; reads go on"
          : "enough members have room on their disks again: writes go on"
      )
    }
    guard isFull, admission.hasQuorumBeenFull(for: forwardPatience, now: now) else { return }
    answerStuckRequests(into: &effects)
  }

  private var hasOthers: Bool { consensus.membership.members.count > 1 }

  /// Tells those who wait for entries that full disks can't take that nobody knows when, or whether, they will be written.
  private mutating func answerStuckRequests(into effects: inout ReplicaEffects) {
    for waiter in proposals.takeWaiters() { answer(waiter, Failure(.timedOut), into: &effects) }
  }
}
