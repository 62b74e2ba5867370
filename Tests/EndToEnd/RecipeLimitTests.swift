import RoostRecipes
import Synchronization
import TestSupport
import Testing

/// Recipes that hold back or go on, against real servers.
@Suite(.inTurn) struct RecipeLimitTests {
  /// Calls `take` repeatedly, and returns the time spans of the admitted calls in completion order.
  private static func passes(
    _ clients: [Cluster],
    for time: Duration,
    _ take: @escaping @Sendable (Cluster) async throws -> Bool
  ) async throws -> [ClosedRange<Duration>] {
    let clock = ContinuousClock()
    let start = clock.now
    return try await withThrowingTaskGroup(of: [ClosedRange<Duration>].self) { group in
      for client in clients {
        group.addTask {
          var passes: [ClosedRange<Duration>] = []
          // On a busy machine the time may be over before a task begins: each asks once all the same.
          repeat {
            let before = clock.now - start
            if try await take(client) { passes.append(before...(clock.now - start)) }
            try await Task.sleep(for: .milliseconds(scaled(30, full: 5)))
          } while clock.now - start < time
          return passes
        }
      }
      var all: [ClosedRange<Duration>] = []
      for try await passes in group { all += passes }
      return all.sorted { $0.upperBound < $1.upperBound }
    }
  }

  // Invariants: R10.
  @Test(.timeLimit(.minutes(2)))
  func noWindowLetsMoreThroughThanItsLimit() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    _ = try await servers.leader()
    let clients = try servers.clients(3)
    let window = Duration.milliseconds(500)
    let passes = try await Self.passes(clients, for: .seconds(scaled(1, full: 2))) {
      try await SlidingWindow("w", limit: 5, per: window, in: $0).take()
    }
    // How many more get through depends on the machine.
    #expect(passes.count >= 1, "\(passes)")
    // A call is admitted at an unknown point in its span, so count only spans inside the window.
    for start in passes.map(\.lowerBound) {
      let admitted = passes.count {
        $0.lowerBound >= start && $0.upperBound <= start + window * 0.8
      }
      #expect(admitted <= 5, "\(passes)")
    }
    let clock = ContinuousClock()
    let start = clock.now
    for _ in 0..<11 { try await SlidingWindow("v", limit: 5, per: window, in: clients[0]).wait() }
    #expect(clock.now - start >= window * 2)
  }

  // Invariants: R10.
  @Test(.timeLimit(.minutes(2)))
  func aBucketGivesABurstAndThenASteadyRate() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    _ = try await servers.leader()
    let clients = try servers.clients(3)
    let interval = Duration.milliseconds(100)
    let passes = try await Self.passes(clients, for: .seconds(scaled(1, full: 3))) {
      try await TokenBucket("b", capacity: 10, interval: interval, in: $0).take()
    }
    #expect(!passes.isEmpty)
    for (earlierCount, pass) in passes.enumerated() {
      #expect(earlierCount <= 10 + Int(pass.upperBound / interval), "\(passes)")
    }
  }

  // Invariants: R10.
  @Test(.timeLimit(.minutes(2)))
  func aBrokenServiceIsSparedByAllAndTriedByOne() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    _ = try await servers.leader()
    let clients = try servers.clients(3)
    var breakers: [CircuitBreaker] = []
    for client in clients {
      let rest = Duration.seconds(600)
      breakers.append(try await CircuitBreaker("s", limit: 3, cooldown: rest, in: client))
    }
    let repairs = Tally()
    let calls = Tally()
    @Sendable func call(
      _ breaker: CircuitBreaker,
      until isDone: @escaping @Sendable () -> Bool = { true }
    ) async -> String {
      do {
        return try await breaker.run {
          calls.add()
          try await eventually(isDone)
          if repairs.count == 0 { throw RecipeFailure() }
          return "done"
        }
      } catch is CircuitBreaker.Open { return "spared" } catch { return "failed" }
    }
    for breaker in breakers { #expect(await call(breaker) == "failed") }
    try await eventually { breakers.allSatisfy(\.isOpen) }
    for breaker in breakers { #expect(await call(breaker) == "spared") }
    #expect(calls.count == 3)
    /// Calls all breakers at once. A trial call lasts until the other two have returned.
    func tryAll() async -> [String] {
      let returned = Tally()
      return await withTaskGroup(of: String.self) { group in
        for breaker in breakers {
          group.addTask {
            defer { returned.add() }
            return await call(breaker) { !breaker.isOpen || returned.count == 2 }
          }
        }
        return await group.reduce(into: []) { $0.append($1) }.sorted()
      }
    }
    /// Ends the cooldown early, and returns the results of the first round with a trial call.
    func runTrial() async throws -> [String] {
      let cooldown = try await clients[0].get("_roost/circuit-breaker/s/rest", as: Int.self)
      #expect(cooldown?.lease != nil)
      try await clients[0].remove(try #require(cooldown).key)
      return try await eventually(tryAll) { $0 != ["spared", "spared", "spared"] }
    }
    #expect(try await runTrial() == ["failed", "spared", "spared"])
    repairs.add()
    #expect(try await runTrial() == ["done", "spared", "spared"])
    try await eventually { !breakers.contains(where: \.isOpen) }
    #expect(await tryAll() == ["done", "done", "done"])
  }

  // Invariants: R11.
  @Test(.timeLimit(.minutes(2)))
  func withoutALeaderAReaderGetsWhatIsNewEnough() async throws {
    let servers = try Servers(3)
    defer { servers.end() }
    let leader = try await servers.leader()
    let cluster = try servers.client()
    try await cluster.put("k", 1)
    let fresh = try await cluster.getNewest(
      "k",
      as: Int.self,
      timeout: .seconds(30),
      orWithin: .seconds(60)
    )
    #expect(fresh.entry?.value == 1 && fresh.age == .zero)
    // A node that was just told of the write.
    let other = (1...3).first { $0 != leader } ?? 1
    #expect(try await servers.client(of: [other]).get("k", as: Int.self) != nil)
    for node in 1...3 where node != other { servers.crash(node) }
    try await Task.sleep(for: .milliseconds(300))
    let old = try await cluster.getNewest(
      "k",
      as: Int.self,
      timeout: .milliseconds(300),
      orWithin: .seconds(60)
    )
    #expect(old.entry?.value == 1 && old.age > .milliseconds(300))
  }

  // Invariants: R11.
  @Test func aPolicyRepeatsOnlyWhatSurelyDidNotHappen() async throws {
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
    let third = try await policy.run {
      count += 1
      if count < 4 { throw RecipeFailure() }
      return count
    }
    #expect(third == 4)
  }
}
