package import RoostBase
import RoostRaft
import RoostStore
package import RoostWire

/// The health of this node and, on a leader, of the other members.
extension Replica {
  /// Returns the replica's status, leaving the server and driver fields empty.
  package func status(now: Instant) -> NodeStatus {
    var status = NodeStatus()
    status.node = id
    status.role =
      switch consensus.role {
      case .leader: .leader
      case .candidate, .preCandidate: .candidate
      case .follower: consensus.membership.isVoter(id) ? .follower : .learner
      }
    status.term = consensus.term
    status.leader = leader
    status.firstIndex = consensus.firstIndex
    status.lastIndex = consensus.lastIndex
    status.committed = committed
    status.applied = applied
    status.revision = state.revision
    status.clusterTime = state.time
    if isNonMember { status.role = .nonMember }
    status[.membershipVersion] = consensus.membership.version
    status[.membershipPhase] = UInt64(consensus.membership.phase.rawValue)
    status[.incarnation] = consensus.incarnation.rawValue
    status[.membershipCommitted] = consensus.isMembershipCommitted ? 1 : 0
    status[.hasDiverged] = isDiverged ? 1 : 0
    if divergenceDetector.isSplit { status[.isStateSplit] = 1 }
    if let index = haltedEntry { status[.haltedEntry] = index.rawValue }
    status[.supportedFeatureLevel] = UInt64(features.level.rawValue)
    status[.featureLevel] = UInt64(state.level.rawValue)
    status[.isLevelHeld] = state.isLevelHeld ? 1 : 0
    status[.clusterIdentity] = consensus.membership.identity.rawValue
    status[.vote] = consensus.vote.rawValue
    status[.fault] = UInt64(localFault(now: now)?.rawValue ?? 0)
    status[.readiness] = readiness.rawValue
    describeState(in: &status)
    status.nanosecondsSinceContact = nanosecondsSinceLeaderContact(now: now)
    let progress = consensus.memberStatus
    status.members = consensus.membership.members.map { member in
      var summary = MemberSummary(
        id: member.id,
        isVoter: consensus.membership.isVoter(member.id),
        address: String(
          decoding: member.contact.prefix(MemberSummary.maxAddressLength),
          as: UTF8.self
        ),
        matchIndex: progress.first { $0.id == member.id }?.match ?? .zero
      )
      summary.targetRole = MemberTargetRole(member.targetRole)
      summary.priority = member.priority
      summary.incarnation = member.incarnation.rawValue
      if consensus.isLeader { summary.fault = fault(of: member.id, now: now) }
      return summary
    }
    return status
  }

  /// The time a member may take to persist an entry before it is reported as lagging.
  var maxLag: Duration { consensus.settings.electionTimeout.upperBound * 5 }

  private func localFault(now: Instant) -> MemberFault? {
    if isReplaced { return .replacedData }
    if isHalted { return .halted }
    if !admitsRequests { return .diskFull }
    if !consensus.isLogComplete { return .incompleteLog }
    if writeMonitor.isStalled(for: maxLag, now: now) { return .lagging }
    return isDiverged ? .diverged : nil
  }

  /// Returns a member's fault as observed by this leader, or `nil` if it is healthy.
  ///
  /// Only Raft responses from the member's current incarnation count. A node that lost its disk
  /// still responds to probes and status requests.
  func fault(of member: NodeID, now: Instant) -> MemberFault? {
    guard member != id else { return localFault(now: now) }
    guard consensus.isAlive(member, now),
      let progress = consensus.memberStatus.first(where: { $0.id == member })
    else {
      guard let claim = replacement.activeClaim(to: consensus.membership[member], now: now) else {
        return .notReplicating
      }
      return claim.isEmpty ? .lostData : .replacedData
    }
    if let report = consensus.report(of: member) {
      if report.diskSpace != .available { return .diskFull }
      if report.minRepairIndex != nil { return .diverged }
    }
    if consensus.hasLostEntries(member) { return .incompleteLog }
    if progress.isReceivingSnapshot { return .lagging }
    guard progress.match < consensus.lastIndex else { return nil }
    guard let oldest = consensus.entry(at: LogIndex(progress.match.rawValue + 1)) else {
      return .lagging
    }
    let deadline = oldest.time.rawValue + maxLag.wholeNanoseconds
    return state.estimatedTime.rawValue > deadline ? .lagging : nil
  }

  /// Returns whether the state covered every committed entry within the last few heartbeats.
  package func isUpToDate(now: Instant) -> Bool {
    let limit = consensus.settings.heartbeatInterval * 3
    return Duration.nanoseconds(leaderTracker.staleness(now: now)) <= limit
  }

  /// Returns the nanoseconds since this node last heard from a leader or was the leader itself.
  package func nanosecondsSinceLeaderContact(now: Instant) -> UInt64 {
    now.nanoseconds(since: leaderTracker.lastContact)
  }

  private func describeState(in status: inout NodeStatus) {
    let sizes = state.status
    if let hash = appliedStateHash { status[.stateHash] = hash }
    status[.keys] = sizes.keys
    status[.stateBytes] = sizes.keyBytes
    status[.stateMemoryBytes] = UInt64(state.memoryByteCount)
    status[.isOutOfMemory] = memoryPressure == .exhausted ? 1 : 0
    status[.supportedDiskQuotaBytes] = UInt64(disk.usage.supportedQuota)
    state.describeStorage(in: &status)
    status[.logBytes] = UInt64(disk.usage.logByteCount)
    status[.snapshotFileBytes] = UInt64(disk.usage.snapshotByteCount)
    status[.sessions] = sizes.sessions
    let acquires = state.lockRequestCounts
    status[.heldLocks] = UInt64(acquires.holding)
    status[.waitingAcquires] = UInt64(acquires.waiting)
  }
}
