import RoostBase
import RoostJournal
import RoostRaft
import RoostReplica

/// Applies faults to a simulated cluster and reverts them when they expire.
final class FaultInjector {
  /// An action that reverts a fault when it expires.
  enum Recovery {
    case unblockLinks([(from: Int, to: Int)])
    case acceptConnections([(from: Int, to: Int)])
    case restoreNetwork
    case restoreDiskLatency(Int)
    case restoreLinkLatency(from: Int, to: Int, delay: UInt64)
    case restoreDiskSpace(Int)
    case restoreCPU(Int)
  }

  private unowned let cluster: SimulatedCluster
  /// Whether the fault phase is over, after which new faults are ignored.
  private(set) var isHealed = false
  /// The node that has lost durable data and not yet recovered it; there is at most one.
  private(set) var impairedNode: Int?
  /// The faults that are waiting for a node to reach a mark.
  private var triggers: [CoverageMark: [(fault: TriggeredFault, duration: UInt64)]] = [:]

  private var now: UInt64 { cluster.now }
  private var plan: SimulationPlan { cluster.plan }
  private var nodes: [SimulatedNode] { cluster.nodes }

  init(cluster: SimulatedCluster) { self.cluster = cluster }

  /// Allows another node to lose data, now that the impaired node has caught up.
  func impairedNodeDidRecover() { impairedNode = nil }

  func inject(_ action: FaultAction) {
    if !isHealed { perform(action) }
  }

  func trigger(_ mark: CoverageMark, on node: Int) {
    guard let (fault, duration) = triggers[mark]?.popLast() else { return }
    let action = fault.action(on: node, for: duration)
    // The node's turn is in progress, and only a power failure can interrupt it.
    if fault == .kill { cluster.queue.add(.fault(action), at: now) } else { inject(action) }
  }

  /// Applies a fault even if the fault phase is over, in which case it never expires.
  func perform(_ action: FaultAction) {
    cluster.report.faults[action.kind, default: 0] += 1
    cluster.trace("fault", "\(action)")
    cluster.interruptRecovery()
    cluster.availability.hasNewFault = true
    switch action {
    case .powerLoss(let node, let downtime): cluster.losePower(nodes[node], downtime: downtime)
    case .kill(let node, let downtime): cluster.kill(nodes[node], downtime: downtime)
    case .shutdown(let node, let downtime):
      nodes[node].process?.downtimeAfterShutdown = downtime
      cluster.post(.shutdown, to: nodes[node])
    case .powerLossInTurn(let node, let steps, let downtime):
      if nodes[node].process != nil { nodes[node].pendingPowerLoss = (steps, downtime) }
    case .pause(let node, let duration):
      if nodes[node].process != nil { nodes[node].pausedUntil = now + duration }
    case .leaderPause(let duration): newestLeader?.pausedUntil = now + duration
    case .clockJump(let node, let offset): nodes[node].clock.jump(by: offset, at: now)
    case .clockDrift(let node, let drift): nodes[node].clock.setDrift(drift, at: now)
    case .slowDisk(let node, let factor, let duration):
      slowDown(nodes[node], factor)
      cluster.queue.add(.faultExpired(.restoreDiskLatency(node)), at: now + duration)
    case .cpuContention(let node, let delay, let duration):
      nodes[node].turnDelay = SimulationPlan.millisecond...delay
      cluster.queue.add(.faultExpired(.restoreCPU(node)), at: now + duration)
    case .diskStall(let node, let duration):
      guard let node = node.map({ nodes[$0] }) ?? newestLeader else { return }
      cluster.hit(.diskStalled)
      node.disk.stall(until: Instant(nanoseconds: now + duration))
      cluster.wake(node)
    case .writeFailure, .operationFailure, .fullDisk, .droppedSync, .badReads, .bitRot, .diskLoss,
      .powerLossAtStart, .staleBackup, .missingFile:
      injectDiskFault(action)
    case .leadershipTransfer, .membershipChange: cluster.injectOperatorAction(action)
    case .garbage(let from, let to, let seed): sendGarbage(from: from, to: to, seed)
    case .slowLink(let from, let to, let delay, let duration):
      cluster.network.slowDown(from: from, to: to, by: Int64(delay))
      cluster.queue.add(
        .faultExpired(.restoreLinkLatency(from: from, to: to, delay: delay)),
        at: now + duration
      )
    case .clientCrash(let client): cluster.nativeDriver.restart(client: client)
    case .resetConnections(let node): resetConnections(of: nodes[node])
    case .rejectingFirewall(let others, let isTwoWay, let duration):
      rejectConnections(from: others, isTwoWay: isTwoWay, for: duration)
    case .falseFailureHint(let targets):
      for index in targets {
        cluster.post(.failureHint, to: nodes[index])
      }
    case .badNetwork(let conditions, let duration):
      cluster.network.overrides.append(conditions)
      cluster.queue.add(.faultExpired(.restoreNetwork), at: now + duration)
    case .partition, .oneWayPartition, .partialPartition, .flapping, .leaderPartition:
      injectPartition(action)
    case .triggered(let mark, let fault, let times, let duration):
      triggers[mark] = Array(repeating: (fault, duration), count: times)
    }
    if case .clockJump(let node, _) = action { cluster.wake(nodes[node]) }
  }

