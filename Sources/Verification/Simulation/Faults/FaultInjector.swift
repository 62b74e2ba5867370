import RoostBase
import RoostJournal
import RoostRaft
import RoostReplica

/// Applies faults to a simulated cluster and reverts them when they expire.
final class FaultInjector {
  /// What is well again.
  enum FaultEnd {
    case open([(from: Int, to: Int)])
    case conditions
    case disk(Int)
    case slowLink(from: Int, to: Int, delay: UInt64)
    case room(Int)
    case processor(Int)
  }

  private unowned let cluster: SimulatedCluster
  /// Whether the fault phase is over, after which new faults are ignored.
  private(set) var isHealed = false
  /// The node that has lost durable data and not yet recovered it; there is at most one.
  private(set) var impaired: Int?

  private var now: UInt64 { cluster.now }
  private var plan: SimulationPlan { cluster.plan }
  private var nodes: [SimulatedNode] { cluster.nodes }

  init(cluster: SimulatedCluster) { self.cluster = cluster }

  /// Allows another node to lose data, now that the impaired node has caught up.
  func impairedNodeDidRecover() { impaired = nil }

  func inject(_ action: FaultAction) {
    guard !isHealed else { return }
    cluster.report.faults[action.kind, default: 0] += 1
    cluster.trace("fate", "\(action)")
    switch action {
    case .powerLoss(let node, let down): cluster.losePower(nodes[node], down: down)
    case .kill(let node, let down): cluster.kill(nodes[node], down: down)
    case .powerLossInTurn(let node, let steps, let down):
      if nodes[node].process != nil { nodes[node].fuse = (steps, down) }
    case .pause(let node, let length):
      if nodes[node].process != nil { nodes[node].pausedUntil = now + length }
    case .leaderPause(let length): newestLeader?.pausedUntil = now + length
    case .clockJump(let node, let by): nodes[node].clock.jump(by: by, at: now)
    case .clockDrift(let node, let drift): nodes[node].clock.setDrift(drift, at: now)
    case .slowDisk(let node, let factor, let length):
      slowDown(nodes[node], factor)
      cluster.queue.add(.end(.disk(node)), at: now + length)
    case .busyProcessor(let node, let delay, let length):
      nodes[node].turnDelay = SimulationPlan.millisecond...delay
      cluster.queue.add(.end(.processor(node)), at: now + length)
    case .diskStall(let node, let length):
      guard let node = node.map({ nodes[$0] }) ?? newestLeader else { return }
      cluster.hit(.diskStalled)
      node.disk.stall(until: Instant(nanoseconds: now + length))
      cluster.wake(node)
    case .writeFailure, .operationFailure, .fullDisk, .lyingSync, .badReads, .bitRot, .diskLoss,
      .powerLossAtStart, .oldCopy, .missingFile:
      injectDiskFault(action)
    case .handOver, .members: cluster.injectOperatorAction(action)
    case .garbage(let from, let to, let draw): sendGarbage(from: from, to: to, draw)
    case .slowLink(let from, let to, let delay, let length):
      cluster.network.slowDown(from: from, to: to, by: Int64(delay))
      cluster.queue.add(.end(.slowLink(from: from, to: to, delay: delay)), at: now + length)
    case .clientDeath(let client): cluster.nativeDriver.restart(client: client)
    case .resetConnections(let node): resetConnections(of: nodes[node])
    case .badNetwork(let conditions, let length):
      cluster.network.disturbances.append(conditions)
      cluster.queue.add(.end(.conditions), at: now + length)
    case .partition, .oneWay, .partial, .flapping, .leaderCut: injectPartition(action)
    }
    if case .clockJump(let node, _) = action { cluster.wake(nodes[node]) }
  }

