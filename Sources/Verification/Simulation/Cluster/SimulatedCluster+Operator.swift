import RoostBase
import RoostRaft
import RoostReplica
import RoostServer

/// Whoever looks after the cluster: says who is to belong to it, and to whom leadership goes.
extension SimulatedCluster {
  private func member(_ number: Int, goal: TargetRole, _ incarnation: Incarnation) -> Member {
    Member(
      NodeID(UInt64(number + 1)),
      goal: goal,
      incarnation: incarnation,
      priority: plan.priorities[number],
      contact: Array(address(of: number).utf8)
    )
  }

  func injectOperatorAction(_ action: FaultAction) {
    switch action {
    case .members(let voters, let learners):
      targetRoles = nodes.indices.map { node in
        voters.contains(node) ? .voter : learners.contains(node) ? .learner : nil
      }
      // Somebody must be able to lead.
      for node in voters where !voters.contains(where: { plan.priorities[$0] > 0 }) {
        targetRoles[node] = nil
      }
      if targetRoles.allSatisfy({ $0 != .voter }) { targetRoles = nodes.map { _ in .voter } }
    default:
      for node in nodes {
        guard let life = node.process, now >= node.pausedUntil,
          life.withReplica({ $0.consensus.isLeader })
        else { continue }
        life.arrivals.append(.handOver)
        wake(node)
      }
    }
  }

  /// Now and then: asks every node that leads for the membership that is wanted.
  func operate() {
    queue.add(
      .operate,
      at: now + (plan.theme == .membership ? 60 : 500) * SimulationPlan.millisecond
    )
    for node in nodes {
      guard let life = node.process, now >= node.pausedUntil,
        life.withReplica({ $0.consensus.isLeader })
      else { continue }
      let (membership, isCommitted) = life.withReplica {
        ($0.consensus.membership, $0.consensus.isMembershipCommitted)
      }
      let members = desiredMembers(beside: membership)
      if membership.phase == .settled, membership.hasSameMembers(members) {
        if isCommitted { reviewImpaired(membership) }
        continue
      }
      life.arrivals.append(.change(members))
      wake(node)
    }
  }

  /// A node that leads takes in what its operator wants of it.
  func begin(_ members: [Member], on node: SimulatedNode, _ life: NodeProcess) {
    do throws(MembershipChangeError) {
      try life.server.replica.change(to: members, now: life.server.now)
      trace("node \(node.id)", "begins a change to \(members.map { $0.traceDescription })")
      hit(.membershipChanged)
    } catch {
      if error == .wouldLoseQuorum { hit(.changeRefusedForQuorum) }
      if error != .nothingToChange, error != .changeInProgress {
        trace("node \(node.id)", "refuses a change: \(error)")
      }
    }
  }

  /// Who is wanted; whoever came back with another disk first has to go.
  private func desiredMembers(beside membership: Membership) -> [Member] {
    var members: [Member] = []
    for node in nodes {
      guard let goal = targetRoles[node.number] else { continue }
      if let present = membership[node.id], present.incarnation != node.incarnation { continue }
      members.append(member(node.number, goal: goal, node.incarnation))
    }
    // While those who should lead are gone, somebody else must be able to.
    if !members.contains(where: { $0.goal == .voter && $0.priority > 0 }),
      let place = members.firstIndex(where: { $0.goal == .voter })
    {
      members[place].priority = 1
    }
    return members
  }

  /// What a node had lost it has again.
  private func reviewImpaired(_ membership: Membership) {
    guard let impaired = faults.impaired, let life = nodes[impaired].process,
      nodes[impaired].startFuse == nil
    else {
      return
    }
    let node = nodes[impaired]
    let isMember = membership.contains(node.id, node.incarnation)
    let (last, applied) = life.withReplica { ($0.consensus.lastPosition, $0.applied) }
    guard isMember || targetRoles[impaired] == nil, Int(applied.rawValue) >= checker.entries.count,
      (last.term, last.index) >= (
        life.lastPositionBeforeCorruption.term, life.lastPositionBeforeCorruption.index
      )
    else { return }
    if life.lastPositionBeforeCorruption != .start { hit(.corruptionRepaired) }
    faults.impairedNodeDidRecover()
  }
}

extension Membership {
  /// Whether these are the members, with these goals.
  fileprivate func hasSameMembers(_ asked: [Member]) -> Bool {
    members.count == asked.count
      && zip(members, asked).allSatisfy {
        $0.id == $1.id && $0.incarnation == $1.incarnation && $0.goal == $1.goal
      }
  }
}

extension Member {
  fileprivate var traceDescription: String {
    goal == .voter ? "voter \(id)" : goal == .learner ? "learner \(id)" : "nobody \(id)"
  }
}
