import RoostBase
import RoostJournal
import RoostRaft
import RoostStore
import RoostWire

/// The storage limits of a run and the operator procedures that follow its fault phase.
///
/// The fault phase is the first part of a run, in which the plan's random faults are injected.
package struct LifecyclePlan: Equatable, Sendable {
  /// A procedure that starts and ends with a stable cluster, while clients keep running.
  package enum Procedure: Equatable, Sendable {
    /// Restarts the nodes one at a time with a binary that supports a higher feature level.
    case upgrade
    /// Replaces a member's disk and adds the member back.
    case replaceMember
    /// Impairs a member, and kills each voter if the cluster reports that it can lose one.
    case probeHealth(Impairment)
    /// Keeps a member impaired while the clients of every protocol must continue to work.
    case incident(Impairment)
    /// Lowers the quota, fills the store, and deletes keys again.
    case fillQuota
    /// Alternates between filling the store and deleting a range, without a pause.
    case fillAndFlush
    /// Cuts off all clients for longer than every TTL.
    case idle
    /// Writes a value that takes several election timeouts to reach the other members.
    case slowLinks
    /// Damages a file on every node, waits for the scrubber, and cuts power to all nodes.
    case damageFiles
    /// Takes disks away from members, replaces the members, and brings old disks back.
    case swapDisks(DiskScenario)
    /// Starts the nodes with the given indexes on empty disks, where they may form a second
    /// cluster, and then returns their old disks.
    case startOnEmptyDisks([Int])
    /// Starts a load that lasts for the rest of the run, and causes one event under it.
    case load(LoadPlan)
  }

  /// The way in which a member that lost its disk rejoins the cluster.
  package enum ReplacementMode: CaseIterable, Sendable {
    /// The operator removes the member and then adds the empty node.
    case removeAndAdd
    /// The operator requests a replacement.
    case manual
    /// The leader replaces the member by itself.
    case automatic
  }

  /// A sequence of disk losses and returns.
  package enum DiskScenario: CaseIterable, Sendable {
    /// The empty node restarts while it waits, and again while it catches up.
    case waitingNodeRestarts
    /// The leader crashes whenever it appends a membership.
    case leaderChanges
    case oldDiskReturnsBeforeReplacement
    case oldDiskReturnsAfterReplacement
    /// The old disk returns and can reach only members that have missed the replacement.
    case oldDiskMeetsLaggingMembers
    /// The node alternates between its old disk and several new ones.
    case flappingDisks
    /// Two members lose their disks at once, and one disk returns if they were needed for a quorum.
    case twoDisksLost
  }

  /// A condition of one member that clients and the health report must take into account.
  package enum Impairment: CaseIterable, Sendable {
    case healthy, fullDisk, stalledDisk, lostData, corruptLog, divergence, partition, frozen
    /// A follower that keeps applying entries, but more slowly than the cluster writes them.
    case saturatedLink, slowDisk

    /// The impairments that the cluster doesn't repair by itself.
    package static let lasting: [Self] = [
      .fullDisk, .stalledDisk, .lostData, .partition, .frozen, .saturatedLink, .slowDisk,
    ]

    var isSlow: Bool { self == .saturatedLink || self == .slowDisk }
  }

  /// The data from which a new cluster is created.
  package enum RestoreSource: Sendable {
    case backup, survivor
    /// Any backup or disk that was captured before the last restore, which may have used it too.
    case earlierData
  }

  /// Whether an operator creates each cluster, instead of the nodes' `--bootstrap` option.
  package var usesInit = false
  package var procedures: [Procedure] = []
  package var replacementMode = ReplacementMode.removeAndAdd
  /// The restores to perform, each of which replaces the cluster that the previous one created.
  package var restores: [RestoreSource] = []
  /// The largest quota that each node can support, or an empty array if it is unknown.
  package var memoryCapacities: [UInt64] = []
  /// Whether the first client changes the quota and the history retention during the run.
  package var changesSettings = false

  package init() {}
}

