import RoostBase
import RoostJournal
import RoostRaft

/// The area that a stress run focuses on.
///
/// About one seed in three has a theme. Such runs inject related faults frequently enough that
/// their effects overlap.
package enum SimulationTheme: String, CaseIterable, Sendable {
  /// Frequent leader changes, with short timeouts, slow disks, and power failures.
  case elections
  /// Membership changes during network partitions.
  case membership
  /// Disk corruption, I/O errors, disk loss, and repeated power failures.
  case disks
  /// Short sessions, client crashes, lock delays, and lease expiration.
  case locks
  /// Paused and partitioned leaders under a read-heavy workload.
  case reads

  /// The kinds of faults that the theme injects most often.
  var faultKinds: [SimulationPlan.FaultKind] {
    switch self {
    case .elections:
      [
        .powerLoss, .kill, .powerLossInTurn, .partition, .oneWayPartition, .partialPartition,
        .flapping,
        .badNetwork, .leadershipTransfer, .slowDisk, .blackout, .leaderPartition,
        .rejectingFirewall, .falseFailureHint,
      ]
    case .membership:
      [
        .membershipChange, .powerLossInTurn, .partition, .oneWayPartition, .leadershipTransfer,
        .kill, .diskLoss, .flapping,
        .leaderPartition,
      ]
    case .disks:
      [
        .bitRot, .diskLoss, .powerLoss, .powerLossInTurn, .powerLossAtStart, .droppedSync,
        .writeFailure, .operationFailure, .blackout, .kill, .partition,
      ]
    case .locks:
      [
        .leaderPartition, .clientCrash, .kill, .pause, .resetConnections, .partition,
        .leadershipTransfer,
      ]
    case .reads:
      [
        .pause, .partition, .oneWayPartition, .partialPartition, .flapping, .slowLink,
        .leadershipTransfer, .kill, .leaderPartition,
      ]
    }
  }
}

extension SimulationPlan {
  /// Adjusts the cluster configuration for the theme.
  mutating func applyThemeToCluster(_ random: inout SplitMix64) {
    switch theme {
    case .elections:
      let minTimeout = random.draw(from: 60...200)
      settings.heartbeatInterval = .milliseconds(Int64(minTimeout / 3))
      settings.electionTimeout =
        .milliseconds(Int64(minTimeout)) ... .milliseconds(Int64(minTimeout * 3 / 2))
      diskLatency = SimulatedDisk.Latency(write: 500_000...random.draw(from: 1...30) * 1_000_000)
      conditions.delay = 50_000...random.draw(from: 1_000_000...40_000_000)
      conditions.slowPermille = 20
      conditions.duplicationPermille = 100
      conditions.allowsReordering = true
      if random.chance(1, in: 2) {
        settings.messageByteLimit = Int(random.draw(from: 60...300))
        settings.inFlightMessageLimit = Int(random.draw(from: 1...3))
      }
    case .membership:
      settings.priorityDelay = .milliseconds(200)
      conditions.slowPermille = 30
      conditions.slowDelay = random.draw(from: 100...3000) * Self.millisecond
      diskLatency = SimulatedDisk.Latency(write: 500_000...random.draw(from: 1...20) * 1_000_000)
    case .disks:
      journal.inFlightLimit = 3
      diskLatency = SimulatedDisk.Latency(write: 100_000...random.draw(from: 1...20) * 1_000_000)
      if !hasLargeValues { snapshotByteCount = Int(random.draw(from: 2000...60_000)) }
    case .reads:
      conditions.slowPermille = 30
      conditions.slowDelay = random.draw(from: 200...2000) * Self.millisecond
      conditions.allowsReordering = true
    case .locks, nil: break
    }
  }

  /// Adjusts the clients and workload for a theme.
  mutating func applyToClients(_ theme: SimulationTheme?, _ random: inout SplitMix64) {
    switch theme {
    case .locks:
      for index in clients.indices {
        clients[index].hasSession = true
        clients[index].sessionTTL = random.draw(from: 300...2500) * Self.millisecond
      }
      workload.locks = 8
      workload.leases = 5
      workload.maxLockDelay = random.draw(from: 400...6000)
      workload.unreleasedGrantPercentage = 20
    case .reads:
      workload.reads = 12
      for index in clients.indices { clients[index].concurrency = 4 }
    case .elections, .membership, .disks, nil: break
    }
  }

  /// Adds faults that overlap with the given one, since many faults are harmless in isolation.
  mutating func addOverlappingFaults(
    for kind: FaultKind,
    at time: UInt64,
    on node: Int,
    _ random: inout SplitMix64
  ) {
    guard theme != nil, nodeCount > 2, random.chance(2, in: 3) else { return }
    let other = (node + 1 + Int(random.below(UInt64(nodeCount - 1)))) % nodeCount
    switch (theme, kind) {
    case (.membership, .membershipChange):
      // During the change, partition the leader and most of the new voters from the old members.
      var reachableNodes: [Int] = []
      if case .membershipChange(let voters, _)? = faults.last?.action { reachableNodes = voters }
      reachableNodes.removeAll { _ in random.chance(1, in: 4) }
      let duration = random.draw(from: 300...2500) * Self.millisecond
      add(.leaderPartition(with: reachableNodes, duration: duration))
    case (.reads, .pause):
      // Pause for about as long as it takes to elect a new leader.
      let timeout = settings.electionTimeout.lowerBound.wholeNanoseconds
      add(.leaderPause(duration: random.draw(from: timeout...2 * timeout)))
    case (_, .diskLoss), (_, .bitRot):
      // Make a third node lag, then take down a node that has the complete log.
      let laggingNode = (0..<nodeCount).first { $0 != node && $0 != other } ?? other
      let lag = random.draw(from: 200...900) * Self.millisecond
      let start = time > lag ? time - lag : 0
      faults.append(
        Fault(
          time: start,
          action: .partition(side: [laggingNode], duration: time - start + 20_000_000)
        )
      )
      add(.powerLoss(node: other, downtime: random.draw(from: 200...3000) * Self.millisecond))
    default: break
    }
    func add(_ action: FaultAction) {
      let delay = random.below(kind == .membershipChange ? 400 : 120) * Self.millisecond
      faults.append(Fault(time: time + delay, action: action))
    }
  }
}
