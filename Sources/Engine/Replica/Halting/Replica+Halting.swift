import RoostBase
import RoostRaft
package import RoostStore
import RoostWire

/// The state of a node that halts before an application command or takes part in skipping one.
struct HaltState: Sendable {
  /// The command that this process must not apply, because it may have crashed earlier ones.
  var position: CommandPosition?
  var history: (any CommandHistory)?
  /// The indexes of the unapplied skip entries, some of which may since have been truncated.
  var skipEntries: [LogIndex] = []
  /// The leader's attempt to skip a command, if one is in progress.
  var attempt: SkipAttempt?
  /// The earliest time to tell the other members again that this node is halted.
  var nextNotice = Instant(nanoseconds: 0)
}

/// Halting before an application command that may crash the process.
///
/// A halted node still votes, replicates, and leads, so that the cluster can decide to skip the
/// command. If another member has applied the command, the halted node replaces its state with a
/// snapshot instead.
extension Replica {
  /// Sets the record of this node's earlier processes, and the command to halt before, if any.
  package mutating func adopt(_ history: any CommandHistory, haltingAt position: CommandPosition?) {
    halt.history = history
    halt.position = position
  }

  /// The command in the next entry that this node is halted before, or `nil` if it isn't halted.
  package var haltedCommand: CommandPosition? {
    guard let position = halt.position, position.index.rawValue == applied.rawValue + 1,
      !confirmedSkips.contains(position)
    else { return nil }
    return position
  }

  var isHalted: Bool { haltedCommand != nil }

  /// Whether the next entry must wait, because of a halt or an undecided proposal to skip.
  var isNextEntryHeld: Bool {
    (isHalted || isNextEntryAwaitingSkipDecision) && applier.currentEntry == nil
  }

  /// Asks the other members whether they have applied the entry that this node is halted before.
  mutating func announceHalt(now: Instant) {
    let position = haltedCommand
    // Renewals are rejected during a halt, so sessions and leases would expire.
    consensus.isClockPaused = position != nil
    guard let position, !isDiverged, now >= halt.nextNotice else { return }
    halt.nextNotice = now.advanced(by: consensus.settings.heartbeatInterval)
    let recipients = consensus.isLeader ? consensus.membership.members.map(\.id) : [leader]
    for member in recipients where member != id && member != .zero {
      consensus.sendStateCheck(
        StateCheck(.halted, at: position.index),
        to: member,
        into: &raftEffects
      )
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
    guard haltedCommand?.index == index, !isNextEntryAwaitingSkipDecision else { return }
    guard consensus.isLeader else {
      return markDiverged("member \(member) has applied log entry \(index)", now: now)
    }
    // If the member can't take over yet, its next notice triggers another attempt.
    try? consensus.transferLeadership(to: member, now: now, into: &raftEffects)
  }
}
