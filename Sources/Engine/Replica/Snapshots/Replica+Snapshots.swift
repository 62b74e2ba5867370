package import RoostBase
package import RoostRaft
package import RoostStore

/// A state to be written as a snapshot, and where in the log it stands.
package struct SnapshotToSave: Sendable {
  package let mark: SnapshotMetadata
  /// A copy that stays as it was while the node goes on.
  package let state: ReplicatedState
  /// Whether its file must be of use alone: for others, or since those that it could lean on are mostly of no use.
  package var isSelfContained = true
}

/// When a snapshot from the leader is taken in again after one was of no use: this disk may have no room for it.
struct SnapshotBackoff: Sendable {
  private static let minDelay = Duration.milliseconds(250)
  private static let maxDelay = Duration.seconds(8)

  private(set) var until = Instant(nanoseconds: 0)
  private var delay = Duration.zero

  var hasFailed: Bool { delay != .zero }

  /// Starts a delay that doubles with each consecutive failure.
  mutating func didFail(now: Instant) {
    delay = hasFailed ? min(delay * 2, Self.maxDelay) : Self.minDelay
    until = now.advanced(by: delay)
  }
}

/// Snapshots: written when enough has been applied, loaded when a leader sends one.
extension Replica {
  /// Asks for a snapshot of the state as it is now, if enough has been applied since the last.
  ///
  /// One that a follower needs is also asked for when nothing is applied any more: the follower may be what is missing for that.
  mutating func planSnapshot(now: Instant, into effects: inout ReplicaEffects) {
    snapshotScheduler.tick(now: now)
    guard snapshotScheduler.canSave(at: applied), !evictor.isMovingValues,
      !applier.isAwaitingSnapshot,
      !isDiverged, isSnapshotDue && canSaveSnapshot || snapshotScheduler.isRequestDue(now: now),
      let mark = consensus.mark(at: applied)
    else { return }
    let isSelfContained =
      snapshotScheduler.isRequested || state.spaceAmplification >= memory.spaceAmplification
    if isMemoryFull { state.prepareForEviction() }
    snapshotScheduler.beginSave()
    effects.enqueue(
      .save(SnapshotToSave(mark: mark, state: state, isSelfContained: isSelfContained))
    )
  }

  /// Whether keys and values take more memory than they may.
  private var isMemoryFull: Bool { state.memoryByteCount > memory.byteCount }

  private var isSnapshotDue: Bool {
    snapshotScheduler.isDue(memoryUsed: state.memoryByteCount, limit: memory.byteCount)
  }

  /// Whether no other member writes its snapshot now, as far as the leader knows.
  ///
  /// The turn may never come: the leader may be gone, or another's disk stand still. So nobody waits until the log is three times as
  /// long as it should be, or memory half as full again as it may be.
  private var canSaveSnapshot: Bool {
    consensus.membership.members.count == 1 || consensus.snapshotWriter == id
      || state.memoryByteCount - memory.byteCount / 2 > memory.byteCount
      || snapshotScheduler.isOverdue
  }

  /// How far this node is with its next snapshot, for the leader.
  var snapshotProgress: PeerReport.Snapshot {
    snapshotScheduler.isSaving ? .inProgress : isSnapshotDue ? .due : .notDue
  }

  /// As a leader, gives one member at a time its turn to write a snapshot.
  mutating func coordinateSnapshots(now: Instant) {
    guard consensus.isLeader,
      snapshotCoordinator.beginReview(now: now, interval: consensus.settings.heartbeatInterval)
    else { return }
    let living = consensus.reports.filter {
      $0.member.id == id || consensus.isAlive($0.member.id, now)
    }
    consensus.snapshotWriter = snapshotCoordinator.chooseWriter(
      current: consensus.snapshotWriter,
      leader: id,
      saving: living.filter { $0.report?.snapshot == .inProgress }.map(\.member.id),
      waiting: living.filter { $0.report?.snapshot == .due }.map(\.member.id),
      timeout: consensus.settings.electionTimeout.upperBound,
      now: now
    )
  }

  /// A snapshot that was asked for is on the disk for good.
  ///
  /// If it `isWhole`, its file is of use without others and can be sent.
  mutating func didSaveSnapshot(_ saved: SnapshotDescriptor, isSelfContained: Bool) {
    consensus.didSaveSnapshot(saved, isWhole: isSelfContained)
    // If this replaced a snapshot at the same index, evicted values keep using the old file.
    guard snapshotScheduler.didSave(saved, isSelfContained: isSelfContained) else { return }
    if isMemoryFull {
      evictor.evict(to: saved.mark.index)
    } else if isSelfContained, state.evictedByteCount > 0 {
      evictor.relocate(to: saved.mark.index)
    }
  }

  /// Takes note of the snapshot that a start found, and of how much log was applied behind it.
  package mutating func didStart(
    from snapshot: SnapshotDescriptor,
    isSelfContained: Bool,
    appliedByteCount: Int
  ) {
    snapshotScheduler.didLoad(snapshot, isSelfContained: isSelfContained)
    snapshotScheduler.didApply(byteCount: appliedByteCount)
  }

  /// From where on the log on this node's disk is needed for members that live; nil if memory has all that they lack.
  package func logRetentionIndex(now: Instant) -> LogIndex? {
    guard let known = consensus.neededByFollowers(now),
      known.rawValue + 1 < consensus.firstIndex.rawValue
    else { return nil }
    return LogIndex(known.rawValue + 1)
  }

  /// Installs the state of a loaded snapshot and returns the state that is no longer needed.
  mutating func didLoadSnapshot(
    _ loaded: SnapshotDescriptor,
    _ state: ReplicatedState
  ) -> ReplicatedState {
    guard applier.advance(to: loaded) else { return state }
    precondition(state.appliedIndex <= loaded.mark.index, "the state is that of the snapshot")
    let old = self.state
    self.state = state
    self.state.features = old.features
    snapshotScheduler.didLoad(loaded, isSelfContained: true)
    evictor.cancel()
    throttle.resetBaseline(to: state.memoryByteCount)
    didRepairState()
    return old
  }
}
