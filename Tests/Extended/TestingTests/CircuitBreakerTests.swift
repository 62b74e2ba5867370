import RoostRecipes
import RoostTesting
import TestSupport
import Testing

@Suite(.serialized, .hangTimeout) struct CircuitBreakerTests {
  private struct ServiceError: Error {}

  private static func call(_ breaker: CircuitBreaker, fails: Bool) async throws -> String {
    try await breaker.run {
      if fails { throw ServiceError() }
      return "done"
    } fallback: { error in
      error is CircuitBreaker.Open ? "skipped" : "\(error)"
    }
  }

  @Test(arguments: [TestCluster.ClientFault.disconnect, .freeze, .kill])
  func opensAndClosesWithoutCluster(fault: TestCluster.ClientFault) async throws {
    try await withFastCluster { test in
      let client = try test.client()
      let breaker = try await CircuitBreaker("s", limit: 3, cooldown: .seconds(2), in: client)
      await test.inject(fault, into: client, for: .seconds(20))
      let start = test.clock.now
      var results: [String] = []
      for _ in 0..<4 { results.append(try await Self.call(breaker, fails: true)) }
      #expect(results == ["ServiceError()", "ServiceError()", "ServiceError()", "skipped"])
      #expect(start.duration(to: test.clock.now) < .milliseconds(300))
      try await test.sleep(2)
      let trial = try await Self.call(breaker, fails: false)
      #expect(trial == "done" && !breaker.isOpen)
    }
  }

  @Test(arguments: ["timeout", "slow", "cancellation", "ignored"])
  func countsHangsAndSlowCallsButNotIgnoredErrors(kind: String) async throws {
    try await withFastCluster { test in
      var breaker = try await CircuitBreaker("s", limit: 2, in: test.cluster)
      if kind == "timeout" { breaker.callTimeout = .milliseconds(100) }
      if kind == "slow" { breaker.slowCallThreshold = .milliseconds(100) }
      breaker.isFailure = { !($0 is ServiceError) }
      for _ in 0..<2 {
        let didSucceed = try await breaker.run {
          try await test.sleep(0.5)
          if kind == "cancellation" { throw CancellationError() }
          if kind == "ignored" { throw ServiceError() }
          return true
        } fallback: { _ in
          false
        }
        #expect(didSucceed == (kind == "slow"))
      }
      #expect(breaker.isOpen == (kind != "ignored"))
    }
  }

  @Test func forcedBreakerStaysOpenUntilReset() async throws {
    try await withFastCluster { test in
      let local = try await CircuitBreaker("s", cooldown: .seconds(1), in: test.cluster)
      let remote = try await CircuitBreaker("s", cooldown: .seconds(1), in: test.client())
      try await local.forceOpen()
      #expect(local.isOpen)
      try await test.sleep(3)
      #expect(try await Self.call(remote, fails: false) == "skipped")
      try await remote.reset()
      try await test.sleep(0.1)
      #expect(!local.isOpen && !remote.isOpen)
    }
  }

  @Test func openingDuringOutageReachesOtherProcesses() async throws {
    try await withFastCluster { test in
      let client = try test.client()
      let local = try await CircuitBreaker("s", limit: 3, cooldown: .seconds(30), in: client)
      let remote = try await CircuitBreaker("s", limit: 3, in: test.cluster)
      await test.inject(.disconnect, into: client, for: .seconds(7))
      for _ in 0..<3 { _ = try await Self.call(local, fails: true) }
      try await test.sleep(8)
      #expect(remote.isOpen)
    }
  }

  @Test func trialSucceedsIfClusterFailsDuringCall() async throws {
    try await withFastCluster { test in
      let client = try test.client()
      let breaker = try await CircuitBreaker("s", limit: 1, cooldown: .seconds(1), in: client)
      _ = try await Self.call(breaker, fails: true)
      #expect(breaker.isOpen)
      try await test.sleep(2)
      try await breaker.run {
        await test.inject(.sessionExpiry, into: client, for: .seconds(5))
        try await test.sleep(1)
      }
      #expect(!breaker.isOpen)
    }
  }

  @Test func errorRateCountsCallsOfAllProcesses() async throws {
    try await withFastCluster { test in
      let counter = CallCounter()
      let healthy = try await CircuitBreaker("s", errorRate: 0.5, in: counter.client(of: test))
      let failing = try await CircuitBreaker("s", errorRate: 0.5, in: test.cluster)
      let start = test.clock.now
      for _ in 0..<20 { _ = try await Self.call(healthy, fails: false) }
      #expect(test.clock.now == start, "successful calls must not wait for the cluster")
      try await test.sleep(1)
      #expect(counter.count <= 3)
      for _ in 0..<19 { _ = try await Self.call(failing, fails: true) }
      #expect(!failing.isOpen)
      _ = try await Self.call(failing, fails: true)
      try await test.sleep(0.1)
      let result = try await Self.call(healthy, fails: false)
      #expect(failing.isOpen && result == "skipped")
    }
  }

  @Test func errorRateIgnoresFewCallsAndEarlierWindows() async throws {
    try await withFastCluster { test in
      let window = Duration.seconds(1)
      let breaker = try await CircuitBreaker("s", errorRate: 1, within: window, in: test.cluster)
      for _ in 0..<2 {
        for _ in 0..<9 { _ = try await Self.call(breaker, fails: true) }
        try await test.sleep(1.5)
        let count = try await test.cluster.count()
        #expect(!breaker.isOpen && count == 0)
      }
    }
  }

  @Test func recoversFromUnreadableCounter() async throws {
    try await withFastCluster { test in
      try await test.cluster.put("_roost/circuit-breaker/s/counts/failures", "many")
      let first = try await CircuitBreaker("s", limit: 2, in: test.cluster)
      let second = try await CircuitBreaker("s", limit: 2, in: test.client())
      for breaker in [first, second, second] { _ = try await Self.call(breaker, fails: true) }
      try await test.sleep(0.1)
      #expect(first.isOpen)
    }
  }

  @Test(arguments: [0, 1.5, Double.nan]) func rejectsInvalidErrorRate(rate: Double) async throws {
    try await withFastCluster { test in
      let task = Task { try await CircuitBreaker("s", errorRate: rate, in: test.cluster) }
      let code = await task.failureCode
      #expect(code == .invalid)
    }
  }
}
