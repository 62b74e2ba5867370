import RoostBase
import RoostRaft
import RoostWire

/// Full disks: which requests are refused, who leads then, and what becomes of those that were on their way.
extension Replica {
  /// Whether an entry could be committed: this node and enough others have room for it.
  var hasRoom: Bool { admitsRequests && consensus.quorumHasRoom }

  /// Looks, as a leader, whether the members have room on their disks.
  mutating func mindRoom(now: Instant, into effects: inout ReplicaEffects) {
    guard consensus.isLeader, !consensus.quorumHasRoom else {
      if lacksRoomSince != nil, consensus.isLeader, hasOthers {
        effects.warnings.append("enough members have room on their disks again: writes go on")
      }
      lacksRoomSince = nil
      return
    }
    if lacksRoomSince == nil {
      lacksRoomSince = now
      if hasOthers {
        effects.warnings.append(
          "too few members have room on their disks: writes are refused until they have; reads go on"
        )
      }
    }
    guard let since = lacksRoomSince, now >= since.advanced(by: forwardPatience) else { return }
    answerStuckRequests(into: &effects)
  }

  private var hasOthers: Bool { consensus.membership.members.count > 1 }

  /// Tells those who wait for entries that full disks can't take that nobody knows when, or whether, they will be written.
  private mutating func answerStuckRequests(into effects: inout ReplicaEffects) {
    for waiter in proposals.takeWaiters() { answer(waiter, Failure(.timedOut), into: &effects) }
  }
}