extension SimulationPlan {
  /// Chooses the value sizes, storage limits, procedures, and restores independently.
  mutating func randomizeLifecycle(_ random: inout SplitMix64) {
    var sizeRandom = random.split()
    if sizeRandom.chance(1, in: 5) { useThresholdValueSizes() }
    var limitRandom = random.split()
    lifecycle.changesSettings = limitRandom.chance(1, in: 5)
    if limitRandom.chance(1, in: 4) {
      lifecycle.memoryCapacities = (0..<nodeCount).map { _ in
        limitRandom.draw(from: 2000...4000) << limitRandom.below(10)
      }
    }
    var restoreRandom = random.split()
    for source in [LifecyclePlan.RestoreSource.backup, .survivor]
    where restoreRandom.chance(1, in: 5) {
      lifecycle.restores.append(source)
    }
    while (1...4).contains(lifecycle.restores.count), restoreRandom.chance(1, in: 2) {
      let sources: [LifecyclePlan.RestoreSource] = [.earlierData, .earlierData, .backup, .survivor]
      lifecycle.restores.append(sources[Int(restoreRandom.below(4))])
    }
    var procedureRandom = random.split()
    let candidates: [LifecyclePlan.Procedure] = [
      .upgrade, .replaceMember,
      .probeHealth(
        procedureRandom.choose(from: LifecyclePlan.Impairment.allCases.filter { !$0.isSlow })
      ),
      .fillQuota, .damageFiles,
    ]
    for procedure in candidates where procedureRandom.chance(1, in: 6) {
      let position = procedureRandom.below(UInt64(lifecycle.procedures.count + 1))
      lifecycle.procedures.insert(procedure, at: Int(position))
    }
    if procedureRandom.chance(1, in: 8) { lifecycle.procedures.append(.idle) }
    if procedureRandom.chance(1, in: 8) { addFillAndFlush(&procedureRandom) }
    // Datagrams take no bandwidth, and priorities can change the leader at any time.
    if !usesDatagrams, Set(priorities).count == 1, procedureRandom.chance(1, in: 3) {
      lifecycle.procedures.append(.slowLinks)
    }
    var replacementRandom = random.split()
    randomizeReplacement(&replacementRandom)
    var creationRandom = random.split()
    lifecycle.usesInit = creationRandom.chance(1, in: 3)
    guard creationRandom.chance(1, in: 5) else { return }
    // A second cluster requires all initial members, so most subsets include them.
    let requiredCount = creationRandom.chance(2, in: 3) ? bootstrapMemberCount : 0
    let indexes = (0..<nodeCount).filter { $0 < requiredCount || creationRandom.chance(1, in: 2) }
    if !indexes.isEmpty { lifecycle.procedures.append(.startOnEmptyDisks(indexes)) }
  }

  /// Whether the clients must endure a member with a full disk.
  package var hasDiskIncident: Bool { lifecycle.procedures.contains(.incident(.fullDisk)) }

  /// Adds an incident, a steady writer for each route, and a client for each protocol that has none.
  package mutating func addIncident(_ impairment: LifecyclePlan.Impairment) {
    lifecycle.procedures.append(.incident(impairment))
    // At one entry per round trip, the member would need longer to catch up than its clients have.
    settings.inFlightMessageLimit = RaftConfiguration().inFlightMessageLimit
    settings.inFlightByteLimit = RaftConfiguration().inFlightByteLimit
    for route in ClientPlan.Route.allCases {
      var client = ClientPlan(hasSession: true, concurrency: 1, route: route, watchCount: 1)
      client.thinkTime = 150 * Self.millisecond...190 * Self.millisecond
      client.isSteadyWriter = true
      // The first client is the operator, and the last one may be the guest.
      clients.insert(client, at: 1)
    }
    for behavior in [HTTPClientPlan.Behavior.requests, .watches, .locks, .etcd]
    where !httpClients.contains(where: { $0.behavior == behavior }) {
      var client = HTTPClientPlan(behavior)
      client.thinkTime = Self.millisecond...Self.second
      httpClients.append(client)
    }
  }

