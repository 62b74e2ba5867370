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
    let impaired = operatorRandom.choose(from: usedNodes + [randomNode()])
    // The operator would otherwise replace a member that lost its data.
    isReconcilingMembership = false
    impair(impaired, with: impairment, OperatorClient(of: self))
    let start = now
    let changeCount = checker.record.changes.count
    let watchCount = watches.count
    run(for: Self.incidentTime)
    for watch in watches[..<watchCount] where isLagging(watch, amongFirst: changeCount) {
      guard report.passed, recovery[watch.client].isOverdue(since: start, at: now) else { continue }
      reportStuck(watch.client, "has a watch that lacks changes from \(formatTimestamp(start))")
    }
    if !healthyMajority.isEmpty, !healthyMajority.contains(impaired.index) { hit(.incidentEndured) }
    repair(impaired, from: impairment)
    isReconcilingMembership = true
  }

  private func reportStuck(_ client: Int, _ problem: String) {
    let majority = healthyMajority.map { $0 + 1 }
    reportViolation(
      "stuck \(recovery[client].protocolName) client",
      "client \(client + 1) \(problem), although nodes \(majority) are healthy"
    )
  }

  private func canReachMajority(client index: Int) -> Bool {
    var endpoints = healthyMajority
    if index < clients.count {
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
