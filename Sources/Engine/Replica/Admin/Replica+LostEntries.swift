import RoostBase
import RoostRaft

extension Replica {
  /// Passes a message to Raft, and warns if it reveals that a member lost acknowledged entries.
  mutating func step(_ message: Message, from member: NodeID, now: Instant) {
    switch message.body {
    case .rejected where !consensus.hasLostEntries(member):
      consensus.step(message, from: member, now: now, into: &raftEffects)
      guard consensus.hasLostEntries(member) else { return }
      pendingWarnings.append(
        "member \(member) lost log entries that it had acknowledged; sending them again"
      )
    case .heartbeat(let heartbeat) where heartbeat.lostThrough != nil && consensus.isLogComplete:
      consensus.step(message, from: member, now: now, into: &raftEffects)
      guard !consensus.isLogComplete else { return }
      pendingWarnings.append(
        """
        this node lost log entries that it had acknowledged: its log ends at index \
        \(consensus.lastIndex). Until the leader has sent them again, it will not campaign or vote \
        for a candidate that lacks them. Check whether the disk was rolled back or ignores fsync
        """
      )
    default: consensus.step(message, from: member, now: now, into: &raftEffects)
    }
  }
}
