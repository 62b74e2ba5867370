import RoostTesting
import Synchronization
import TestSupport
import Testing

/// Tests the faults that a test cluster injects into clients.
@Suite(.serialized) struct ClientFaultTests {
  /// A client that holds the lock "a" and the key "mine" until its work is canceled.
  private final class Holder: Sendable {
    let client: ClusterClient
    private let state = Mutex<(grant: Grant?, isCancelled: Bool)>((nil, false))

    init(in test: TestCluster) throws {
      var configuration = ClientConfiguration()
      configuration.sessionLifetime = .seconds(2)
      client = try test.client(configuration)
    }

    var grant: Grant? { state.withLock { $0.grant } }
    var isCancelled: Bool { state.withLock { $0.isCancelled } }

    func start(in test: TestCluster) async -> Task<Void, any Error> {
      let task = Task {
        try await client.put("mine", 1, expiration: .client)
        try await client.withLock("a") { grant in
          self.state.withLock { $0.grant = grant }
          defer { self.state.withLock { $0.isCancelled = true } }
          try await test.clock.sleep(for: .seconds(1000))
        }
      }
      await test.advance(by: .milliseconds(100))
      return task
    }
  }

  private static func isLockFree(in test: TestCluster) async throws -> Bool {
    try await test.cluster.withLockIfFree("a") { _ in true } ?? false
  }

  /// After the first transfer, the client's node is a follower, which loses the leader's reply.
  @Test func transferToAnyMemberSucceedsDespiteLostReply() async throws {
    try await TestCluster.with(members: 3) { test in
      for _ in 0..<4 {
        await test.advance(by: .seconds(1))
        let leader = await test.leader()
        try await test.cluster.admin.transferLeadership()
        await test.advance(by: .seconds(1))
        #expect(await test.leader() != leader)
      }
    }
  }

  @Test(arguments: [TestCluster.ClientFault.disconnect, .freeze])
  func briefFaultKeepsLock(fault: TestCluster.ClientFault) async throws {
    try await TestCluster.with(members: 1) { test in
      let holder = try Holder(in: test)
      let task = await holder.start(in: test)
      defer { task.cancel() }
      let start = test.clock.now
      await test.inject(fault, into: holder.client, for: .milliseconds(500))
      try await test.withFastForward { _ = try await holder.client.put("b", 1) }
      #expect(start.duration(to: test.clock.now) >= .milliseconds(500))
      await test.advance(by: .seconds(5))
      #expect(!holder.isCancelled)
      #expect(try await !Self.isLockFree(in: test))
    }
  }

