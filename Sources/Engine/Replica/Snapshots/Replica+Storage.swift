package import RoostBase
package import RoostRaft
package import RoostStore

/// A state to save as a snapshot, with its log position.
package struct SnapshotToSave: Sendable {
  package let mark: SnapshotMetadata
  /// A copy of the state that later writes don't affect.
  package let state: ReplicatedState
}

/// The data with which a new cluster starts.
package struct InitialData: Sendable {
  package var state: ReplicatedState
  /// The last entry included in the state, after which the new log starts.
  package var position = LogPosition(term: Term(1), index: LogIndex(1))
  /// The membership of the cluster that the data comes from, if any.
  package var formerMembership = Membership.none
  /// Operator-facing descriptions of what a restore kept and lost.
  package var notes: [String] = []

  package init(_ state: ReplicatedState) { self.state = state }

  /// Returns the first snapshot of a cluster with the given members.
  ///
  /// Its time is ahead of the state's by a random part of a millisecond. Cluster time seeds the
  /// session and lease IDs, and a request that has waited for the first election would otherwise
  /// get the same time in every cluster from this data. A larger offset could exceed the duration
  /// of a restore, and end its leases and lock delays early.
  package func snapshot(members: [Member], identity: ClusterIdentity) -> SnapshotToSave {
    let mark = SnapshotMetadata(
      index: position.index,
      term: position.term,
      time: ClusterTime(state.time.rawValue + identity.rawValue % 1_000_000),
      membership: Membership(bootstrap: members, identity: identity, after: formerMembership)
    )
    return SnapshotToSave(mark: mark, state: state)
  }
}

/// The results of storage requests, and snapshot saving and loading.
extension Replica {
  /// Handles the result of a storage request.
  ///
  /// - Returns: A request to free the state that a snapshot made obsolete, or `nil` for any other
  ///   completion. Freeing a large state can take seconds, so it runs in the background.
  @discardableResult
  package mutating func handle(_ completion: StorageCompletion, now: Instant) -> StorageRequest? {
    if case .persisted = completion {} else { scheduleMaintenance() }
    switch completion {
    case .persisted(let ticket):
      proposals.didPersist(through: ticket)
      writeMonitor.didPersist(through: ticket, now: now)
      consensus.didPersist(through: ticket, now: now, into: &raftEffects)
    case .saved(let snapshot) where consensus.isNewCluster:
      // The snapshot holds the `InitialData`, which this node loads like any other member.
      consensus.bootstrap(from: snapshot, now: now, into: &raftEffects)
      if let snapshot = raftEffects.snapshotToLoad.take() { return .free(prepareToLoad(snapshot)) }
    case .saved(let snapshot): didSaveSnapshot(snapshot)
    case .saveFailed:
      snapshotScheduler.didFailToSave(now: now)
      disk.didFailToSave()
    case .encodedBackup: break
    case .readEntries(let read, let entries):
      consensus.didReadEntries(read, result: entries, now: now, into: &raftEffects)
    case .read(let read, let bytes):
      consensus.didReadSnapshot(read, bytes: bytes, now: now, into: &raftEffects)
    case .wrotePart(let snapshot, let byteCount):
      consensus.didWriteChunk(of: snapshot, byteCount: byteCount, into: &raftEffects)
      didReceiveData(now: now)
    case .received(let snapshot):
      consensus.didReceiveSnapshot(snapshot, isValid: true, now: now, into: &raftEffects)
      snapshotScheduler.receiveBackoff = SnapshotBackoff()
      if let snapshot = raftEffects.snapshotToLoad.take() { return .free(prepareToLoad(snapshot)) }
    case .rejected(let snapshot, _):
      consensus.didReceiveSnapshot(snapshot, isValid: false, now: now, into: &raftEffects)
      snapshotScheduler.receiveBackoff.didFail(now: now)
    case .loaded(let snapshot, let state): return .free(didLoadSnapshot(snapshot, state))
    case .diskSpace(let usage): disk.usage = usage
    case .scrubbed(let status): snapshotScheduler.repairIndex = status.repairIndex
    case .hashedMachine(let hash): divergenceDetector.didHashMachine(hash, now: now)
    }
    return nil
  }

