import RoostBase
import RoostClientCore
import RoostRaft
import RoostReplica
import RoostWire

/// The procedures in which members lose their disks, are replaced, and get old disks back.
extension SimulatedCluster {
  /// The time for which an empty node waits before it is replaced automatically.
  var autoReplaceDelay: Duration { plan.settings.electionTimeout.upperBound * 2 }

  /// A time in which any automatic replacement would have started, in nanoseconds.
  private var observationTime: UInt64 { 3 * autoReplaceDelay.wholeNanoseconds }

  func swapDisks(_ scenario: LifecyclePlan.DiskScenario) {
    guard nodes.count >= 3 else { return }
    isReconcilingMembership = false
    defer { isReconcilingMembership = true }
    let client = OperatorClient(of: self)
    let node = randomNode()
    let firstEntry = checker.entries.count
    let oldDisk = swapDisk(of: node, for: nil)
    switch scenario {
    case .waitingNodeRestarts:
      restart(node)
      replace(node, oldDisk)
      restart(node)
    case .leaderChanges: crashLeadersWhileReplacing(node)
    case .oldDiskReturnsBeforeReplacement: swapDisk(of: node, for: oldDisk)
    case .oldDiskReturnsAfterReplacement:
      replace(node, oldDisk)
      run(for: operatorRandom.below(SimulationPlan.second))
      expectRejection(on: node, replacedBy: swapDisk(of: node, for: oldDisk), client)
    case .oldDiskMeetsLaggingMembers: returnToLaggingMembers(oldDisk, on: node, client)
    case .flappingDisks: flap(node, startingWith: oldDisk)
    case .twoDisksLost: loseSecondDisk(after: node, oldDisk)
    }
    finishReplacements()
    checkHistory(of: oldDisk.incarnation, on: node, fromEntry: firstEntry)
  }

  // MARK: Steps

  /// Cuts a node's power and restarts it with another disk, or an empty one if `disk` is `nil`.
  @discardableResult
  func swapDisk(
    of node: SimulatedNode,
    for disk: SimulatedNode.RemovedDisk?
  ) -> SimulatedNode.RemovedDisk {
    trace("operator", "giving node \(node.id) \(disk == nil ? "an empty" : "an earlier") disk")
    losePower(node, downtime: SimulationPlan.millisecond)
    let removed = node.swapDisk(for: disk)
    wait(for: "node \(node.id) to start") { node.process != nil }
    run(for: operatorRandom.below(autoReplaceDelay.wholeNanoseconds / 2))
    return removed
  }

  /// The latest membership that any node has applied.
  private var appliedMembership: Membership? {
    checker.entries.last { $0.kind == .membership }?.membership
  }

  /// Has the leader start a replacement, unless it is expected to do so by itself.
  private func requestReplacement(of node: SimulatedNode) {
    guard plan.lifecycle.replacementMode != .automatic, let leader else { return }
    post(.replacement(node.id), to: nodes[leader])
  }

  /// Runs until the entry that replaces a node's old disk is committed.
  private func replace(_ node: SimulatedNode, _ oldDisk: SimulatedNode.RemovedDisk) {
    wait(for: "node \(node.id) to be replaced") {
      requestReplacement(of: node)
      return appliedMembership?.contains(node.id, oldDisk.incarnation) == false
    }
  }

  /// Does what an operator would until the cluster is stable, through the client protocol.
  func finishReplacements() {
    for node in nodes {
      wait(for: "node \(node.id) to rejoin", extraTime: OperatorClient.retryTimeout) {
        if appliedMembership?.contains(node.id, node.incarnation) == true { return true }
        if node.status?.members.isEmpty == false {
          // The node's disk was replaced while it was out of the host.
          swapDisk(of: node, for: nil)
        } else if plan.lifecycle.replacementMode != .automatic {
          // Like each run of kvctl, an attempt has its own connection. An earlier one may still be
          // waiting for a disk that has been lost since, and fill its connection's request window.
          _ = OperatorClient(of: self).call(.admin(.replaceMember(MemberReplacement(node.id))))
        }
        return false
      }
    }
    // A replacement of the previous disk may have been in flight when that disk was swapped out.
    run(for: observationTime)
    guard !report.passed || nodes.allSatisfy(isListedByLeader) else {
      return finishReplacements()
    }
    waitUntilStable()
  }

  private func isListedByLeader(_ node: SimulatedNode) -> Bool {
    leader.flatMap { nodes[$0].process }?.withReplica {
      $0.consensus.membership.contains(node.id, node.incarnation)
    } ?? false
  }

  // MARK: Scenarios

