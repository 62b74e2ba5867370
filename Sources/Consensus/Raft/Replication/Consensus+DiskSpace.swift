package import RoostBase

/// The leader's handling of members that are short of disk space.
extension Consensus {
  /// Whether this node is the leader and any member, including itself, is short of disk space.
  package var isAnyMemberShortOfSpace: Bool {
    guard let progress = leaderState?.progress else { return false }
    return report.diskSpace != .available
      || progress.indices.contains { progress[$0].report.diskSpace != .available }
  }

  /// Returns the highest level that a quorum has, or `available` if this node isn't the leader.
  ///
  /// An unreachable member can't help to commit, so it counts as having the lowest level among the
  /// reachable voters.
  package func quorumDiskSpace(_ now: Instant) -> DiskSpaceLevel {
    guard isAnyMemberShortOfSpace, let leaderState else { return .available }
    func level(of progress: Progress) -> DiskSpaceLevel? {
      guard progress.id != id else { return report.diskSpace }
      return isAlive(progress.id, now) ? progress.report.diskSpace : nil
    }
    let voters = leaderState.progress.filter { $0.isCurrentVoter || $0.isIncomingVoter }
    let lowest = voters.compactMap(level).min() ?? .available
    let value = leaderState.quorumValue { UInt64((level(of: $0) ?? lowest).rawValue) }
    return DiskSpaceLevel(rawValue: UInt8(value)) ?? .available
  }

  /// Pauses replication to followers whose disks are too small for the state.
  ///
  /// Such a follower would otherwise fill its disk with entries, and couldn't receive a snapshot
  /// even after the state has shrunk. Replication resumes as soon as the quorum needs the follower.
  package mutating func pauseFullFollowers(stateByteCount: UInt64, isQuorumWritable: Bool) {
    guard let count = leaderState?.progress.count else { return }
    for slot in 0..<count {
      guard let report = leaderState?.progress[slot].report else { continue }
      let wasPaused = leaderState?.progress[slot].isPausedForSpace == true
      let capacity = report.capacity.diskByteCount
      leaderState?.progress[slot].isPausedForSpace =
        isQuorumWritable && report.diskSpace != .available && report.freeByteCount < capacity
        && (wasPaused || stateByteCount > capacity)
    }
  }

  /// Sends a snapshot to each follower that has space for the state but not for the log.
  ///
  /// Sets ``Effects/needsSnapshot`` if the latest snapshot is too old or too large.
  package mutating func sendSnapshotsToFullFollowers(
    stateByteCount: UInt64,
    now: Instant,
    into effects: inout Effects
  ) {
    guard let members = leaderState?.progress else { return }
    for (slot, progress) in members.enumerated()
    where progress.isOutOfSpace && progress.next <= commitIndex && isAlive(progress.id, now) {
      let free = progress.report.freeByteCount
      if let transfer = progress.transfer, transfer.snapshot.byteCount <= free { continue }
      if let snapshot, snapshot.byteCount <= free, snapshot.metadata.index >= progress.next {
        startSnapshot(for: slot, now: now, into: &effects)
      } else if stateByteCount <= free {
        effects.needsSnapshot = true
      }
    }
  }
}
