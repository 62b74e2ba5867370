import RoostRecipes
import Synchronization
import TestSupport
import Testing

/// Tests the rate limiting, circuit breaker, fallback read, and retry recipes against real servers.
@Suite(.realTime) struct RecipeLimitTests {
  /// Calls `take` repeatedly and returns the start and end time of each admitted call, in
  /// completion order.
  private static func measureAdmissions(
    _ clients: [Cluster],
    for duration: Duration,
    _ take: @escaping @Sendable (Cluster) async throws -> Bool
  ) async throws -> [ClosedRange<Duration>] {
    let clock = ContinuousClock()
    let start = clock.now
    return try await withThrowingTaskGroup(of: [ClosedRange<Duration>].self) { group in
      for client in clients {
        group.addTask {
          var admissions: [ClosedRange<Duration>] = []
          // Make at least one call, because on a busy machine the task may start after the
          // deadline.
          repeat {
            let callStart = clock.now - start
            if try await take(client) { admissions.append(callStart...(clock.now - start)) }
            try await Task.sleep(for: .milliseconds(scaled(30, full: 5)))
          } while clock.now - start < duration
          return admissions
        }
      }
      var allAdmissions: [ClosedRange<Duration>] = []
      for try await admissions in group { allAdmissions += admissions }
      return allAdmissions.sorted { $0.upperBound < $1.upperBound }
    }
  }

  // Invariants: R10.
  @Test(.timeLimit(.minutes(2)))
  func slidingWindowEnforcesLimit() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let clients = try servers.clients(3)
    let window = Duration.milliseconds(500)
    let admissions = try await Self.measureAdmissions(clients, for: .seconds(scaled(1, full: 2))) {
      try await SlidingWindow("w", limit: 5, per: window, in: $0).take()
    }
    // The exact number of admitted calls depends on the machine's speed.
    #expect(admissions.count >= 1, "\(admissions)")
    // Admission can happen at any time during a call, so count only calls fully inside the window.
    for start in admissions.map(\.lowerBound) {
      let admitted = admissions.count {
        $0.lowerBound >= start && $0.upperBound <= start + window * 0.8
      }
      #expect(admitted <= 5, "\(admissions)")
    }
    let clock = ContinuousClock()
    let start = clock.now
    for _ in 0..<11 { try await SlidingWindow("v", limit: 5, per: window, in: clients[0]).wait() }
    #expect(clock.now - start >= window * 2)
  }

  // Invariants: R10.
  @Test(.timeLimit(.minutes(2)))
  func tokenBucketLimitsBurstAndSustainedRate() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let clients = try servers.clients(3)
    let interval = Duration.milliseconds(100)
    let admissions = try await Self.measureAdmissions(clients, for: .seconds(scaled(1, full: 3))) {
      try await TokenBucket("b", capacity: 10, interval: interval, in: $0).take()
    }
    #expect(!admissions.isEmpty)
    for (earlierCount, admission) in admissions.enumerated() {
      #expect(earlierCount <= 10 + Int(admission.upperBound / interval), "\(admissions)")
    }
  }

  // Invariants: R10.
  @Test(.timeLimit(.minutes(2)))
  func circuitBreakerOpensForAllClientsAndAllowsOneTrialCall() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let clients = try servers.clients(3)
    var breakers: [CircuitBreaker] = []
    for client in clients {
      let cooldown = Duration.seconds(600)
      breakers.append(try await CircuitBreaker("s", limit: 3, cooldown: cooldown, in: client))
    }
    let repairs = AtomicCounter()
    let calls = AtomicCounter()
    @Sendable func call(
      _ breaker: CircuitBreaker,
      until isDone: @escaping @Sendable () -> Bool = { true }
    ) async -> String {
      do {
        return try await breaker.run {
          calls.increment()
          try await eventually(isDone)
          if repairs.count == 0 { throw RecipeFailure() }
          return "done"
        }
      } catch is CircuitBreaker.Open { return "rejected" } catch { return "failed" }
    }
    for breaker in breakers { #expect(await call(breaker) == "failed") }
    try await eventually { breakers.allSatisfy(\.isOpen) }
    for breaker in breakers { #expect(await call(breaker) == "rejected") }
    #expect(calls.count == 3)
    /// Calls all breakers at once. A trial call lasts until the other two have returned.
    func tryAll() async -> [String] {
      let completedCalls = AtomicCounter()
      return await withTaskGroup(of: String.self) { group in
        for breaker in breakers {
          group.addTask {
            defer { completedCalls.increment() }
            return await call(breaker) { !breaker.isOpen || completedCalls.count == 2 }
          }
        }
        return await group.reduce(into: []) { $0.append($1) }.sorted()
      }
    }
    /// Ends the cooldown early and repeats `tryAll` until a breaker allows a trial call.
    func runTrial() async throws -> [String] {
      let cooldown = try await eventually {
        try await clients[0].get("_roost/circuit-breaker/s/state/rest", as: Int.self)
      } satisfies: {
        $0 != nil
      }
      #expect(cooldown?.lease != nil)
      try await clients[0].remove(try #require(cooldown).key)
      return try await eventually(tryAll) { $0 != ["rejected", "rejected", "rejected"] }
    }
    #expect(try await runTrial() == ["failed", "rejected", "rejected"])
    repairs.increment()
    #expect(try await runTrial() == ["done", "rejected", "rejected"])
    try await eventually { !breakers.contains(where: \.isOpen) }
    #expect(await tryAll() == ["done", "done", "done"])
  }

  // Invariants: R11.
  @Test(.timeLimit(.minutes(2)))
  func getNewestFallsBackToStaleReadWithoutLeader() async throws {
    let servers = try Servers(3)
    defer { servers.shutDown() }
    let leader = try await servers.leader()
    let cluster = try servers.client()
    try await cluster.put("k", 1)
    let freshRead = try await cluster.getNewest(
      "k",
      as: Int.self,
      timeout: .seconds(30),
      orWithin: .seconds(60)
    )
    #expect(freshRead.entry?.value == 1 && freshRead.age == .zero)
    // A linearizable read ensures that the surviving follower has applied the write.
    let survivor = (1...3).first { $0 != leader } ?? 1
    #expect(try await servers.client(of: [survivor]).get("k", as: Int.self) != nil)
    for node in 1...3 where node != survivor { servers.crash(node) }
    try await Task.sleep(for: .milliseconds(300))
    let staleRead = try await cluster.getNewest(
      "k",
      as: Int.self,
      timeout: .milliseconds(300),
      orWithin: .seconds(60)
    )
    #expect(staleRead.entry?.value == 1 && staleRead.age > .milliseconds(300))
  }

  // Invariants: R11.
  @Test func retryPolicyRetriesOnlyUnexecutedRequestsByDefault() async throws {
    var policy = RetryPolicy()
    policy.initialBackoff = .milliseconds(1)
    var configuration = ClientConfiguration(endpoints: ["unix:/nowhere"])
    configuration.failsFast = true
    let cluster = try Cluster(configuration)
    var count = 0
    let error = await #expect(throws: ClientError.self) {
      try await policy.run {
        count += 1
        try await cluster.put("k", 1)
      }
    }
    #expect(count == 5 && error?.code == .unreachable)
    count = 0
    await #expect(throws: RecipeFailure.self) {
      try await policy.run {
        count += 1
        throw RecipeFailure()
      }
    }
    #expect(count == 1)
    policy.shouldRetry = { $0 is RecipeFailure }
    let result = try await policy.run {
      count += 1
      if count < 4 { throw RecipeFailure() }
      return count
    }
    #expect(result == 4)
  }
}
