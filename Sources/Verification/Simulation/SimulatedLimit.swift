import RoostBase
import RoostClientCore
import RoostRaft
import RoostReplica
import RoostServer
import RoostStore

/// A limit or threshold of the client, the store, the replica, or the server that a seed can lower.
///
/// Runs are deterministic, so a run has crossed a limit if restoring the default changes the run.
/// That test needs no instrumentation in the production code.
package struct SimulatedLimit {
  package let name: String
  /// Returns whether a plan differs from the default.
  package let isLowered: (SimulationPlan) -> Bool
  package let restoreDefault: (inout SimulationPlan) -> Void
  fileprivate private(set) var lower: ((inout SimulationPlan, inout SplitMix64) -> Void)?

  /// Describes a limit that the plan chooses together with the workload that depends on it.
  private init(_ name: String, _ path: WritableKeyPath<SimulationPlan, some Equatable>) {
    let value = SimulationPlan(faultFreeSeed: 0)[keyPath: path]
    self.name = name
    isLowered = { $0[keyPath: path] != value }
    restoreDefault = { $0[keyPath: path] = value }
  }

  private init<Value: BinaryInteger>(
    _ name: String,
    _ path: WritableKeyPath<SimulationPlan, Value>,
    _ range: ClosedRange<UInt64>
  ) {
    self.init(name, path)
    lower = { $0[keyPath: path] = Value($1.draw(from: range)) }
  }

  private init(
    _ name: String,
    _ path: WritableKeyPath<SimulationPlan, Duration>,
    milliseconds range: ClosedRange<UInt64>
  ) {
    self.init(name, path)
    lower = { $0[keyPath: path] = .milliseconds($1.draw(from: range)) }
  }

  fileprivate static let smallBufferSizes: ClosedRange<UInt64> = 1000...50_000

  package static var all: [SimulatedLimit] { thresholds + capacities + windows }

  /// The limits at which something is dropped, skipped, or postponed without an error.
  fileprivate static var windows: [SimulatedLimit] {
    [
      Self("client request window", \.clientSettings.requestWindow, 2...8),
      Self("grants per renewal", \.clientSettings.grantsPerRenewal, 1...2),
      Self("leases per renewal", \.clientSettings.leasesPerRenewal, 1...2),
      Self("unread watch bytes", \.clientSettings.watchByteBudget, 50...500),
      Self("one-shot lifetime", \.clientSettings.oneShotLifetime, milliseconds: 500...3000),
      Self("keys per claim", \.stateLimits.claimKeys, 1...3),
      Self("spare timers", \.stateLimits.spareTimers, 0...2),
    ]
  }

  /// The limits that affect only how work is divided and scheduled.
  fileprivate static var thresholds: [SimulatedLimit] {
    storeLimits + serverLimits
      + replicaLimits.map { Self($0.name, \.replicaLimits[limit: $0.name], $0.range) }
  }

  /// The limits at which requests are rejected.
  fileprivate static var capacities: [SimulatedLimit] {
    [
      Self("request window", \.stateLimits.requestWindow, 2...8),
      Self("reply bytes per session", \.stateLimits.storedReplyBytes, 100...1000),
      Self("session reply bytes", \.stateLimits.totalStoredReplyBytes, 100...1000),
      Self("one-shot reply bytes", \.stateLimits.oneShotBytes, 300...2000),
      Self("bytes per reply", \.stateLimits.replyBytes, 300...2000),
      Self("sessions", \.stateLimits.sessions, 3...5),
      Self("leases", \.stateLimits.leases, 2...8),
      Self("lock requests", \.stateLimits.lockRequests, 2...6),
      Self("connection state", \.server.maxClientStateBytes, 8000...40_000),
      Self("unauthenticated memory", \.server.maxUnauthenticatedBytes, 2000...6000),
    ]
  }

  /// The limits that only a ``PipelineDriver`` reaches, along with those that it needs for that.
  fileprivate static var pipelineLimits: [SimulatedLimit] {
    let names = [
      "client memory", "buffer loans", "deferred queries", "read-ahead", "unauthenticated memory",
    ]
    return all.filter { names.contains($0.name) }
  }

  private static var storeLimits: [SimulatedLimit] {
    [
      Self("history revisions", \.stateLimits.historyRevisions),
      Self("history age", \.stateLimits.historyAge),
      Self("history bytes", \.stateLimits.historyBytes),
      Self("keys per scan", \.stateLimits.scanKeys),
      Self("keys per page", \.stateLimits.pageKeys),
      Self("cleanup steps", \.stateLimits.cleanupSteps),
      Self("one-shot replies", \.stateLimits.oneShots),
      Self("bytes per page", \.stateLimits.pageBytes, 50...2000),
      Self("minimum history", \.stateLimits.minHistoryBytes, 2000...40_000),
      Self("compaction bytes", \.stateLimits.minCompactionBytes, 1...100),
      Self("large revision", \.stateLimits.largeRevisionBytes, 100...1000),
      Self("keys per step", \.keysPerStep, 1...16),
    ]
  }

  private static var serverLimits: [SimulatedLimit] {
    [
      Self("snapshot interval", \.snapshotByteCount),
      Self("watch replay steps", \.clientLimits.catchUpSteps, 8...40),
      Self("watch delivery steps", \.clientLimits.watchDeliverySteps, 1...20),
      Self("waiter work per turn", \.clientLimits.waiterWork, 1...5000),
      Self("turn budget", \.turnBudget),
      Self("outbox bytes", \.server.outboxByteLimit, 500...20_000),
      Self("client memory", \.server.maxClientBufferBytes, smallBufferSizes),
      Self("memory per connection", \.server.clientAllowanceBytes, 200...4000),
      Self("buffer loans", \.server.maxBufferLoans, 1...1),
      Self("deferred queries", \.server.maxDeferredQueries, 1...2),
      Self("event sends per turn", \.server.eventSendLimit, 1...1),
      Self("request backlog", \.server.requestBacklogBytes, 1...2000),
      Self("requests per connection", \.server.maxRequestsInFlight, 1...3),
      Self("read-ahead", \.server.readAheadLimit, 1...200),
      Self("member input per turn", \.server.memberBytesPerTurn, 1...500),
      Self("send work per turn", \.server.sendWorkLimit, 1...10_000),
      Self("backup work per part", \.server.backupPartWork, 100...4000),
    ]
  }

  /// The limits that are stored in a replica, which a plan can only refer to by name.
  static var replicaLimits:
    [(name: String, path: WritableKeyPath<Replica, Int>, range: ClosedRange<UInt64>)]
  {
    [
      ("unsent event bytes", \.watches.byteBudget, 100...2000),
      ("bytes per event", \.watches.fragmentByteCount, 50...500),
      ("watch matches per round", \.watches.matchLimit, 1...4),
      ("changes per round", \.watches.maxChangesPerRevision, 1...3),
      ("misses per replay", \.watches.maxMissesPerReplay, 1...4),
      ("watchers per shared scan", \.watches.minSharedScanCount, 1...2),
      ("unused memory", \.defragmenter.minUnusedByteCount, 1...2000),
      ("unsynced proposal bytes", \.proposals.unsyncedByteLimit, 100...2000),
      ("unapplied work", \.proposals.unappliedWorkTarget, 1000...100_000),
      ("cleanup entries", \.proposals.cleanupEntryLimit, 1...4),
      ("bytes per entry", \.proposals.batch.maxChunkByteCount, 1...300),
      ("batched bytes", \.proposals.batch.maxByteCount, 12_000...20_000),
    ]
  }
}

