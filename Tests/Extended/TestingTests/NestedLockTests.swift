import RoostRecipes
import RoostTesting
import TestSupport
import Testing

/// Tests deadlock detection and reentrancy for locks that are acquired inside other locks.
@Suite(.serialized, .hangTimeout) struct NestedLockTests {
  private static func code(of body: () async throws -> Void) async -> RoostError.Code? {
    do { try await body() } catch { return (error as? RoostError)?.code ?? .invalid }
    return nil
  }

  private static func waitForWaiters(
    _ count: Int,
    on name: Key,
    _ cluster: ClusterClient
  ) async throws {
    try await eventually { try await cluster.admin.lock(name, waiters: 1).waiterCount == count }
  }

  @Test(arguments: [
    LockTarget.exclusive("m"), .permits(of: 1, "m"), .exclusive("m", reentrant: true),
  ])
  func siblingTasksQueueInsideElection(lock: LockTarget) async throws {
    try await TestCluster.with(members: 1) { test in
      let cluster = test.cluster
      try await Election<Int>("e", in: cluster).lead(as: 1) { _ in
        try await withThrowingTaskGroup { group in
          for _ in 0..<8 {
            group.addTask {
              try await cluster.withLock(lock) { grant in
                let count = try await cluster.get("n", as: Int.self)?.value ?? 0
                try await cluster.put("n", count + 1, under: grant)
              }
            }
          }
          try await group.waitForAll()
        }
      }
      let count = try await cluster.get("n", as: Int.self)?.value
      #expect(count == 8)
    }
  }

  @Test func rejectsLockThatEnclosingCallHolds() async throws {
    try await TestCluster.with(members: 1) { test in
      let cluster = test.cluster
      let codes = try await cluster.withLock("a") { _ in
        try await cluster.withLock("b") { _ in
          async let child = Self.code { try await cluster.withLock("a") { _ in } }
          let own = await Self.code { try await cluster.withLock("b") { _ in } }
          let manual = await Self.code { _ = try await cluster.acquire("a") }
          return [await child, own, manual]
        }
      }
      #expect(codes == [.lockAlreadyHeld, .lockAlreadyHeld, .lockAlreadyHeld])
    }
  }

  @Test(arguments: [false, true])
  func detectsDeadlockThroughChildTasks(sharesClient: Bool) async throws {
    try await TestCluster.with(members: 1) { test in
      let first = test.cluster
      let second = sharesClient ? first : try test.client()
      let (started, didStart) = AsyncStream.makeStream(of: Void.self)
      async let other: Void = {
        for await _ in started {}
        try await second.withLock("b") { _ in
          try await second.withLock("unrelated") { _ in
            async let child: Void = second.withLock("a") { _ in }
            try await child
          }
        }
      }()
      let code = try await first.withLock("a") { _ in
        didStart.finish()
        try await Self.waitForWaiters(1, on: "a", first)
        async let code = Self.code { try await first.withLock("b") { _ in } }
        return await code
      }
      try await other
      #expect(code == .deadlock)
    }
  }

  @Test func nestedPermitWaitsForOtherHolder() async throws {
    try await TestCluster.with(members: 1) { test in
      let cluster = test.cluster
      let other = try test.client()
      let permit = LockTarget.permits(of: 2, "s")
      let grant = try await other.acquire(permit)
      async let nested = cluster.withLock(permit) { _ in
        try await cluster.withLock(permit) { _ in true }
      }
      try await Self.waitForWaiters(1, on: "s", other)
      try await other.release(grant)
      let didRun = try await nested
      #expect(didRun)
    }
  }

  @Test func otherClientsAndDetachedTasksWaitForEnclosingLock() async throws {
    try await TestCluster.with(members: 1) { test in
      let cluster = test.cluster
      let other = try test.client()
      let detached = try await cluster.withLock("a") { _ in
        let result = try await other.withLockIfFree(.exclusive("a", reentrant: true)) { _ in true }
        #expect(result == nil)
        let task = Task.detached { try await cluster.withLock("a") { _ in true } }
        try await Self.waitForWaiters(1, on: "a", cluster)
        return task
      }
      let didRun = try await detached.value
      #expect(didRun)
    }
  }