  private func injectPartition(_ action: FaultAction) {
    let others = Array(0..<plan.nodeCount)
    switch action {
    case .partition(let side, let length):
      var here = side
      var there = others.filter { !side.contains($0) }
      // Each client finds itself on one side.
      for place in plan.nodeCount..<cluster.network.hostCount {
        if cluster.network.chance(1, in: 2) { here.append(place) } else { there.append(place) }
      }
      blockLinks(here.flatMap { one in there.flatMap { [(one, $0), ($0, one)] } }, for: length)
    case .leaderCut(let companions, let length):
      guard let leader = newestLeader?.number else { return }
      injectPartition(
        .partition(side: companions.filter { $0 != leader } + [leader], length: length)
      )
    case .oneWay(let from, let to, let length): blockLinks([(from, to)], for: length)
    case .partial(let node, let other, let length):
      blockLinks([(node, other), (other, node)], for: length)
    case .flapping(let node, let times, let period):
      for time in 1..<max(2, times) {
        let one = FaultAction.flapping(node: node, times: 1, period: period)
        if times > 1 { cluster.queue.add(.fault(one), at: now + 2 * period * UInt64(time)) }
      }
      let everybody = 0..<cluster.network.hostCount
      blockLinks(everybody.filter { $0 != node }.flatMap { [($0, node), (node, $0)] }, for: period)
    default: break
    }
  }

  private var newestLeader: SimulatedNode? {
    nodes.filter { $0.process?.withReplica { $0.consensus.isLeader } == true }
      .max { $0.process?.term ?? .zero < $1.process?.term ?? .zero }
  }

  private func blockLinks(_ ways: [(from: Int, to: Int)], for length: UInt64) {
    for way in ways { cluster.network.block(from: way.from, to: way.to, by: 1) }
    cluster.queue.add(.end(.open(ways)), at: now + length)
  }

  private func slowDown(_ node: SimulatedNode, _ factor: UInt64) {
    let usual = node.usualLatency
    node.disk.latency = SimulatedDisk.Latency(
      write: usual.write.lowerBound * factor...usual.write.upperBound * factor,
      background: usual.background.lowerBound * factor...usual.background.upperBound * factor
    )
  }

  private func resetConnections(of node: SimulatedNode) {
    guard let life = node.process else { return }
    for token in life.connections.keys.sorted() {
      if let connection = life.connections[token] { cluster.reset(connection) }
    }
  }

  func finish(_ end: FaultEnd) {
    guard !isHealed else { return }
    switch end {
    case .open(let ways):
      for way in ways { cluster.network.block(from: way.from, to: way.to, by: -1) }
    case .conditions: cluster.network.disturbances.removeFirst()
    case .slowLink(let from, let to, let delay):
      cluster.network.slowDown(from: from, to: to, by: -Int64(delay))
    case .room(let node):
      nodes[node].disk.capacity = nil
      cluster.wake(nodes[node])
    case .disk(let node): nodes[node].disk.latency = nodes[node].usualLatency
    case .processor(let node): nodes[node].turnDelay = nil
    }
  }

  /// Everything is well again, from now on.
  func heal() {
    cluster.trace("fate", "everything is healed")
    isHealed = true
    cluster.network.heal()
    cluster.targetRoles = nodes.map { _ in TargetRole.voter }
    for node in nodes {
      node.fuse = nil
      node.disk.nextWriteFailure = nil
      node.disk.nextOperationFailure = nil
      node.disk.operationsBeforeFailure = 0
      node.disk.lyingSyncs = 0
      node.disk.badReads = 0
      node.startFuse = nil
      node.disk.capacity = nil
      node.disk.latency = node.usualLatency
      node.disk.release()
      node.turnDelay = nil
      if node.pausedUntil > now { node.pausedUntil = now }
      if node.process == nil {
        cluster.queue.add(.start(node: node.number, life: node.startCount), at: now + 1)
      } else {
        cluster.wake(node)
      }
    }
  }

  // MARK: Disk faults and corrupt input

