import RoostRecipes
import RoostTesting
import TestSupport
import Testing

/// Tests the details of the lock, barrier, and group recipes that ``RecipeSuite`` doesn't cover.
@Suite(.serialized, .hangTimeout) struct CoordinationRecipeTests {
  private struct ServiceError: Error {}

  // Invariants: R1.
  @Test func electionReplacesLeaderWhenClientCloses() async throws {
    try await withFastCluster { test in
      let client = try test.client()
      let first = Task {
        try await Election<Int>("e", in: client).lead(as: 0) { _ in try await test.sleep(60) }
      }
      try await test.sleep(0.1)
      let second = Task { try await Election<Int>("e", in: test.cluster).lead(as: 1) { $0.token } }
      await client.close()
      #expect(try await second.value > 1)
      first.cancel()
      #expect(await first.failure != nil)
    }
  }

  // Invariants: R3.
  @Test func mutexReportsWaitersAndSemaphoreReportsExhaustion() async throws {
    try await withFastCluster { test in
      let other = try test.client()
      let mutex = FairMutex("m", in: test.cluster.namespace("a"))
      let idle = try await mutex.load()
      #expect(idle.waiters == 0 && !idle.isHeld)
      try await mutex.withLock { _ in
        let waiters = (0..<3).map { _ in
          Task { try await FairMutex("m", in: other.namespace("a")).withLock { _ in } }
        }
        try await test.sleep(0.1)
        let contended = try await mutex.load()
        for task in waiters { task.cancel() }
        try await test.sleep(0.1)
        let uncontended = try await mutex.load()
        #expect(contended.waiters == 3 && contended.isHeld)
        #expect(uncontended.waiters == 0 && uncontended.isHeld)
      }
      let semaphores = [test.cluster, other].map { DistributedSemaphore("s", permits: 1, in: $0) }
      let inner = try await semaphores[0].withPermits { _ in
        try await semaphores[1].withPermitsIfFree { _ in true }
      }
      #expect(inner == nil)
    }
  }

