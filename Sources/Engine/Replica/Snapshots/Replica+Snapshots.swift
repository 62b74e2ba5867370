package import RoostBase
package import RoostRaft
package import RoostStore

/// A state to save as a snapshot, with its log position.
package struct SnapshotToSave: Sendable {
  package let mark: SnapshotMetadata
  /// A copy of the state that later writes don't affect.
  package let state: ReplicatedState
  /// Whether the file must not depend on base snapshots.
  ///
  /// A snapshot must be self-contained to be sent to a follower. A self-contained snapshot is also
  /// saved when the base snapshots hold mostly obsolete data.
  package var isSelfContained = true
  /// Whether values are waiting for repair, so that damaged base snapshots can't be copied.
  package var hasUnreadableValues = false
  /// The set to which the encoder adds the corrupt evicted values that it finds.
  package let corruptValues = CorruptValueSet()
}

/// Exponential backoff for incoming snapshots after one is rejected, for example on a full disk.
struct SnapshotBackoff: Sendable {
  private static let minDelay = Duration.milliseconds(250)
  private static let maxDelay = Duration.seconds(8)

  private(set) var retryAt = Instant(nanoseconds: 0)
  private var delay = Duration.zero

  var hasFailed: Bool { delay != .zero }

  /// Starts a delay that doubles with each consecutive failure.
  mutating func didFail(now: Instant) {
    delay = hasFailed ? min(delay * 2, Self.maxDelay) : Self.minDelay
    retryAt = now.advanced(by: delay)
  }
}

/// Snapshot saving and loading.
extension Replica {
  /// Starts saving a snapshot if one is due, a follower needs one, or a file needs repair.
  ///
  /// If a follower needs a snapshot, the save starts without waiting for more entries. The cluster
  /// may be unable to commit any until that follower has caught up.
  mutating func saveSnapshotIfNeeded(now: Instant, into effects: inout ReplicaEffects) {
    snapshotScheduler.tick(now: now)
    // A self-contained snapshot would fail until the corrupt values are repaired.
    let canBeSelfContained =
      valueRepair.queue.isEmpty && disk.hasRoomForSnapshot(isSelfContained: true)
    let isRepair = canBeSelfContained && snapshotScheduler.isRepairDue(at: applied, now: now)
    guard snapshotScheduler.canSave(at: applied), !evictor.isMovingValues,
      !applier.isAwaitingSnapshot,
      !isDiverged,
      isSnapshotDue && canSaveSnapshot || isRepair
        || canBeSelfContained && snapshotScheduler.isRequestDue(now: now),
      let mark = consensus.snapshotMetadata(at: applied)
    else { return }
    let isSelfContained =
      canBeSelfContained
      && (isRepair || snapshotScheduler.isRequested || disk.isSnapshotDue
        || state.spaceAmplification >= memory.spaceAmplification)
    // Only a self-contained snapshot may replace one at the same index.
    guard isSelfContained || applied > snapshotScheduler.newestIndex else { return }
    disk.didBeginSave(estimate: state.estimatedSnapshotByteCount)
    if isMemoryFull { state.prepareForEviction() }
    snapshotScheduler.beginSave(isRepair: isRepair)
    var snapshot = SnapshotToSave(mark: mark, state: state, isSelfContained: isSelfContained)
    snapshot.hasUnreadableValues = !valueRepair.queue.isEmpty
    valueRepair.foundBySave = snapshot.corruptValues
    valueRepair.savingByteCount = valueRepair.unsavedByteCount
    quotaReview.needsEviction = false
    effects.enqueue(.save(snapshot))
  }

  /// Whether the state exceeds its memory limit.
  private var isMemoryFull: Bool { memoryLoad > memory.byteCount }

  private var isSnapshotDue: Bool {
    if disk.isSnapshotDue { return true }
    guard disk.hasRoomForSnapshot(isSelfContained: false) else { return false }
    return quotaReview.needsEviction
      || snapshotScheduler.isDue(memoryUsed: memoryLoad, limit: memory.byteCount)
      || isEvictionUrgent && snapshotScheduler.hasApplied(byteCount: memory.headroom / 2)
  }

  /// Whether the leader has allowed this node to save a snapshot, or the node can't wait any
  /// longer.
  ///
  /// Permission may never arrive if the leader fails or another member's disk stalls. The node
  /// proceeds anyway once the log reaches three times the snapshot interval, memory exceeds the
  /// limit by its headroom, or the disk is about to fill up.
  private var canSaveSnapshot: Bool {
    consensus.membership.members.count == 1 || consensus.snapshotWriter == id
      || criticalMemoryLoad - min(memory.byteCount / 2, memory.headroom) > memory.byteCount
      || snapshotScheduler.isOverdue || disk.isSnapshotUrgent
  }

