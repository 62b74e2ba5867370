import RoostBase
import RoostEtcdSnapshot
import RoostJournal
import RoostRaft
import RoostReplica
import RoostServer
import RoostStorage
import RoostStore
import RoostWire

/// Node startup and termination.
extension SimulatedCluster {
  /// Starts a node with its usual settings, unless it has restarted since `generation`.
  func start(_ node: SimulatedNode, after generation: UInt64) {
    guard node.process == nil, node.startCount == generation else { return }
    node.startCount += 1
    node.hasPower = true
    report.startCount += 1
    node.disk.advance(to: Instant(nanoseconds: now))
    // Use a new clock origin, because monotonic times aren't comparable across restarts.
    node.clock = VirtualClock(
      start: node.random.draw(from: 1_000_000_000...1_000_000_000_000),
      drift: node.clock.drift,
      globalTime: now
    )
    if let powerLoss = node.startupPowerLoss {
      node.disk.nextOperationFailure = .failed
      node.disk.operationsBeforeFailure = powerLoss.operations
    }
    // A disk needs a known size to have a reserve by the time another program fills it.
    if node.disk.size == nil, plan.faults.contains(where: { $0.action.kind == "full disk" }) {
      node.disk.size = node.disk.capacity ?? 1 << 30
    }
    var loader = StateLoader(machine: machine(of: node))
    loader.leafCapacity = plan.tuning(of: node.index).leafCapacity
    loader.limits = plan.stateLimits
    // The loader would replay the log without the bug, and the node would differ for that reason.
    if case .state? = plan.bug { loader.replayEndIndex = .zero }
    do throws(JournalError) {
      let (journal, recovery, state) = try loader.openJournal(
        on: node.disk,
        as: JournalIdentity(cluster: clusterID, node: node.id),
        incarnation: incarnationForNewJournal(of: node),
        settings: InjectedBug.journalSettings(plan),
        wasMoved: plan.bug == .driver(.copyTreatedAsMove)
      )
      if node.startupPowerLoss != nil {
        node.startupPowerLoss = nil
        node.disk.nextOperationFailure = nil
        node.disk.operationsBeforeFailure = 0
      }
      faults.restoreHiddenFile(of: node)
      launchProcess(Storage(journal, loader), recovery, state, on: node)
    } catch {
      handleStartFailure(node, error: error)
    }
  }

  private func machine(of node: SimulatedNode) -> (any ReplicatedMachine)? {
    node.application ?? plan.machine(isUpgraded: node.isUpgraded)
  }

  private func features(of node: SimulatedNode) -> Features {
    var features = plan.features(isUpgraded: node.isUpgraded)
    if let version = node.application?.version {
      features.level = features.level.with(machine: version)
    }
    return features
  }

  private func incarnationForNewJournal(of node: SimulatedNode) -> Incarnation {
    if plan.bug == .driver(.lostDiskKeepsIdentity), node.incarnation != .zero {
      return node.incarnation
    }
    return Incarnation(node.random.next() | 1)
  }

  /// Schedules a retry after an expected startup failure, replacing the disk if it is
  /// unrecoverable.
  private func handleStartFailure(_ node: SimulatedNode, error: JournalError) {
    trace("node \(node.id)", "failed to start: \(error)")
    let restartEvent = SimulationEvent.start(node: node.index, generation: node.startCount)
    if let powerLoss = node.startupPowerLoss {
      node.startupPowerLoss = nil
      hit(.powerLostAtStart)
      node.disk.crash()
      return queue.add(restartEvent, at: now + max(powerLoss.downtime, 1))
    }
    if error == .copiedDirectory, let original = node.originalFiles.take() {
      hit(.staleDirectoryRejected)
      node.disk.moveBack(original)
      return queue.add(restartEvent, at: now + 500 * SimulationPlan.millisecond)
    }
    switch error {
    case .disk(let failure) where failure.reason == .failed || failure.reason == .noSpace:
      hit(.diskErrorAtStartup)
      queue.add(restartEvent, at: now + 500 * SimulationPlan.millisecond)
    case .unrecoverableCorruption where faults.impairedNode == node.index,
      .corruptIdentity where faults.impairedNode == node.index:
      hit(.unrepairableCorruption)
      node.replaceDisk()
      queue.add(restartEvent, at: now + 500 * SimulationPlan.millisecond)
    default: reportViolation("startup failed", "node \(node.id) can't open its journal: \(error)")
    }
  }