  private func injectPartition(_ action: FaultAction) {
    let allNodes = Array(0..<plan.nodeCount)
    switch action {
    case .partition(let side, let duration):
      var firstSide = side
      var secondSide = allNodes.filter { !side.contains($0) }
      // Assign each client to a random side.
      for host in plan.nodeCount..<cluster.network.hostCount {
        if cluster.network.chance(1, in: 2) {
          firstSide.append(host)
        } else {
          secondSide.append(host)
        }
      }
      blockLinks(
        firstSide.flatMap { host in secondSide.flatMap { [(host, $0), ($0, host)] } },
        for: duration
      )
    case .leaderPartition(let reachableNodes, let duration):
      guard let leader = newestLeader?.index else { return }
      injectPartition(
        .partition(side: reachableNodes.filter { $0 != leader } + [leader], duration: duration)
      )
    case .oneWayPartition(let from, let to, let duration): blockLinks([(from, to)], for: duration)
    case .partialPartition(let node, let other, let duration):
      blockLinks([(node, other), (other, node)], for: duration)
    case .flapping(let node, let times, let period):
      for cycle in 1..<max(1, times) {
        let singleFlap = FaultAction.flapping(node: node, times: 1, period: period)
        cluster.queue.add(.fault(singleFlap), at: now + 2 * period * UInt64(cycle))
      }
      let allHosts = 0..<cluster.network.hostCount
      blockLinks(allHosts.filter { $0 != node }.flatMap { [($0, node), (node, $0)] }, for: period)
    default: break
    }
  }

  private var newestLeader: SimulatedNode? {
    nodes.filter { $0.process?.withReplica { $0.consensus.isLeader } == true }
      .max { $0.process?.term ?? .zero < $1.process?.term ?? .zero }
  }

  private func blockLinks(_ links: [(from: Int, to: Int)], for duration: UInt64) {
    for link in links { cluster.network.block(from: link.from, to: link.to, by: 1) }
    cluster.queue.add(.faultExpired(.unblockLinks(links)), at: now + duration)
  }

  private func slowDown(_ node: SimulatedNode, _ factor: UInt64) {
    let baseline = node.baselineLatency
    node.disk.latency = SimulatedDisk.Latency(
      write: baseline.write.lowerBound * factor...baseline.write.upperBound * factor,
      background: baseline.background.lowerBound * factor...baseline.background.upperBound * factor
    )
  }

  /// Resets a node's connections to the given hosts, or all of them if `hosts` is `nil`.
  private func resetConnections(of node: SimulatedNode, to hosts: [Int]? = nil) {
    guard let process = node.process else { return }
    for token in process.connections.keys.sorted() {
      guard let connection = process.connections[token],
        hosts?.contains(connection.outgoing(at: node.index).to) ?? true
      else { continue }
      cluster.reset(connection)
    }
  }

  private func rejectConnections(from others: [Int], isTwoWay: Bool, for duration: UInt64) {
    guard let leader = newestLeader else { return }
    var links = others.filter { $0 != leader.index }.map { (from: $0, to: leader.index) }
    if isTwoWay { links += links.map { (from: $0.to, to: $0.from) } }
    for link in links { cluster.network.refuse(from: link.from, to: link.to, by: 1) }
    resetConnections(of: leader, to: others)
    cluster.queue.add(.faultExpired(.acceptConnections(links)), at: now + duration)
  }

