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
  /// The members of the group that no fault has affected since the last progress.
  var steadyMembers: [Int] = []
  /// Whether a fault has begun since the previous event.
  var hasNewFault = false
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
    // Behind a backlog, a single append can take longer than the limit.
    let group = hasLoadBacklog ? [] : healthyQuorum()
    if group != availability.group { startMeasuring(group) }
    guard !group.isEmpty else { return }
    if isMakingProgress {
      endOutage()
      availability.lastProgress = now
      availability.steadyMembers = group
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

  /// Starts a new measurement if a fault that has just begun can explain an outage.
  ///
  /// Such a fault affects a leader or a candidate, or leaves no quorum unaffected. The periodic
  /// check misses one that ends sooner than its interval.
  func accountForNewFault() {
    availability.hasNewFault = false
    guard !availability.group.isEmpty else { return }
    let group = healthyQuorum()
    let affectsOnlyFollowers = availability.group.allSatisfy { index in
      group.contains(index)
        || nodes[index].process?.withReplica { $0.consensus.role == .follower } != false
    }
    availability.steadyMembers.removeAll { !group.contains($0) }
    let steadyNodes = availability.steadyMembers.map { nodes[$0] }
    let membership = steadyNodes.first?.process?.withReplica { $0.consensus.membership }
    let hasQuorum = membership?.hasQuorum { id in steadyNodes.contains { $0.id == id } } ?? false
    if !affectsOnlyFollowers || !hasQuorum { startMeasuring(group) }
  }

  /// Records that a process is ending, while its role is still known.
  func accountForEnd(of process: NodeProcess, on node: SimulatedNode) {
    availability.hasNewFault = true
    guard availability.group.contains(node.index) else { return }
    let isFollower = process.withReplica { $0.consensus.role == .follower }
    availability.steadyMembers.removeAll { $0 == node.index || !isFollower }
  }

  private func startMeasuring(_ group: [Int]) {
    endOutage()
    availability = AvailabilityChecker(group: group, healthySince: now, lastProgress: now)
    availability.steadyMembers = group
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