extension SimulationPlan {
  /// Whether a few unfinished requests can fill a node's buffers.
  ///
  /// Other clients then wait until the node closes those connections, which can take ten seconds.
  var hasSmallBuffers: Bool {
    SimulatedLimit.smallBufferSizes.contains(UInt64(server.maxClientBufferBytes))
  }

  /// Lowers a random subset of the limits that are independent of the workload.
  mutating func lowerLimits(_ random: inout SplitMix64) {
    for limit in SimulatedLimit.thresholds where random.chance(1, in: 3) {
      limit.lower?(&self, &random)
    }
    if !isCompact, !hasUsers, random.chance(1, in: 3) {
      httpClients += repeatElement(HTTPClientPlan(.pipelines), count: 4)
      for limit in SimulatedLimit.pipelineLimits where random.chance(1, in: 2) {
        limit.lower?(&self, &random)
      }
    }
    // Only the native workload tolerates rejections; the operator and the other clients don't.
    guard isCompact, !hasUsers, lifecycle.restores.isEmpty, random.chance(2, in: 3) else { return }
    lifecycle.procedures = []
    hasLowCapacities = true
    for limit in SimulatedLimit.capacities where random.chance(1, in: 2) {
      limit.lower?(&self, &random)
    }
  }

  /// Raises the limits on pending proposals if a client's request can exceed them and about 64 KiB.
  ///
  /// A request above such a limit is admitted only when nothing else is pending, but a client sends
  /// a renewal just ahead of every attempt at so large a request. A real node's limits are several
  /// times the size of the largest request.
  mutating func makeRoomForLargeRequests() {
    let putCount = workload.completeTransactions > 0 ? TransactionModel.maxKeyCount + 1 : 1
    let byteCount = putCount * (workload.valueSizeThresholds.max() ?? 0)
    guard byteCount > 60_000 else { return }
    settings.uncommittedByteLimit = max(settings.uncommittedByteLimit, 2 * byteCount)
    replicaLimits["batched bytes"] = nil
  }

  /// Shrinks a random subset of the windows, and makes the clients abandon calls inside them.
  mutating func shrinkWindows(_ random: inout SplitMix64) {
    workload.hasCarelessClients = true
    // Most of these locks are free, so an abandoned request has usually been granted.
    workload.lockCount = 16
    workload.locks += 8
    for limit in SimulatedLimit.windows where random.chance(1, in: 2) {
      limit.lower?(&self, &random)
    }
  }

  func applyLimits(to replica: inout Replica) {
    replica.policy.limits = clientLimits
    for (name, path, _) in SimulatedLimit.replicaLimits where replicaLimits[limit: name] > 0 {
      replica[keyPath: path] = replicaLimits[limit: name]
    }
  }
}

extension SimulatedCluster {
  /// Restores the default memory for connections once the faults have ended.
  ///
  /// A client retries a connection or a watch until a node has room for it, and after the faults
  /// every watch must catch up.
  func restoreClientMemory(of server: inout Server) {
    guard faults.isHealed else { return }
    let defaults = ServerSettings(id: .zero, cluster: .zero) { $0 }
    server.setClientMemoryLimits(
      state: defaults.maxClientStateBytes,
      unauthenticated: defaults.maxUnauthenticatedBytes
    )
  }
}

extension [String: Int] {
  /// The value of a limit, or 0 for its default.
  fileprivate subscript(limit name: String) -> Int {
    get { self[name] ?? 0 }
    set { self[name] = newValue }
  }
}
