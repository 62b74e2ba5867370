import RoostBase
import RoostClientCore
import RoostStore
import RoostWire

/// Checks that applications recover, and not only the cluster.
///
/// Once a client can reach a healthy majority, its calls must complete, its watches must catch up,
/// and its session must hold no lock that the application doesn't know about.
extension SimulatedCluster {
  private static let recoveryCheckInterval = 250 * SimulationPlan.millisecond
  /// The length of an incident, in which even the slowest client exceeds its time to recover.
  private static let incidentTime = 30 * SimulationPlan.second

  /// Finds the clients that can reach a healthy majority, and schedules the next check.
  func checkRecovery() {
    guard !plan.hasExternalClients else { return }
    queue.add(.checkRecovery, at: now + Self.recoveryCheckInterval)
    let majority = faults.isHealed || isAvailabilityExpected ? healthyQuorum() : []
    if majority != healthyMajority { interruptRecovery() }
    healthyMajority = majority
    for index in recovery.indices {
      if canReachMajority(client: index) {
        recovery[index].didReachMajority(unhealthyCount: nodes.count - majority.count, at: now)
      } else {
        recovery[index].interrupt()
      }
    }
    for client in clients where recovery[client.index].canReachMajority {
      if let problem = recovery[client.index].observeOrphans(orphans(of: client), at: now) {
        reportViolation("orphaned lock", "client \(client.index + 1) \(problem)")
      }
    }
  }

  /// Restarts every client's time to recover.
  func interruptRecovery() {
    for index in recovery.indices { recovery[index].interrupt() }
  }

  /// Records the end of a call that needs a majority.
  func recordProgress(
    of client: Int,
    _ callClass: RecoveryChecker.CallClass,
    startedAt: UInt64,
    isComplete: Bool
  ) {
    if isComplete {
      recovery[client].didComplete(callClass)
    } else if let problem = recovery[client].didFail(callClass, startedAt: startedAt, at: now) {
      reportStuck(client, problem)
    }
  }

  /// Records the end of a native or HTTP call, unless it says nothing about availability.
  func recordProgress(of call: RecordedCall) {
    guard call.requiresLatestRevision, let result = call.result else { return }
    let isComplete: Bool
    switch result {
    case .replied(let bytes):
      let isWindowFull = (try? Failure(decodingAll: bytes))?.code == .windowExceeded
      isComplete = !ClusterChecker.isNodeFailure(bytes) && !isWindowFull
    case .failed(let failure):
      guard !call.isAbandoned, !isExpectedOnHealthyCluster(failure, of: call) else { return }
      isComplete = false
    }
    let callClass: RecoveryChecker.CallClass = call.isCommand ? .write : .read
    recordProgress(of: call.client, callClass, startedAt: call.startedAt, isComplete: isComplete)
  }

  /// Keeps one member impaired for longer than any client may take to recover.
  func endureIncident(_ impairment: LifecyclePlan.Impairment) {
    guard nodes.count >= 3 else { return }
    // A client has time for one silent member, so a call that an earlier procedure lost must end.
    if plan.lifecycle.procedures.count > 1 { run(for: EtcdClientDriver.responseTimeout) }
    let usedNodes = textDrivers.map { nodes[$0.client.node] }
    var impaired = operatorRandom.choose(from: usedNodes + [randomNode()])
    if impairment.isSlow, impaired.index == leader {
      impaired = nodes[(impaired.index + 1) % nodes.count]
    }
    for client in clients where client.plan.isSteadyWriter {
      nativeDriver.restart(client: client.index, on: impaired.index)
    }
    run(for: SimulationPlan.second)
    // The operator would otherwise replace a member that lost its data.
    isReconcilingMembership = false
    hasSlowMember = impairment.isSlow
    impair(impaired, with: impairment, OperatorClient(of: self))
    let start = now
    let changeCount = checker.record.changes.count
    let watchCount = watches.count
    for _ in 0..<2 { checkNativeClients(for: Self.incidentTime / 2, on: impaired) }
    for watch in watches[..<watchCount] where isLagging(watch, amongFirst: changeCount) {
      guard report.passed, recovery[watch.client].isOverdue(since: start, at: now) else { continue }
      reportStuck(watch.client, "has a watch that lacks changes from \(formatTimestamp(start))")
    }
    if !healthyMajority.isEmpty, !healthyMajority.contains(impaired.index) { hit(.incidentEndured) }
    repair(impaired, from: impairment)
    isReconcilingMembership = true
    if hasSlowMember { waitUntilStable() }
    hasSlowMember = false
  }

