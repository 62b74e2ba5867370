import RoostBase
package import RoostRaft
import RoostStore
import RoostWire

/// A leader's view of the cluster's disk space, and the timers of its attempts to free some.
struct ClusterDiskSpace: Sendable {
  /// The highest level that a quorum has, or `available` on other nodes.
  var quorumLevel = DiskSpaceLevel.available
  var isAnyMemberShort = false
  /// Whether a member is short of space, or was when the current compaction started.
  var isFreeingSpace = false
  var nextReview = Instant(nanoseconds: 0)
  /// The revision at the last review, which up-to-date watches have passed by the next one.
  var reviewedRevision = Revision.zero
  var nextSnapshotOffer = Instant(nanoseconds: 0)
  /// The time to hand over leadership, or `nil` unless a quorum has more space than this leader.
  var nextTransfer: Instant?
}

/// Handling of full disks.
extension Replica {
  private static let spaceReviewInterval = Duration.milliseconds(500)
  /// The interval between attempts to transfer leadership or to offer a snapshot.
  private static let spaceRetryInterval = Duration.seconds(3)

  /// The kinds of requests that this node's disk has space for.
  package var diskSpace: DiskSpaceLevel { disk.level }

  /// Whether this node's disk has space for all client requests.
  package var admitsRequests: Bool { disk.level == .available }

  /// The free space that the driver should restore by pruning the archive, or `nil` if there is
  /// enough.
  package var wantedFreeDiskBytes: Int? { disk.wantedFreeByteCount }

  /// Whether both this node and a quorum have enough disk space to commit an entry.
  var hasSpaceToCommit: Bool { min(disk.level, clusterDisk.quorumLevel) > .exhausted }

  /// The error for requests while ``hasSpaceToCommit`` is `false`.
  ///
  /// If only this leader's disk is full, another member is about to take over.
  var noSpaceFailure: Failure { Failure(clusterDisk.quorumLevel == .exhausted ? .diskFull : .busy) }

  /// Whether the leader must propose empty entries so that the state discards compacted history.
  var needsEntryToFreeSpace: Bool { clusterDisk.isFreeingSpace && state.hasCompactedChanges }

  /// Returns the error for a request that there is no disk space for, or `nil` to accept it.
  func diskSpaceError(for header: RequestHeader, _ request: borrowing Span<UInt8>) -> Failure? {
    let level = clusterDisk.quorumLevel
    guard level != .available else {
      let canAccept = disk.canAccept(afterPending: proposals.pendingByteCount)
      return canAccept || !header.mayGrowStore(request) ? nil : Failure(.busy)
    }
    if header.mayGrowStore(request) { return Failure(.diskFull) }
    // Recurring commands would leave no space to delete keys.
    return level < .low && header.traits.isRecurring ? Failure(.diskFull) : nil
  }

  /// Recomputes this node's level, logs changes, and tells storage whether to conserve space.
  mutating func updateDiskSpace(now: Instant, into effects: inout ReplicaEffects) {
    let previous = disk.level
    let hasBacklog = !isDiverged && committed > applied
    disk.unappliedByteCount = hasBacklog ? consensus.committedByteCount(after: applied) : 0
    disk.canReadAllValues = valueRepair.queue.isEmpty
    disk.isCompacting = state.hasCompactedChanges
    disk.update(
      estimate: state.estimatedSnapshotByteCount,
      evictedByteCount: Int(clamping: state.evictedByteCount),
      hasMachine: state.level.machine > 0,
      isReplacingSnapshot: snapshotScheduler.isSaving || evictor.isMovingValues,
      now: now
    )
    if disk.shouldConserveSpace != isConservingSpace {
      isConservingSpace.toggle()
      effects.enqueue(.conserveSpace(isConservingSpace))
    }
    guard disk.level < previous || disk.level == .available && previous != .available else {
      return
    }
    // Scripts match "the disk is full" and "disk space is available again".
    let message =
      switch disk.level {
      case .available: "disk space is available again"
      case .low: "the disk is full except for its reserve; delete keys or free disk space"
      case .critical: "the disk is full and its reserve is almost used up; delete keys now"
      case .exhausted: "the disk is full and can't store log entries; free disk space"
      }
    effects.warnings.append(message)
  }