  private func launchProcess(
    _ storage: Storage,
    _ recovery: RecoveryResult,
    _ state: consuming ReplicatedState,
    on node: SimulatedNode
  ) {
    node.incarnation = recovery.incarnation
    let initialState = makeInitialState(from: recovery)
    let localTime = node.clock.localTime(at: now)
    var replica = Replica(
      id: node.id,
      settings: plan.settings,
      initialState: initialState,
      state: startingState(of: node, loaded: state),
      random: node.random.split(),
      now: localTime,
      snapshotByteCount: plan.snapshotByteCount * plan.tuning(of: node.index).scale
    )
    replica.didStart(
      from: recovery.snapshot?.descriptor,
      appliedByteCount: recovery.appliedLog?.byteCount ?? 0
    )
    if !plan.lifecycle.memoryCapacities.isEmpty {
      let quota = plan.lifecycle.memoryCapacities[node.index]
      replica.memory = MemoryBudget(processByteCount: .max, maxQuota: Int(quota))
    }
    plan.applyLimits(to: &replica)
    InjectedBug.inject(plan.bug, into: &replica)
    if let reason = replica.setSupportedFeatures(features(of: node)) {
      reportViolation("outdated", "node \(node.id) can't start: \(reason)")
    }
    let process = NodeProcess(
      generation: node.startCount,
      server: Server(
        serverSettings(of: node),
        replica: replica,
        random: node.random.split(),
        now: localTime
      ),
      storage: storage,
      lastPositionBeforeCorruption: recovery.lastPositionBeforeCorruption ?? .start,
      now: localTime
    )
    process.withServer(prepareServer)
    node.process = process
    node.identity = process.initialIdentity
    if process.server.awaitsConfiguredBackup { process.server.didLoadBackup(load(backupFile)) }
    checkStart(of: node, process, from: initialState)
    trace(
      "node \(node.id)",
      "started in term \(recovery.hardState.term), snapshot index \(initialState.metadata.index),"
        + " last index \(replica.consensus.lastIndex)"
        + recovery.findings.map { "; \($0)" }.joined()
    )
    updateFingerprint(UInt64(node.index) << 8 | 1)
    record("start", node, "\"incarnation\":\(recovery.incarnation)")
    recordState(node, process)
    recordStartCoverage(node, process, recovery)
    wake(node)
  }

  /// Returns the loaded state, or an empty one, with any injected bug or divergence applied.
  private func startingState(
    of node: SimulatedNode,
    loaded: consuming ReplicatedState
  ) -> ReplicatedState {
    var state = InjectedBug.injected(plan.bug, in: loaded)
    state.keysPerStep = plan.keysPerStep
    if node.divergence == .pending {
      // This changes the state hash without changing anything that the workload reads.
      state.applyLevelChange(LevelChange(state.level, isHeld: true))
      node.divergence = .injected
    }
    return state
  }

  private func makeInitialState(from recovery: RecoveryResult) -> InitialState {
    var initialState = InitialState(recovery)
    switch plan.bug {
    case .driver(.voteNotRestored): initialState.hardState = HardState()
    case .driver(.lastEntryNotRestored):
      if recovery.entries.last?.index ?? .zero > initialState.metadata.index {
        initialState.entries = recovery.entries.dropLast()
      }
    case .driver(.corruptionIgnored): initialState.lastPositionBeforeCorruption = .start
    default: break
    }
    return initialState
  }

  private func prepareServer(_ server: inout Server) {
    restoreClientMemory(of: &server)
    InjectedBug.inject(plan.bug, into: &server)
  }

