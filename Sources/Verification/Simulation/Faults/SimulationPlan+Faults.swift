import RoostBase
import RoostJournal

extension SimulationPlan {
  enum FaultKind: CaseIterable {
    case powerLoss, kill, powerLossInTurn, pause, partition, oneWayPartition, partialPartition,
      flapping
    case badNetwork, resetConnections, clockJump, clockDrift, slowDisk, writeFailure, clientCrash
    case operationFailure, fullDisk, droppedSync, bitRot, diskLoss, powerLossAtStart
    case slowLink, garbage, leadershipTransfer, membershipChange, leaderPartition
    /// All nodes lose power at the same time.
    case blackout
    case diskStall, cpuContention, staleBackup, badReads, rejectingFirewall, falseFailureHint
  }

  /// Schedules a random subset of the fault kinds, each at a random frequency.
  mutating func generateFaults(_ random: inout SplitMix64) {
    for kind in FaultKind.allCases {
      var kindRandom = random.split()
      let isFrequent = theme?.faultKinds.contains(kind) == true
      guard
        isFrequent ? kindRandom.chance(3, in: 4) : kindRandom.chance(1, in: theme == nil ? 3 : 8)
      else {
        continue
      }
      let interval =
        isFrequent
        ? kindRandom.draw(from: 300 * Self.millisecond...4 * Self.second)
        : kindRandom.draw(from: 2 * Self.second...25 * Self.second)
      var time = kindRandom.below(interval)
      while time < duration {
        add(kind, at: time, &kindRandom)
        time += interval / 4 + kindRandom.below(interval * 3 / 2)
      }
    }
    faults.sort { $0.time < $1.time }
  }

  /// Replaces each `bitRot` fault with a `missingFile` fault, leaving all other faults unchanged.
  mutating func replaceBitRotWithMissingFiles() {
    faults = faults.map { fault in
      guard case .bitRot(let node, let seed, let downtime) = fault.action else { return fault }
      return Fault(
        time: fault.time,
        action: .missingFile(node: node, seed: seed, downtime: downtime)
      )
    }
  }

  private mutating func add(_ kind: FaultKind, at time: UInt64, _ random: inout SplitMix64) {
    let node = Int(random.below(UInt64(nodeCount)))
    let isShort = theme != nil && random.chance(4, in: 5)
    let downtime = random.draw(
      from: 1 * Self.millisecond...(isShort ? 400 * Self.millisecond : 8 * Self.second)
    )
    let duration = random.draw(
      from: 20 * Self.millisecond...(isShort ? 2 : 10) * Self.second
    )
    func add(_ action: FaultAction) { faults.append(Fault(time: time, action: action)) }
    switch kind {
    case .powerLoss: add(.powerLoss(node: node, downtime: downtime))
    case .kill where downtime.isMultiple(of: 3): add(.shutdown(node: node, downtime: downtime))
    case .kill: add(.kill(node: node, downtime: downtime))
    case .powerLossInTurn:
      add(.powerLossInTurn(node: node, steps: Int(random.draw(from: 1...80)), downtime: downtime))
    case .pause: add(.pause(node: node, duration: duration))
    case .flapping:
      let period = random.draw(from: 20 * Self.millisecond...800 * Self.millisecond)
      add(.flapping(node: node, times: Int(random.draw(from: 2...8)), period: period))
    case .badNetwork: add(.badNetwork(Self.randomConditions(&random), duration: duration))
    case .resetConnections: add(.resetConnections(node: node))
    case .clockJump:
      add(.clockJump(node: node, by: random.draw(from: 10 * Self.millisecond...10 * Self.second)))
    case .clockDrift: add(.clockDrift(node: node, drift: Int64(random.below(9000)) - 4500))
    case .slowDisk:
      add(.slowDisk(node: node, factor: random.draw(from: 2...300), duration: duration))
    case .writeFailure: add(.writeFailure(node: node))
    case .clientCrash: add(.clientCrash(client: Int(random.below(UInt64(clients.count)))))
    case .blackout:
      for node in 0..<nodeCount {
        let downtime = random.draw(from: 1 * Self.millisecond...2 * Self.second)
        add(.powerLoss(node: node, downtime: downtime))
      }
    case .partition, .oneWayPartition, .partialPartition, .slowLink, .garbage:
      addLinkFault(kind, at: time, duration: duration, &random)
    case .fullDisk:
      // Writes are rejected and deletes use the reserve only if a majority is full.
      for node in random.chance(1, in: 3) ? Array(0..<nodeCount) : [node] {
        add(diskFault(kind, node, downtime, duration, &random))
      }
    case .operationFailure, .droppedSync, .bitRot, .diskLoss, .powerLossAtStart, .staleBackup:
      faults.append(Fault(time: time, action: diskFault(kind, node, downtime, duration, &random)))
    case .leadershipTransfer: add(.leadershipTransfer)
    case .badReads: add(.badReads(node: node, count: Int(random.draw(from: 1...6))))
    case .diskStall:
      add(.diskStall(node: random.chance(1, in: 2) ? nil : node, duration: duration))
    case .cpuContention:
      let delay = random.draw(from: 2 * Self.millisecond...60 * Self.millisecond)
      add(.cpuContention(node: node, delay: delay, duration: duration))
    case .leaderPartition:
      let reachableNodes = (0..<nodeCount).filter { _ in random.chance(1, in: 4) }
      add(.leaderPartition(with: reachableNodes, duration: duration))
    case .rejectingFirewall, .falseFailureHint: add(hintFault(kind, duration, &random))
    case .membershipChange: addMembershipChange(at: time, &random)
    }
    addOverlappingFaults(for: kind, at: time, on: node, &random)
  }

