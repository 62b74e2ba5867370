import RoostBase
import RoostRaft
import RoostReplica
import RoostStore
import RoostValues
import RoostWire

/// The operator procedures that run after the fault phase.
///
/// Each procedure is sequential code that advances the simulation whenever it has to wait.
extension SimulatedCluster {
  /// The interval at which procedures poll the cluster, in nanoseconds.
  private static let pollInterval = 20 * SimulationPlan.millisecond

  /// Performs the plan's procedures, and returns the data that it captured for later restores.
  func performProcedures() -> [RestoreInput] {
    for procedure in plan.lifecycle.procedures {
      guard waitUntilStable() else { return [] }
      trace("operator", "starting \(procedure)")
      switch procedure {
      case .upgrade: upgrade()
      case .replaceMember: replaceMember()
      case .probeHealth(let impairment): probeHealth(with: impairment)
      case .incident(let impairment): endureIncident(impairment)
      case .fillQuota: fillQuota()
      case .fillAndFlush: fillAndFlush()
      case .idle: stayIdle()
      case .slowLinks: writeOverSlowLinks()
      case .damageFiles: damageFiles()
      case .swapDisks(let scenario): swapDisks(scenario)
      case .startOnEmptyDisks(let indexes): startOnEmptyDisks(indexes)
      case .load(let load): recover(under: load)
      }
    }
    let restores = plan.lifecycle.restores
    guard let source = restores.first, source != .earlierData else { return [] }
    let sources = restores.contains(.earlierData) ? [.backup, source] : [source]
    return sources.compactMap { waitUntilStable() ? captureRestoreInput(from: $0) : nil }
  }

  // MARK: Waiting

  func run(for duration: UInt64) { run(until: now + duration) }

  /// Runs until `condition` holds, and reports a violation if that takes too long.
  ///
  /// - Returns: Whether the condition holds and the run has no violations.
  @discardableResult
  func wait(
    for goal: @autoclosure () -> String,
    extraTime: UInt64 = 0,
    until condition: () -> Bool
  ) -> Bool {
    let deadline = now + catchUpTimeout + extraTime
    while report.passed, !condition() {
      if now >= deadline { reportViolation("procedure stalled", "timed out waiting for \(goal())") }
      run(for: Self.pollInterval)
    }
    return report.passed
  }

  /// Runs until every node is a voter that has applied all of the entries committed so far.
  @discardableResult
  func waitUntilStable() -> Bool {
    let target = checker.commitIndex
    return wait(for: "all nodes to be up-to-date voters") {
      leader != nil && faults.impairedNode == nil && isAuthSetupComplete
        && nodes.allSatisfy { isVoter($0, withEntriesThrough: target) }
    }
  }

  private func isVoter(_ node: SimulatedNode, withEntriesThrough index: LogIndex) -> Bool {
    guard let process = node.process else { return false }
    let (membership, isReady) = process.withReplica {
      (
        $0.consensus.membership,
        $0.applied >= index && $0.consensus.isMembershipCommitted && $0.admitsRequests
      )
    }
    return isReady && membership.phase == .settled
      && nodes.allSatisfy {
        membership.isVoter($0.id) && membership.contains($0.id, $0.incarnation)
      }
  }

  func randomNode() -> SimulatedNode { nodes[Int(operatorRandom.below(UInt64(nodes.count)))] }

  /// Kills a node or cuts its power, and restarts it after a short downtime.
  func restart(_ node: SimulatedNode) {
    let downtime = operatorRandom.draw(from: 1...200) * SimulationPlan.millisecond
    if operatorRandom.chance(1, in: 2) { return kill(node, downtime: downtime) }
    losePower(node, downtime: downtime)
  }

  // MARK: Procedures

  /// Upgrades one node at a time, and checks that the feature level rises after the last one.
  private func upgrade() {
    let oldLevel = checker.oracle.level
    let first = randomNode().index
    for offset in nodes.indices {
      guard checker.oracle.level == oldLevel else {
        return reportViolation("upgrade", "the feature level rose before all nodes supported it")
      }
      let node = nodes[(first + offset) % nodes.count]
      node.isUpgraded = true
      restart(node)
      if operatorRandom.chance(1, in: 4) {
        run(for: operatorRandom.below(300 * SimulationPlan.millisecond))
        restart(randomNode())
      }
      guard waitUntilStable() else { return }
    }
    let newLevel = plan.features(isUpgraded: true).level
    if wait(for: "feature level \(newLevel)", until: { checker.oracle.level == newLevel }) {
      hit(.featureLevelRaised)
    }
  }

  /// Replaces a member's disk, and crashes a node while the member is being added back.
  private func replaceMember() {
    let node = randomNode()
    faults.perform(.diskLoss(node: node.index, downtime: SimulationPlan.millisecond))
    // The fault is skipped in clusters that are too small to tolerate it.
    guard faults.impairedNode != nil else { return }
    run(for: operatorRandom.below(1500 * SimulationPlan.millisecond))
    restart(operatorRandom.chance(1, in: 2) ? node : randomNode())
    if waitUntilStable() { hit(.memberReplaced) }
  }
}

/// The next version of an application's state machine, which behaves like the previous one.
private struct UpgradedMachine: ReplicatedMachine {
  var base: any ReplicatedMachine
  let version: UInt16

  func version(of command: [UInt8]) throws(WireError) -> Int { try base.version(of: command) }

  mutating func apply(_ command: [UInt8], at context: MachineContext) -> MachineReply {
    base.apply(command, at: context)
  }

  func answer(_ query: [UInt8], at context: QueryContext) -> MachineReply {
    base.answer(query, at: context)
  }

  func makeParts() -> any SnapshotPartIterator { base.makeParts() }

  mutating func restore(_ part: [UInt8]) throws(WireError) { try base.restore(part) }
}

extension SimulationPlan {
  /// Returns the application state machine of the original or the upgraded binary.
  ///
  /// If the original binary has no state machine, the upgrade introduces one.
  func machine(isUpgraded: Bool) -> (any ReplicatedMachine)? {
    guard isUpgraded else { return machine }
    return UpgradedMachine(
      base: machine ?? TypedMachine<TallyMachine>(),
      version: features(isUpgraded: true).level.machine
    )
  }

  /// Returns the features of the original or the upgraded binary.
  func features(isUpgraded: Bool) -> Features {
    var features = self.features
    if isUpgraded { features.level = features.level.with(machine: features.level.machine + 1) }
    return features
  }
}