  // Invariants: R4.
  @Test func latchCountsEachCallOnceDuringLeaderCrash() async throws {
    try await TestCluster.with { test in
      try await test.withFastForward {
        let latches = try (0..<4).map { _ in CountDownLatch("l", count: 4, in: try test.client()) }
        let tasks = latches.map { latch in
          Task {
            try await latch.countDown()
            try await latch.wait()
            return try await latch.countDown()
          }
        }
        try await test.sleep(0.003)
        await test.inject(.crash, into: .leader, for: .seconds(1))
        for task in tasks { #expect(try await task.value == 0) }
        #expect(try await test.cluster.get("_roost/count-down-latch/l", as: Int.self)?.value == 8)
      }
    }
  }

  // Invariants: R4.
  @Test func cyclicBarrierIgnoresCancelledArrival() async throws {
    try await withFastCluster { test in
      let barriers = try (0..<3).map { _ in CyclicBarrier("c", parties: 2, in: try test.client()) }
      let first = Task { try await barriers[0].arrive() }
      try await test.sleep(0.1)
      first.cancel()
      #expect(await first.failure is CancellationError)
      let second = Task { try await barriers[1].arrive() }
      try await test.sleep(0.1)
      #expect(try await test.cluster.count(.prefix("_roost/cyclic-barrier/c/seats/")) == 1)
      try await barriers[2].arrive()
      try await second.value
    }
  }

  // Invariants: R4.
  @Test func barrierOpensWhenOwnerCloses() async throws {
    try await withFastCluster { test in
      let owner = try test.client()
      let gate = Barrier("g", in: test.cluster)
      try await gate.pass()
      try await Barrier("g", in: owner).close(expiration: .client)
      let start = test.clock.now
      let waiter = Task {
        try await gate.pass()
        return start.duration(to: test.clock.now)
      }
      try await test.sleep(1)
      await owner.close()
      #expect(try await (.seconds(1) ... .seconds(2)).contains(waiter.value))
    }
  }

  // Invariants: R4.
  @Test func waitGroupWaitsOnlyForLiveClients() async throws {
    try await withFastCluster { test in
      let client = try test.client()
      let tasks = [0.3, 0.3, 60].map { seconds in
        Task { try await WaitGroup("w", in: client).run { try await test.sleep(seconds) } }
      }
      try await test.sleep(0.1)
      let start = test.clock.now
      let waiter = Task {
        try await WaitGroup("w", in: test.cluster).wait()
        return start.duration(to: test.clock.now)
      }
      try await test.sleep(1)
      #expect(try await test.cluster.count(.prefix("_roost/wait-group/w/")) == 1)
      await client.close()
      #expect(try await (.seconds(1) ... .seconds(2)).contains(waiter.value))
      for task in tasks.dropLast() { try await task.value }
      tasks[2].cancel()
    }
  }

  // Invariants: R9.
  @Test func groupContainsOnlyLiveMembers() async throws {
    try await withFastCluster { test in
      let clients = [try test.client(), try test.client()]
      let group = MembershipGroup<Int>("g", in: test.cluster)
      let members = try await group.members()
      let tasks = (0..<2).map { index in
        Task {
          try await MembershipGroup<Int>("g", in: clients[index]).join("m\(index)", as: index) {
            try await test.sleep(60)
          }
        }
      }
      try await members.wait { $0.entries.map(\.value) == [0, 1] }
      await #expect(throws: MembershipGroup<Int>.NameInUse.self) {
        try await group.join("m0", as: 2) {}
      }
      // A member that is still running registers again.
      let oldRevision = try #require(members["m1"]?.modified)
      try await test.cluster.remove("_roost/group/g/m1")
      try await members.wait { ($0["m1"]?.modified ?? 0) > oldRevision }
      tasks[1].cancel()
      await clients[0].close()
      try await members.wait { $0.count == 0 }
      tasks[0].cancel()
      for task in tasks { #expect(await task.failure != nil) }
    }
  }

  // Invariants: R8.
  @Test func firstClaimantWinsUntilClaimIsWithdrawn() async throws {
    try await withFastCluster { test in
      let claim = Claim("migration", in: test.cluster)
      var owners = [try await claim.owner()]
      for claimant in ["a", "b", "a"] { owners.append(try await claim.make(for: claimant)) }
      #expect(owners == [nil, "a", "a", "a"])
      let wasWithdrawn = try await claim.withdraw()
      let next = try await claim.make(for: "b")
      #expect(wasWithdrawn && next == "b")
    }
  }

  // Invariants: R8.
  @Test func onceKeepsValueButSingleFlightComputesAgain() async throws {
    try await withFastCluster { test in
      let clients = try (0..<4).map { _ in try test.client() }
      let computations = Recording<Int>()
      @Sendable func compute() async throws -> Int {
        try await test.sleep(0.2)
        computations.append(0)
        if computations.elements.count == 4 { throw ServiceError() }
        return computations.elements.count
      }
      /// Returns the results of twelve concurrent calls, with `nil` for a failure.
      func results(
        _ call: @escaping @Sendable (ClusterClient) async throws -> Int
      ) async -> Set<Int?> {
        var results: Set<Int?> = []
        let tasks = (0..<12).map { index in Task { try await call(clients[index % 4]) } }
        for task in tasks { results.insert(try? await task.value) }
        return results
      }
      for _ in 0..<2 {
        let values = await results {
          try await Once("o", in: $0).value { _ in try await compute() }
        }
        #expect(values == [1])
      }
      // If the first caller fails, another caller computes the value.
      for expected in [[2], [3], [nil, 5]] as [Set<Int?>] {
        let values = await results { try await SingleFlight("f", in: $0).value(compute) }
        #expect(values == expected)
      }
    }
  }
}