  private func hintFault(
    _ kind: FaultKind,
    _ duration: UInt64,
    _ random: inout SplitMix64
  ) -> FaultAction {
    let nodes = (0..<nodeCount).filter { _ in random.chance(2, in: 3) }
    guard kind == .rejectingFirewall else { return .falseFailureHint(nodes: nodes) }
    return .rejectingFirewall(nodes: nodes, isTwoWay: random.chance(1, in: 2), duration: duration)
  }

  private func diskFault(
    _ kind: FaultKind,
    _ node: Int,
    _ downtime: UInt64,
    _ duration: UInt64,
    _ random: inout SplitMix64
  ) -> FaultAction {
    switch kind {
    case .operationFailure: .operationFailure(node: node, after: Int(random.below(12)))
    case .fullDisk:
      .fullDisk(
        node: node,
        freeBytes: Int(random.below(UInt64(journal.segmentByteCount / 2))),
        duration: 3 * duration
      )
    case .droppedSync: .droppedSync(node: node)
    case .bitRot: .bitRot(node: node, seed: random.next(), downtime: downtime)
    case .diskLoss: .diskLoss(node: node, downtime: downtime)
    case .staleBackup: .staleBackup(node: node, downtime: downtime)
    default:
      .powerLossAtStart(node: node, operations: Int(random.draw(from: 1...12)), downtime: downtime)
    }
  }

  /// Adds a random membership change that has at least one voter and sometimes makes all nodes
  /// voters.
  private mutating func addMembershipChange(at time: UInt64, _ random: inout SplitMix64) {
    var voters: [Int] = []
    var learners: [Int] = []
    let includesAllNodes = random.chance(1, in: 4)
    for node in 0..<nodeCount {
      if includesAllNodes || random.chance(theme == .membership ? 3 : 4, in: 6) {
        voters.append(node)
      } else if random.chance(1, in: 2) {
        learners.append(node)
      }
    }
    if voters.isEmpty { voters = [Int(random.below(UInt64(nodeCount)))] }
    learners.removeAll { voters.contains($0) }
    faults.append(Fault(time: time, action: .membershipChange(voters: voters, learners: learners)))
  }

  private mutating func addLinkFault(
    _ kind: FaultKind,
    at time: UInt64,
    duration: UInt64,
    _ random: inout SplitMix64
  ) {
    guard nodeCount > 1 else { return }
    let node = Int(random.below(UInt64(nodeCount)))
    let other = (node + 1 + Int(random.below(UInt64(nodeCount - 1)))) % nodeCount
    let action: FaultAction =
      switch kind {
      case .oneWayPartition: .oneWayPartition(from: node, to: other, duration: duration)
      case .partialPartition: .partialPartition(node: node, other: other, duration: duration)
      case .garbage: .garbage(from: node, to: other, seed: random.next())
      case .slowLink:
        .slowLink(
          from: node,
          to: other,
          delay: random.draw(from: 5 * Self.millisecond...2 * Self.second),
          duration: duration
        )
      default:
        .partition(
          side: (0..<nodeCount).filter { $0 == node || random.chance(1, in: 3) },
          duration: duration
        )
      }
    faults.append(Fault(time: time, action: action))
  }
}