  /// Tracks the quorum's disk space and, on the leader, takes steps to free some.
  mutating func checkDiskSpace(now: Instant, into effects: inout ReplicaEffects) {
    let (previous, level) = (clusterDisk.quorumLevel, consensus.quorumDiskSpace(now))
    let wasAnyMemberShort = clusterDisk.isAnyMemberShort
    clusterDisk.quorumLevel = level
    clusterDisk.isAnyMemberShort = consensus.isAnyMemberShortOfSpace
    clusterDisk.isFreeingSpace = clusterDisk.isAnyMemberShort || needsEntryToFreeSpace
    _ = admission.updateQuorum(isFull: level == .exhausted, now: now)
    guard consensus.isLeader, wasAnyMemberShort || clusterDisk.isAnyMemberShort else { return }
    if (previous == .available) != (level == .available) {
      effects.warnings.append(
        level == .available
          ? "enough members have free disk space again; resuming writes"
          : "too few members have free disk space; rejecting writes that add data"
      )
    }
    consensus.pauseFullFollowers(
      stateByteCount: UInt64(disk.stateByteCount),
      isQuorumWritable: level == .available
    )
    if admission.hasQuorumBeenFull(for: forwardTimeout, now: now) {
      // These requests are already in the log, so they may still commit later.
      for waiter in proposals.takeWaiters() { respond(waiter, Failure(.timedOut), into: &effects) }
    }
    transferLeadershipIfShortOfSpace(now: now)
    if now >= clusterDisk.nextReview, consensus.isEstablished { reviewDiskSpace(now: now) }
  }

  /// Hands over leadership if a quorum has more space than this node.
  ///
  /// Disks of equal size run low at almost the same time, so a leader that is only low first waits
  /// to see whether the others follow.
  private mutating func transferLeadershipIfShortOfSpace(now: Instant) {
    guard disk.level < clusterDisk.quorumLevel else { return clusterDisk.nextTransfer = nil }
    let deadline =
      clusterDisk.nextTransfer ?? now.advanced(by: disk.level == .low ? .seconds(1) : .zero)
    clusterDisk.nextTransfer = deadline
    guard now >= deadline, transferLeadership(now: now) else { return }
    clusterDisk.nextTransfer = now.advanced(by: Self.spaceRetryInterval)
  }

  private mutating func reviewDiskSpace(now: Instant) {
    clusterDisk.nextReview = now.advanced(by: Self.spaceReviewInterval)
    defer { clusterDisk.reviewedRevision = state.revision }
    if now >= clusterDisk.nextSnapshotOffer, !snapshotScheduler.isSaving {
      clusterDisk.nextSnapshotOffer = now.advanced(by: Self.spaceRetryInterval)
      let byteCount = UInt64(disk.stateByteCount)
      consensus.sendSnapshotsToFullFollowers(
        stateByteCount: byteCount,
        now: now,
        into: &raftEffects
      )
    }
    guard hasSpaceToCommit else { return }
    if clusterDisk.quorumLevel != .available, clusterDisk.reviewedRevision > state.oldestRevision,
      Int(state.status.historyBytes) > disk.usage.reserveByteCount / 16
    {
      proposeCompaction(to: clusterDisk.reviewedRevision, now: now)
    } else if proposals.isEmpty, isFullMemberWaitingToSave(now: now) {
      // A snapshot frees its base snapshots only if it has a higher index.
      proposeOnOwnBehalf([], now: now)
    }
  }

  private func isFullMemberWaitingToSave(now: Instant) -> Bool {
    consensus.reports.contains { member, report in
      report?.diskSpace == .low && report?.snapshot == .due && consensus.isAlive(member.id, now)
    }
  }

  /// Proposes to compact the history, which holds the values of deleted keys.
  ///
  /// This is an ordinary request in the log, so every member compacts at the same index.
  private mutating func proposeCompaction(to revision: Revision, now: Instant) {
    let id = OneShotID(high: consensus.term.rawValue, low: consensus.lastIndex.rawValue)
    let expiry = ClusterTime(consensus.clusterTime(now: now).rawValue + 1_000_000)
    let request = Request(.oneShot(id, expiry: expiry), .compact(revision)).encoded()
    var batch: [UInt8] = []
    RequestBatch.append(request.span, of: .owner, to: &batch)
    proposeOnOwnBehalf(batch, now: now)
  }

  /// Proposes an entry that no client is waiting for.
  private mutating func proposeOnOwnBehalf(_ batch: [UInt8], now: Instant) {
    // If Raft rejects the entry, the next review proposes it again.
    guard let position = try? consensus.propose(batch, now: now, into: &raftEffects) else { return }
    proposals.didPropose(OpenBatch.Chunk(bytes: batch), at: position)
  }
}