  /// Whether the last snapshot received from a leader was corrupt or couldn't be stored.
  package var wasLastSnapshotRejected: Bool { snapshotScheduler.receiveBackoff.hasFailed }

  // MARK: Saving

  /// Starts saving a snapshot if one is due, a follower needs one, or a file needs repair.
  ///
  /// If a follower needs a snapshot, the save starts without waiting for more entries. The cluster
  /// may be unable to commit any until that follower has caught up.
  mutating func saveSnapshotIfNeeded(now: Instant, into effects: inout ReplicaEffects) {
    let isRepair = snapshotScheduler.isRepairDue(at: applied, now: now)
    let isNeeded = isRepair || snapshotScheduler.isRequestDue(now: now)
    guard isNeeded || isSnapshotDue && canSaveSnapshot, snapshotScheduler.canSave(at: applied),
      let mark = consensus.snapshotMetadata(at: applied)
    else { return }
    if let obstacle = snapshotObstacle {
      guard snapshotScheduler.didPostpone() else { return }
      return effects.warnings.append("cannot save a snapshot: \(obstacle)")
    }
    disk.didBeginSave(estimate: state.estimatedSnapshotByteCount)
    snapshotScheduler.beginSave(isRepair: isRepair, stateByteCount: state.memoryByteCount)
    effects.enqueue(.save(makeSnapshot(at: mark)))
    scheduleMaintenance()
  }

  /// Returns a copy of the state for a snapshot or a backup.
  func makeSnapshot(at mark: SnapshotMetadata) -> SnapshotToSave {
    precondition(!isApplyingEntry, "cannot save a partially applied entry")
    precondition(state.appliedIndex <= mark.index, "state is ahead of the snapshot")
    precondition(!isLoadingState && !isDiverged, "cannot save a released or diverged state")
    return SnapshotToSave(mark: mark, state: state)
  }

  private var isSnapshotDue: Bool {
    guard !isLoadingState, !isDiverged else { return false }
    return disk.isSnapshotDue || snapshotScheduler.isDue && disk.hasRoomForSnapshot
  }

  /// Whether the leader has allowed this node to save a snapshot, or the node can't wait any
  /// longer.
  ///
  /// Permission may never arrive if the leader fails or another member's disk stalls. The node
  /// proceeds anyway once the log reaches three times the snapshot interval or the disk is about to
  /// fill up.
  private var canSaveSnapshot: Bool {
    consensus.membership.members.count == 1 || snapshotWriter == id
      || snapshotScheduler.isOverdue || disk.isSnapshotUrgent
  }

  /// The index of the newest snapshot on disk, or 0 if there is none.
  package var snapshotIndex: LogIndex { snapshotScheduler.newestIndex }

  /// Requests a snapshot that includes every applied entry.
  package mutating func requestSnapshot() {
    snapshotScheduler.request()
    scheduleMaintenance()
  }

  /// The reason why a requested snapshot can't be saved, or `nil` if it can.
  package var snapshotObstacle: String? {
    if isSavingSnapshot { return nil }
    if isDiverged { return "the node's state has diverged" }
    if isLoadingState { return "the node is loading one from the leader" }
    return disk.hasRoomForSnapshot ? nil : "not enough free disk space"
  }

  /// Whether a local snapshot is being saved.
  package var isSavingSnapshot: Bool { snapshotScheduler.isSaving }

  /// The memory that the state used when that save began, or `nil` if there is none.
  package var stateByteCountBeforeSave: Int? { snapshotScheduler.stateByteCountBeforeSave }