  /// Adds the procedure, and makes its entries large compared with the cleanup between them.
  mutating func addFillAndFlush(_ random: inout SplitMix64) {
    lifecycle.procedures.append(.fillAndFlush)
    stateLimits.cleanupSteps = Int(random.draw(from: 1...4))
    replicaLimits["cleanup entries"] = Int(random.draw(from: 1...2))
  }

  private mutating func randomizeReplacement(_ random: inout SplitMix64) {
    // The health probe requires that the membership doesn't change by itself.
    let probesDataLoss = [LifecyclePlan.Impairment.lostData, .corruptLog].contains {
      lifecycle.procedures.contains(.probeHealth($0))
    }
    let modes = LifecyclePlan.ReplacementMode.allCases.filter {
      $0 != .automatic || !probesDataLoss
    }
    lifecycle.replacementMode = modes[Int(random.below(UInt64(modes.count)))]
    guard lifecycle.replacementMode != .removeAndAdd, random.chance(1, in: 3) else { return }
    let scenario = random.choose(from: LifecyclePlan.DiskScenario.allCases)
    lifecycle.procedures.append(.swapDisks(scenario))
  }

  /// Makes clients write some values that are just below or just above an internal threshold.
  private mutating func useThresholdValueSizes() {
    // The allocator's size classes get coarser at 1 KiB, and records over 8 KiB get their own
    // allocation.
    let allocatorThresholds = [1024, 8192]
    let thresholds =
      allocatorThresholds + [
        StateLimits.smallReplyBytes,
        journal.snapshotChunkByteCount, journal.groupByteLimit, settings.messageByteLimit,
      ]
    workload.valueSizeThresholds = thresholds.filter { $0 <= journal.payloadLimit / 20 + 8192 }
    guard !hasLargeValues else { return }
    // An entry must be large enough for all concurrent client requests.
    journal.segmentByteCount = 131_072
    journal.payloadLimit = 110_000
    snapshotByteCount *= 4
    stateLimits.historyRevisions = min(stateLimits.historyRevisions, 300)
    stateLimits.historyAge = min(stateLimits.historyAge, 5 * Self.second)
  }

  /// Returns a short plan for a cluster that is restored from this one at time `start`.
  ///
  /// Nodes crash while the new cluster bootstraps.
  func restored(
    from source: LifecyclePlan.RestoreSource,
    at start: UInt64,
    _ random: inout SplitMix64
  ) -> SimulationPlan {
    var plan = self
    plan.duration = start + 2 * Self.second
    plan.probeTime = min(probeTime, Self.second)
    plan.conditions = NetworkConditions()
    plan.lifecycle.procedures = []
    plan.lifecycle.restores.removeFirst()
    // After a quorum recovery, the other nodes join with empty disks.
    plan.bootstrapMemberCount = source == .survivor ? 0 : max(1, bootstrapMemberCount)
    plan.faults = (0..<random.below(4)).map { _ in
      let node = Int(random.below(UInt64(nodeCount)))
      let downtime = random.draw(from: 1...300) * Self.millisecond
      let actions: [FaultAction] = [
        .kill(node: node, downtime: downtime), .powerLoss(node: node, downtime: downtime),
        .powerLossAtStart(node: node, operations: Int(random.below(12)), downtime: downtime),
      ]
      return Fault(time: start + random.below(Self.second), action: actions[Int(random.below(3))])
    }.sorted { $0.time < $1.time }
    for mark in [CoverageMark.snapshotStarted, .snapshotSaved, .writeStarted, .snapshotReceived]
    where random.chance(1, in: 4) {
      let fault = TriggeredFault.powerLoss(steps: Int(random.draw(from: 1...20)))
      let action = FaultAction.triggered(by: mark, fault, times: 1, duration: 50 * Self.millisecond)
      plan.faults.insert(Fault(time: start, action: action), at: 0)
    }
    return plan
  }
}
