import RoostRecipes
import RoostTesting
import TestSupport
import Testing

/// Tests the rate limiters, the shared circuit breaker, fallback reads, and retries.
@Suite(.serialized, .hangTimeout) struct ResilienceRecipeTests {
  private struct ServiceError: Error {}

  /// Lets three clients call `take` in turn for two seconds, and returns when it succeeded.
  private static func admissions(
    in test: TestCluster,
    _ take: (ClusterClient) async throws -> Bool
  ) async throws -> [Duration] {
    let clients = try (0..<3).map { _ in try test.client() }
    let start = test.clock.now
    var admissions: [Duration] = []
    for index in 0..<100 {
      if try await take(clients[index % 3]) {
        admissions.append(start.duration(to: test.clock.now))
      }
      try await test.sleep(0.02)
    }
    return admissions
  }

  // Invariants: R10.
  @Test func slidingWindowEnforcesLimit() async throws {
    try await withFastCluster { test in
      let window = Duration.milliseconds(500)
      let times = try await Self.admissions(in: test) {
        try await SlidingWindow("w", limit: 5, per: window, in: $0).take()
      }
      #expect(times.count >= 15)
      // The times include the latency of the replies, which varies.
      #expect(zip(times, times.dropFirst(5)).allSatisfy { $1 - $0 > window * 0.95 }, "\(times)")
      let start = test.clock.now
      let limiter = SlidingWindow("v", limit: 5, per: window, in: test.cluster)
      for _ in 0..<11 { try await limiter.wait() }
      #expect(start.duration(to: test.clock.now) >= window * 2)
    }
  }

  // Invariants: R10.
  @Test func tokenBucketLimitsBurstAndSustainedRate() async throws {
    try await withFastCluster { test in
      let interval = Duration.milliseconds(100)
      let times = try await Self.admissions(in: test) {
        try await TokenBucket("b", capacity: 10, interval: interval, in: $0).take()
      }
      #expect(times.count >= 25)
      #expect(times.enumerated().allSatisfy { $0 <= 10 + Int($1 / interval) }, "\(times)")
    }
  }

  // Invariants: R10.
  @Test func circuitBreakerOpensForAllClientsAndAllowsOneTrialCall() async throws {
    try await withFastCluster { test in
      var breakers: [CircuitBreaker] = []
      for _ in 0..<3 {
        breakers.append(
          try await CircuitBreaker("s", limit: 3, cooldown: .seconds(2), in: try test.client())
        )
      }
      /// Calls the service through all breakers at once.
      func callAll(failing: Bool) async throws -> [String] {
        let tasks = breakers.map { breaker in
          Task {
            try await breaker.run {
              try await test.sleep(0.1)
              if failing { throw ServiceError() }
              return "done"
            } fallback: { error in
              error is CircuitBreaker.Open ? "rejected" : "failed"
            }
          }
        }
        var results: [String] = []
        for task in tasks { results.append(try await task.value) }
        try await test.sleep(0.1)
        return results.sorted()
      }
      #expect(try await callAll(failing: true) == ["failed", "failed", "failed"])
      #expect(breakers.allSatisfy { $0.isOpen })
      #expect(try await callAll(failing: true) == ["rejected", "rejected", "rejected"])
      for failing in [true, false] {
        try await test.sleep(2.5)
        let trial = failing ? "failed" : "done"
        #expect(try await callAll(failing: failing) == [trial, "rejected", "rejected"])
      }
      #expect(breakers.allSatisfy { !$0.isOpen })
      #expect(try await callAll(failing: false) == ["done", "done", "done"])
    }
  }

  // Invariants: R11.
  @Test func preferLinearizableFallsBackToStaleReadWithoutLeader() async throws {
    try await TestCluster.with { test in
      try await test.withFastForward {
        let cluster = test.cluster
        let level = ReadConsistency.preferLinearizable(orWithin: .seconds(60))
        try await cluster.put("k", 1)
        #expect(try await cluster.get("k", as: Int.self, consistency: level)?.value == 1)
        try await test.sleep(0.1)
        await test.inject(.crash, into: .follower, for: .seconds(60))
        await test.inject(.crash, into: .leader, for: .seconds(60))
        try await test.sleep(0.3)
        #expect(try await cluster.get("k", as: Int.self, consistency: level)?.value == 1)
        await #expect(throws: RoostError.self) {
          try await cluster.count(consistency: .preferLinearizable(orWithin: .milliseconds(300)))
        }
      }
    }
  }

  // Invariants: R11.
  @Test func retryPolicyRetriesOnlyUnexecutedRequestsByDefault() async throws {
    try await withFastCluster { test in
      var configuration = ClientConfiguration()
      configuration.failsFast = true
      let client = try test.client(configuration)
      await test.inject(.disconnect, into: client, for: .seconds(600))
      var policy = Retrier(initialBackoff: .milliseconds(1))
      var count = 0
      let error = await #expect(throws: RoostError.self) {
        try await policy.run {
          count += 1
          try await client.put("k", 1)
        }
      }
      #expect(count == 5 && error?.code == .unreachable)
      count = 0
      await #expect(throws: ServiceError.self) {
        try await policy.run {
          count += 1
          throw ServiceError()
        }
      }
      #expect(count == 1)
      policy = Retrier(initialBackoff: .milliseconds(1)) { $0 is ServiceError }
      let result = try await policy.run {
        count += 1
        if count < 4 { throw ServiceError() }
        return count
      }
      #expect(result == 4)
    }
  }
}