  /// Returns a node's server settings.
  ///
  /// The initial members list each other as peers, and the others wait to be added.
  private func serverSettings(of node: SimulatedNode) -> ServerSettings {
    var settings = plan.server
    settings.makeEtcdSnapshot = EtcdSnapshotStream.make
    settings.id = node.id
    settings.cluster = clusterID
    settings.frontends = frontends
    if node.index < plan.bootstrapMemberCount {
      settings.creationMode = creationMode(of: node)
      settings.peers = (0..<plan.bootstrapMemberCount).map {
        ServerSettings.Peer(id: nodes[$0].id, address: address(of: $0))
      }
    }
    let maxElectionTimeout = plan.settings.electionTimeout.upperBound
    if plan.lifecycle.replacementMode == .automatic { settings.autoReplaceDelay = autoReplaceDelay }
    settings.probeTimeout = maxElectionTimeout
    settings.dialTimeout = max(settings.dialTimeout, maxElectionTimeout)
    settings.shutdownGracePeriod = maxElectionTimeout
    settings.frameTimeout = .seconds(10)
    if let budget = plan.turnBudget {
      settings.turnBudget = budget * plan.tuning(of: node.index).scale
    }
    return settings
  }

  private func creationMode(of node: SimulatedNode) -> ServerSettings.CreationMode {
    // The operator drops `--bootstrap` when replacing a disk if all initial members may be empty.
    let isReplacement = node.hasNewDisk && !node.hasTemporaryDisk
    if plan.lifecycle.usesInit || isReplacement && plan.bootstrapMemberCount <= 2 {
      return .onRequest
    }
    return backupFile.isEmpty ? .bootstrap : .restore
  }

  func address(of node: Int) -> String { "\(node)" }

  // MARK: Crashes

  /// Counts down to a scheduled power failure, and returns `false` if it occurs at this step.
  func passCrashPoint(_ node: SimulatedNode) -> Bool {
    guard let powerLoss = node.pendingPowerLoss else { return true }
    guard powerLoss.steps <= 1 else {
      node.pendingPowerLoss?.steps -= 1
      return true
    }
    node.pendingPowerLoss = nil
    hit(.powerLostInTurn)
    losePower(node, downtime: powerLoss.downtime)
    return false
  }

  func losePower(_ node: SimulatedNode, downtime: UInt64) {
    guard node.process != nil else { return }
    trace("node \(node.id)", "lost power")
    node.disk.advance(to: Instant(nanoseconds: now))
    node.disk.crash()
    node.hasPower = false
    terminate(node, downtime: downtime)
  }

  func kill(_ node: SimulatedNode, downtime: UInt64) {
    guard node.process != nil else { return }
    trace("node \(node.id)", "killed")
    node.disk.advance(to: Instant(nanoseconds: now))
    node.disk.kill()
    terminate(node, downtime: downtime)
  }

  private func terminate(_ node: SimulatedNode, downtime: UInt64) {
    guard let process = node.process else { return }
    updateFingerprint(UInt64(node.index) << 8 | 2)
    record("end", node)
    checkStop(of: node, process)
    if healthyMajority.contains(node.index) { interruptRecovery() }
    accountForEnd(of: process, on: node)
    node.lastIndexAtCrash = process.withReplica { $0.consensus.lastIndex }
    node.leaderTermAtCrash = process.withReplica {
      $0.consensus.isLeader ? $0.consensus.term : .zero
    }
    if nodes.allSatisfy({ $0.process == nil || $0 === node }) { hit(.allNodesDown) }
    node.pendingPowerLoss = nil
    node.pausedUntil = 0
    node.process = nil
    if node.hasPower {
      // The kernel closes the process's sockets.
      for token in process.connections.keys.sorted() {
        if let connection = process.connections[token] { close(connection, at: node.index) }
      }
    }
    queue.add(.start(node: node.index, generation: node.startCount), at: now + max(downtime, 1))
  }
}