  @Test(.slow, arguments: TestCluster.ClientFault.allCases)
  func longFaultExpiresSession(fault: TestCluster.ClientFault) async throws {
    try await TestCluster.with(members: 1) { test in
      let holder = try Holder(in: test)
      let task = await holder.start(in: test)
      await test.inject(fault, into: holder.client, for: .seconds(4))
      if fault != .sessionExpiry {
        await test.advance(by: .seconds(1))
        #expect(try await !Self.isLockFree(in: test), "the session hasn't expired yet")
        await test.advance(by: .seconds(2))
      }
      #expect(try await Self.isLockFree(in: test))
      #expect(try await test.cluster.get("mine", as: Int.self) == nil)
      #expect(holder.isCancelled == (fault != .freeze), "only a frozen client notices nothing")
      await test.advance(by: .seconds(5))
      let loss = await #expect(throws: RoostError.self) { try await task.value }
      #expect(loss?.code == .lockLost)
      let error = await #expect(throws: RoostError.self) {
        try await holder.client.put("late", 1, under: holder.grant)
      }
      #expect(error?.code == (fault == .kill ? .closed : .fenced))
    }
  }

  @Test func waiterThatMissesItsGrantAndRevocationWaitsAgain() async throws {
    try await TestCluster.with(members: 1) { test in
      var configuration = ClientConfiguration()
      configuration.requestWindow = 2
      let client = try test.client(configuration)
      let first = try await test.cluster.acquire("a")
      let waiter = Task { try await client.acquire("a") }
      await test.advance(by: .milliseconds(100))
      // The window slides past the waiter, so the cluster won't store its result.
      for index in 0..<4 { try await client.put("k", index) }
      await test.inject(.disconnect, into: client, for: .seconds(1))
      try await test.cluster.release(first)
      try await test.cluster.admin.forceRelease("a")
      await test.advance(by: .seconds(3))
      #expect(try await waiter.value.token.rawValue == first.token.rawValue + 2)
    }
  }

  /// Regression test: the holder missed the event, and kept working next to the new holder.
  @Test(.slow, arguments: [0, 100])
  func detectsRevocationMissedWhileDisconnected(otherLockCount: Int) async throws {
    try await TestCluster.with(members: 3) { test in
      let holder = try Holder(in: test)
      for index in 0..<otherLockCount {
        _ = try await holder.client.acquire("other/\(index)")
      }
      let task = await holder.start(in: test)
      defer { task.cancel() }
      await test.inject(.disconnect, into: holder.client, for: .milliseconds(500))
      try await test.cluster.admin.forceRelease("a")
      await test.advance(by: .seconds(2))
      // A failed expectation on the holder would reflect the whole cluster, which takes minutes.
      let isCancelled = holder.isCancelled
      try #require(isCancelled)
      let error = await #expect(throws: RoostError.self) { try await task.value }
      #expect(error?.loss == .forced)
    }
  }

  /// Regression test: the holder stayed disconnected for a third of its session's lifetime.
  @Test func idleHolderReconnectsToLearnOfRevocation() async throws {
    try await TestCluster.with(members: 3) { test in
      var configuration = ClientConfiguration()
      configuration.sessionLifetime = .seconds(600)
      let client = try test.client(configuration)
      let grant = try await client.acquire("a")
      await test.inject(.disconnect, into: client, for: .milliseconds(500))
      try await test.cluster.admin.forceRelease("a")
      await test.advance(by: .seconds(3))
      let deadline = await client.validityDeadline(grant)
      #expect(deadline == nil)
    }
  }

  /// Regression test: only revoking the first lock fenced out the holder.
  @Test(arguments: ["a", "b"] as [Key]) func revokingAnyLockEndsGrant(lock: Key) async throws {
    try await TestCluster.with(members: 3) { test in
      let client = try test.client()
      let grant = try await client.acquire("a", "b")
      try await test.cluster.admin.forceRelease(lock)
      let error = await #expect(throws: RoostError.self) {
        try await client.put("late", 1, under: grant)
      }
      #expect(error?.code == .fenced)
      let wasHeld = try await client.release(grant)
      #expect(!wasHeld)
    }
  }

  @Test func retriesReleaseThatTimedOutWhileDisconnected() async throws {
    try await TestCluster.with(members: 1) { test in
      var configuration = ClientConfiguration()
      configuration.timeout = .milliseconds(200)
      let client = try test.client(configuration)
      try await client.withLock("a") { _ in
        await test.inject(.disconnect, into: client, for: .seconds(1))
        await test.advance(by: .milliseconds(10))
      }
      await test.advance(by: .seconds(2))
      #expect(try await Self.isLockFree(in: test))
    }
  }

  @Test func cancelledCallsReturn() async throws {
    try await TestCluster.with(members: 1) { test in
      await withTaskGroup(of: Void.self) { group in
        group.cancelAll()
        for _ in 0..<5 {
          group.addTask {
            _ = await #expect(throws: CancellationError.self) { try await test.cluster.put("a", 1) }
          }
        }
      }
    }
  }

  @Test func shutsDownWithFrozenClient() async throws {
    let call = try await TestCluster.with(members: 1) { test in
      await test.inject(.freeze, into: test.cluster, for: .seconds(Int64.max))
      return Task { try await test.cluster.put("a", 1) }
    }
    await #expect(throws: RoostError.self) { try await call.value }
  }
}
