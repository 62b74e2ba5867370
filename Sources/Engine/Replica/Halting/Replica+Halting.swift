package import RoostBase
import RoostRaft
import RoostWire

/// The state of a node that halts before an application command.
struct HaltState: Sendable {
  /// The entry that this process must not apply, because it may have crashed earlier ones.
  var index: LogIndex?
  /// The earliest time to tell the other members again that this node is halted.
  var nextNotice = Instant(nanoseconds: 0)
}

/// Halting before an application command that may crash the process.
///
/// A halted node still votes, replicates, and leads, so that a member with a fixed build learns
/// that the command is committed. Once another member has applied the command, the halted node
/// replaces its state with a snapshot.
extension Replica {
  /// Makes this node halt when it reaches the entry at `index`, which it must not have started.
  package mutating func haltBeforeEntry(at index: LogIndex) { halt.index = index }

  /// The entry that this node is halted before, or `nil` if it isn't halted.
  package var haltedEntry: LogIndex? {
    halt.index?.rawValue == applied.rawValue + 1 ? halt.index : nil
  }

  var isHalted: Bool { haltedEntry != nil }

  /// Asks the other members whether they have applied the entry that this node is halted before.
  mutating func announceHalt(now: Instant) {
    // Renewals are rejected during a halt, so sessions and leases would expire.
    consensus.isClockPaused = isHalted
    guard let index = haltedEntry, !isDiverged, now >= halt.nextNotice else { return }
    halt.nextNotice = now.advanced(by: consensus.settings.heartbeatInterval)
    let recipients = consensus.isLeader ? consensus.membership.members.map(\.id) : [leader]
    for member in recipients where member != id && member != .zero {
      consensus.sendStateCheck(StateCheck(.halted, at: index), to: member, into: &raftEffects)
    }
  }

  mutating func handleHaltNotice(at index: LogIndex, from member: NodeID) {
    guard applied >= index, !isDiverged else { return }
    consensus.sendStateCheck(StateCheck(.applied, at: index), to: member, into: &raftEffects)
  }

  /// Obtains the state of a member that has applied the entry that this node is halted before.
  ///
  /// Snapshots come from the leader, so a halted leader first hands over to that member.
  mutating func handleAppliedNotice(at index: LogIndex, from member: NodeID, now: Instant) {
    guard haltedEntry == index else { return }
    guard consensus.isLeader else {
      return markDiverged("member \(member) has applied log entry \(index)", now: now)
    }
    // If the member can't take over yet, its next notice triggers another attempt.
    try? consensus.transferLeadership(to: member, now: now, into: &raftEffects)
  }
}