  private func crashLeadersWhileReplacing(_ node: SimulatedNode) {
    // A replacement takes three entries, and each of them may or may not survive its crash.
    for _ in 0..<4 {
      guard wait(for: "a leader", until: { leader != nil }), let index = leader,
        let process = nodes[index].process
      else { return }
      let version = process.withReplica { $0.consensus.membership.version }
      let hasAppended = { process.withReplica { $0.consensus.membership.version > version } }
      let deadline = now + observationTime
      while report.passed, now < deadline, !hasAppended() {
        requestReplacement(of: node)
        run(until: now + 50 * SimulationPlan.millisecond, or: hasAppended)
      }
      guard hasAppended() else { continue }
      run(for: operatorRandom.below(4 * SimulationPlan.millisecond))
      restart(nodes[index])
      hit(.replacementInterrupted)
    }
  }

  /// Checks that a node stays out of the cluster on its old disk, and gives it the new one back.
  private func expectRejection(
    on node: SimulatedNode,
    replacedBy newDisk: SimulatedNode.RemovedDisk,
    _ client: OperatorClient
  ) {
    let isRejected = wait(for: "node \(node.id) to learn that it was replaced") {
      node.status?.role == .nonMember
    }
    if isRejected { hit(.oldDiskRejected) }
    // Neither a request nor the leader's own initiative may readmit the old disk.
    run(for: observationTime)
    _ = client.call(.admin(.replaceMember(MemberReplacement(node.id))))
    swapDisk(of: node, for: operatorRandom.chance(3, in: 4) ? newDisk : nil)
  }

  /// Replaces a member without the knowledge of as many members as possible, and then lets the old
  /// disk campaign among them.
  private func returnToLaggingMembers(
    _ oldDisk: SimulatedNode.RemovedDisk,
    on node: SimulatedNode,
    _ client: OperatorClient
  ) {
    let others = nodes.indices.filter { $0 != node.index }
    let laggingNodes = Array(others.prefix(others.count - (nodes.count / 2 + 1)))
    let currentNodes = others.filter { !laggingNodes.contains($0) }
    network.partition(laggingNodes, from: currentNodes, by: 1)
    replace(node, oldDisk)
    run(for: operatorRandom.below(SimulationPlan.second))
    network.partition([node.index], from: currentNodes, by: 1)
    let newDisk = swapDisk(of: node, for: oldDisk)
    run(for: observationTime)
    if !laggingNodes.isEmpty { hit(.oldDiskMetLaggingMembers) }
    // Give the old disk a chance to win an election as the partition ends.
    if let leader { restart(nodes[leader]) }
    network.partition([node.index], from: currentNodes, by: -1)
    network.partition(laggingNodes, from: currentNodes, by: -1)
    expectRejection(on: node, replacedBy: newDisk, client)
  }

  private func flap(_ node: SimulatedNode, startingWith oldDisk: SimulatedNode.RemovedDisk) {
    var disks = [oldDisk]
    for _ in 0..<6 where report.passed {
      run(for: operatorRandom.below(autoReplaceDelay.wholeNanoseconds * 3 / 2))
      requestReplacement(of: node)
      run(for: operatorRandom.below(100 * SimulationPlan.millisecond))
      let index = Int(operatorRandom.below(UInt64(disks.count + 1)))
      let disk = index < disks.count ? disks.remove(at: index) : nil
      disks.append(swapDisk(of: node, for: disk))
    }
  }

  private func loseSecondDisk(after first: SimulatedNode, _ oldDisk: SimulatedNode.RemovedDisk) {
    let second = nodes[(first.index + 1) % nodes.count]
    let secondDisk = swapDisk(of: second, for: nil)
    guard nodes.count - 2 <= nodes.count / 2 else { return }
    run(for: observationTime)
    let commitIndex = checker.commitIndex
    for node in [first, second] { restart(node) }
    run(for: observationTime)
    // The first member may have been replaced before the second disk was lost.
    if appliedMembership?.contains(first.id, oldDisk.incarnation) == true {
      hit(.majorityOfDisksLost)
      if checker.commitIndex > commitIndex {
        reportViolation("empty majority", "entries committed without a quorum of intact disks")
      }
    }
    swapDisk(of: second, for: secondDisk)
  }

  /// Checks that an incarnation is never listed again once it has been replaced.
  private func checkHistory(of incarnation: Incarnation, on node: SimulatedNode, fromEntry: Int) {
    let listings = checker.entries[fromEntry...].compactMap { $0.membership?[node.id]?.incarnation }
    let afterReplacement = listings.drop { $0 == incarnation }
    if afterReplacement.contains(incarnation) {
      reportViolation("old disk readmitted", "node \(node.id) rejoined with a replaced disk")
    }
    let isAutomatic = plan.lifecycle.replacementMode == .automatic
    let mark: CoverageMark = isAutomatic ? .replacedAutomatically : .replacedManually
    hit(afterReplacement.isEmpty ? .oldDiskRejoined : mark)
  }
}
