import RoostBase
import RoostRaft
import RoostReplica

/// How long a majority that could work has not.
struct AvailabilityChecker {
  /// Nodes that are well and reach each other both ways, and since when.
  var group: [Int] = []
  var since: UInt64 = 0
  /// When a leader among them was last seen to get on with its work.
  var lastProgress: UInt64 = 0
  /// What each leader had committed when it was last looked at.
  var committed = LogIndex.zero
  var isInOutage = false
}

/// Checks *during* faults: writes go on while a majority can.
extension SimulatedCluster {
  static let availabilityCheckInterval = 50 * SimulationPlan.millisecond

  /// How long a majority may be without a leader that gets on: two seconds with the usual timeouts.
  private var outageLimit: UInt64 {
    let usual = RaftConfiguration().electionTimeout.upperBound.wholeNanoseconds
    let own = plan.settings.electionTimeout.upperBound.wholeNanoseconds
    return 2 * SimulationPlan.second * max(usual, own) / usual
  }

  /// Whether the plan's usual conditions are such that elections are quick.
  ///
  /// Where messages travel by themselves, get lost or take seconds, or where some should not lead, there is no such promise.
  private var isAvailabilityExpected: Bool {
    let conditions = plan.conditions
    return !plan.hasLoosePackets && conditions.delay.upperBound <= 5 * SimulationPlan.millisecond
      && conditions.slowPermille == 0 && conditions.lossPermille == 0
      && conditions.corruptionPermille == 0
      && conditions.bandwidth == nil && plan.turnDelay.upperBound <= SimulationPlan.millisecond
      && plan.diskLatency.write.upperBound <= 5 * SimulationPlan.millisecond
      && plan.priorities.allSatisfy { $0 == 1 } && checker.checksTime && plan.bug == nil
      && plan.settings.messageByteLimit >= RaftConfiguration().messageByteLimit
  }

  /// Now and then: looks whether a majority that can work does.
  func checkAvailability() {
    guard isAvailabilityExpected else { return }
    queue.add(.checkAvailability, at: now + Self.availabilityCheckInterval)
    let group = workingGroup()
    if group != availability.group {
      endOutage()
      availability = AvailabilityChecker(group: group, since: now, lastProgress: now)
    }
    guard !group.isEmpty else { return }
    if isMakingProgress {
      endOutage()
      availability.lastProgress = now
      return
    }
    availability.isInOutage = true
    let outage = now - availability.lastProgress
    guard outage > outageLimit else { return }
    reportViolation(
      "out of service",
      "nodes \(group.map { $0 + 1 }) are well and reach each other since \(timeText(availability.since)), and have had no leader"
        + " that gets on for \(milliseconds(outage))"
    )
  }

  private func endOutage() {
    guard availability.isInOutage else { return }
    availability.isInOutage = false
    hit(now - availability.lastProgress > SimulationPlan.second ? .longOutage : .shortOutage)
  }

  /// Whether anybody leads who has committed in its term, and commits what it takes on: with those among them whom it reaches, if
  /// it is not one of them.
  private var isMakingProgress: Bool {
    for node in nodes {
      guard let life = node.process else { continue }
      let (isEstablished, committed, isIdle) = life.withReplica {
        ($0.consensus.isEstablished, $0.consensus.commitIndex, $0.isIdle)
      }
      guard isEstablished, isIdle || committed > availability.committed else { continue }
      availability.committed = committed
      return true
    }
    return false
  }

  /// Voters that are well and reach each other, if they are a majority of the settled membership.
  private func workingGroup() -> [Int] {
    let well = nodes.filter { isHealthy($0) }
    guard
      let membership = well.compactMap({ $0.process?.withReplica { $0.consensus.membership } })
        .max(by: { $0.version < $1.version }), membership.phase == .settled
    else { return [] }
    let voters = well.filter { node in
      membership.isVoter(node.id) && membership.contains(node.id, node.incarnation)
        && node.process?.withReplica { $0.consensus.membership == membership } == true
    }
    // Everybody reaches everybody; who does not reach the first is left out.
    guard let first = voters.first else { return [] }
    let group = voters.filter { $0 === first || network.isLinkHealthy(first.number, $0.number) }
    let isWhole = group.allSatisfy { one in
      group.allSatisfy { $0 === one || network.isLinkHealthy(one.number, $0.number) }
    }
    guard isWhole, membership.hasQuorum(where: { id in group.contains { $0.id == id } }) else {
      return []
    }
    return group.map(\.number)
  }

  private func isHealthy(_ node: SimulatedNode) -> Bool {
    guard let life = node.process, now >= node.pausedUntil, node.turnDelay == nil else {
      return false
    }
    return node.disk.latency == node.usualLatency && !node.disk.isStalled
      && node.disk.capacity == nil
      && faults.impaired != node.number && life.withReplica { $0.admitsRequests && !$0.isNonMember }
      && node.disk.nextWriteFailure == nil
  }
}
