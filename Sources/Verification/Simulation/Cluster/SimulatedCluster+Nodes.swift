import RoostBase
import RoostJournal
import RoostRaft
import RoostReplica
import RoostServer
import RoostStorage
import RoostStore

/// Nodes: how their machines start them and how they end.
extension SimulatedCluster {
  static let cluster = ClusterID(77)

  /// Starts a node as its operator does each time: with the same command line.
  func start(_ node: SimulatedNode, after life: UInt64) {
    guard node.process == nil, node.startCount == life else { return }
    node.startCount += 1
    node.hasPower = true
    report.startCount += 1
    node.disk.advance(to: Instant(nanoseconds: now))
    // Moments of two starts can't be compared.
    node.clock = VirtualClock(
      start: node.random.draw(from: 1_000_000_000...1_000_000_000_000),
      drift: node.clock.drift,
      world: now
    )
    if let fuse = node.startFuse {
      node.disk.nextOperationFailure = .failed
      node.disk.operationsBeforeFailure = fuse.operations
    }
    let loader = StateLoader(machine: plan.machine, memory: plan.memory)
    do throws(JournalError) {
      let (journal, recovered, state) = try loader.openJournal(
        on: node.disk,
        as: JournalIdentity(cluster: Self.cluster, node: node.id),
        incarnation: incarnationForNewJournal(of: node),
        settings: InjectedBug.settings(plan.bug, plan.journal),
        wasMoved: plan.bug == .shell(.copyTakenForMoved)
      )
      if node.startFuse != nil {
        node.startFuse = nil
        node.disk.nextOperationFailure = nil
        node.disk.operationsBeforeFailure = 0
      }
      faults.restoreHiddenFile(of: node)
      adopt(Storage(journal, loader), recovered, state, on: node)
    } catch {
      didNotStart(node, because: error)
    }
  }

  private func incarnationForNewJournal(of node: SimulatedNode) -> Incarnation {
    if plan.bug == .shell(.lostDiskKeepsIdentity), node.incarnation != .zero {
      return node.incarnation
    }
    return Incarnation(node.random.next() | 1)
  }

  /// A start that the disk refused is tried again; a node that must be replaced is.
  private func didNotStart(_ node: SimulatedNode, because error: JournalError) {
    trace("node \(node.id)", "does not start: \(error)")
    let again = SimulationEvent.start(node: node.number, life: node.startCount)
    if let fuse = node.startFuse {
      node.startFuse = nil
      hit(.powerLostAtStart)
      node.disk.crash()
      return queue.add(again, at: now + max(fuse.down, 1))
    }
    if error == .copied, let original = node.original.take() {
      hit(.copyRefused)
      node.disk.moveBack(original)
      return queue.add(again, at: now + 500 * SimulationPlan.millisecond)
    }
    switch error {
    case .disk(let failure) where failure.reason == .failed || failure.reason == .noSpace:
      hit(.startRefusedByDisk)
      queue.add(again, at: now + 500 * SimulationPlan.millisecond)
    case .mustBeReplaced where faults.impaired == node.number,
      .unreadable where faults.impaired == node.number:
      hit(.damagedBeyondHealing)
      node.replaceDisk()
      queue.add(again, at: now + 500 * SimulationPlan.millisecond)
    default: reportViolation("start refused", "node \(node.id) can't open its journal: \(error)")
    }
  }

  private func adopt(
    _ storage: Storage,
    _ recovered: RecoveryResult,
    _ state: consuming ReplicatedState?,
    on node: SimulatedNode
  ) {
    node.incarnation = recovered.incarnation
    let restored = restored(from: recovered)
    let local = node.clock.local(at: now)
    var replica = Replica(
      id: node.id,
      settings: plan.settings,
      restored: restored,
      state: state.map { InjectedBug.injected(plan.bug, in: $0) } ?? InjectedBug.state(plan),
      random: node.random.split(),
      now: local,
      snapshotByteCount: plan.snapshotByteCount
    )
    replica.didStart(from: recovered)
    replica.memory = plan.memory
    InjectedBug.inject(plan.bug, into: &replica)
    if let problem = replica.setSupportedFeatures(plan.features) {
      reportViolation("outdated", "node \(node.id) can't start: \(problem)")
    }
    let life = NodeProcess(
      number: node.startCount,
      server: Server(
        serverSettings(of: node),
        replica: replica,
        random: node.random.split(),
        now: local
      ),
      storage: storage,
      lastPositionBeforeCorruption: recovered.lastPositionBeforeCorruption ?? .start,
      now: local
    )
    node.process = life
    if let problem = node.durability.didStart(restored) {
      reportViolation("forgotten", "node \(node.id) \(problem)")
    } else if node.original != nil {
      reportViolation("copy taken", "node \(node.id) starts on an old copy of its directory")
    }
    trace(
      "node \(node.id)",
      "starts in term \(recovered.hardState.term) with a snapshot at \(restored.mark.index) and entries"
        + " up to \(replica.consensus.lastIndex)"
        + recovered.findings.map { "; \($0)" }.joined()
    )
    mark(UInt64(node.number) << 8 | 1)
    record("start", node, "\"incarnation\":\(recovered.incarnation)")
    recordState(node, life)
    recordStartCoverage(node, life, recovered)
    wake(node)
  }

