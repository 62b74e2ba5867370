import RoostBase
import RoostRaft

/// A seeded random schedule of operations and faults for a small cluster.
///
/// Messages are reordered, duplicated, and dropped, and disks are slow. Nodes crash mid-write,
/// restart, pause, lose their journals, join, and leave. Finally, the faults stop and the cluster
/// must converge.
struct RandomSchedule {
  /// The total number of nodes, of which the initial members have the lowest IDs.
  private static let nodeCount: UInt64 = 6

  var cluster: RaftCluster
  private var random: SplitMix64
  private var nextRead: UInt64 = 1
  private var nextIncarnation: UInt64 = 1
  private var pausedNodes: Set<NodeID> = []
  /// The directed links that currently drop messages.
  private var blockedLinks: Set<Link> = []
  private let initialMemberCount: UInt64

  private struct Link: Hashable {
    let sender: NodeID
    let recipient: NodeID
  }

  init(seed: UInt64) {
    random = SplitMix64(seed: seed)
    let settings = random.chance(1, in: 2) ? RaftConfiguration.tiny : RaftConfiguration()
    cluster = RaftCluster(settings: settings, seed: random.next())
    cluster.batchesWrites = random.chance(1, in: 2)
    cluster.savesSnapshotsOnRequest = true
    cluster.injectsReadFailures = true
    let count = [1, 2, 3, 3, 3, 4, 5][Int(random.below(7))] as UInt64
    initialMemberCount = count
    let initialMembers = (1...count).map { id in
      Member(NodeID(id), priority: UInt8(id == 1 ? 1 : random.below(3)))
    }
    let bootstrapMetadata = SnapshotMetadata(bootstrap: Membership(bootstrap: initialMembers))
    for id in 1...Self.nodeCount {
      let metadata = id <= count ? bootstrapMetadata : SnapshotMetadata(bootstrap: .none)
      let offset = random.below(1 << 40)
      let clock = RaftCluster.Clock(offset: offset, driftPermille: Int64(random.below(11)) - 5)
      cluster.add(NodeID(id), metadata, clock: clock)
    }
    cluster.run(for: .seconds(2))
  }

  /// Runs the schedule, heals the cluster, and returns the first violation, if any.
  mutating func run(steps: Int) -> String? {
    for _ in 0..<steps {
      performRandomAction()
      if let violation = cluster.violation { return violation }
    }
    return heal()
  }

  /// Returns a random node, favoring initial members because the others are usually idle.
  private mutating func randomNode() -> NodeID {
    NodeID(1 + random.below(random.chance(3, in: 4) ? initialMemberCount : Self.nodeCount))
  }

  private mutating func performRandomAction() {
    switch random.below(100) {
    case 0..<36: for _ in 0...random.below(6) { deliver() }
    case 36..<54: sync()
    case 54..<66: advanceTime()
    case 66..<74: propose()
    case 74..<79: read()
    case 79, 80: cluster.crash(randomNode())
    case 81..<84: cluster.restart(randomNode())
    case 84, 85: cluster.saveSnapshot(randomNode(), keeping: random.below(4))
    case 86: trimLog()
    case 87: changeMembership()
    case 88: transfer()
    case 89: togglePause()
    case 90: if random.chance(1, in: 8) { loseJournal() }
    case 91: cluster.expireTimer(randomNode())
    case 92: sendFailureHints()
    case 93..<95: blockRandomLinks()
    case 95..<98: clearFaults()
    default: settle()
    }
  }

  private mutating func sendFailureHints() {
    for _ in 0..<3 {
      let node = randomNode()
      let now = cluster.now(of: node)
      cluster.withNode(node) { core, _ in core.suspectFailure(of: core.leader, now: now) }
    }
  }

  private mutating func trimLog() {
    let node = randomNode()
    let now = cluster.now
    let retainedBytes = Int(random.below(200))
    cluster.withNode(node) { core, _ in
      core.trimLog(keeping: retainedBytes, through: core.commitIndex, now: now)
    }
  }

  /// Completes a pending write on one random node, or occasionally on every node.
  private mutating func sync() {
    let busyNodes = cluster.nodes.filter(\.isWriting).map(\.id)
    guard !busyNodes.isEmpty else { return }
    if random.chance(1, in: 4) {
      for node in busyNodes { cluster.sync(node) }
    } else {
      cluster.sync(busyNodes[Int(random.below(UInt64(busyNodes.count)))])
    }
  }

  private mutating func clearFaults() {
    blockedLinks = []
    pausedNodes = []
  }

  private mutating func deliver() {
    guard !cluster.inFlightPackets.isEmpty else { return }
    // Deliver mostly in order, as a real connection would.
    let count = UInt64(cluster.inFlightPackets.count)
    let index = Int(random.chance(3, in: 4) ? 0 : random.below(count))
    let packet = cluster.inFlightPackets[index]
    let roll = random.below(20)
    if roll > 0 { cluster.inFlightPackets.remove(at: index) }
    if roll != 1, !isBlocked(packet) { cluster.deliver(packet) }
  }

  private func isBlocked(_ packet: RaftCluster.Packet) -> Bool {
    blockedLinks.contains(Link(sender: packet.sender, recipient: packet.recipient))
  }

  /// Completes all pending writes and delivers all messages on unblocked links.
  private mutating func settle() {
    let schedule = self
    cluster.settle { schedule.isBlocked($0) }
  }