  private func injectDiskFault(_ action: FaultAction) {
    switch action {
    case .writeFailure(let node): nodes[node].disk.nextWriteFailure = .failed
    case .operationFailure(let node, let after):
      guard nodes[node].process != nil else { return }
      nodes[node].disk.nextOperationFailure = .failed
      nodes[node].disk.operationsBeforeFailure = after
    case .fullDisk(let node, let room, let length):
      nodes[node].disk.capacity = nodes[node].disk.usedByteCount + room
      cluster.queue.add(.end(.room(node)), at: now + length)
    case .lyingSync(let node): nodes[node].disk.lyingSyncs = 1
    case .badReads(let node, let count): nodes[node].disk.badReads = count
    case .powerLossAtStart(let node, let operations, let down):
      guard nodes[node].process != nil else { return }
      cluster.losePower(nodes[node], down: down)
      nodes[node].startFuse = (operations, down)
    case .bitRot(let node, let draw, let down):
      guard mayLoseDisk(of: nodes[node]) else { return }
      impaired = node
      cluster.losePower(nodes[node], down: down)
      corruptFile(nodes[node], SplitMix64(seed: draw))
    case .missingFile(let node, let draw, let down):
      guard mayLoseDisk(of: nodes[node]) else { return }
      impaired = node
      cluster.losePower(nodes[node], down: down)
      hideFile(of: nodes[node], draw)
    case .diskLoss(let node, let down):
      guard mayLoseDisk(of: nodes[node]) else { return }
      impaired = node
      cluster.hit(.diskLost)
      cluster.losePower(nodes[node], down: down)
      nodes[node].replaceDisk()
    case .oldCopy(let node, let down):
      guard nodes[node].process != nil else { return }
      cluster.kill(nodes[node], down: down)
      copyDirectory(of: nodes[node], action, down)
    default: break
    }
  }

  /// Renames a snapshot or a segment so that the next start doesn't find it.
  private func hideFile(of node: SimulatedNode, _ draw: UInt64) {
    let names = (try? node.disk.list()) ?? []
    // A node can't start without its last segment, which may be followed by a spare.
    let candidates =
      names.filter { $0.hasSuffix(".snapshot") } + names.filter { $0.hasSuffix(".log") }.dropLast(2)
    guard !candidates.isEmpty else { return }
    let name = candidates[Int(draw % UInt64(candidates.count))]
    try? node.disk.tamper(.rename(name, to: "hidden"))
    node.hiddenFile = name
    cluster.trace("node \(node.id)", "will not find \(name)")
  }

  /// Puts a hidden file back and schedules a restart that races with the leader's repair.
  func restoreHiddenFile(of node: SimulatedNode) {
    guard let name = node.hiddenFile.take() else { return }
    try? node.disk.tamper(.rename("hidden", to: name))
    let restart = FaultAction.powerLoss(node: node.number, down: SimulationPlan.millisecond)
    cluster.queue.add(
      .fault(restart),
      at: now + 1 + node.random.below(200 * SimulationPlan.millisecond)
    )
  }

  /// Copies the directory of a node that was stopped; if there is a copy, puts that in the directory's place.
  ///
  /// The node must refuse to start on it: it would have forgotten what it promised since.
  private func copyDirectory(of node: SimulatedNode, _ action: FaultAction, _ down: UInt64) {
    if let copy = node.copy.take() {
      node.original = try? node.disk.moveAside(putting: copy)
      cluster.trace("node \(node.id)", "has an old copy of its directory")
    } else {
      node.copy = try? node.disk.backUp()
      cluster.queue.add(.fault(action), at: now + 2 * down + SimulationPlan.second)
    }
  }

  /// Whether the others have everything and can go on alone: all are up, agree on who belongs to the cluster, and none of
  /// them has lost anything.
  private func mayLoseDisk(of node: SimulatedNode) -> Bool {
    guard impaired == nil, node.process != nil else { return false }
    var memberships: [NodeID: Membership] = [:]
    for other in nodes {
      guard let life = other.process else { return false }
      memberships[other.id] = life.withReplica { $0.consensus.membership }
    }
    let known = memberships.values.filter { !$0.members.isEmpty }
    guard let first = known.first, first.phase == .settled,
      known.allSatisfy({ $0 == first })
    else { return false }
    // Of a cluster that is being founded one disk alone may know.
    return first.hasQuorum { $0 != node.id && memberships[$0] == first }
  }