  func apply(_ recovery: Recovery) {
    guard !isHealed else { return }
    switch recovery {
    case .unblockLinks(let links):
      for link in links { cluster.network.block(from: link.from, to: link.to, by: -1) }
    case .acceptConnections(let links):
      for link in links { cluster.network.refuse(from: link.from, to: link.to, by: -1) }
    case .restoreNetwork: cluster.network.overrides.removeFirst()
    case .restoreLinkLatency(let from, let to, let delay):
      cluster.network.slowDown(from: from, to: to, by: -Int64(delay))
    case .restoreDiskSpace(let node):
      nodes[node].disk.capacity = nil
      cluster.wake(nodes[node])
    case .restoreDiskLatency(let node): nodes[node].disk.latency = nodes[node].baselineLatency
    case .restoreCPU(let node): nodes[node].turnDelay = nil
    }
  }

  /// Ends the fault phase, reverting active faults and restarting stopped nodes.
  func heal() {
    cluster.trace("fault", "all faults healed")
    isHealed = true
    cluster.network.heal()
    cluster.targetRoles = nodes.map { _ in TargetRole.voter }
    for node in nodes {
      node.pendingPowerLoss = nil
      node.disk.nextWriteFailure = nil
      node.disk.nextOperationFailure = nil
      node.disk.operationsBeforeFailure = 0
      node.disk.syncsToDrop = 0
      node.disk.readFaultCount = 0
      node.startupPowerLoss = nil
      node.disk.capacity = nil
      node.disk.latency = node.baselineLatency
      node.disk.resume()
      node.turnDelay = nil
      node.process?.withServer(cluster.restoreClientMemory)
      if node.pausedUntil > now { node.pausedUntil = now }
      if node.process?.downtimeAfterShutdown != nil { cluster.kill(node, downtime: 0) }
      if node.process == nil {
        cluster.queue.add(.start(node: node.index, generation: node.startCount), at: now + 1)
      } else {
        cluster.wake(node)
      }
    }
  }

  // MARK: Disk faults and corrupt input

  private func injectDiskFault(_ action: FaultAction) {
    switch action {
    case .writeFailure(let node): nodes[node].disk.nextWriteFailure = .failed
    case .operationFailure(let node, let operationCount):
      nodes[node].disk.nextOperationFailure = .failed
      nodes[node].disk.operationsBeforeFailure = operationCount
    case .fullDisk(let node, let freeBytes, let duration):
      nodes[node].disk.size = nodes[node].disk.size ?? nodes[node].disk.capacity ?? 1 << 30
      nodes[node].disk.capacity = nodes[node].disk.usedByteCount + freeBytes
      cluster.queue.add(.faultExpired(.restoreDiskSpace(node)), at: now + duration)
    case .droppedSync(let node): nodes[node].disk.syncsToDrop = 1
    case .badReads(let node, let count): nodes[node].disk.readFaultCount = count
    case .powerLossAtStart(let node, let operations, let downtime):
      guard nodes[node].process != nil else { return }
      cluster.losePower(nodes[node], downtime: downtime)
      nodes[node].startupPowerLoss = (operations, downtime)
    case .bitRot(let node, let seed, let downtime):
      guard canTolerateDataLoss(on: nodes[node]) else { return }
      impairedNode = node
      cluster.losePower(nodes[node], downtime: downtime)
      corruptFile(nodes[node], SplitMix64(seed: seed))
    case .missingFile(let node, let seed, let downtime):
      guard canTolerateDataLoss(on: nodes[node]) else { return }
      impairedNode = node
      cluster.losePower(nodes[node], downtime: downtime)
      hideFile(of: nodes[node], seed)
    case .diskLoss(let node, let downtime):
      guard canTolerateDataLoss(on: nodes[node]) else { return }
      impairedNode = node
      cluster.hit(.diskLost)
      cluster.losePower(nodes[node], downtime: downtime)
      nodes[node].replaceDisk()
    case .staleBackup(let node, let downtime):
      guard nodes[node].process != nil else { return }
      cluster.kill(nodes[node], downtime: downtime)
      backUpOrRestoreDirectory(of: nodes[node], action, downtime)
    default: break
    }
  }

