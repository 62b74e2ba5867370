import RoostBase
import RoostRaft
import RoostStore
import RoostWire
import Testing

@testable import RoostReplica

/// Tests a follower that has released its state to load a snapshot from the leader.
@Suite struct SnapshotLoadingTests {
  private var cluster = ReplicaCluster(snapshotByteCount: 200)
  private let leader: Int
  private let follower: Int
  private var replica: Replica { cluster.replicas[follower] }

  /// Enables auth, and isolates a follower that has one key and a watch.
  init() throws {
    cluster.savesSnapshots = true
    cluster.delaysLoads = true
    leader = try cluster.elect()
    follower = (leader + 1) % 3
    let admin = Credential(token: "admin")
    cluster.perform(.user(.setAuthEnabled(true, initialAdmin: admin)), at: leader)
    cluster.credential = admin
    cluster.write("old", byteCount: 1, at: leader)
    _ = watch(1)
    cluster.isolated = [follower]
  }

  private mutating func watch(_ id: UInt64) -> ClientTicket {
    let request = WatchRequest(watch: id, range: .all, start: Revision(3)).encoded()
    let ticket = cluster.ticket(at: follower, id)
    cluster.replicas[follower].handleWatchRequest(
      request.span,
      from: ticket,
      into: &cluster.effects[follower]
    )
    return ticket
  }

  /// Writes until the follower needs a snapshot, and then reconnects it.
  private mutating func fallBehind() {
    cluster.isolated = [follower]
    for index in 0..<12 { cluster.write("k\(index)", byteCount: 100, at: leader) }
    cluster.isolated = []
    cluster.run(for: .seconds(2))
  }

  private mutating func finishLoads() {
    for load in cluster.delayedLoads { cluster.replicas[follower].handle(load, now: cluster.now) }
    cluster.delayedLoads = []
    cluster.run(for: .seconds(1))
  }

  private func expectRecovery() {
    let state = cluster.replicas[leader].state
    #expect(!replica.isLoadingState && replica.appliedStateHash == state.stateHash)
    let revisions = cluster.watchEvents.flatMap(\.changes).map(\.entry.modified.rawValue)
    #expect(revisions == Array(3...state.revision.rawValue), "the watch must miss nothing")
    #expect(!cluster.warnings.joined().contains { $0.contains("diverged") })
  }

  @Test mutating func keepsStateUntilSnapshotIsAccepted() {
    cluster.membersRejectingSnapshots = [follower]
    fallBehind()
    #expect(cluster.rejectedChunks[follower] > 0)
    #expect(!replica.isLoadingState && replica.state.status.keys == 1)
  }

  @Test mutating func keepsAuthAndRejectsClientsUntilLoaded() throws {
    fallBehind()
    try #require(replica.isLoadingState && replica.state.memoryByteCount == 0)
    let errors = [cluster.credential, .none].map {
      replica.state.authorizationError(of: .administer, by: $0)?.code
    }
    #expect(replica.state.isAuthEnabled && errors == [nil, .notAuthenticated])
    var tickets = (10...12).map { cluster.ticket(at: follower, $0) }
    cluster.replicas[follower].requestCopy(for: tickets[0], into: &cluster.effects[follower])
    cluster.replicas[follower].requestLocalCopy(for: tickets[1], into: &cluster.effects[follower])
    let query = [ReadLevel.serializable.rawValue] + Query.get(Get(key: [1])).encoded()
    let deferred = DeferredQuery(query, from: tickets[2])
    cluster.replicas[follower].serve(deferred, now: cluster.now, into: &cluster.effects[follower])
    tickets.append(cluster.query("old", .serializable, at: follower, 13))
    tickets.append(cluster.query("old", .linearizable, at: follower, 14))
    tickets.append(cluster.boundedRead("old", ReadBound(revision: .zero), at: follower, 15))
    tickets.append(cluster.request(ReplicaCluster.put("k", "v", requestID: 1), at: follower, 16))
    tickets.append(watch(17))
    cluster.settle()
    #expect(tickets.map { cluster.replies[$0]?.code } == tickets.map { _ in .busy })
    #expect(replica.nextDeadline > cluster.now, "the waiting watch must not keep the node busy")
    finishLoads()
    expectRecovery()
    let read = cluster.query("old", .linearizable, at: follower, 18)
    cluster.run(for: .milliseconds(100))
    guard case .value(_, .some)? = cluster.replies[read] else {
      Issue.record("expected a value, got \(String(describing: cluster.replies[read]))")
      return
    }
  }

