import RoostBase
import RoostClientCore
import RoostJournal
import RoostRaft
import RoostReplica
import RoostReports
import RoostServer
import RoostStore
import RoostWire

/// Checks that a settled cluster stays writable if it reports that it can lose a voter.
extension SimulatedCluster {
  private var maxElectionTimeout: UInt64 {
    plan.settings.electionTimeout.upperBound.wholeNanoseconds
  }

  /// Impairs a random member, and then kills each voter for as long as the report allows it.
  func probeHealth(with impairment: LifecyclePlan.Impairment) {
    guard nodes.count >= 3 else { return }
    let client = OperatorClient(of: self)
    let impaired = randomNode()
    // The operator would otherwise replace a member that lost its data.
    isReconcilingMembership = false
    impair(impaired, with: impairment, client)
    for voter in nodes where voter !== impaired || impairment == .healthy {
      // A node notices a full disk only when it next allocates space, and may free some later.
      if impairment == .fullDisk, impaired.admitsRequests { break }
      guard let diagnosis = fetchDiagnosis(from: voter, client) else { break }
      guard diagnosis.failureTolerance > 0 else {
        hit(.healthReportDegraded)
        break
      }
      guard checkWritable(without: voter, client, despite: diagnosis) else { break }
      hit(impairment == .healthy ? .healthReportVerified : .degradedHealthReportVerified)
    }
    repair(impaired, from: impairment)
    isReconcilingMembership = true
  }

  private func fetchDiagnosis(from node: SimulatedNode, _ client: OperatorClient) -> Diagnosis? {
    guard let bytes = client.call(.cluster(endpoint: node.index)),
      let status = try? ClusterStatus(decodingAll: bytes)
    else { return nil }
    let diagnosis = Diagnosis(InjectedBug.apply(plan.bug, to: status))
    trace("operator", "health report: \(diagnosis.summary) \(diagnosis.impact)")
    return diagnosis
  }

  /// Kills a voter, checks that a write commits, and waits for the voter to catch up again.
  private func checkWritable(
    without voter: SimulatedNode,
    _ client: OperatorClient,
    despite diagnosis: Diagnosis
  ) -> Bool {
    kill(voter, downtime: 2 * OperatorClient.retryTimeout)
    // A quota error also shows that the write was committed.
    if client.put("health") == nil, report.passed {
      reportViolation(
        "health report",
        "writes stopped without node \(voter.id), despite '\(diagnosis.impact)'"
      )
    }
    start(voter, after: voter.startCount)
    let target = checker.commitIndex
    let didCatchUp = wait(for: "node \(voter.id) to catch up") {
      voter.process?.withReplica { $0.applied >= target } == true
    }
    // The report ignores the faults that a leader observes during its first second.
    return didCatchUp
      && wait(for: "a leader with a tenure of one second") {
        leader.flatMap { nodes[$0].status }?[.leaderNanoseconds] ?? 0 > SimulationPlan.second
      }
  }

  /// Impairs a node, and waits until the cluster has had time to notice.
  func impair(
    _ node: SimulatedNode,
    with impairment: LifecyclePlan.Impairment,
    _ client: OperatorClient
  ) {
    let downtime = SimulationPlan.millisecond
    switch impairment {
    case .healthy: return
    case .fullDisk:
      node.disk.capacity = 0
      let maxWriteCount = 40
      for _ in 0..<maxWriteCount where node.admitsRequests {
        client.put("filler", byteCount: plan.journal.segmentByteCount / 10)
      }
    case .stalledDisk:
      node.disk.stall()
      client.put("filler")
      // A member is reported as lagging after five election timeouts.
      run(for: 5 * maxElectionTimeout)
    case .lostData: faults.perform(.diskLoss(node: node.index, downtime: downtime))
    case .corruptLog:
      node.wasDamagedByProcedure = true
      faults.perform(.bitRot(node: node.index, seed: operatorRandom.next(), downtime: downtime))
    case .partition: network.partition([node.index], from: Array(nodes.indices), by: 1)
    case .saturatedLink: network.saturate(node.index, from: nodes.indices)
    case .slowDisk: node.disk.latency.write = 1_500_000_000...1_900_000_000
    case .frozen: node.pausedUntil = now + 3600 * SimulationPlan.second
    case .divergence:
      // The leader repairs a diverged member right away, so fetch the report without delay.
      return diverge(node, client)
    }
    run(for: 2 * maxElectionTimeout + SimulationPlan.second)
  }

  /// Restarts a node with a state whose hash is wrong, and waits until it is detected or repaired.
  private func diverge(_ node: SimulatedNode, _ client: OperatorClient) {
    node.divergence = .pending
    kill(node, downtime: SimulationPlan.millisecond)
    wait(for: "node \(node.id) to restart") { node.divergence == .injected }
    // If the node missed a comparison while it was down, the leader waits for that to time out. A
    // new leader usually avoids the delay.
    waitUntilStable()
    faults.perform(.leadershipTransfer)
    // The leader compares states only after new entries.
    client.put("filler")
    let comparisonTimeout = 30 * SimulationPlan.second
    wait(for: "the divergence of node \(node.id) to be detected", extraTime: comparisonTimeout) {
      node.status.map { $0[.hasDiverged] == 1 || $0[.isLevelHeld] == 0 } ?? false
    }
  }

  func repair(_ node: SimulatedNode, from impairment: LifecyclePlan.Impairment) {
    switch impairment {
    case .healthy, .lostData, .corruptLog: break
    case .fullDisk: node.disk.capacity = nil
    case .stalledDisk: node.disk.resume()
    case .partition: network.partition([node.index], from: Array(nodes.indices), by: -1)
    case .saturatedLink: network.saturate(node.index, from: 0..<0)
    case .slowDisk: node.disk.latency = node.baselineLatency
    case .frozen: node.pausedUntil = now
    case .divergence:
      wait(for: "the state of node \(node.id) to be repaired") {
        node.status.map { $0[.hasDiverged] == 0 && $0[.isLevelHeld] == 0 } ?? false
      }
      node.divergence = nil
    }
    wake(node)
  }
}

extension SimulatedNode {
  /// The node's status, or `nil` if it isn't running.
  var status: NodeStatus? { process?.withServer { $0.status() } }

  fileprivate var admitsRequests: Bool { process?.withReplica { $0.admitsRequests } ?? true }
}
