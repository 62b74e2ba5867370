import RoostBase
import RoostClientCore
import RoostRaft
import RoostReplica
import RoostWire

/// Tracks how long a healthy majority has gone without making progress.
struct AvailabilityChecker {
  /// The healthy voters that can all reach each other.
  var group: [Int] = []
  var healthySince: UInt64 = 0
  /// The last time that a leader was observed making progress.
  var lastProgress: UInt64 = 0
  /// The leader's commit index when progress was last observed.
  var commitIndex = LogIndex.zero
  var isInOutage = false
  /// Whether a fault may have changed the group since it was last determined.
  var isGroupOutdated = false
}

/// Checks that the cluster stays writable during faults as long as a majority is healthy.
extension SimulatedCluster {
  static let availabilityCheckInterval = 50 * SimulationPlan.millisecond

  /// The longest allowed outage, which is two seconds with the default election timeout.
  private var outageLimit: UInt64 {
    let defaultTimeout = RaftConfiguration().electionTimeout.upperBound.wholeNanoseconds
    let configuredTimeout = plan.settings.electionTimeout.upperBound.wholeNanoseconds
    return 2 * SimulationPlan.second * max(defaultTimeout, configuredTimeout) / defaultTimeout
  }

  /// Whether the plan's baseline conditions allow fast elections.
  ///
  /// Availability isn't guaranteed if messages are reordered, lost, or delayed, or if nodes have
  /// nondefault election priorities.
  var isAvailabilityExpected: Bool {
    let conditions = plan.conditions
    return !plan.usesDatagrams && conditions.delay.upperBound <= 5 * SimulationPlan.millisecond
      && conditions.slowPermille == 0 && conditions.lossPermille == 0
      && conditions.corruptionPermille == 0
      && plan.turnDelay.upperBound <= SimulationPlan.millisecond
      && plan.diskLatency.write.upperBound <= 5 * SimulationPlan.millisecond
      && plan.priorities.allSatisfy { $0 == 1 } && checker.checksTime
      && plan.bug?.affectsOnlyClients != false
      && plan.settings.messageByteLimit >= RaftConfiguration().messageByteLimit
  }

  /// Checks that a healthy majority is making progress and schedules the next check.
  func checkAvailability() {
    guard isAvailabilityExpected else { return }
    queue.add(.checkAvailability, at: now + Self.availabilityCheckInterval)
    updateHealthyGroup()
    let group = availability.group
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
      "unavailable",
      "nodes \(group.map { $0 + 1 }) have been healthy and connected since"
        + """
         \(formatTimestamp(availability.healthySince)), but made no progress for \
        \(milliseconds(outage))
        """
    )
  }

  /// Starts a new measurement if the healthy voters have changed.
  ///
  /// This also runs after every fault, because a fault may end before the next check.
  func updateHealthyGroup() {
    availability.isGroupOutdated = false
    guard isAvailabilityExpected else { return }
    let group = healthyQuorum()
    guard group != availability.group else { return }
    endOutage()
    availability = AvailabilityChecker(group: group, healthySince: now, lastProgress: now)
  }

  /// Writes large values over slow links, and checks that they commit without an election.
  ///
  /// Simulated entries are small, so the links are slow enough for each to take several seconds,
  /// like 1 MB at a few Mbit/s. The workload would overload them, so it is cut off.
  func writeOverSlowLinks() {
    cutOffWorkload(true)
    externalClientHost = network.spareHost
    run(for: 3 * SimulationPlan.second)
    let client = OperatorClient(of: self, endpoints: [randomNode().index])
    var leaderTerm: Term? { leader.flatMap { nodes[$0].process?.term } }
    let term = leaderTerm
    var conditions = NetworkConditions()
    // In each interval, a link also carries a heartbeat, and the traffic of the followers' probes.
    let interval = plan.settings.heartbeatInterval.wholeNanoseconds
    let idleBandwidth = 150 * SimulationPlan.second / interval
    conditions.bandwidth = idleBandwidth + operatorRandom.draw(from: 3000...12_000)
    network.overrides.append(conditions)
    let key = Array((OperatorClient.keyPrefix + "slow").utf8)
    let put = Put(key: key, value: WorkloadPlan.value(now, padding: 17_000))
    let reply = client.call(.command(.operation(.put(put))), timeout: 20 * SimulationPlan.second)
    network.overrides.removeLast()
    if leaderTerm != term {
      reportViolation("unavailable", "a large write on a slow link deposed the leader")
    } else if reply == nil, report.passed {
      reportViolation("unavailable", "a large write on a slow link got no reply")
    }
    _ = client.put("slow")
    externalClientHost = plan.nodeCount
    cutOffWorkload(false)
    hit(.slowLinkWrite)
  }

  private func endOutage() {
    guard availability.isInOutage else { return }
    availability.isInOutage = false
    hit(now - availability.lastProgress > SimulationPlan.second ? .longOutage : .shortOutage)
  }

  /// Whether a leader has committed in its term and is either idle or advancing its commit index.
  ///
  /// The leader doesn't have to be in the healthy group.
  private var isMakingProgress: Bool {
    for node in nodes where !isInSecondCluster(node) {
      guard let process = node.process else { continue }
      let (isEstablished, commitIndex, isIdle) = process.withReplica {
        ($0.consensus.isEstablished, $0.consensus.commitIndex, $0.isDataPathIdle)
      }
      guard isEstablished, isIdle || commitIndex > availability.commitIndex else { continue }
      availability.commitIndex = commitIndex
      return true
    }
    return false
  }

  /// Returns the healthy voters that can all reach each other.
  ///
  /// Returns an empty array if they don't form a quorum or a membership change is in progress.
  func healthyQuorum() -> [Int] {
    let healthyNodes = nodes.filter { isHealthy($0) }
    guard
      let membership = healthyNodes.compactMap({
        $0.process?.withReplica { $0.consensus.membership }
      })
      .max(by: { $0.version < $1.version }), membership.phase == .settled
    else { return [] }
    let voters = healthyNodes.filter { node in
      membership.isVoter(node.id) && membership.contains(node.id, node.incarnation)
        && node.process?.withReplica { $0.consensus.membership == membership } == true
    }
    // Exclude the nodes that can't reach one of the voters, then require full connectivity.
    for anchor in voters {
      let group = voters.filter { $0 === anchor || network.isLinkHealthy(anchor.index, $0.index) }
      let isFullyConnected = group.allSatisfy { node in
        group.allSatisfy { $0 === node || network.isLinkHealthy(node.index, $0.index) }
      }
      if isFullyConnected, membership.hasQuorum(where: { id in group.contains { $0.id == id } }) {
        return group.map(\.index)
      }
    }
    return []
  }

  private func isHealthy(_ node: SimulatedNode) -> Bool {
    guard let process = node.process, now >= node.pausedUntil, node.turnDelay == nil else {
      return false
    }
    return node.disk.latency == node.baselineLatency && !node.disk.isStalled
      && node.disk.capacity == nil && process.downtimeAfterShutdown == nil
      && faults.impairedNode != node.index && !isInSecondCluster(node)
      && process.withReplica { $0.admitsRequests && !$0.isNonMember }
      && node.disk.nextWriteFailure == nil
  }
}