  /// The snapshot status to report to the leader.
  var snapshotProgress: PeerReport.SnapshotStatus {
    snapshotScheduler.isSaving ? .inProgress : isSnapshotDue ? .due : .notDue
  }

  private var attachment: HeartbeatAttachment {
    get { HeartbeatAttachment(rawValue: consensus.attachment) }
    set { consensus.attachment = newValue.rawValue }
  }

  /// The member that the leader allows to save a snapshot, or 0 if there is none.
  ///
  /// After a membership change, the position can briefly name another member, which is harmless.
  private var snapshotWriter: NodeID {
    let members = consensus.membership.members
    guard let position = attachment.snapshotWriterPosition, position < members.count else {
      return .zero
    }
    return members[position].id
  }

  /// The last index that every member has according to the leader, or 0 if it isn't known.
  var replicatedIndex: LogIndex { attachment.replicatedIndex }

  /// Chooses the member that may save a snapshot next, if this node is the leader.
  mutating func coordinateSnapshots(now: Instant) {
    guard let replicatedIndex = consensus.replicatedIndex else { return }
    let reachableMembers = consensus.reports.filter {
      $0.member.id == id || consensus.isAlive($0.member.id, now)
    }
    let writer = snapshotCoordinator.chooseWriter(
      current: snapshotWriter,
      leader: id,
      saving: reachableMembers.filter { $0.report?.snapshot == .inProgress }.map(\.member.id),
      waiting: reachableMembers.filter { $0.report?.snapshot == .due }.map(\.member.id),
      timeout: consensus.settings.electionTimeout.upperBound,
      now: now
    )
    if writer == id, snapshotWriter != id { scheduleMaintenance() }
    attachment = HeartbeatAttachment(
      snapshotWriterPosition: consensus.membership.members.firstIndex { $0.id == writer },
      replicatedIndex: replicatedIndex
    )
  }

  private mutating func didSaveSnapshot(_ snapshot: SnapshotDescriptor) {
    consensus.didSaveSnapshot(snapshot)
    disk.didSave(byteCount: Int(snapshot.byteCount))
    snapshotScheduler.didSave(snapshot)
  }

  /// Records the snapshot loaded at startup and the number of log bytes replayed after it.
  package mutating func didStart(from snapshot: SnapshotDescriptor?, appliedByteCount: Int) {
    if let snapshot { snapshotScheduler.didLoad(snapshot) }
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

  // MARK: Loading

  /// Whether the state has been released to make room for a snapshot from the leader.
  ///
  /// Until that is loaded, ``state`` has only its users and settings. The node replicates and
  /// votes, but it doesn't serve clients, campaign, save a snapshot, or report a hash.
  package var isLoadingState: Bool { applier.isAwaitingSnapshot }

  /// Gives up the state in favor of a durable and verified snapshot, and returns the old state.
  private mutating func prepareToLoad(_ snapshot: SnapshotDescriptor) -> ReplicatedState {
    applier.awaitSnapshot(snapshot)
    consensus.isLoadingState = true
    defragmenter.reset()
    return state.releaseData()
  }

  /// Starts loading a received snapshot, unless a save is running.
  ///
  /// A save keeps the old state in memory, so loading during one would need room for both states.
  mutating func loadSnapshotIfNeeded(into effects: inout ReplicaEffects) {
    guard isLoadingState, !isSavingSnapshot, let snapshot = applier.takeSnapshotToLoad() else {
      return
    }
    effects.enqueue(.load(snapshot))
  }

  /// Installs the state of a loaded snapshot and returns the state that is no longer needed.
  private mutating func didLoadSnapshot(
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
    lastHoldChange = state.appliedIndex
    self.state.features = oldState.features
    snapshotScheduler.didLoad(snapshot)
    disk.didLoad(byteCount: Int(snapshot.byteCount), estimate: state.estimatedSnapshotByteCount)
    consensus.isLoadingState = false
    leaderTracker.didApply(through: applied)
    didRepairState()
    return oldState
  }
}