  /// The index of the newest snapshot on disk, or 0 if there is none.
  package var snapshotIndex: LogIndex { snapshotScheduler.newestIndex }

  /// Requests a snapshot that includes every applied entry.
  package mutating func requestSnapshot() { snapshotScheduler.request() }

  /// The reason why a requested snapshot can't be saved, or `nil` if it can.
  package var snapshotObstacle: String? {
    if isSavingSnapshot { return nil }
    if isDiverged { return "the node's state has diverged" }
    if !valueRepair.queue.isEmpty { return "corrupt values are waiting for repair" }
    return disk.hasRoomForSnapshot(isSelfContained: true) ? nil : "not enough free disk space"
  }

  /// Whether a local snapshot is being saved.
  package var isSavingSnapshot: Bool { snapshotScheduler.isSaving }

  /// The snapshot status to report to the leader.
  var snapshotProgress: PeerReport.Snapshot {
    snapshotScheduler.isSaving ? .inProgress : isSnapshotDue ? .due : .notDue
  }

  /// Chooses the member that may save a snapshot next, if this node is the leader.
  mutating func coordinateSnapshots(now: Instant) {
    guard consensus.isLeader,
      snapshotCoordinator.beginReview(now: now, interval: consensus.settings.heartbeatInterval)
    else { return }
    let reachableMembers = consensus.reports.filter {
      $0.member.id == id || consensus.isAlive($0.member.id, now)
    }
    consensus.snapshotWriter = snapshotCoordinator.chooseWriter(
      current: consensus.snapshotWriter,
      leader: id,
      saving: reachableMembers.filter { $0.report?.snapshot == .inProgress }.map(\.member.id),
      waiting: reachableMembers.filter { $0.report?.snapshot == .due }.map(\.member.id),
      timeout: consensus.settings.electionTimeout.upperBound,
      now: now
    )
  }

  /// Records that a snapshot is durable and starts evicting or relocating values if needed.
  ///
  /// Only self-contained snapshots can be sent to followers.
  mutating func didSaveSnapshot(_ snapshot: SnapshotDescriptor, isSelfContained: Bool) {
    consensus.didSaveSnapshot(snapshot, isSelfContained: isSelfContained)
    valueRepair.unsavedByteCount -= valueRepair.savingByteCount
    valueRepair.savingByteCount = 0
    disk.didSave(byteCount: Int(snapshot.byteCount), isSelfContained: isSelfContained)
    // Files are identified by index. If this replaced a file that holds evicted values, all evicted
    // values keep using their old files, which stay open, until the next snapshot.
    let isNewer = snapshotScheduler.didSave(snapshot, isSelfContained: isSelfContained)
    guard isNewer || !state.snapshotsInUse.contains(snapshot.metadata.index.rawValue) else {
      return
    }
    if isMemoryFull {
      evictor.evict(to: snapshot.metadata.index)
    } else if state.evictedByteCount > 0 {
      evictor.relocate(to: snapshot.metadata.index)
    }
  }

  /// Records the snapshot loaded at startup and the number of log bytes replayed after it.
  package mutating func didStart(
    from snapshot: SnapshotDescriptor?,
    isSelfContained: Bool,
    appliedByteCount: Int
  ) {
    if let snapshot { snapshotScheduler.didLoad(snapshot, isSelfContained: isSelfContained) }
    snapshotScheduler.didApply(byteCount: appliedByteCount)
    let byteCount = Int(snapshot?.byteCount ?? 0)
    disk.didLoad(byteCount: byteCount, estimate: state.estimatedSnapshotByteCount)
    disk.didApply(byteCount: appliedByteCount)
  }

  /// Returns the first log index that must stay on disk for reachable followers, or `nil` if every
  /// entry that they need is in memory.
  package func logRetentionIndex(now: Instant) -> LogIndex? {
    guard let matchIndex = consensus.minFollowerIndex(now),
      matchIndex.rawValue + 1 < consensus.firstIndex.rawValue
    else { return nil }
    return LogIndex(matchIndex.rawValue + 1)
  }

  /// Installs the state of a loaded snapshot and returns the state that is no longer needed.
  mutating func didLoadSnapshot(
    _ snapshot: SnapshotDescriptor,
    _ state: ReplicatedState
  ) -> ReplicatedState {
    guard applier.advance(to: snapshot) else { return state }
    precondition(
      state.appliedIndex <= snapshot.metadata.index,
      "state is ahead of the loaded snapshot"
    )
    let oldState = self.state
    self.state = state
    self.state.features = oldState.features
    snapshotScheduler.didLoad(snapshot, isSelfContained: true)
    disk.didLoad(byteCount: Int(snapshot.byteCount), estimate: state.estimatedSnapshotByteCount)
    evictor.cancel()
    valueRepair.cancel()
    throttle.resetBaseline(to: state.memoryByteCount)
    didRepairState()
    return oldState
  }
}
