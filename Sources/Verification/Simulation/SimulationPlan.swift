import RoostBase
package import RoostJournal
package import RoostRaft
package import RoostStore

/// Everything that is decided before a run begins: the cluster, its limits, its clients, and what goes wrong when.
///
/// A plan comes from a seed, and each takes a random part of all kinds of faults and limits, so that rare
/// mixes are met (swarm testing). Faults are listed one by one with their times, so that a failing plan can
/// be made smaller by leaving some out.
package struct SimulationPlan: Sendable {
  package private(set) var seed: UInt64
  /// What it is heavy in, if it is.
  package var theme: SimulationTheme?
  package var nodeCount = 3
  /// How long things go wrong; then everything is healed.
  package var length: UInt64 = 60 * second
  /// The time in nanoseconds that the cluster has to recover after all faults are healed.
  package var settlingTime: UInt64 = 12 * second
  /// The time in nanoseconds that clients keep running after `settlingTime`, to check liveness.
  package var probeTime: UInt64 = 3 * second
  package var settings = RaftConfiguration()
  package var journal = JournalSettings(segmentByteCount: 32768, unit: 512, payloadLimit: 20_000)
  /// Whether values may be long, in larger segments.
  package var hasLargeValues = false
  /// How many bytes of entries are applied between two snapshots.
  package var snapshotByteCount = 1 << 20
  package var diskLatency = SimulatedDisk.Latency()
  /// How long a node takes until it looks at what has come.
  package var turnDelay: ClosedRange<UInt64> = 1_000...50_000
  package var conditions = NetworkConditions()
  /// Whether each message between members travels by itself, and may be lost, repeated or overtaken as no stream of bytes can
  /// be; else members have plain TCP too.
  package var hasLoosePackets = true
  /// How many bytes a program may have on their way on one connection.
  package var socketByteCount = 1 << 18
  package var clocks: [Int64] = []
  /// Limits of the state machine, the same on all nodes.
  package var stateLimits = StateLimits()
  /// How much memory keys and values may take before values are left to files.
  package var memory = MemoryLimits()
  /// How much each node should lead.
  package var priorities: [UInt8] = []
  /// How many of the nodes found the cluster; the others are asked in later.
  package var bootstrapMemberCount = 3
  package var clients: [ClientPlan] = []
  package var httpClients: [HTTPClientPlan] = []
  package var workload = WorkloadPlan()
  /// Whether rights are checked, and change.
  package var hasUsers = false
  /// The state machine that the nodes run beside their keys, and its version; nil: that of the workload, if it has one.
  package var application: (machine: any ReplicatedMachine, version: UInt8)?
  /// A bug that is planted into the nodes.
  package var bug: InjectedBug?
  /// Ordered by time.
  package var faults: [Fault] = []

  static let second: UInt64 = 1_000_000_000
  static let millisecond: UInt64 = 1_000_000

  /// A calm plan: nothing goes wrong.
  package init(calm seed: UInt64, nodeCount: Int = 3, length: UInt64 = 10 * second) {
    self.seed = seed
    self.nodeCount = nodeCount
    self.length = length
    bootstrapMemberCount = nodeCount
    priorities = [UInt8](repeating: 1, count: nodeCount)
    clocks = [Int64](repeating: 0, count: nodeCount)
    clients = (0..<3).map { ClientPlan(hasSession: $0 % 2 == 1) }
    hasLoosePackets = false
  }

  /// The plan that a seed stands for.
  package init(seed: UInt64, length: UInt64 = 60 * second) {
    self.seed = seed
    self.length = length
    var random = SplitMix64(seed: seed)
    var cluster = random.split()
    drawCluster(&cluster)
    var workload = random.split()
    drawClients(&workload)
    var faults = random.split()
    drawFaults(&faults)
    var network = random.split()
    drawNetwork(&network)
    if network.chance(1, in: 6) { drawSingleFaults(&network) }
    var disks = random.split()
    journal.keptLogByteCount = Int(disks.below(8)) * journal.segmentByteCount
    if disks.chance(1, in: 3) {
      memory.byteCount = disks.chance(1, in: 2) ? 0 : Int(disks.draw(from: 100_000...400_000))
      memory.shortestValue = Int(disks.draw(from: 1...24))
      // Simulated values are short, and files hold much beside them.
      memory.spaceAmplification = Int(disks.draw(from: 2...200))
    }
    journal.maxRecycledSegments = Int(disks.below(6))
    if disks.chance(1, in: 3) { journal.reuseLimit = disks.below(12) }
    // Requests of simulated clients are short: all segments would be packed, and no file used again.
    if disks.chance(2, in: 3) { journal.packingDivisor = 1000 }
    if disks.chance(1, in: 2) { memory.leastGrowth = Int(disks.draw(from: 1000...100_000)) }
    if disks.chance(1, in: 2) {
      journal.keyIndexThreshold = 0
      journal.keysPercentage = 1000
      if memory.byteCount == .max { memory.shortestValue = Int(disks.draw(from: 1...24)) }
    }
    var machine = random.split()
    if machine.chance(1, in: 3) { self.workload.machine = machine.draw(from: 1...5) }
    var web = random.split()
    drawHTTPClients(&web)
    var locks = random.split()
    if locks.chance(1, in: 3) {
      httpClients += (0..<locks.draw(from: 2...4)).map { _ in HTTPClientPlan(.locks) }
    }
    var users = random.split()
    if users.chance(1, in: 4), clients.count > 1 {
      hasUsers = true
      // It makes the users, before whom no session could be anybody's.
      clients[0].hasSession = false
    }
    var files = random.split()
    if files.chance(1, in: 3) { replaceBitRotWithMissingFiles() }
    // A lease for reads stands on the rate of clocks.
    if self.faults.contains(where: { $0.action.kind == "clock jump" }) {
      settings.leaseReads = false
    }
  }

  /// Draws a healthy cluster to which one thing happens at a time: it shows how long that is out of service.
  private mutating func drawSingleFaults(_ random: inout SplitMix64) {
    self = SimulationPlan(calm: seed, nodeCount: [3, 3, 5][Int(random.below(3))], length: length)
    var time = 2 * Self.second
    while time < length {
      let node = Int(random.below(UInt64(nodeCount)))
      let span = random.draw(from: 500 * Self.millisecond...4 * Self.second)
      let actions: [FaultAction] =
        switch random.below(9) {
        case 0: [.kill(node: node, down: span)]
        case 1: [.powerLoss(node: node, down: span)]
        case 2: [.leaderPause(length: span)]
        case 3, 4: [.leaderCut(with: [], length: span)]
        case 5: [.diskStall(node: nil, length: span)]
        case 6: (1..<nodeCount).map { .partition(side: [$0], length: span) }
        case 7: [.oneWay(from: node, to: (node + 1) % nodeCount, length: span)]
        default: [.handOver]
        }
      for action in actions { faults.append(Fault(time: time, action: action)) }
      time += span + random.draw(from: 3 * Self.second...5 * Self.second)
    }
  }

  private mutating func drawCluster(_ random: inout SplitMix64) {
    nodeCount = [1, 2, 3, 3, 3, 3, 4, 5, 5, 7][Int(random.below(10))]
    if random.chance(1, in: 3) {
      theme = SimulationTheme.allCases[Int(random.below(UInt64(SimulationTheme.allCases.count)))]
      nodeCount = [3, 3, 3, 4, 5, 5][Int(random.below(6))]
    }
    if random.chance(1, in: 3) {
      settings.heartbeatInterval = .milliseconds(100)
      settings.electionTimeout = .milliseconds(600) ... .milliseconds(1200)
    }
    if random.chance(1, in: 3) {
      settings.messageByteLimit = Int(random.draw(from: 100...2000))
      settings.inFlightMessageLimit = Int(random.draw(from: 1...4))
      settings.inFlightByteLimit = Int(random.draw(from: 200...8000))
    }
    if random.chance(1, in: 4) {
      settings.uncommittedByteLimit = Int(random.draw(from: 4000...20_000))
    }
    if random.chance(1, in: 4) {
      settings.readRoundLimit = 1
      settings.maxPendingReads = Int(random.draw(from: 4...40))
    }
    hasLargeValues = random.chance(1, in: 5)
    // A segment has room for all that clients can ask at once.
    journal = JournalSettings(
      segmentByteCount: hasLargeValues ? 524_288 : [32768, 32768, 65536][Int(random.below(3))],
      unit: [512, 512, 4096][Int(random.below(3))],
      inFlightLimit: Int(random.draw(from: 1...3)),
      groupByteLimit: [2048, 8192, 65536][Int(random.below(3))],
      payloadLimit: hasLargeValues ? 400_000 : 20_000
    )
    journal.snapshotChunkByteCount = hasLargeValues ? 20_000 : 500
    if random.chance(1, in: 4) {
      diskLatency = SimulatedDisk.Latency(write: 1_000_000...12_000_000)
    }
    if random.chance(2, in: 3) {
      snapshotByteCount = Int(random.draw(from: 500...(random.chance(1, in: 3) ? 5000 : 90_000)))
      if hasLargeValues { snapshotByteCount *= 20 }
    }
    if random.chance(1, in: 3) {
      settings.snapshotChunkByteLimit = Int(random.draw(from: 50...5000))
    }
    if random.chance(1, in: 3) { turnDelay = 1_000...2_000_000 }
    conditions = Self.drawConditions(&random)
    let isDrifting = random.chance(1, in: 2)
    clocks = (0..<nodeCount).map { _ in isDrifting ? Int64(random.below(9000)) - 4500 : 0 }
    drawMembers(&random)
    drawStateLimits(&random)
    drawThemeOfCluster(&random)
  }

  private mutating func drawNetwork(_ random: inout SplitMix64) {
    hasLoosePackets = random.chance(1, in: 2)
    if random.chance(1, in: 4) { socketByteCount = Int(random.draw(from: 4000...100_000)) }
    if random.chance(1, in: 4) { conditions.bandwidth = random.draw(from: 300_000...20_000_000) }
  }

  private mutating func drawMembers(_ random: inout SplitMix64) {
    bootstrapMemberCount = nodeCount
    if random.chance(1, in: 5) {
      bootstrapMemberCount = Int(random.draw(from: 1...UInt64(nodeCount)))
    }
    let isGraded = random.chance(1, in: 5)
    priorities = (0..<nodeCount).map { _ in isGraded ? UInt8(random.below(4)) : 1 }
    if !priorities.contains(where: { $0 > 0 }) { priorities[0] = 1 }
    if priorities.prefix(bootstrapMemberCount).allSatisfy({ $0 == 0 }) { priorities[0] = 1 }
    settings.priorityDelay = .seconds(1)
    settings.leaseReads = random.chance(1, in: 3)
  }

  private mutating func drawStateLimits(_ random: inout SplitMix64) {
    if hasLargeValues || random.chance(7, in: 8) {
      stateLimits.historyRevisions = random.draw(from: 1...300)
      stateLimits.historyAge = random.draw(from: 1...5_000) * Self.millisecond
    }
    if random.chance(1, in: 4) {
      stateLimits.historyBytes = random.draw(from: 1000...100_000)
      // More than one entry can make: else a watch that keeps up is ended by the entry that it was to hear of. A node keeps ten
      // times as many as fit into an entry.
      stateLimits.historyRevisions = max(stateLimits.historyRevisions, 64)
    }
    if random.chance(1, in: 4) {
      stateLimits.requestWindow = random.draw(from: 30...200)
      stateLimits.storedReplyBytes = Int(random.draw(from: 4000...40_000))
    }
    if random.chance(1, in: 4) { stateLimits.cleanupSteps = Int(random.draw(from: 1...8)) }
    if random.chance(1, in: 6) { stateLimits.pageKeys = Int(random.draw(from: 5...12)) }
    if random.chance(1, in: 8) { stateLimits.oneShots = Int(random.draw(from: 8...60)) }
  }

  static func drawConditions(_ random: inout SplitMix64) -> NetworkConditions {
    var conditions = NetworkConditions()
    if random.chance(1, in: 2) {
      conditions.delay = 50_000...random.draw(from: 1_000_000...30_000_000)
    }
    if random.chance(1, in: 3) { conditions.lossPermille = random.draw(from: 1...100) }
    if random.chance(1, in: 3) { conditions.duplicationPermille = random.draw(from: 1...200) }
    if random.chance(1, in: 3) {
      conditions.slowPermille = random.draw(from: 1...50)
      conditions.slowDelay = random.draw(from: 10_000_000...5_000_000_000)
    }
    if random.chance(1, in: 8) { conditions.corruptionPermille = random.draw(from: 1...5) }
    conditions.reorders = random.chance(1, in: 2)
    return conditions
  }

  private mutating func drawClients(_ random: inout SplitMix64) {
    let count = Int(random.draw(from: 2...6))
    // From busy to idle: each doubling of the pauses is as likely as any other.
    let pause = random.draw(from: 8_000_000...16_000_000)
    let thinkTime = pause << random.below(7)
    clients = (0..<count).map { _ in
      var client = ClientPlan(hasSession: random.chance(2, in: 3))
      client.lanes = Int(random.draw(from: 1...4))
      client.thinkTime = 1_000_000...thinkTime
      client.timeout = random.draw(from: 500...8000) * Self.millisecond
      client.sessionTTL = random.draw(from: 500...15_000) * Self.millisecond
      client.knowsOneEndpoint = random.chance(1, in: 6)
      client.watches = random.chance(1, in: 2) ? Int(random.below(3)) : 0
      return client
    }
    slowClientsDown()
    workload.draw(&random)
    drawThemeOfClients(&random)
    workload.fillLimit = hasLargeValues ? 3000 : 40
  }

  private mutating func drawHTTPClients(_ random: inout SplitMix64) {
    guard random.chance(1, in: 2) else { return }
    httpClients = (0..<random.draw(from: 1...4)).map { _ in
      let habits: [HTTPClientPlan.Behavior] = [.requests, .watches, .nonsense]
      var client = HTTPClientPlan(habits[Int(random.below(UInt64(habits.count)))])
      client.thinkTime = 1_000_000...random.draw(from: 50...1000) * Self.millisecond
      client.isSlow = random.chance(1, in: 4)
      return client
    }
  }

  /// Many seeds find more than many calls: together the clients make so many calls a second, and fewer of large clusters.
  private mutating func slowClientsDown() {
    let lanes = clients.reduce(0) { $0 + UInt64($1.lanes) }
    let leastPause = 2 * lanes * UInt64(nodeCount) * Self.second / 120
    for number in clients.indices {
      let most = max(clients[number].thinkTime.upperBound, leastPause)
      clients[number].thinkTime = Self.millisecond...most
    }
  }
}

/// One client process.
package struct ClientPlan: Equatable, Sendable {
  package var hasSession: Bool
  /// How many calls it makes at a time.
  package var lanes = 2
  package var thinkTime: ClosedRange<UInt64> = 1_000_000...50_000_000
  package var timeout: UInt64 = 4_000_000_000
  package var sessionTTL: UInt64 = 10_000_000_000
  /// Whether all its requests go through one node, which hands them on.
  package var knowsOneEndpoint = false
  /// How many watches it has.
  package var watches = 0

  package init(hasSession: Bool) { self.hasSession = hasSession }
}