  /// Runs for a while, and checks that no native client takes an impaired member for a current one.
  private func checkNativeClients(for duration: UInt64, on impaired: SimulatedNode) {
    let start = now
    let changeCount = checker.record.changes.count
    let watchCount = watches.count
    let applied = impaired.status?.applied
    let committed = checker.commitIndex
    let writer = OperatorClient(of: self, endpoints: nodes.indices.filter { $0 != impaired.index })
    while hasSlowMember, report.passed, now < start + duration {
      writer.put("filler", byteCount: 200)
      run(for: 15 * SimulationPlan.millisecond)
    }
    run(until: max(now, start + duration))
    for watch in watches[..<watchCount] where report.passed && watch.client < clients.count {
      guard watch.isStarted, isLagging(watch, amongFirst: changeCount) else { continue }
      let problem = "has a watch that lacks changes from \(formatTimestamp(start))"
      if recovery[watch.client].isOverdue(since: start, at: now) {
        reportStuck(watch.client, problem)
      } else if !watch.isInterrupted {
        reportViolation("watch", "client \(watch.client + 1) \(problem), but calls it current")
      }
    }
    guard let applied, applied < committed, applied == impaired.status?.applied else { return }
    // One batch of entries can take this long to cross a saturated link. A member that is receiving
    // one is slow, and not stuck.
    let stuckSince = max(start, impaired.lastSlowTransferTime)
    checkNoWrites(through: impaired, since: stuckSince + duration / 2)
  }

  /// Checks that a member that applies nothing doesn't keep its clients' sessions alive.
  private func checkNoWrites(through stuck: SimulatedNode, since start: UInt64) {
    for call in history where call.startedAt >= start && call.client < clients.count {
      let client = clients[call.client]
      guard client.plan.route == .oneNode, client.lastDialedNode == stuck.index,
        case .command(.operation) = call.kind, case .written? = call.reply
      else { continue }
      return reportViolation("stuck node", "node \(stuck.id) forwarded a write: \(call)")
    }
  }

  private func reportStuck(_ client: Int, _ problem: String) {
    let majority = healthyMajority.map { $0 + 1 }
    reportViolation(
      "stuck \(recovery[client].protocolName) client",
      "client \(client + 1) \(problem), although nodes \(majority) are healthy"
    )
  }

  private func canReachMajority(client index: Int) -> Bool {
    // Recovery from a backlog has its own deadline, which `waitForQuickService` checks.
    if hasLoadBacklog { return false }
    // The clients of the other protocols stay on a member that is slow, but not stuck.
    if hasSlowMember, index >= clients.count { return false }
    var endpoints = healthyMajority
    if index < clients.count, clients[index].plan.route == .oneNode {
      let addresses = clients[index].machine.endpoints.map(\.address)
      endpoints.removeAll { !addresses.contains("\($0)") }
    }
    return !endpoints.isEmpty
      && endpoints.allSatisfy { network.isLinkHealthy(plan.nodeCount + index, $0) }
  }

  /// Returns the sequence numbers of the client's grants and waiters that nothing will release.
  private func orphans(of client: SimulatedClient) -> [UInt64] {
    guard let session = client.machine.openSession else { return [] }
    var sequences = checker.locks.requests(of: session, at: checker.oracle.time) { token, name in
      client.ownedLocks[token]?.contains(name) == true
    }
    for call in client.calls.values {
      guard case .session(session, let sequence, _)? = history[call.historyIndex].identity else {
        continue
      }
      sequences.remove(sequence.rawValue)
    }
    return sequences.sorted()
  }
}
