import RoostRecipes
import Synchronization
import TestSupport
import Testing

/// Recipes that hold back or go on, against real servers.
@Suite(.serialized, .inTurn) struct RecipeLimitTests {
  /// Lets several clients pass as often as they can for a while, and answers when they did.
  private static func passes(
    _ clients: [Cluster],
    for time: Duration,
    _ take: @escaping @Sendable (Cluster) async throws -> Bool
  ) async throws -> [Duration] {
    let clock = ContinuousClock()
    let start = clock.now
    return try await withThrowingTaskGroup(of: [Duration].self) { group in
      for client in clients {
        group.addTask {
          var passes: [Duration] = []
          // On a busy machine the time may be over before a task begins: each asks once all the same.
          repeat {
            let before = clock.now - start
            if try await take(client) { passes.append(before) }
            try await Task.sleep(for: .milliseconds(5))
          } while clock.now - start < time
          return passes
        }
      }
      var all: [Duration] = []
      for try await passes in group { all += passes }
      return all.sorted()
    }
  }

  // Holds R10.
  @Test(.timeLimit(.minutes(2)))
  func noWindowLetsMoreThroughThanItsLimit() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    _ = try await servers.leader()
    let clients = try servers.clients(3)
    let window = Duration.milliseconds(500)
    let passes = try await Self.passes(clients, for: .seconds(2)) {
      try await SlidingWindow("w", limit: 5, per: window, in: $0).take()
    }
    // How many more get through depends on the machine.
    #expect(passes.count >= 1, "\(passes)")
    // The first of six that follow one another was asked for before it counted.
    for (first, sixth) in zip(passes, passes.dropFirst(5)) { #expect(sixth - first > window * 0.8) }
    let clock = ContinuousClock()
    let start = clock.now
    for _ in 0..<11 { try await SlidingWindow("v", limit: 5, per: window, in: clients[0]).wait() }
    #expect(clock.now - start >= window * 2)
  }

  // Holds R10.
  @Test(.timeLimit(.minutes(2)))
  func aBucketGivesABurstAndThenASteadyRate() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    _ = try await servers.leader()
    let clients = try servers.clients(3)
    let interval = Duration.milliseconds(100)
    let passes = try await Self.passes(clients, for: .seconds(3)) {
      try await TokenBucket("b", capacity: 10, interval: interval, in: $0).take()
    }
    let burst = passes.prefix { $0 < .milliseconds(400) }.count
    // How much of what it may let through is asked for in time depends on the machine.
    #expect(burst >= 1 && burst <= 14, "\(passes)")
    #expect(passes.count <= 10 + 31, "\(passes.count)")
  }

  // Holds R10.
  @Test(.timeLimit(.minutes(2)))
  func aBrokenServiceIsSparedByAllAndTriedByOne() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    _ = try await servers.leader()
    let clients = try servers.clients(3)
    var breakers: [CircuitBreaker] = []
    for client in clients {
      let rest = Duration.milliseconds(500)
      breakers.append(try await CircuitBreaker("s", limit: 3, restingFor: rest, in: client))
    }
    let repairs = Tally()
    let calls = Tally()
    @Sendable func call(_ breaker: CircuitBreaker) async -> String {
      do {
        return try await breaker.run {
          calls.add()
          try await Task.sleep(for: .milliseconds(20))
          if repairs.count == 0 { throw RecipeFailure() }
          return "done"
        }
      } catch is CircuitBreaker.Open { return "spared" } catch { return "failed" }
    }
    for breaker in breakers { #expect(await call(breaker) == "failed") }
    while !breakers.allSatisfy(\.isOpen) { try await Task.sleep(for: .milliseconds(5)) }
    for breaker in breakers { #expect(await call(breaker) == "spared") }
    #expect(calls.count == 3)
    func tryAll() async -> [String] {
      await withTaskGroup(of: String.self) { group in
        for breaker in breakers { group.addTask { await call(breaker) } }
        return await group.reduce(into: []) { $0.append($1) }.sorted()
      }
    }
    // The service has not recovered: one finds out, and the others go on waiting.
    try await Task.sleep(for: .milliseconds(800))
    #expect(await tryAll() == ["failed", "spared", "spared"])
    repairs.add()
    try await Task.sleep(for: .milliseconds(800))
    #expect(await tryAll() == ["done", "spared", "spared"])
    while breakers.contains(where: \.isOpen) { try await Task.sleep(for: .milliseconds(5)) }
    #expect(await tryAll() == ["done", "done", "done"])
  }

  // Holds R11.
  @Test(.timeLimit(.minutes(2)))
  func withoutALeaderAReaderGetsWhatIsNewEnough() async throws {
    let servers = try Servers(3)
    defer { servers.end() }
    let leader = try await servers.leader()
    let cluster = try servers.client()
    try await cluster.put("k", 1)
    let fresh = try await cluster.getNewest("k", as: Int.self, orWithin: .seconds(60))
    #expect(fresh.entry?.value == 1 && fresh.age == .zero)
    // A node that was just told of the write.
    let other = (1...3).first { $0 != leader } ?? 1
    while try await servers.client(of: [other]).getLocal("k", as: Int.self).entry == nil {
      try await Task.sleep(for: .milliseconds(10))
    }
    for node in 1...3 where node != other { servers.crash(node) }
    try await Task.sleep(for: .milliseconds(300))
    let old = try await cluster.getNewest(
      "k",
      as: Int.self,
      waitingAtMost: .milliseconds(300),
      orWithin: .seconds(60)
    )
    #expect(old.entry?.value == 1 && old.age > .milliseconds(300))
  }

  // Holds R11.
  @Test func aPolicyRepeatsOnlyWhatSurelyDidNotHappen() async throws {
    var policy = RetryPolicy()
    policy.firstPause = .milliseconds(1)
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
    policy.isWorthIt = { $0 is RecipeFailure }
    let third = try await policy.run {
      count += 1
      if count < 4 { throw RecipeFailure() }
      return count
    }
    #expect(third == 4)
  }
}