  /// Damages a file: single bits, or a sector that holds something else.
  private func corruptFile(_ node: SimulatedNode, _ random: SplitMix64) {
    var random = random
    guard let names = try? node.disk.list(), !names.isEmpty else { return }
    let name = names[Int(random.below(UInt64(names.count)))]
    guard let byteCount = try? node.disk.byteCount(of: name), byteCount > 0 else { return }
    if name.hasSuffix(".log"), random.chance(1, in: 2), corruptLog(name, of: node, &random) {
      return
    }
    // Most of a segment is empty as yet.
    let part = random.chance(1, in: 2) ? UInt64(byteCount) : min(UInt64(byteCount), 4096)
    var offsets: [Int] = []
    for _ in 0...random.below(3) { offsets.append(Int(random.below(part))) }
    if random.chance(1, in: 3) {
      let start = offsets[0] / SimulatedFile.sectorByteCount * SimulatedFile.sectorByteCount
      try? node.disk.damage(name, start..<start + SimulatedFile.sectorByteCount) { _ in
        UInt8(truncatingIfNeeded: random.next())
      }
      cluster.trace("node \(node.id)", "will find other bytes in \(name) from \(start) on")
    } else {
      let bit = UInt8(random.below(8))
      for offset in offsets { try? node.disk.damage(name, offset..<offset + 1) { $0 ^ 1 << bit } }
      cluster.trace("node \(node.id)", "will find bits of \(name) turned over at \(offsets)")
    }
  }

  /// Damages what was written last, or takes out a block of which later ones know; false if there is too little.
  private func corruptLog(
    _ name: String,
    of node: SimulatedNode,
    _ random: inout SplitMix64
  ) -> Bool {
    let unit = plan.journal.unit
    guard let byteCount = try? node.disk.byteCount(of: name),
      let bytes = try? node.disk.read(name, at: 0, byteCount: byteCount),
      let last = bytes.lastIndex(where: { $0 != 0 })
    else { return false }
    let count = last / unit + 1
    // So far from the end that later writes were begun when it was known to be durable, and say so. A block that is
    // gone from the last write is what an unfinished write looks like, and no log could tell them apart.
    let distance = max(12, 4 * (node.disk.longestWrite / unit + 1))
    guard count > 24 else { return false }
    if random.chance(1, in: 2) {
      let sector = SimulatedFile.sectorByteCount
      let written = stride(from: 0, through: last, by: sector).filter { start in
        bytes[start..<min(start + sector, byteCount)].contains { $0 != 0 }
      }
      let offset = written[written.count - 1 - Int(random.below(4))] + Int(random.below(24))
      try? node.disk.damage(name, offset..<offset + 1) { $0 ^ 1 << UInt8(random.below(8)) }
      cluster.trace(
        "node \(node.id)",
        "will find a bit of \(name) turned over at \(offset), near its end"
      )
    } else {
      let block = count - distance - Int(random.below(8))
      guard block > 8 else { return false }
      try? node.disk.damage(name, block * unit..<(block + 1) * unit) { _ in 0 }
      cluster.trace("node \(node.id)", "will find nothing in \(name) from \(block * unit) on")
    }
    return true
  }

  /// Bytes that no member sent: a length beyond all limits, or nothing that makes sense.
  private func sendGarbage(from: Int, to: Int, _ draw: UInt64) {
    var random = SplitMix64(seed: draw)
    var bytes = (0..<random.draw(from: 8...80)).map { _ in UInt8(truncatingIfNeeded: random.next())
    }
    if random.chance(1, in: 2) {
      for place in 4..<8 { bytes[place] = 0xFF }
      cluster.hit(.oversizedFrame)
    }
    let connection = nodes[to].process?.connections.values
      .filter { $0.up.from == from && $0.up.hasGreeted }.min { $0.number < $1.number }
    guard let connection else { return }
    connection.up.arrive(Flow.Piece(bytes: bytes))
    nodes[to].process?.arrivals.append(.readable(connection))
    cluster.wake(nodes[to])
  }
}