  private func restored(from recovered: RecoveryResult) -> InitialState {
    var restored = InitialState(recovered, founders: [])
    switch plan.bug {
    case .shell(.voteForgottenAtStart): restored.hardState = HardState()
    case .shell(.tailForgottenAtStart):
      if recovered.entries.last?.index ?? .zero > restored.mark.index {
        restored.entries = recovered.entries.dropLast()
      }
    case .shell(.damageForgotten): restored.lastPositionBeforeCorruption = .start
    default: break
    }
    return restored
  }

  /// A node's command line: founders name each other, and are told to found whenever they start.
  ///
  /// But one that founded its cluster alone has nobody to ask whether there is one: as the manual says, it must not be told to found
  /// with an empty disk.
  private func serverSettings(of node: SimulatedNode) -> ServerSettings {
    var settings = ServerSettings(id: node.id, cluster: Self.cluster) { text in
      UInt64(text).flatMap { $0 < 1000 ? text : nil }
    }
    settings.frontends = frontends
    if node.number < plan.bootstrapMemberCount {
      settings.allowsBootstrap = plan.bootstrapMemberCount > 1 || !node.hasNewDisk
      settings.peers = (0..<plan.bootstrapMemberCount).map {
        ServerSettings.Peer(id: nodes[$0].id, address: address(of: $0))
      }
    }
    let longest = plan.settings.electionTimeout.upperBound
    settings.probeTimeout = longest
    settings.dialTimeout = max(settings.dialTimeout, longest)
    settings.shutdownGracePeriod = longest
    settings.frameTimeout = .seconds(10)
    return settings
  }

  func address(of node: Int) -> String { "\(node)" }

  // MARK: Ends

  /// A place in a turn at which the power may go; false if it did.
  func step(_ node: SimulatedNode) -> Bool {
    guard let fuse = node.fuse else { return true }
    guard fuse.steps <= 1 else {
      node.fuse?.steps -= 1
      return true
    }
    node.fuse = nil
    hit(.powerLostInTurn)
    losePower(node, down: fuse.down)
    return false
  }

  func losePower(_ node: SimulatedNode, down: UInt64) {
    guard node.process != nil else { return }
    trace("node \(node.id)", "loses power")
    node.disk.advance(to: Instant(nanoseconds: now))
    node.disk.crash()
    node.hasPower = false
    end(node, down: down)
  }

  func kill(_ node: SimulatedNode, down: UInt64) {
    guard node.process != nil else { return }
    trace("node \(node.id)", "is killed")
    node.disk.advance(to: Instant(nanoseconds: now))
    node.disk.kill()
    end(node, down: down)
  }

  private func end(_ node: SimulatedNode, down: UInt64) {
    guard let life = node.process else { return }
    mark(UInt64(node.number) << 8 | 2)
    record("end", node)
    node.lastIndexAtEnd = life.withReplica { $0.consensus.lastIndex }
    node.wasLeaderIn = life.withReplica { $0.consensus.isLeader ? $0.consensus.term : .zero }
    if nodes.allSatisfy({ $0.process == nil || $0 === node }) { hit(.wholeClusterDown) }
    node.fuse = nil
    node.pausedUntil = 0
    node.process = nil
    if node.hasPower {
      // The system closes what the program had.
      for token in life.connections.keys.sorted() {
        if let connection = life.connections[token] { close(connection, at: node.number) }
      }
    }
    queue.add(.start(node: node.number, life: node.startCount), at: now + max(down, 1))
  }
}
