import RoostBase
import RoostRaft
import RoostReplica
import RoostStore
import RoostWire
import TestSupport
import Testing

/// Tests that the leader appends the entries that expirations need, whether it is idle or busy.
@Suite struct ExpirationTests {
  private static func puts(_ keys: Range<Int>, ttl: UInt64) -> Command {
    let options = WriteOptions(lifetime: .milliseconds(ttl))
    let puts = keys.map { Put(key: Array("\($0)".utf8), value: [], options: options) }
    return .operation(.transaction(TransactionOperation(then: puts.map { .put($0) })))
  }

  @Test func tokenExpiresOnEveryMemberOfIdleCluster() throws {
    var cluster = ReplicaCluster()
    let leader = try cluster.elect()
    let user = Array("app".utf8)
    let token = Credential(token: "app's token")
    // The TTL outlasts the cached replies, whose expiration also takes an entry.
    let changes: [UserChange] = [
      .set(user, []), .addToken(user: user, label: [49], ttl: 12_000, token),
      .setAuthEnabled(true, initialAdmin: Credential(token: "admin's token")),
    ]
    for change in changes { #expect(cluster.perform(.user(change), at: leader)?.code == nil) }
    for (duration, isValid) in [(Duration.seconds(11), true), (.seconds(1), false)] {
      cluster.run(for: duration)
      #expect(cluster.replicas.allSatisfy { $0.state.credentialValidator?(token) == isValid })
    }
  }

  /// The last rate needs more than the usual limit of empty entries in each log write.
  @Test(.slow, arguments: [0, 10, 150]) func keysExpireOnTimeWithSlowDisk(keysPerWrite: Int) throws
  {
    var limits = StateLimits()
    limits.cleanupSteps = 4
    var cluster = ReplicaCluster(1, states: [0: ReplicatedState(limits: limits)])
    let leader = try cluster.elect()
    cluster.disks = [SlowDisk(of: [leader], latency: .milliseconds(10))]
    #expect(cluster.perform(Self.puts(0..<600, ttl: 200), at: leader)?.code == nil)
    for step in 1...50 {
      let expiry = ClusterTime(30_000_000_000)
      let identity = RequestIdentity.oneShot(OneShotID(high: 1, low: UInt64(step)), expiry: expiry)
      let request = Request(identity, Self.puts(step * 1000..<step * 1000 + keysPerWrite, ttl: 100))
      if keysPerWrite > 0 { _ = cluster.request(request.encoded(), at: leader, UInt64(step)) }
      cluster.run(for: .milliseconds(10))
    }
    #expect(cluster.replicas[leader].state.status.keys <= 20 * keysPerWrite)
  }

  @Test func cleanupCountsTowardBudgetOfTurn() throws {
    var cluster = ReplicaCluster(1)
    let leader = try cluster.elect()
    #expect(cluster.perform(Self.puts(0..<200, ttl: 1000), at: leader)?.code == nil)
    var state = cluster.replicas[leader].state
    var output = AppliedOutput()
    var budget = WorkBudget.unlimited
    let time = ClusterTime(state.time.rawValue + 2_000_000_000)
    let index = LogIndex(state.appliedIndex.rawValue + 1)
    var entry = state.begin([], at: index, time: time, into: &output)
    _ = state.resume(with: &entry, budget: &budget, into: &output)
    #expect(budget.spent >= (200 - Int(state.status.keys)) * WorkBudget.keyCost)
    #expect(state.status.keys < 200)
  }
}