  /// Regression test: a query that was ready just before the release read the empty state.
  @Test mutating func rejectsQueryThatWasReadyBeforeRelease() throws {
    var single = ReplicaCluster(1)
    _ = try single.elect()
    _ = single.query("old", .linearizable, at: 0, 1)
    var effects = ReplicaEffects()
    var budget = WorkBudget(limit: 1 << 20)
    single.replicas[0].finishTurn(now: single.now, into: &effects)
    single.replicas[0].applyCommitted(now: single.now, budget: &budget, into: &effects)
    let ready = try #require(effects.readyQueries.first)
    fallBehind()
    cluster.replicas[follower].serve(ready, at: 0, into: &effects)
    #expect(effects.replyBytes == Failure(.busy).encoded())
  }

  @Test mutating func replicatesWithoutSavingOrReportingHash() throws {
    fallBehind()
    let snapshotIndex = replica.snapshotIndex
    cluster.replicas[follower].requestSnapshot()
    // The quorum needs the follower, and the leader compares the states after each write.
    cluster.isolated = [(leader + 2) % 3]
    let reply = cluster.write("new", byteCount: 1, at: leader)
    #expect(try #require(reply).code == nil)
    cluster.run(for: .seconds(3))
    #expect(replica.snapshotIndex == snapshotIndex && replica.snapshotObstacle != nil)
    #expect(replica.appliedStateHash == nil && replica.status(now: cluster.now)[.stateHash] == 0)
    #expect(replica.divergenceDetector.recordedIndex ?? .zero <= replica.applied)
    finishLoads()
    expectRecovery()
  }

  @Test mutating func campaignsOnlyOnceLoaded() {
    fallBehind()
    let sender = cluster.replicas[leader].consensus
    let timeoutNow = Message(term: sender.term, incarnation: sender.incarnation, body: .timeoutNow)
    cluster.isolated = [follower]
    cluster.replicas[follower].receive(timeoutNow, from: sender.id, now: cluster.now)
    cluster.run(for: .seconds(2))
    #expect(replica.consensus.role == .follower && replica.consensus.term == sender.term)
    finishLoads()
    #expect(replica.consensus.role == .preCandidate)
  }

  @Test mutating func newerSnapshotSupersedesOneThatIsLoading() throws {
    fallBehind()
    fallBehind()
    try #require(cluster.delayedLoads.count == 2)
    cluster.replicas[follower].handle(cluster.delayedLoads.removeFirst(), now: cluster.now)
    cluster.settle()
    #expect(replica.isLoadingState && replica.state.isAuthEnabled)
    finishLoads()
    expectRecovery()
  }

  /// The save retains the old state, so loading at the same time would need memory for two.
  @Test mutating func loadWaitsForSaveOfOldState() throws {
    cluster.isolated = []
    cluster.delaysSaves = true
    cluster.perform(.compact(.zero), at: leader)
    cluster.replicas[follower].requestSnapshot()
    cluster.settle()
    cluster.delaysSaves = false
    let saves = cluster.delayedSaves
    for (member, save) in saves where member != follower {
      cluster.replicas[member].handle(save, now: cluster.now)
    }
    fallBehind()
    try #require(replica.isSavingSnapshot && replica.isLoadingState && cluster.delayedLoads.isEmpty)
    // Another snapshot would replace the file that the follower has yet to load.
    let awaitedSnapshot = replica.consensus.snapshot
    fallBehind()
    #expect(replica.consensus.snapshot == awaitedSnapshot)
    for (member, save) in saves where member == follower {
      cluster.replicas[member].handle(save, now: cluster.now)
    }
    cluster.run(for: .seconds(5))
    finishLoads()
    expectRecovery()
  }
}
