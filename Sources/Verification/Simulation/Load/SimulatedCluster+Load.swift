import RoostBase
import RoostClientCore
import RoostRaft
import RoostReplica

/// Checks that the cluster recovers from one event while a steady load continues.
extension SimulatedCluster {
  /// The time that a call may take, and that a member may lag, on a cluster that has recovered.
  private static let quickTime = SimulationPlan.second
  /// The time for which the cluster must then stay recovered.
  private static let steadyTime = 3 * SimulationPlan.second
  /// The time that an election and a client's longest attempt take, whatever the backlog.
  private static let failoverAllowance = 15 * SimulationPlan.second

  /// Limits the nodes and starts the load, both for the rest of the run, and causes the trigger.
  func recover(under load: LoadPlan) {
    limit(load.bottleneck, to: load.bandwidth)
    let driver = LoadDriver(load, cluster: self)
    loadDriver = driver
    duplicates = DuplicateChecker()
    driver.tick()
    guard waitForQuickService(within: Self.quickTime, after: "the start of the load") else {
      return
    }
    hasLoadBacklog = true
    let snapshotCount = coverage[.snapshotLoaded]
    cause(load.trigger, of: load)
    let timeout = Self.failoverAllowance + 3 * load.drainTime
    guard waitForQuickService(within: timeout, after: "the trigger \(load.trigger)") else { return }
    hasLoadBacklog = false
    hit(coverage[.snapshotLoaded] > snapshotCount ? .snapshotUnderLoad : .recoveredUnderLoad)
  }

  private func limit(_ bottleneck: LoadPlan.Bottleneck, to bandwidth: UInt64) {
    switch bottleneck {
    case .uplink: network.limitUplinks(of: nodes.count, to: bandwidth * UInt64(nodes.count - 1))
    case .disk: for node in nodes { node.disk.writeBandwidth = bandwidth }
    }
  }

  /// Causes the trigger, and runs until it has ended.
  private func cause(_ trigger: LoadPlan.Trigger, of load: LoadPlan) {
    let leader = leader ?? 0
    let follower = operatorRandom.choose(from: nodes.indices.filter { $0 != leader })
    run(for: operatorRandom.below(LoadPlan.writeInterval))
    trace("fault", "\(trigger) begins")
    switch trigger {
    case .pausedFollower: faults.perform(.pause(node: follower, duration: load.duration))
    case .restartedFollower: faults.perform(.kill(node: follower, downtime: load.duration))
    case .killedLeader: faults.perform(.kill(node: leader, downtime: load.duration))
    case .outage:
      for node in nodes { faults.perform(.powerLoss(node: node.index, downtime: load.duration)) }
    case .cutLink:
      let hosts = Array(0..<network.hostCount)
      network.partition([follower], from: hosts, by: 1)
      run(for: load.duration)
      return network.partition([follower], from: hosts, by: -1)
    case .lowBandwidth:
      limit(load.bottleneck, to: load.bandwidth / 10)
      run(for: load.duration)
      return limit(load.bottleneck, to: load.bandwidth)
    case .burst:
      for _ in 0..<load.burstCount { loadDriver?.startLargeWrite() }
      return
    }
    run(for: load.duration)
  }

  /// Runs until the service has been quick for ``steadyTime``, which must begin within `timeout`.
  ///
  /// - Returns: Whether it has, and the run has no violations.
  private func waitForQuickService(within timeout: UInt64, after event: String) -> Bool {
    let start = now
    var quickSince = now
    while report.passed, now < quickSince + Self.steadyTime {
      let calls = history.count
      let commitIndex = checker.commitIndex
      let changeCount = checker.record.changes.count
      let token = loadDriver?.lockToken
      run(for: Self.quickTime)
      guard let problem = slowness(amongFirst: calls, commitIndex, changeCount, token) else {
        continue
      }
      trace("checker", problem)
      quickSince = now
      guard now > start + timeout else { continue }
      let elapsed = milliseconds(now - start)
      reportViolation("no recovery under load", "\(elapsed) after \(event), \(problem)")
    }
    return report.passed
  }

  /// Returns what is still behind the state of ``quickTime`` ago, which the arguments describe.
  private func slowness(
    amongFirst callCount: Int,
    _ commitIndex: LogIndex,
    _ changeCount: Int,
    _ lockToken: UInt64?
  ) -> String? {
    if let node = nodes.first(where: { $0.process?.checkedIndex ?? .zero < commitIndex }) {
      return "node \(node.id) hasn't applied entry \(commitIndex)"
    }
    let recentCalls = history[..<callCount].reversed().prefix {
      $0.startedAt + 2 * Self.quickTime >= now
    }
    for call in recentCalls {
      guard case .replied(let bytes)? = call.result, !ClusterChecker.isNodeFailure(bytes) else {
        return "a call is slow or has failed: \(call)"
      }
    }
    if let watch = watches.first(where: { isLagging($0, amongFirst: changeCount) }) {
      return "client \(watch.client + 1) has a watch that lags"
    }
    let isLockKept = lockToken != nil && lockToken == loadDriver?.lockToken
    return isLockKept ? nil : "client 1 doesn't keep its lock"
  }

  /// Checks the entries that a leader is about to write, if a load is running.
  func checkProposals(in write: Write, of node: SimulatedNode, _ process: NodeProcess) {
    // Behind a slow disk, attempts that arrived together can be proposed seconds apart.
    guard duplicates != nil, node.disk.writeBandwidth == nil,
      process.withReplica({ $0.consensus.isLeader })
    else { return }
    let commitIndex = process.withReplica { $0.consensus.commitIndex }
    for entry in write.entries {
      guard let problem = duplicates?.willPropose(entry, commitIndex: commitIndex, at: now) else {
        continue
      }
      reportViolation("retry logged", "node \(node.id) \(problem)")
    }
  }
}