  private mutating func blockRandomLinks() {
    if random.chance(1, in: 2), let leader = cluster.leader {
      for id in 1...Self.nodeCount {
        blockedLinks.insert(Link(sender: leader, recipient: NodeID(id)))
        if random.chance(2, in: 3) {
          blockedLinks.insert(Link(sender: NodeID(id), recipient: leader))
        }
      }
    } else {
      for _ in 0...random.below(6) {
        blockedLinks.insert(Link(sender: randomNode(), recipient: randomNode()))
      }
    }
  }

  private mutating func advanceTime() {
    let maxMilliseconds: UInt64 = random.chance(1, in: 6) ? 500 : 40
    cluster.now = cluster.now.advanced(byNanoseconds: random.below(maxMilliseconds * 1_000_000))
    for node in cluster.nodes.map(\.id) where !pausedNodes.contains(node) && cluster.isDue(node) {
      cluster.tick(node)
    }
  }

  /// Proposes an entry on a random leader, which may be a deposed one.
  private mutating func propose() {
    let leaders = cluster.leaders
    guard !leaders.isEmpty else { return }
    let leader = leaders[Int(random.below(UInt64(leaders.count)))]
    cluster.propose(leader, "p\(random.below(100))")
  }

  private mutating func togglePause() {
    let node = randomNode()
    if pausedNodes.remove(node) == nil { pausedNodes.insert(node) }
  }

  /// Starts a read, favoring leaders because a deposed leader could return stale data.
  private mutating func read() {
    let leaders = cluster.leaders
    let node =
      leaders.isEmpty || random.chance(1, in: 2)
      ? randomNode() : leaders[Int(random.below(UInt64(leaders.count)))]
    guard let slot = cluster.slot(node), cluster.nodes[slot].core != nil else { return }
    let id = ReadID(nextRead)
    nextRead += 1
    cluster.checker.didBeginRead(id, at: node)
    let now = cluster.now(of: node)
    cluster.withNode(node) { $0.read(id, now: now, into: &$1) }
  }

  private mutating func changeMembership() {
    guard let leader = cluster.leader, let slot = cluster.slot(leader),
      let core = cluster.nodes[slot].core
    else { return }
    var members: [Member] = []
    for id in 1...Self.nodeCount {
      let targetRole: TargetRole
      switch random.below(4) {
      case 0, 1: targetRole = .voter
      case 2: targetRole = .learner
      default: continue
      }
      let incarnation = cluster.slot(NodeID(id)).map { cluster.nodes[$0].disk.incarnation } ?? .zero
      members.append(
        Member(
          NodeID(id),
          targetRole: targetRole,
          incarnation: incarnation,
          priority: UInt8(random.below(3))
        )
      )
    }
    let now = cluster.now(of: leader)
    cluster.withNode(leader) { node, effects in
      _ = try? node.changeMembership(
        to: members,
        ifVersion: core.membership.version,
        now: now,
        into: &effects
      )
    }
  }

  private mutating func transfer() {
    guard let leader = cluster.leader else { return }
    let target = random.chance(1, in: 2) ? randomNode() : nil
    let now = cluster.now(of: leader)
    cluster.withNode(leader) { try? $0.transferLeadership(to: target, now: now, into: &$1) }
  }

  /// Restarts a random node with an empty disk.
  ///
  /// This happens at most twice, because a third loss could destroy any cluster's quorum.
  private mutating func loseJournal() {
    guard nextIncarnation <= 2 else { return }
    let node = randomNode()
    cluster.crash(node)
    cluster.add(node, SnapshotMetadata(bootstrap: .none), incarnation: Incarnation(nextIncarnation))
    nextIncarnation += 1
  }

  // MARK: Convergence

  private mutating func heal() -> String? {
    clearFaults()
    for node in cluster.nodes { cluster.restart(node.id) }
    var failure: String? = "not run"
    for _ in 0..<25 where failure != nil {
      cluster.run(for: .seconds(1))
      if let violation = cluster.violation { return violation }
      if let leader = cluster.leader { cluster.propose(leader, "last") }
      for _ in 0..<3 { read() }
      cluster.run(for: .milliseconds(200))
      if let violation = cluster.violation { return violation }
      failure = checkConvergence()
    }
    return failure
  }

  private func checkConvergence() -> String? {
    guard let leader = cluster.leader,
      let core = cluster.slot(leader).flatMap({ cluster.nodes[$0].core })
    else { return hasQuorum() ? "no leader despite a live quorum" : nil }
    guard core.commitIndex == core.lastIndex else { return "leader has uncommitted entries" }
    if core.membership.phase == .joint { return "stuck in joint consensus" }
    for member in core.membership.members {
      guard let slot = cluster.slot(member.id), let other = cluster.nodes[slot].core,
        other.incarnation == member.incarnation
      else { continue }
      if other.commitIndex != core.commitIndex { return "\(member.id) did not catch up" }
      if other.leader != leader { return "\(member.id) is not following the leader" }
    }
    return nil
  }

  /// Returns whether the voters that kept their journals form a quorum in the latest membership.
  private func hasQuorum() -> Bool {
    let newest = cluster.nodes.compactMap(\.core).max {
      $0.membership.version < $1.membership.version
    }
    guard let membership = newest?.membership else { return false }
    return membership.hasQuorum { id in
      guard let slot = cluster.slot(id) else { return false }
      return cluster.nodes[slot].core?.incarnation == membership[id]?.incarnation
    }
  }
}
