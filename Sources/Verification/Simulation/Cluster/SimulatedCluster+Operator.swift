import RoostBase
import RoostRaft
import RoostReplica
import RoostServer
import RoostWire

/// The simulated operator, which requests membership changes and leadership transfers.
extension SimulatedCluster {
  private func member(_ index: Int, targetRole: TargetRole, _ incarnation: Incarnation) -> Member {
    Member(
      NodeID(UInt64(index + 1)),
      targetRole: targetRole,
      incarnation: incarnation,
      priority: plan.priorities[index],
      contact: Array(address(of: index).utf8)
    )
  }

  private func isRunningLeader(_ node: SimulatedNode) -> Bool {
    now >= node.pausedUntil && node.process?.withReplica { $0.consensus.isLeader } == true
  }

  func injectOperatorAction(_ action: FaultAction) {
    switch action {
    case .membershipChange(let voters, let learners):
      targetRoles = nodes.indices.map { node in
        voters.contains(node) ? .voter : learners.contains(node) ? .learner : nil
      }
      // At least one voter must be eligible for leadership.
      for node in voters where !voters.contains(where: { plan.priorities[$0] > 0 }) {
        targetRoles[node] = nil
      }
      if targetRoles.allSatisfy({ $0 != .voter }) { targetRoles = nodes.map { _ in .voter } }
    default:
      for node in nodes where isRunningLeader(node) { post(.leadershipTransfer, to: node) }
    }
  }

  /// Asks each leader to move to the target membership, and schedules the next check.
  func reconcileMembership() {
    queue.add(
      .reconcileMembership,
      at: now + (plan.theme == .membership ? 60 : 500) * SimulationPlan.millisecond
    )
    guard isReconcilingMembership else { return }
    for node in nodes {
      guard let process = node.process, isRunningLeader(node) else { continue }
      let (membership, isCommitted) = process.withReplica {
        ($0.consensus.membership, $0.consensus.isMembershipCommitted)
      }
      if let member = memberToReplace(in: membership) {
        guard plan.lifecycle.replacementMode == .manual else { continue }
        post(.replacement(member), to: node)
        continue
      }
      let members = desiredMembers(current: membership)
      if membership.phase == .settled, membership.hasSameMembers(members) {
        if isCommitted { checkImpairedNodeRecovery(membership) }
        continue
      }
      post(.membershipChange(members), to: node)
    }
  }

  /// Returns a member that lost its disk and should be replaced rather than removed.
  private func memberToReplace(in membership: Membership) -> NodeID? {
    guard plan.lifecycle.replacementMode != .removeAndAdd else { return nil }
    return nodes.first { node in
      guard let member = membership[node.id], targetRoles[node.index] != nil else { return false }
      return member.incarnation != node.incarnation && member.targetRole != .removed
    }?.id
  }

  /// Asks a leader to replace a member with the node that is waiting under its ID.
  func beginReplacement(of member: NodeID, on node: SimulatedNode, _ process: NodeProcess) {
    let now = process.server.now
    do throws(Failure) {
      try process.server.replica.beginReplacement(MemberReplacement(member), now: now)
      trace("node \(node.id)", "accepted the request to replace member \(member)")
    } catch {
      trace("node \(node.id)", "rejected the replacement of member \(member): \(error.message)")
    }
  }

  /// Proposes the operator's membership change on a leader.
  func beginMembershipChange(_ members: [Member], on node: SimulatedNode, _ process: NodeProcess) {
    do throws(MembershipChangeError) {
      try process.server.replica.changeMembership(to: members, now: process.server.now)
      trace("node \(node.id)", "changing membership to \(members.map { $0.traceDescription })")
      hit(.membershipChanged)
    } catch {
      if error == .wouldLoseQuorum { hit(.changeRejectedForQuorum) }
      if error != .nothingToChange, error != .changeInProgress {
        trace("node \(node.id)", "rejected membership change: \(error)")
      }
    }
  }

  /// Returns the membership to request next.
  ///
  /// A node whose disk was replaced is omitted until its old incarnation has been removed.
  private func desiredMembers(current membership: Membership) -> [Member] {
    var members: [Member] = []
    for node in nodes {
      guard let targetRole = targetRoles[node.index] else { continue }
      if let existing = membership[node.id], existing.incarnation != node.incarnation { continue }
      members.append(member(node.index, targetRole: targetRole, node.incarnation))
    }
    // Keep one voter eligible for leadership while the preferred leaders are absent.
    if !members.contains(where: { $0.targetRole == .voter && $0.priority > 0 }),
      let index = members.firstIndex(where: { $0.targetRole == .voter })
    {
      members[index].priority = 1
    }
    return members
  }

  /// Notifies the fault injector once the impaired node has recovered its lost data.
  private func checkImpairedNodeRecovery(_ membership: Membership) {
    guard let impairedNode = faults.impairedNode, let process = nodes[impairedNode].process,
      nodes[impairedNode].startupPowerLoss == nil
    else {
      return
    }
    let node = nodes[impairedNode]
    let isMember = membership.contains(node.id, node.incarnation)
    let (last, applied) = process.withReplica { ($0.consensus.lastPosition, $0.applied) }
    guard isMember || targetRoles[impairedNode] == nil,
      applied >= checker.commitIndex,
      (last.term, last.index) >= (
        process.lastPositionBeforeCorruption.term, process.lastPositionBeforeCorruption.index
      )
    else { return }
    if process.lastPositionBeforeCorruption != .start { hit(.corruptionRepaired) }
    faults.impairedNodeDidRecover()
  }
}

extension Membership {
  /// Returns whether the members' IDs, incarnations, and target roles match `requested`.
  fileprivate func hasSameMembers(_ requested: [Member]) -> Bool {
    members.count == requested.count
      && zip(members, requested).allSatisfy {
        $0.id == $1.id && $0.incarnation == $1.incarnation && $0.targetRole == $1.targetRole
      }
  }
}

extension Member {
  fileprivate var traceDescription: String {
    targetRole == .voter
      ? "voter \(id)" : targetRole == .learner ? "learner \(id)" : "leaving \(id)"
  }
}
