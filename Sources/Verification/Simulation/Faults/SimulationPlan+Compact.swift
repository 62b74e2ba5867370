import RoostBase
import RoostJournal
import RoostRaft
import RoostStore

/// Plans that inject as many effective faults as possible per second of CPU time.
///
/// Faults at independent times mostly hit a cluster that is idle or already unavailable. A compact
/// plan has three nodes and a light load. Its faults are short, follow each other closely, and are
/// aimed at the moments when a node's state is in transition, which last for a few milliseconds.
extension SimulationPlan {
  private enum Episode: CaseIterable {
    case failover, membershipChange, crashDuringWrite, crashDuringSnapshot, corruption
    case laggingFollower, clientCrash, freeze, replacedDirectory
  }

  /// Replaces the plan with a compact one.
  mutating func generateCompactPlan(_ random: inout SplitMix64) {
    self = SimulationPlan(faultFreeSeed: seed, duration: duration)
    isCompact = true
    randomizeCompactCluster(&random)
    generateCompactClients(&random)
    // The episodes that exercise the disk are listed twice.
    let candidates = Episode.allCases + [.crashDuringWrite, .crashDuringSnapshot, .corruption]
    let episodes = candidates.filter { _ in random.chance(1, in: 2) }
    var time = Self.second
    while time < duration, !episodes.isEmpty {
      for action in actions(of: random.choose(from: episodes), &random) {
        faults.append(Fault(time: time, action: action))
      }
      time += random.draw(from: 50...700) * Self.millisecond
    }
  }

  private mutating func randomizeCompactCluster(_ random: inout SplitMix64) {
    journal = JournalSettings(
      segmentByteCount: 32768,
      blockSize: random.choose(from: [512, 4096]),
      inFlightLimit: 3,
      groupByteLimit: random.choose(from: [2048, 8192]),
      payloadLimit: 20_000
    )
    journal.snapshotChunkByteCount = 500
    settings.snapshotChunkByteLimit = Int(random.draw(from: 500...5000))
    diskLatency.write = 100_000...random.draw(from: 1...40) * Self.millisecond
    snapshotByteCount = Int(random.draw(from: 1000...2000) << random.below(6))
    usesDatagrams = random.chance(2, in: 3)
    conditions.delay = 50_000...random.draw(from: 1...10) * Self.millisecond
    if usesDatagrams {
      conditions.lossPermille = random.below(80)
      conditions.slowPermille = random.below(80)
      conditions.slowDelay = 200 * Self.millisecond
      conditions.duplicationPermille = random.below(80)
      conditions.allowsReordering = true
    }
    if random.chance(1, in: 2) {
      // A lagging follower then catches up in small steps, while other messages overtake its log.
      settings.messageByteLimit = Int(random.draw(from: 60...600))
      settings.inFlightMessageLimit = Int(random.draw(from: 1...3))
    }
  }

  private mutating func generateCompactClients(_ random: inout SplitMix64) {
    for index in clients.indices {
      clients[index].hasSession = random.chance(3, in: 4)
      clients[index].concurrency = Int(random.draw(from: 1...3))
      clients[index].thinkTime = 0...random.draw(from: 100...500) * Self.millisecond
      clients[index].sessionTTL = random.draw(from: 1000...6000) * Self.millisecond
      clients[index].route = random.chance(1, in: 2) ? .oneNode : .list
      clients[index].watchCount = Int(random.below(2))
    }
    workload.randomize(&random)
    if workload.completeTransactions > 0 { stateLimits.pageKeys = 5 }
    workload.hasCarelessClients = true
    // The themes' cluster settings and faults don't apply.
    let themes: [SimulationTheme?] = [nil, .locks, .reads]
    applyToClients(random.choose(from: themes), &random)
  }

  private func actions(of episode: Episode, _ random: inout SplitMix64) -> [FaultAction] {
    let node = Int(random.below(UInt64(nodeCount)))
    let timeout = settings.electionTimeout.upperBound.wholeNanoseconds
    let downtime = random.draw(from: 1...30) * Self.millisecond
    func trigger(_ marks: CoverageMark..., isBrief: Bool = false) -> FaultAction {
      let crashes: [TriggeredFault] = [.powerLoss(steps: Int(random.draw(from: 1...12))), .kill]
      return .triggered(
        by: random.choose(from: marks),
        random.choose(from: crashes + (isBrief ? [] : [.isolation, .pause, .diskStall])),
        times: Int(random.draw(from: 1...3)),
        duration: isBrief ? downtime : random.draw(from: 1...2 * timeout)
      )
    }
    switch episode {
    case .failover:
      let causes: [FaultAction] = [
        .leadershipTransfer, .leaderPartition(with: [], duration: timeout),
      ]
      let fault = trigger(.campaignStarted, .voteGranted, .leaderElected, .logTruncated)
      return [fault, random.choose(from: causes)]
    case .membershipChange:
      let voters = (0..<nodeCount).filter { $0 != node || random.chance(2, in: 3) }
      let learners = voters.contains(node) ? [] : [node]
      return [trigger(.membershipAppended), .membershipChange(voters: voters, learners: learners)]
    case .crashDuringWrite:
      return [trigger(.writeStarted, .concurrentWrites, .writeSynced, isBrief: true)]
    case .crashDuringSnapshot:
      return [trigger(.snapshotStarted, .snapshotChunkWritten, .snapshotReceived, isBrief: true)]
    case .corruption: return [.bitRot(node: node, seed: random.next(), downtime: downtime)]
    case .laggingFollower:
      return (0..<nodeCount).filter { $0 != node }.map {
        .slowLink(from: $0, to: node, delay: 5 * downtime, duration: 2 * timeout)
      }
    case .clientCrash: return [.clientCrash(client: Int(random.below(UInt64(clients.count))))]
    // Pausing all nodes, as a suspended host does, lets the leader keep its role.
    case .freeze: return (0..<nodeCount).map { .pause(node: $0, duration: timeout + 5 * downtime) }
    case .replacedDirectory:
      let isLost = random.chance(1, in: 2)
      return [
        isLost
          ? .diskLoss(node: node, downtime: downtime) : .staleBackup(node: node, downtime: downtime)
      ]
    }
  }
}

extension SplitMix64 {
  mutating func choose<Element>(from elements: [Element]) -> Element {
    elements[Int(below(UInt64(elements.count)))]
  }
}
