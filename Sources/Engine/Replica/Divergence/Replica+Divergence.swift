package import RoostBase
import RoostRaft
import RoostStore
import RoostWire

/// Comparing the members' states, and halting before a command that may crash the process.
///
/// A halted node still votes, replicates, and leads, so that a member with a fixed build learns
/// that the command is committed. Once another member has applied the command, the halted node
/// replaces its state with a snapshot, as a diverged node does.
extension Replica {
  /// Whether this node's state is known to differ from the majority's.
  package var isDiverged: Bool { divergenceDetector.minRepairIndex != nil }

  /// Makes this node halt when it reaches the entry at `index`, which it must not have started.
  package mutating func haltBeforeEntry(at index: LogIndex) {
    applier.haltIndex = index
    scheduleMaintenance()
  }

  /// The entry that this node is halted before, or `nil` if it isn't halted.
  package var haltedEntry: LogIndex? { isHalted ? applier.haltIndex : nil }

  var isHalted: Bool { applier.isHalted }

  /// Runs the leader's comparisons, and announces a halt or a split.
  mutating func checkStates(now: Instant) {
    if divergenceDetector.knowsOfSplit {
      perform(divergenceDetector.announceSplit(in: consensus, now: now), now)
    }
    guard consensus.isEstablished, !isDiverged, !isHalted else {
      divergenceDetector.stopComparing()
      guard let index = haltedEntry else { return }
      return perform(divergenceDetector.announceHalt(before: index, in: consensus, now: now), now)
    }
    let version = state.level.machine > 0 ? features.level.machine : 0
    // `committed` catches up only at the end of the turn. Another member may already have applied
    // more than that, and couldn't report its hash.
    let index = consensus.commitIndex
    perform(
      divergenceDetector.compare(at: index, in: consensus, machineVersion: version, now: now),
      now
    )
  }

  /// Returns whether a query, which starts with its level, must fail while the states are split.
  ///
  /// Operators still need inspections and local reads of keys to choose the state to keep.
  static func needsAgreedState(query bytes: borrowing Span<UInt8>) -> Bool {
    switch decodeQuery(bytes) {
    case .machine: return true
    case .get, .range, .changes, .keyCount, .transaction: return !isLocal(query: bytes)
    default: return false
    }
  }

  /// Handles a message about the members' states.
  mutating func handle(_ check: StateCheck, from member: NodeID, now: Instant) {
    switch check.step {
    case .halted:
      guard applied >= check.index, !isDiverged else { return }
      perform([.send(StateCheck(.applied, at: check.index), to: member)], now)
    case .applied:
      guard haltedEntry == check.index else { return }
      guard consensus.isLeader else {
        return markDiverged("member \(member) has applied log entry \(check.index)", now: now)
      }
      // Snapshots come from the leader, so hand over first. The next notice retries a failure.
      try? consensus.transferLeadership(to: member, now: now, into: &raftEffects)
    default:
      let version = features.level.machine
      perform(
        divergenceDetector.receive(
          check,
          from: member,
          in: consensus,
          machineVersion: version,
          now: now
        ),
        now
      )
    }
  }

  /// Records the state hash if a comparison is waiting for the last applied entry.
  mutating func recordPendingStateHash(into effects: inout ReplicaEffects) {
    guard let index = divergenceDetector.pendingHashIndex, index <= applied,
      let hash = appliedStateHash,
      divergenceDetector.recordHash(hash, at: applied, isBetweenEntries: applier.isBetweenEntries),
      let machine = state.machine
    else { return }
    effects.enqueue(.compute { .hashedMachine(machine.hashOfParts()) })
  }

  mutating func reportStateHash(now: Instant) {
    guard divergenceDetector.hasUnreportedHash else { return }
    perform(divergenceDetector.reportHash(in: consensus, now: now), now)
  }

  private mutating func perform(_ actions: [DivergenceDetector.Action], _ now: Instant) {
    for action in actions {
      switch action {
      case .send(let check, let member):
        consensus.sendNotice(check.encoded(), to: member, into: &raftEffects)
      case .warn(let warning): pendingWarnings.append(warning)
      case .diverge(let index):
        markDiverged("state diverged from the majority at index \(index)", now: now)
      }
    }
  }

  /// Steps down and stops serving clients until a snapshot from the leader replaces the state.
  private mutating func markDiverged(_ cause: String, now: Instant) {
    guard !isDiverged else { return }
    let minRepairIndex = LogIndex(applied.rawValue + 1)
    divergenceDetector.requireRepair(through: minRepairIndex)
    scheduleMaintenance()
    pendingWarnings.append(
      "\(cause); rejecting requests until it is repaired by a snapshot from the leader"
    )
    consensus.didDiverge(minRepairIndex: minRepairIndex, now: now, into: &raftEffects)
  }

  /// Requests a snapshot to replace a corrupt state, or returns `false` if no other voter has one.
  package mutating func repairCorruptState(now: Instant) -> Bool {
    let membership = consensus.membership
    guard membership.members.contains(where: { $0.id != id && membership.isVoter($0.id) }) else {
      return false
    }
    perform([.diverge(at: divergenceDetector.recordedIndex ?? applied)], now)
    return true
  }

  /// Clears the diverged status after a snapshot replaces the state.
  mutating func didRepairState() {
    guard isDiverged else { return }
    divergenceDetector.didRepair()
    pendingWarnings.append(
      "state repaired by a snapshot through index \(applied); serving requests again"
    )
  }

  /// Trims the unapplied entries that accumulate in memory while the state is diverged.
  ///
  /// The repair snapshot must then cover the discarded entries.
  mutating func discardUnapplied(keeping byteCount: Int, now: Instant) {
    guard isDiverged, !applier.isAwaitingSnapshot else { return }
    consensus.trimLog(keeping: byteCount, through: committed, now: now)
    divergenceDetector.requireRepair(through: LogIndex(consensus.firstIndex.rawValue - 1))
  }
}
