import RoostBase
@testable import RoostSimulation
import RoostStore
import RoostWire
import ClusterSupport
import TestSupport
import Testing

/// Runs simulated etcd clients, and tests that their checkers reject wrong responses.
@Suite struct EtcdSimulationTests {
  private static let second: UInt64 = 1_000_000_000

  /// Returns a short plan with two quiet native clients and two etcd clients.
  private static func makePlan(seed: UInt64 = 1, nodeCount: Int) -> SimulationPlan {
    var plan = SimulationPlan(faultFreeSeed: seed, nodeCount: nodeCount, duration: 2 * second)
    plan.settlingTime = second / 2
    plan.probeTime = second / 2
    plan.clients.removeLast()
    for index in plan.clients.indices { plan.clients[index].thinkTime = 1_000_000...400_000_000 }
    var client = HTTPClientPlan(.etcd)
    client.thinkTime = 1_000_000...60_000_000
    plan.httpClients = [client, client]
    return plan
  }

  /// Returns the calls and changes of a run that passed.
  private static func history() -> (calls: [RecordedEtcdCall], record: ChangeRecord) {
    let cluster = SimulatedCluster(makePlan(nodeCount: 1), frontends: allFrontends)
    let report = cluster.run()
    #expect(report.passed, "\(report)")
    return (cluster.etcdCalls, cluster.checker.record)
  }

  private static func makeFailoverPlan(seed: UInt64) -> SimulationPlan {
    var plan = Self.makePlan(seed: seed, nodeCount: 3)
    plan.duration = 3 * Self.second
    plan.hasUsers = true
    plan.stateLimits.pageKeys = 5
    plan.snapshotByteCount = 4000
    plan.faults = (0..<3).map { node in
      let time = Self.second + UInt64(node) * Self.second / 2
      return Fault(time: time, action: .kill(node: node, downtime: Self.second / 10))
    }
    return plan
  }

  @Test(.slow) func survivesFailoverWithAuthAndSmallPages() {
    var unreached: [CoverageMark] = [
      .etcdTransactionCompleted, .etcdLeaseRenewed, .etcdWatchResumed, .etcdWatchProgressed,
      .etcdCompacted,
    ]
    for seed in UInt64(1)...8 where !unreached.isEmpty {
      let plan = Self.makeFailoverPlan(seed: seed)
      let report = SimulatedCluster(plan, frontends: allFrontends).run()
      #expect(report.passed, "\(report)")
      unreached.removeAll { report.marks[$0.rawValue] != nil }
    }
    #expect(unreached == [])
  }

  /// Regression test: a read of a past revision reported the revision at the start of the node's
  /// turn, which is stale if a follower catches up and responds in one turn.
  @Test(.slow) func historicalReadOnSlowFollowerReportsLatestRevision() {
    var plan = Self.makePlan(nodeCount: 3)
    plan.turnDelay = 1_000...20_000_000
    plan.httpClients += plan.httpClients
    let report = SimulatedCluster(plan, frontends: allFrontends).run()
    #expect(report.passed, "\(report)")
  }

  /// Regression test: only a range could fail like this, although a transaction may only read too.
  @Test(.slow) func transactionWithoutChangesMayFindItsResultsCompacted() {
    var rejectionCount = 0
    for seed in UInt64(1)...8 where rejectionCount == 0 {
      var plan = Self.makePlan(seed: seed, nodeCount: 3)
      plan.duration = 4 * Self.second
      // Calls could still outlast this history after the cluster has settled.
      plan.probeTime = 1
      plan.turnDelay = 1_000...20_000_000
      plan.workload.maxPadding = 100
      plan.stateLimits.replyBytes = 300
      plan.stateLimits.historyBytes = 1
      plan.stateLimits.minCompactionBytes = 1
      plan.httpClients += plan.httpClients + plan.httpClients
      let cluster = SimulatedCluster(plan, frontends: allFrontends)
      let report = cluster.run()
      #expect(report.passed, "\(report)")
      for call in cluster.etcdCalls {
        guard case .transaction = call.request, case .rejected(let text) = call.outcome else {
          continue
        }
        if text.hasSuffix("has been compacted") { rejectionCount += 1 }
      }
    }
    #expect(rejectionCount > 0)
  }

  @Test func someSeedsHaveEtcdClients() {
    let count = (UInt64(1)...30).count { seed in
      SimulationPlan(seed: seed, duration: Self.second).httpClients.contains {
        $0.behavior == .etcd
      }
    }
    #expect((3...20).contains(count))
  }

  @Test func modelRejectsEveryAlteredResult() {
    let (calls, record) = Self.history()
    var count = 0
    for var call in calls {
      guard case .replied(let result, let revision) = call.outcome else { continue }
      call.outcome = .replied(Self.altered(result), at: revision)
      #expect(EtcdModel.check([call], against: record) != nil, "\(call)")
      count += 1
    }
    #expect(count > 50)
  }

