package import RoostBase
import RoostRaft
import RoostStore
import RoostWire

/// Full disks, the storage quota, and the limits of memory.
extension Replica {
  /// The kinds of requests that this node's disk has space for.
  package var diskSpace: DiskSpaceLevel { disk.level }

  /// Whether this node's disk has space for all client requests.
  package var admitsRequests: Bool { disk.level == .available }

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
    // Clients send recurring commands indefinitely, which would use up the log space that is needed
    // to delete keys.
    return level < .low && header.traits.isRecurring ? Failure(.diskFull) : nil
  }

  /// Recomputes this node's level, logs changes, and tells storage whether to conserve space.
  mutating func updateDiskSpace(now: Instant, into effects: inout ReplicaEffects) {
    let previous = disk.level
    let hasBacklog = !isDiverged && committed > applied
    disk.unappliedByteCount = hasBacklog ? consensus.committedByteCount(after: applied) : 0
    disk.isCompacting = state.hasCompactedChanges
    disk.update(
      estimate: state.estimatedSnapshotByteCount,
      hasMachine: state.level.machine > 0,
      isSaving: snapshotScheduler.isSaving,
      now: now
    )
    if let isConserving = disk.takeConservationChange() {
      effects.enqueue(.conserveSpace(isConserving))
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

  /// Recomputes the quorum's level from the members' reports, and logs changes.
  mutating func updateClusterDiskSpace(now: Instant, into effects: inout ReplicaEffects) {
    let isCompacting = disk.isCompacting
    if let warning = clusterDisk.update(from: consensus, isCompacting: isCompacting, now: now) {
      effects.warnings.append(warning)
    }
  }

  /// Takes steps to free space or to hand over, if this node leads members that are short of it.
  mutating func relieveDiskShortage(now: Instant, into effects: inout ReplicaEffects) {
    guard clusterDisk.isAnyMemberShort else { return }
    if clusterDisk.hasBeenExhausted(for: forwardTimeout, now: now) {
      // These requests are already in the log, so they may still commit later.
      fail(proposals.takeWaiters(), with: Failure(.timedOut))
    }
    // If the local disk is full, the target must have more space.
    if clusterDisk.isTransferDue(at: disk.level, now: now),
      admitsRequests || consensus.hasBetterLeader(now), transferLeadership(now: now)
    {
      clusterDisk.didStartTransfer(now: now)
    }
    guard consensus.isEstablished, let revision = clusterDisk.review(at: state.revision, now: now),
      hasSpaceToCommit, revision > state.oldestRevision,
      Int(state.status.historyBytes) > disk.usage.reserveByteCount / 16
    else { return }
    proposeCompaction(to: revision, now: now)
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
    // If Raft rejects the entry, the next review proposes it again.
    guard let position = try? consensus.propose(batch, now: now, into: &raftEffects) else { return }
    proposals.didPropose(OpenBatch.Chunk(bytes: batch), at: position)
  }

  // MARK: Quota

  /// The largest quota that this node's memory and disk support, or 0 if neither is known.
  var supportedQuota: UInt64 {
    let memoryQuota = memory.quota ?? 0
    let diskQuota = disk.usage.supportedQuota
    let isUnknown = memoryQuota == 0 || diskQuota == 0
    return UInt64(isUnknown ? max(memoryQuota, diskQuota) : min(memoryQuota, diskQuota))
  }

  /// The footprint at the end of the log, if the state keeps growing at its average rate.
  private var projectedFootprint: UInt64 {
    let estimate = state.footprint / max(applied.rawValue, 1) * consensus.lastIndex.rawValue
    return max(min(estimate, state.storageQuota), state.footprint)
  }

  /// Logs changes in the quota's usage and, on a leader, reacts to the voters' reports.
  mutating func reviewQuota(now: Instant, into effects: inout ReplicaEffects) {
    guard !isLoadingState else { return }
    // Exiting with the cause is better than being killed without one.
    if !memory.fits(state.footprint), let reason = memory.shortage(for: projectedFootprint) {
      effects.exitError = .outOfMemory(reason)
    }
    if let warning = quotaMonitor.warning(about: state, now: now) {
      effects.warnings.append(warning)
    }
    let voters = (consensus.isLeader ? consensus.reports : []).compactMap { member, report in
      consensus.membership.isVoter(member.id)
        ? QuotaMonitor.Voter(
          id: member.id,
          report: report,
          isAlive: consensus.isAlive(member.id, now)
        ) : nil
    }
    quotaMonitor.observe(voters, now: now)
    // Earlier leaders may have changed the settings in entries that aren't applied yet.
    guard consensus.isEstablished, consensus.term(at: applied) == consensus.term,
      !consensus.isTransferring, hasSpaceToCommit,
      quotaMonitor.canPropose(in: consensus.term, applied: applied),
      let decision = quotaMonitor.decide(
        voters,
        current: QuotaMonitor.Decision(in: state),
        usage: state.storageUsage,
        now: now
      ),
      let position = try? consensus.propose(decision.payload, now: now, into: &raftEffects)
    else { return }
    proposals.didPropose(OpenBatch.Chunk(), at: position)
    quotaMonitor.didPropose(at: position)
  }

  /// Returns the error for a request that must not be proposed because a voter is out of memory.
  func memoryError(for header: RequestHeader, _ request: borrowing Span<UInt8>) -> Failure? {
    guard let voter = quotaMonitor.exhaustedVoter, header.mayGrowStore(request) else { return nil }
    return Failure(.outOfMemory, detail: voter.rawValue, bytes: Array("node \(voter)".utf8))
  }
}