  /// Cuts the power of a node whose log is idle, and zeros a sector of its last two groups.
  ///
  /// These must be the last write and its confirmation, unless the segment is full.
  func damageTail(of node: SimulatedNode, _ random: inout SplitMix64) {
    let sector = SimulatedFile.sectorByteCount
    let unit = plan.journal.blockSize
    let segments = ((try? node.disk.list()) ?? []).filter { $0.hasSuffix(".log") }
    guard canTolerateDataLoss(on: node),
      let name = segments.last(where: { !node.disk.writtenSectors(ofSegment: $0).isEmpty }),
      case let offsets = node.disk.writtenSectors(ofSegment: name, groupCount: 2),
      let last = offsets.last, let byteCount = try? node.disk.byteCount(of: name),
      (last / unit + 1) * unit + 2 * sector <= byteCount
    else { return }
    impairedNode = node.index
    node.wasDamagedByProcedure = true
    cluster.losePower(node, downtime: SimulationPlan.millisecond)
    let offset = random.choose(from: offsets)
    try? node.disk.corrupt(name, offset..<offset + sector) { _ in 0 }
    cluster.trace("node \(node.id)", "zeroed sector in \(name) at offset \(offset)")
    cluster.hit(.idleTailDamaged)
  }

  /// Renames a snapshot or a segment so that the next start doesn't find it.
  private func hideFile(of node: SimulatedNode, _ seed: UInt64) {
    let names = (try? node.disk.list()) ?? []
    // A node can't start without its last segment. Exclude the last two log files, because the
    // final one may be an unused spare.
    let candidates =
      names.filter { $0.hasSuffix(".snapshot") } + names.filter { $0.hasSuffix(".log") }.dropLast(2)
    guard !candidates.isEmpty else { return }
    let name = candidates[Int(seed % UInt64(candidates.count))]
    try? node.disk.tamper(.rename(name, to: "hidden"))
    node.hiddenFile = name
    cluster.trace("node \(node.id)", "\(name) hidden until the next start")
  }

  /// Puts a hidden file back and schedules a restart that races with the leader's repair.
  func restoreHiddenFile(of node: SimulatedNode) {
    guard let name = node.hiddenFile.take() else { return }
    try? node.disk.tamper(.rename("hidden", to: name))
    let restart = FaultAction.powerLoss(node: node.index, downtime: SimulationPlan.millisecond)
    cluster.queue.add(
      .fault(restart),
      at: now + 1 + node.random.below(200 * SimulationPlan.millisecond)
    )
  }

  /// Backs up a stopped node's data directory, or restores the backup if one exists.
  ///
  /// The node must refuse to start from the backup, which lacks its later votes and acknowledged
  /// entries.
  private func backUpOrRestoreDirectory(
    of node: SimulatedNode,
    _ action: FaultAction,
    _ downtime: UInt64
  ) {
    if let backup = node.backup.take() {
      node.originalFiles = try? node.disk.moveAside(restoring: backup)
      cluster.trace("node \(node.id)", "data directory replaced with a stale backup")
    } else {
      node.backup = try? node.disk.backUp()
      cluster.queue.add(.fault(action), at: now + 2 * downtime + SimulationPlan.second)
    }
  }

  /// Returns whether the cluster can tolerate data loss on `node`.
  ///
  /// All nodes must be running, have their data intact, and agree on the membership. The nodes
  /// other than `node` must also form a quorum.
  private func canTolerateDataLoss(on node: SimulatedNode) -> Bool {
    guard impairedNode == nil, node.process != nil else { return false }
    var memberships: [NodeID: Membership] = [:]
    for other in nodes {
      guard let process = other.process else { return false }
      memberships[other.id] = process.withReplica { $0.consensus.membership }
    }
    let knownMemberships = memberships.values.filter { !$0.members.isEmpty }
    guard let first = knownMemberships.first, first.phase == .settled,
      knownMemberships.allSatisfy({ $0 == first })
    else { return false }
    // During bootstrap, the membership may be stored on only one disk.
    return first.hasQuorum { $0 != node.id && memberships[$0] == first }
  }