  @Test func reentrantRequestReusesEnclosingGrant() async throws {
    try await TestCluster.with(members: 1) { test in
      let cluster = test.cluster
      let lock = LockTarget.exclusive("a", reentrant: true)
      try await cluster.withLock(lock) { outer in
        var grants = [try await cluster.withLock(lock) { $0 }]
        try await cluster.withLock("b") { _ in
          grants.append(try await cluster.withLock(.shared("a", reentrant: true)) { $0 })
        }
        #expect(grants == [outer, outer])
        let mixed = try await cluster.withLock([lock, "c"]) { $0.locks }
        #expect(mixed == ["c"])
        // The inner calls must not have released the lock.
        try await cluster.put("k", 1, under: outer)
      }
      let locks = try await cluster.admin.locks()
      #expect(locks.isEmpty)
      let code = await Self.code { _ = try await cluster.acquire(lock) }
      #expect(code == .invalid)
    }
  }

  @Test func childTasksDoNotInheritReentrancy() async throws {
    try await TestCluster.with(members: 1) { test in
      let cluster = test.cluster
      let lock = LockTarget.exclusive("a", reentrant: true)
      let (released, didRelease) = AsyncStream.makeStream(of: Void.self)
      let (token, straggler) = try await cluster.withLock(lock) { grant in
        async let direct = Self.code { try await cluster.withLock(lock) { _ in } }
        async let indirect = Self.code {
          try await cluster.withLock("b") { _ in try await cluster.withLock(lock) { _ in } }
        }
        let codes = await [direct, indirect]
        #expect(codes == [.lockAlreadyHeld, .lockAlreadyHeld])
        let straggler = Task {
          for await _ in released {}
          return try await cluster.withLock(lock) { $0.token }
        }
        return (grant.token, straggler)
      }
      didRelease.finish()
      let laterToken = try await straggler.value
      #expect(laterToken > token)
    }
  }

  @Test func reentrantReaderPassesWaitingWriterButCannotUpgrade() async throws {
    try await TestCluster.with(members: 1) { test in
      let lock = ReadWriteLock("a", reentrant: true, in: test.cluster)
      let writer = ReadWriteLock("a", in: try test.client())
      let write = try await lock.read { outer in
        let write = Task { try await writer.write { _ in } }
        try await Self.waitForWaiters(1, on: "a", test.cluster)
        let inner = try await lock.read { $0 }
        let upgrade = await Self.code { try await lock.write { _ in } }
        #expect(inner == outer && upgrade == .lockAlreadyHeld)
        return write
      }
      try await write.value
    }
  }

  @Test func withLockAcceptsKeyAndNonescapingClosure() async throws {
    func increment(_ count: inout Int, _ name: Key, _ cluster: ClusterClient) async throws {
      try await cluster.withLock(name) { _ in count += 1 }
      try await cluster.withLockIfFree(name) { _ in count += 1 }
      try await cluster.withLockIfFree([.shared(name), "other"]) { _ in count += 1 }
    }
    try await TestCluster.with(members: 1) { test in
      var count = 0
      try await increment(&count, "a" / 1, test.cluster)
      #expect(count == 3)
    }
  }

  private actor Caller {
    func run(_ cluster: ClusterClient) async throws {
      try await NestedLockTests.checkIsolation(to: self, cluster)
    }
  }

  /// Checks that closures without an isolation of their own run on the calling actor.
  private static func checkIsolation(to caller: Caller, _ cluster: ClusterClient) async throws {
    try await cluster.withLock("a") { _ in await check(isOn: caller) }
    try await MajorityLock("a", on: [cluster]).withLock { _ in await check(isOn: caller) }
  }

  private static func check(isOn caller: Caller) async {
    let isolation: (any Actor)? = #isolation
    let isOnCaller = isolation === caller
    #expect(isOnCaller)
  }

  @Test func lockBodyRunsOnCallingActor() async throws {
    try await TestCluster.with(members: 1) { try await Caller().run($0.cluster) }
  }

  @Test func closingClientCancelsLockBody() async throws {
    try await TestCluster.with(members: 1) { test in
      let client = try test.client()
      let code = await Self.code {
        try await client.withLock("a") { _ in
          await client.close()
          try? await Task.sleep(for: .seconds(30))
          #expect(Task.isCancelled)
        }
      }
      #expect(code == .closed)
    }
  }
}
