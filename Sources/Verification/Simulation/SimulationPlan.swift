import RoostBase
import RoostClientCore
package import RoostJournal
package import RoostRaft
import RoostReplica
import RoostServer
package import RoostStore

/// The complete configuration of a run: the cluster, its limits, its clients, and a fault schedule.
///
/// Each seed enables a random subset of faults and limits, so that rare combinations get covered
/// (swarm testing). Faults are listed individually with their times, so a failing plan can be
/// minimized by removing some of them.
package struct SimulationPlan: Sendable {
  package private(set) var seed: UInt64
  /// The area that this run stresses, if any.
  package var theme: SimulationTheme?
  /// Whether the plan has a small cluster, a light load, and closely spaced faults.
  package internal(set) var isCompact = false
  package var nodeCount = 3
  /// The duration of the fault phase, in nanoseconds.
  package var duration: UInt64 = 60 * second
  /// The time in nanoseconds that the cluster has to recover after all faults are healed.
  package var settlingTime: UInt64 = 12 * second
  /// The time in nanoseconds that clients keep running after `settlingTime`, to check liveness.
  package var probeTime: UInt64 = 3 * second
  package var settings = RaftConfiguration()
  package var journal = JournalSettings(
    segmentByteCount: 32768,
    blockSize: 512,
    payloadLimit: 20_000
  )
  /// Whether the run uses large values and correspondingly larger segments.
  package var hasLargeValues = false
  /// The number of bytes of entries applied between snapshots.
  package var snapshotByteCount = 1 << 20
  package var diskLatency = SimulatedDisk.Latency()
  /// The delay before a node wakes up to handle an event, in nanoseconds.
  package var turnDelay: ClosedRange<UInt64> = 1_000...50_000
  /// A small work budget per turn, which makes entries and clients yield, or `nil` for the default.
  package var turnBudget: Int?
  package var conditions = NetworkConditions()
  /// Whether Raft messages are sent as datagrams instead of over TCP.
  ///
  /// Unlike data in a stream, datagrams can be lost, duplicated, or reordered.
  package var usesDatagrams = true
  /// The size of each connection's send buffer, in bytes.
  package var sendBufferSize = 1 << 18
  package var clockDrifts: [Int64] = []
  /// The state machine limits, which are the same on all nodes.
  package var stateLimits = StateLimits()
  /// The maximum number of keys that one step of a command processes on a node.
  var keysPerStep = ReplicatedState().keysPerStep
  /// The server settings that are the same on all nodes.
  var server = ServerSettings(id: .zero, cluster: .zero) { text in
    UInt64(text).flatMap { $0 < 1000 ? text : nil }
  }
  var clientLimits = ReplicaLimits()
  /// The settings that are the same in all native clients.
  var clientSettings = ClientSettings()
  /// Whether limits that reject requests may be so low that only the native workload can run.
  var hasLowCapacities = false
  /// The other lowered limits of each replica, keyed by the name of their ``SimulatedLimit``.
  var replicaLimits: [String: Int] = [:]
  /// The settings that differ between nodes, or an empty array if all nodes use the defaults.
  package var tunings: [NodeTuning] = []
  /// The leadership priority of each node.
  package var priorities: [UInt8] = []
  /// The number of nodes that bootstrap the cluster.
  ///
  /// The remaining nodes join later.
  package var bootstrapMemberCount = 3
  package var clients: [ClientPlan] = []
  package var httpClients: [HTTPClientPlan] = []
  package var workload = WorkloadPlan()
  /// Whether the clients run outside the simulation and may send any request.
  ///
  /// The checkers then can't rely on the habits of the simulator's own workload.
  package private(set) var hasExternalClients = false
  /// Whether access control is enabled, with permissions that change during the run.
  package var hasUsers = false
  /// The application state machine and its version.
  ///
  /// If this is `nil` and the workload makes application calls, the nodes run `TallyMachine`.
  package var application: (machine: any ReplicatedMachine, version: UInt16)?
  package var lifecycle = LifecyclePlan()
  /// The bug to inject, if any.
  package var bug: InjectedBug?
  /// The faults to inject, sorted by time.
  package var faults: [Fault] = []

  static let second: UInt64 = 1_000_000_000
  static let millisecond: UInt64 = 1_000_000

  /// Creates a plan with no faults.
  package init(faultFreeSeed seed: UInt64, nodeCount: Int = 3, duration: UInt64 = 10 * second) {
    self.seed = seed
    self.nodeCount = nodeCount
    self.duration = duration
    bootstrapMemberCount = nodeCount
    priorities = [UInt8](repeating: 1, count: nodeCount)
    clockDrifts = [Int64](repeating: 0, count: nodeCount)
    clients = (0..<3).map { ClientPlan(hasSession: $0 % 2 == 1) }
    usesDatagrams = false
  }

  /// Creates an open-ended plan with no faults, for clients that run outside the simulation.
  package init(forExternalClientsWithSeed seed: UInt64, nodeCount: Int) {
    self.init(faultFreeSeed: seed, nodeCount: nodeCount, duration: .max / 4)
    hasExternalClients = true
    // This placeholder sends no requests. External clients use its position in the network.
    clients = [ClientPlan(hasSession: false)]
    clients[0].concurrency = 0
    // Accept entries as large as a production node does.
    journal = JournalSettings(segmentByteCount: 5 << 20)
  }

  /// Generates a random plan from `seed`.
  ///
  /// If `includesLifecycle` is `false`, the plan has no storage limits, threshold value sizes,
  /// procedures, or restores. All other choices are the same.
  package init(seed: UInt64, duration: UInt64 = 60 * second, includesLifecycle: Bool = true) {
    self.seed = seed
    self.duration = duration
    var random = SplitMix64(seed: seed)
    if Self.hasLoad(seed: seed) {
      generateLoadPlan(&random)
      if !includesLifecycle { lifecycle = LifecyclePlan() }
    } else {
      generateFaultPlan(includesLifecycle: includesLifecycle, &random)
    }
  }

  private mutating func generateFaultPlan(includesLifecycle: Bool, _ random: inout SplitMix64) {
    var clusterRandom = random.split()
    randomizeCluster(&clusterRandom)
    var workloadRandom = random.split()
    generateClients(&workloadRandom)
    var faultRandom = random.split()
    generateFaults(&faultRandom)
    var networkRandom = random.split()
    randomizeNetwork(&networkRandom)
    if networkRandom.chance(1, in: 6) {
      generateIsolatedFaults(&networkRandom)
    } else if faultRandom.chance(2, in: 5) {
      generateCompactPlan(&faultRandom)
    }
    var diskRandom = random.split()
    randomizeStorage(&diskRandom)
    var machineRandom = random.split()
    if machineRandom.chance(1, in: 3) {
      self.workload.applicationCalls = machineRandom.draw(from: 1...5)
    }
    var httpRandom = random.split()
    generateHTTPClients(&httpRandom)
    var lockRandom = random.split()
    if lockRandom.chance(1, in: 3) {
      httpClients += (0..<lockRandom.draw(from: 2...4)).map { _ in HTTPClientPlan(.locks) }
      if lockRandom.chance(1, in: 3) {
        httpClients += (0..<lockRandom.draw(from: 3...6)).map { _ in HTTPClientPlan(.counter) }
      }
    }
    var userRandom = random.split()
    if userRandom.chance(1, in: 4), clients.count > 1 {
      hasUsers = true
      // This client creates the users, so no user exists yet to own its session.
      clients[0].hasSession = false
    }
    var fileRandom = random.split()
    if fileRandom.chance(1, in: 3) { replaceBitRotWithMissingFiles() }
    var budgetRandom = random.split()
    if budgetRandom.chance(1, in: 3) { turnBudget = Int(budgetRandom.draw(from: 2000...100_000)) }
    var lifecycleRandom = random.split()
    if includesLifecycle { randomizeLifecycle(&lifecycleRandom) }
    var etcdRandom = random.split()
    generateEtcdClients(&etcdRandom)
    var layoutRandom = random.split()
    randomizeTunings(&layoutRandom)
    if layoutRandom.chance(1, in: 4) { addBulkWorkload(&layoutRandom) }
    if isCompact { httpClients = [] }
    var limitRandom = random.split()
    if limitRandom.chance(1, in: 3) { lowerLimits(&limitRandom) }
    var windowRandom = random.split()
    if windowRandom.chance(1, in: 3) { shrinkWindows(&windowRandom) }
    var incidentRandom = random.split()
    if includesLifecycle, nodeCount >= 3, !hasLowCapacities, incidentRandom.chance(1, in: 6) {
      addIncident(incidentRandom.choose(from: LifecyclePlan.Impairment.lasting))
    }
    makeRoomForLargeRequests()
  }

  private mutating func randomizeTunings(_ random: inout SplitMix64) {
    let maxScale: UInt64 = random.chance(1, in: 3) ? 4 : 1
    tunings = (0..<nodeCount).map { _ in
      NodeTuning(
        leafCapacity: Int(random.draw(from: 4...56)),
        scale: Int(random.draw(from: 1...maxScale))
      )
    }
  }

  private mutating func addBulkWorkload(_ random: inout SplitMix64) {
    workload.bulkCalls = random.draw(from: 3...10)
    workload.bulkKeyCount = random.draw(from: 100...800)
    if random.chance(3, in: 4) { stateLimits.scanKeys = Int(random.draw(from: 8...64)) }
  }

  func tuning(of node: Int) -> NodeTuning { node < tunings.count ? tunings[node] : NodeTuning() }

  private mutating func randomizeStorage(_ random: inout SplitMix64) {
    journal.maxRetainedLogBytes = Int(random.below(8)) * journal.segmentByteCount
    journal.maxRecycledSegments = Int(random.below(6))
    if random.chance(1, in: 3) { journal.reuseLimit = random.below(12) }
    // Simulated requests are so small that by default every segment would be repacked and none
    // recycled.
    if random.chance(2, in: 3) { journal.repackDivisor = 1000 }
  }

  /// Replaces the plan with one that injects one fault at a time, to measure the resulting
  /// downtime.
  private mutating func generateIsolatedFaults(_ random: inout SplitMix64) {
    self = SimulationPlan(
      faultFreeSeed: seed,
      nodeCount: [3, 3, 5][Int(random.below(3))],
      duration: duration
    )
    if random.chance(1, in: 2) { conditions.bandwidth = Self.randomBandwidth(&random) }
    var time = 2 * Self.second
    while time < duration {
      let node = Int(random.below(UInt64(nodeCount)))
      let faultDuration = random.draw(from: 500 * Self.millisecond...4 * Self.second)
      let actions: [FaultAction] =
        switch random.below(9) {
        case 0: [.kill(node: node, downtime: faultDuration)]
        case 1: [.powerLoss(node: node, downtime: faultDuration)]
        case 2: [.leaderPause(duration: faultDuration)]
        case 3, 4: [.leaderPartition(with: [], duration: faultDuration)]
        case 5: [.diskStall(node: nil, duration: faultDuration)]
        case 6: (1..<nodeCount).map { .partition(side: [$0], duration: faultDuration) }
        case 7: [.oneWayPartition(from: node, to: (node + 1) % nodeCount, duration: faultDuration)]
        default: [.leadershipTransfer]
        }
      for action in actions { faults.append(Fault(time: time, action: action)) }
      time += faultDuration + random.draw(from: 3 * Self.second...5 * Self.second)
    }
    // The default timeout almost never causes an outage of more than a second.
    if random.chance(1, in: 4) { settings.electionTimeout = .seconds(1) ... .seconds(2) }
  }

  private mutating func randomizeCluster(_ random: inout SplitMix64) {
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
    // A segment must be large enough for all concurrent client requests.
    journal = JournalSettings(
      segmentByteCount: hasLargeValues ? 524_288 : [32768, 32768, 65536][Int(random.below(3))],
      blockSize: [512, 512, 4096][Int(random.below(3))],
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
    conditions = Self.randomConditions(&random)
    let isDrifting = random.chance(1, in: 2)
    clockDrifts = (0..<nodeCount).map { _ in isDrifting ? Int64(random.below(9000)) - 4500 : 0 }
    randomizeMembers(&random)
    randomizeStateLimits(&random)
    applyThemeToCluster(&random)
  }

  private mutating func randomizeNetwork(_ random: inout SplitMix64) {
    usesDatagrams = random.chance(1, in: 2)
    if random.chance(1, in: 4) { sendBufferSize = Int(random.draw(from: 4000...100_000)) }
    if random.chance(1, in: 4) { conditions.bandwidth = Self.randomBandwidth(&random) }
  }

  /// Returns between 1 and 128 Mbit/s, in bytes per second.
  private static func randomBandwidth(_ random: inout SplitMix64) -> UInt64 {
    random.draw(from: 125_000...250_000) << random.below(7)
  }

  private mutating func randomizeMembers(_ random: inout SplitMix64) {
    bootstrapMemberCount = nodeCount
    if random.chance(1, in: 5) {
      bootstrapMemberCount = Int(random.draw(from: 1...UInt64(nodeCount)))
    }
    let usesPriorities = random.chance(1, in: 5)
    priorities = (0..<nodeCount).map { _ in usesPriorities ? UInt8(random.below(4)) : 1 }
    if priorities.prefix(bootstrapMemberCount).allSatisfy({ $0 == 0 }) { priorities[0] = 1 }
    settings.priorityDelay = .seconds(1)
  }

  private mutating func randomizeStateLimits(_ random: inout SplitMix64) {
    if hasLargeValues || random.chance(7, in: 8) {
      stateLimits.historyRevisions = random.draw(from: 1...300)
      stateLimits.historyAge = random.draw(from: 1...5_000) * Self.millisecond
    }
    if random.chance(1, in: 4) {
      stateLimits.historyBytes = random.draw(from: 1000...100_000)
      // Retain more revisions than one entry can create. Otherwise an entry could compact its own
      // changes and cancel an up-to-date watch. Production nodes retain ten times as many revisions
      // as one entry can create.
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

  static func randomConditions(_ random: inout SplitMix64) -> NetworkConditions {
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
    conditions.allowsReordering = random.chance(1, in: 2)
    return conditions
  }

  private mutating func generateClients(_ random: inout SplitMix64) {
    let count = Int(random.draw(from: 2...6))
    // Think times are roughly log-uniform, to cover both busy and idle clusters.
    let baseThinkTime = random.draw(from: 8_000_000...16_000_000)
    let thinkTime = baseThinkTime << random.below(7)
    clients = (0..<count).map { _ in
      var client = ClientPlan(hasSession: random.chance(2, in: 3))
      client.concurrency = Int(random.draw(from: 1...4))
      client.thinkTime = 1_000_000...thinkTime
      client.timeout = random.draw(from: 500...8000) * Self.millisecond
      client.sessionTTL = random.draw(from: 500...15_000) * Self.millisecond
      client.route = random.choose(from: [.oneNode, .name, .balancer, .list, .list, .list])
      client.watchCount = random.chance(1, in: 2) ? Int(random.below(3)) : 0
      return client
    }
    limitRequestRate()
    workload.randomize(&random)
    if workload.completeTransactions > 0 { stateLimits.pageKeys = 5 }
    applyToClients(theme, &random)
    workload.maxPadding = hasLargeValues ? 3000 : 40
  }

  private mutating func generateHTTPClients(_ random: inout SplitMix64) {
    guard random.chance(1, in: 2) else { return }
    httpClients = (0..<random.draw(from: 1...4)).map { _ in
      let behaviors: [HTTPClientPlan.Behavior] = [.requests, .watches, .malformedRequests]
      var client = HTTPClientPlan(behaviors[Int(random.below(UInt64(behaviors.count)))])
      client.thinkTime = 1_000_000...random.draw(from: 50...1000) * Self.millisecond
      client.isSlow = random.chance(1, in: 4)
      return client
    }
  }

  private mutating func generateEtcdClients(_ random: inout SplitMix64) {
    guard random.chance(1, in: 3) else { return }
    for _ in 0..<random.draw(from: 1...3) {
      var client = HTTPClientPlan(.etcd)
      client.thinkTime = 1_000_000...random.draw(from: 50...600) * Self.millisecond
      httpClients.append(client)
    }
  }

  /// Caps the total request rate, with a lower cap for larger clusters.
  ///
  /// Running more seeds finds more bugs than making more calls per seed.
  private mutating func limitRequestRate() {
    let concurrency = clients.reduce(0) { $0 + UInt64($1.concurrency) }
    let thinkTimeFloor = 2 * concurrency * UInt64(nodeCount) * Self.second / 120
    for index in clients.indices {
      let maxThinkTime = max(clients[index].thinkTime.upperBound, thinkTimeFloor)
      clients[index].thinkTime = Self.millisecond...maxThinkTime
    }
  }
}

/// The physical parameters of a simulated node, none of which may affect a result.
package struct NodeTuning: Sendable {
  /// The maximum number of keys in a leaf of the node's tree.
  let leafCapacity: Int
  /// The factor for the plan's turn budget and snapshot threshold.
  let scale: Int

  package init(leafCapacity: Int = .max, scale: Int = 1) {
    self.leafCapacity = leafCapacity
    self.scale = scale
  }
}

/// The configuration of a simulated native client.
package struct ClientPlan: Equatable, Sendable {
  /// The way in which a client reaches the cluster.
  package enum Route: CaseIterable, Sendable {
    case list
    /// One node, which forwards writes to the leader.
    case oneNode
    /// One address, at which each new connection reaches the next node.
    case name
    /// Like a name, but new connections avoid the unhealthy nodes.
    case balancer
  }

  package var hasSession: Bool
  /// The number of concurrent calls.
  package var concurrency = 2
  package var thinkTime: ClosedRange<UInt64> = 1_000_000...50_000_000
  package var timeout: UInt64 = 4_000_000_000
  package var sessionTTL: UInt64 = 10_000_000_000
  package var route = Route.list
  /// Whether the client only writes and watches, and starts each incident on the impaired member.
  package var isSteadyWriter = false
  /// The number of watches to start.
  package var watchCount = 0
}