  /// Corrupts a random file by flipping bits or overwriting a sector.
  private func corruptFile(_ node: SimulatedNode, _ random: SplitMix64) {
    var random = random
    guard let names = try? node.disk.list(), !names.isEmpty else { return }
    // Most files are obsolete or unused, so aim at the newest segment that has enough data.
    if plan.isCompact, random.chance(2, in: 3) {
      let segments = names.filter { $0.hasSuffix(".log") }.reversed()
      if segments.contains(where: { corruptLog($0, of: node, &random) }) { return }
    }
    let name = names[Int(random.below(UInt64(names.count)))]
    guard let byteCount = try? node.disk.byteCount(of: name), byteCount > 0 else { return }
    if name.hasSuffix(".log"), random.chance(1, in: 2), corruptLog(name, of: node, &random) {
      return
    }
    // Favor the start of the file, because most of a segment is still unwritten.
    let offsetLimit = random.chance(1, in: 2) ? UInt64(byteCount) : min(UInt64(byteCount), 4096)
    var offsets: [Int] = []
    for _ in 0...random.below(3) { offsets.append(Int(random.below(offsetLimit))) }
    if random.chance(1, in: 3) {
      let start = offsets[0] / SimulatedFile.sectorByteCount * SimulatedFile.sectorByteCount
      try? node.disk.corrupt(name, start..<start + SimulatedFile.sectorByteCount) { _ in
        UInt8(truncatingIfNeeded: random.next())
      }
      cluster.trace("node \(node.id)", "corrupted sector in \(name) at offset \(start)")
    } else {
      let bit = UInt8(random.below(8))
      for offset in offsets { try? node.disk.corrupt(name, offset..<offset + 1) { $0 ^ 1 << bit } }
      cluster.trace("node \(node.id)", "flipped bits in \(name) at offsets \(offsets)")
    }
  }

  /// Corrupts a segment by flipping a bit near its end or by zeroing an earlier block.
  ///
  /// Returns `false` if the segment has too little data.
  private func corruptLog(
    _ name: String,
    of node: SimulatedNode,
    _ random: inout SplitMix64
  ) -> Bool {
    let unit = plan.journal.blockSize
    let writtenSectors = node.disk.writtenSectors(ofSegment: name)
    guard let last = writtenSectors.last else { return false }
    let count = last / unit + 1
    // A zeroed block in the last write is indistinguishable from a torn write. Choose a block far
    // enough from the end that a later write proves the block was durable.
    let distance = max(12, 4 * (node.disk.maxWriteSize / unit + 1))
    guard count > 24 else { return false }
    if random.chance(1, in: 2) {
      let index = max(writtenSectors.count - 1 - Int(random.below(4)), 0)
      let offset = writtenSectors[index] + Int(random.below(24))
      try? node.disk.corrupt(name, offset..<offset + 1) { $0 ^ 1 << UInt8(random.below(8)) }
      cluster.trace(
        "node \(node.id)",
        "flipped a bit near the end of \(name) at offset \(offset)"
      )
    } else {
      let block = count - distance - Int(random.below(8))
      guard block > 8 else { return false }
      try? node.disk.corrupt(name, block * unit..<(block + 1) * unit) { _ in 0 }
      cluster.trace("node \(node.id)", "zeroed block in \(name) at offset \(block * unit)")
    }
    return true
  }

  /// Injects random bytes into a peer connection, sometimes with an oversized frame length.
  private func sendGarbage(from: Int, to: Int, _ seed: UInt64) {
    var random = SplitMix64(seed: seed)
    var bytes = (0..<random.draw(from: 8...80)).map { _ in UInt8(truncatingIfNeeded: random.next())
    }
    if random.chance(1, in: 2) {
      for index in 4..<8 { bytes[index] = 0xFF }
      cluster.hit(.oversizedFrame)
    }
    let connection = nodes[to].process?.connections.values
      .filter { $0.upstream.from == from && $0.upstream.hasSentHandshake }.min { $0.id < $1.id }
    guard let connection else { return }
    connection.upstream.deliver(Flow.Chunk(bytes: bytes))
    cluster.post(.readable(connection), to: nodes[to])
  }
}
