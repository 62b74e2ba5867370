import RoostBase
import RoostRaft
import RoostReplica
import RoostWire

/// The procedure in which members start without their volumes, which return later.
///
/// Clients don't check identities, so the workload is kept away from the temporary disks. The
/// checkers model only the original cluster.
extension SimulatedCluster {
  /// The time that a second cluster gets to form or to elect a leader, in nanoseconds.
  private static let secondClusterTimeout = 8 * SimulationPlan.second

  /// Returns whether a node has joined another cluster while it runs on a temporary disk.
  func isInSecondCluster(_ node: SimulatedNode) -> Bool {
    node.hasTemporaryDisk && node.identity != .zero && node.identity != identity
  }

  func startOnEmptyDisks(_ indexes: [Int]) {
    isReconcilingMembership = false
    defer { isReconcilingMembership = true }
    let others =
      operatorRandom.chance(1, in: 2) ? nodes.indices.filter { !indexes.contains($0) } : []
    network.partition(indexes, from: others, by: 1)
    var oldDisks = indexes.map { index in
      losePower(nodes[index], downtime: operatorRandom.below(100 * SimulationPlan.millisecond))
      nodes[index].hasTemporaryDisk = true
      return (node: nodes[index], disk: nodes[index].swapDisk(for: nil))
    }
    let hasFormed = formSecondCluster(on: oldDisks.map(\.node))
    network.partition(indexes, from: others, by: -1)
    if hasFormed { holdElectionsInSecondCluster() }
    while report.passed, !oldDisks.isEmpty {
      let (node, disk) = oldDisks.remove(at: Int(operatorRandom.below(UInt64(oldDisks.count))))
      swapDisk(of: node, for: disk)
      run(for: operatorRandom.below(2 * SimulationPlan.second))
    }
    if OperatorClient(of: self).put("returned") == nil, report.passed {
      reportViolation("unavailable", "the cluster accepts no writes after its disks returned")
    }
    // The leader may have replaced a member with its temporary disk.
    if plan.lifecycle.replacementMode == .automatic { finishReplacements() }
    guard waitUntilStable() else { return }
    for node in nodes { checkKeys(of: node) }
    hit(hasFormed ? .survivedSecondCluster : .secondClusterPrevented)
  }

  /// Lets empty nodes create a cluster in the way that the first one was, and returns if they did.
  private func formSecondCluster(on emptyNodes: [SimulatedNode]) -> Bool {
    let hasFormed = { emptyNodes.contains(where: self.isInSecondCluster) }
    let end = now + Self.secondClusterTimeout
    if plan.lifecycle.usesInit { runInitCommands(on: emptyNodes, until: end, or: hasFormed) }
    guard run(until: end, or: hasFormed) else { return false }
    if let node = nodes.prefix(plan.bootstrapMemberCount).first(where: { !$0.hasTemporaryDisk }) {
      reportViolation("two clusters", "a cluster was created although node \(node.id) has data")
    }
    return true
  }

  /// Advances the second cluster's term and log, so that it may be ahead of the original.
  private func holdElectionsInSecondCluster() {
    func findLeader() -> SimulatedNode? {
      nodes.first { node in
        isInSecondCluster(node) && node.process?.withReplica { $0.consensus.isEstablished } == true
      }
    }
    for electionsLeft in (0...operatorRandom.below(8)).reversed() {
      run(until: now + Self.secondClusterTimeout) { findLeader() != nil }
      guard report.passed, let leader = findLeader() else { return }
      hit(.secondClusterElected)
      OperatorClient(of: self, endpoints: [leader.index]).put("second")
      if electionsLeft > 0 { restart(leader) }
    }
  }

  /// Checks that a node sends no Raft message to a process that started with another identity.
  func checkIdentities(on connection: SimulatedConnection, from node: SimulatedNode) {
    let peer = nodes[connection.outgoing(at: node.index).to]
    guard let process = peer.process,
      connection.end(at: peer.index)?.generation == process.generation,
      process.initialIdentity != .zero, node.identity != .zero,
      process.initialIdentity != node.identity
    else { return }
    reportViolation("clusters mixed", "node \(node.id) replicates with node \(peer.id)'s cluster")
  }
}
