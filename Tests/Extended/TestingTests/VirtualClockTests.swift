import RoostPlatform
import RoostRecipes
import RoostTesting
import TestSupport
import Testing

/// Tests the virtual clock of a test cluster.
@Suite(.serialized) struct VirtualClockTests {
  private actor Counter {
    private(set) var count = 0

    func increment() { count += 1 }
  }

  @Test func advanceRunsEverySleeperThatIsDue() async throws {
    try await TestCluster.with(members: 1) { test in
      let counter = Counter()
      let start = test.clock.now
      let ticker = Task {
        while true {
          try await test.cluster.namespace("a").clock.sleep(for: .seconds(1))
          await Task { await counter.increment() }.value
        }
      }
      await test.advance(by: .milliseconds(9_999))
      #expect(await counter.count == 9)
      await test.advance(by: .milliseconds(1))
      #expect(await counter.count == 10)
      #expect(start.duration(to: test.clock.now) == .seconds(10))
      ticker.cancel()
      await #expect(throws: CancellationError.self) { try await ticker.value }
    }
  }

  @Test func pollingTaskDoesNotStopClock() async throws {
    try await TestCluster.with(members: 1) { test in
      let poller = Task { while !Task.isCancelled { await Task.yield() } }
      let start = test.clock.now
      await test.advance(by: .seconds(1))
      poller.cancel()
      #expect(start.duration(to: test.clock.now) >= .seconds(1))
    }
  }

  @Test(.slow) func stalledThreadDoesNotExpireSession() async throws {
    try await TestCluster.with(members: 1) { test in
      var configuration = ClientConfiguration()
      configuration.sessionLifetime = .milliseconds(500)
      configuration.timeout = .milliseconds(100)
      let client = try test.client(configuration)
      try await client.withLock("a") { grant in
        let start = test.clock.now
        RoostPlatform.Thread.sleep(for: .milliseconds(600))
        try await client.put("a", 1, under: grant)
        #expect(start.duration(to: test.clock.now) < .milliseconds(100))
      }
    }
  }

  @Test func clockDoesNotOutrunRealTimeByDefault() async throws {
    let start = ContinuousClock.now
    try await TestCluster.with(members: 1) { try await $0.clock.sleep(for: .milliseconds(200)) }
    #expect(ContinuousClock.now - start >= .milliseconds(200))
  }

  @Test func retryPolicyBacksOffOnVirtualClock() async throws {
    try await TestCluster.with(members: 1) { test in
      let policy = Retrier(attempts: 2, initialBackoff: .seconds(8)) { _ in true }
      let start = test.clock.now
      await #expect(throws: RoostError.self) {
        try await test.withFastForward {
          try await policy.run { throw RoostError(.invalid, "always fails") }
        }
      }
      #expect((.seconds(4) ... .seconds(8)).contains(start.duration(to: test.clock.now)))
    }
  }

  @Test func nestedClustersShareClock() async throws {
    try await TestCluster.with(members: 1) { outer in
      try await outer.cluster.put("a", 1, expiration: .time(.seconds(2)))
      try await TestCluster.with(members: 1) { await $0.advance(by: .seconds(3)) }
      #expect(try await outer.cluster.get("a", as: Int.self) == nil)
    }
  }

  @MainActor @Test func advancesForMainActorCaller() async throws {
    try await TestCluster.with(members: 1) { test in
      MainActor.assertIsolated()
      let sleeper = Task.detached { try await test.clock.sleep(for: .seconds(100_000)) }
      try await test.cluster.put("a", 1, expiration: .time(.seconds(2)))
      await test.advance(by: .seconds(3))
      #expect(try await test.cluster.get("a", as: Int.self) == nil)
      sleeper.cancel()
      await #expect(throws: CancellationError.self) { try await sleeper.value }
    }
  }

  @Test func clientAndClockRemainUsableAfterShutdown() async throws {
    let (test, sleeper) = try await TestCluster.with(members: 1) { test in
      (test, Task { try await test.clock.sleep(for: .milliseconds(100)) })
    }
    try await sleeper.value
    let error = await #expect(throws: RoostError.self) { try await test.cluster.put("a", 1) }
    #expect(error?.code == .closed)
    #expect(throws: RoostError.self) { try test.client() }
  }

  @Test func systemClockSleepsAndCancels() async throws {
    let clock = ClientClock.current
    let start = clock.now
    try await clock.sleep(for: .milliseconds(5))
    #expect(start.duration(to: clock.now) >= .milliseconds(5))
    let sleeper = Task { try await clock.sleep(for: .seconds(Int64.max)) }
    try await clock.sleep(for: .milliseconds(5))
    sleeper.cancel()
    await #expect(throws: CancellationError.self) { try await sleeper.value }
  }
}