  @Test func modelRejectsStaleReadsAndMisreportedWrites() {
    let (calls, record) = Self.history()
    var readCount = 0
    var writeCount = 0
    for call in calls {
      guard case .replied(let result, let revision) = call.outcome else { continue }
      let next = Revision(revision.rawValue + 1)
      var forgeries: [(known: Revision, outcome: RecordedEtcdCall.Outcome)] = []
      if case .range(let read) = call.request, !read.isSerializable {
        forgeries = [(next, call.outcome)]
        readCount += 1
      } else if case .put = call.request {
        forgeries = [
          (revision, call.outcome), (revision, .unknown), (.zero, .rejected("too many requests")),
          (.zero, .replied(result, at: next)),
        ]
        writeCount += 1
      }
      for (known, outcome) in forgeries {
        let forged = RecordedEtcdCall(
          client: 0,
          request: call.request,
          value: call.value,
          knownRevision: known,
          outcome: outcome
        )
        #expect(EtcdModel.check([forged], against: record) != nil, "\(forged)")
      }
    }
    #expect(readCount > 5 && writeCount > 5)
  }

  @Test func modelRejectsDeletionsByRejectedCalls() {
    let (calls, record) = Self.history()
    var count = 0
    for (index, call) in calls.enumerated() {
      guard case .replied(.delete(_, 1...), _) = call.outcome else { continue }
      var forged = calls
      forged[index].outcome = .unknown
      #expect(EtcdModel.checkDeletions(forged, against: record) == nil, "\(call)")
      forged[index].outcome = .rejected("required revision has been compacted")
      #expect(EtcdModel.checkDeletions(forged, against: record) != nil, "\(call)")
      count += 1
    }
    #expect(count > 0)
  }

  @Test func watchCheckerNamesViolatedGuarantee() {
    func put(_ key: UInt8, at revision: UInt64, created: UInt64? = nil) -> WatchEvent.Change {
      let revisions = (Revision(created ?? revision), Revision(revision))
      let entry = KeyValue(key: [key], value: [], revisions: revisions, version: 1)
      return WatchEvent.Change(isRemoval: false, entry: entry)
    }
    let all = [put(1, at: 2), put(2, at: 3), put(3, at: 4), put(4, at: 4)]
    let record = ChangeRecord(observing: ReplicatedState(), containing: all.map(\.entry))
    let withPrevious = WatchEvent.Change(
      isRemoval: false,
      entry: all[0].entry,
      previous: all[1].entry
    )
    let cases: [([WatchEvent.Change], progress: UInt64, EtcdWatchChecker.Guarantee?)] = [
      (all, 4, nil), ([all[1], all[0]], 3, .ordered), ([all[0], all[0]], 2, .unique),
      ([all[0], all[2], all[3]], 4, .reliable), (all.dropLast(), 4, .atomic),
      ([all[1]], 3, .resumable), (all, 3, .bookmarkable), ([all[0]], 3, .bookmarkable),
      ([withPrevious], 2, .previousValue), ([put(1, at: 2, created: 1)], 2, .creation),
      ([put(9, at: 2)], 2, .filter),
    ]
    for (changes, progress, expected) in cases {
      let request = WatchRequest(watch: 0, range: KeyRange(from: [1], to: [9]))
      var watch = RecordedWatch(client: 0, generation: 0, request: request, knownRevision: .zero)
      var checker = EtcdWatchChecker()
      checker.isResuming = true
      let violation =
        checker.check(changes, of: &watch, in: record)
        ?? checker.check(progress: Revision(progress), of: &watch, in: record)
      #expect(violation?.guarantee == expected)
    }
  }

  @Test func leaseMustNotEndEarlyOrReturn() {
    var lease = SimulatedEtcdLease(id: 1, ttl: 2, requestedAt: 0)
    var copy = lease
    #expect(copy.observe(exists: false, at: Self.second, checksTime: true) != nil)
    #expect(lease.observe(exists: false, at: 2 * Self.second, checksTime: true) == nil)
    #expect(lease.observe(exists: true, at: 3 * Self.second, checksTime: true) != nil)
  }

  /// Returns `result` with one field changed, choosing the most deeply nested one.
  private static func altered(_ result: EtcdKVResult) -> EtcdKVResult {
    switch result {
    case .range(let entries, let hasMore, let count):
      guard entries.isEmpty else {
        return .range(entries.dropLast(), hasMore: hasMore, count: count)
      }
      return .range([], hasMore: !hasMore, count: count)
    case .put(let previous):
      let entry = KeyValue(key: [1], value: [], revisions: (.zero, .zero), version: 1)
      return .put(previous: previous == nil ? entry : nil)
    case .delete(let previous, let count): return .delete(previous: previous, count: count + 1)
    case .transaction(let succeeded, let results):
      guard let last = results.last else { return .transaction(succeeded: succeeded, [result]) }
      return .transaction(succeeded: succeeded, results.dropLast() + [altered(last)])
    }
  }
}
