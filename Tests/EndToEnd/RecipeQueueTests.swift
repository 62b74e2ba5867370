import RoostRecipes
import Synchronization
import TestSupport
import Testing

/// Tests the queue and shared value recipes against real servers.
@Suite(.realTime) struct RecipeQueueTests {
  // Invariants: R5.
  @Test(.timeLimit(.minutes(5)))
  func queueDeliversOnceInOrderDuringLeaderCrashes() async throws {
    let count = scaled(12, full: 40)
    let servers = try Servers(3)
    defer { servers.shutDown() }
    let clients = try servers.clients(4)
    let receivedByConsumer = try await servers.withLeaderCrashes {
      try await withThrowingTaskGroup(of: [[Int]].self) { group in
        for sender in 0..<2 {
          group.addTask {
            for index in 0..<count {
              try await Queue("q", in: clients[sender]).add([sender, index])
            }
            return []
          }
        }
        for receiver in 2..<4 {
          group.addTask {
            var received: [[Int]] = []
            for _ in 0..<count {
              received.append(try await Queue("q", in: clients[receiver]).next())
            }
            return received
          }
        }
        var results: [[[Int]]] = []
        for try await received in group where !received.isEmpty { results.append(received) }
        return results
      }
    }
    let allElements = receivedByConsumer.flatMap { $0 }
    #expect(allElements.count == 2 * count && Set(allElements).count == 2 * count)
    for received in receivedByConsumer {
      for sender in 0..<2 {
        let numbers = received.filter { $0[0] == sender }.map { $0[1] }
        #expect(numbers == numbers.sorted(), "each sender's elements should arrive in order")
      }
    }
    #expect(try await Queue<[Int]>("q", in: clients[0]).nextIfAny() == nil)
  }

  // Invariants: R5.
  @Test(.timeLimit(.minutes(2)))
  func priorityQueueDeliversInPriorityOrder() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    let cluster = try servers.client()
    let queue = PriorityQueue<String>("p", in: cluster)
    for (element, priority) in [("c", 300), ("a", 2), ("d", 300), ("b", 10)] as [(String, UInt32)] {
      try await queue.add(element, priority: priority)
    }
    #expect(try await queue.count() == 4)
    var order = ""
    for _ in 0..<4 { order += try await queue.next() }
    #expect(order == "abcd")
    async let next = queue.next()
    try await queue.add("late", priority: 1)
    #expect(try await next == "late")
  }

  // Invariants: R5.
  @Test(.timeLimit(.minutes(2)))
  func delayQueueWithholdsElementsUntilDue() async throws {
    let servers = try Servers(scaled(1, full: 3))
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let clients = try servers.clients(2)
    let queue = DelayQueue<Int>("d", in: clients[0])
    let clock = ContinuousClock()
    let start = clock.now
    // The delays are far enough apart that slow enqueues don't change the order.
    for delay in [2400, 300, 300, 1200] { try await queue.add(delay, after: .milliseconds(delay)) }
    var order: [Int] = []
    for index in 0..<4 {
      let delay = try await DelayQueue<Int>("d", in: clients[index % 2]).next()
      #expect(clock.now - start >= .milliseconds(delay))
      order.append(delay)
    }
    #expect(order == [300, 300, 1200, 2400])
    #expect(try await queue.count() == 0)
    // Elements that become due while no consumer is waiting are still delivered.
    for index in 0..<3 { try await queue.add(index, after: .milliseconds(100)) }
    try await Task.sleep(for: .milliseconds(400))
    var overdue: Set<Int> = []
    for _ in 0..<3 { overdue.insert(try await queue.next()) }
    #expect(overdue == [0, 1, 2])
  }

  // Invariants: R6.
  @Test(.timeLimit(.minutes(5)))
  func workQueueCompletesJobsDespiteWorkerAndLeaderCrashes() async throws {
    let count = scaled(16, full: 60)
    let servers = try Servers(3)
    defer { servers.shutDown() }
    let clients = try servers.clients(4, sessionLifetime: .seconds(4))
    let startedJobs = ConcurrentList<Int>()
    let queue = WorkQueue<Int>("jobs", in: clients[0])
    let workers = clients.dropFirst().map { client in
      Task {
        try await WorkQueue<Int>("jobs", in: client).run(workers: 3) { delivery in
          startedJobs.append(delivery.job)
          // Some jobs fail on their first run. That can be a later attempt, because a worker may
          // exit between claiming a job and running it.
          let runCount = startedJobs.elements.count { $0 == delivery.job }
          if delivery.job % 7 == 0, runCount == 1 { throw RecipeFailure() }
          try await Task.sleep(for: .milliseconds(20))
          // Record the completion only if this worker still holds the job.
          try await client.atomically { transaction in
            transaction.requireHeld(delivery.grant)
            transaction.add(1, to: "done" / delivery.job)
          }
        }
      }
    }
    try await servers.withLeaderCrashes {
      for index in 0..<count {
        try await queue.add(index)
        // Simulate a worker process exiting with jobs in progress.
        if index == count / 2 { await clients[1].close() }
      }
      try await queue.waitUntilEmpty()
    }
    let completedJobs = try await clients[0].entries(.prefix("done/"), as: Int.self).all()
    #expect(completedJobs.count == count)
    #expect(startedJobs.elements.count { $0 == 7 } >= 2)
    for worker in workers { worker.cancel() }
    #expect(
      try await clients[0].count(.prefix("_roost/work-queue/jobs/")) == 0,
      "no keys should remain"
    )
  }

  // Invariants: R6.
  @Test(.timeLimit(.minutes(2)))
  func workQueueReportsAttemptCount() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    let queue = WorkQueue<String>("jobs", in: try servers.client())
    try await queue.add("a")
    let clock = ContinuousClock()
    let start = clock.now
    await #expect(throws: RecipeFailure.self) {
      try await queue.next { _ in throw RecipeFailure() }
    }

    #expect(try await queue.next { "\($0.job) \($0.attempt)" } == "a 2")
    #expect(clock.now - start > .milliseconds(50), "the retry should be delayed")
    #expect(try await queue.count() == 0)
  }

  // MARK: Shared values

  // Invariants: R7.
  @Test(.timeLimit(.minutes(5)))
  func counterAndMapUpdatesSurviveLeaderCrashes() async throws {
    let count = scaled(10, full: 40)
    let servers = try Servers(3)
    defer { servers.shutDown() }
    let clients = try servers.clients(3)
    try await servers.withLeaderCrashes {
      try await withThrowingTaskGroup(of: Void.self) { group in
        for client in clients {
          group.addTask {
            for _ in 0..<count {
              try await SharedCounter("n", in: client).add()
              try await SharedMap<[Int]>("m", in: client).update("list") { $0 = ($0 ?? []) + [1] }
            }
          }
        }
        try await group.waitForAll()
      }
    }
    let counter = SharedCounter("n", in: clients[0])
    #expect(try await counter.value() == 3 * count)
    #expect(try await counter.change(from: 3 * count, to: 5))
    #expect(try await !counter.change(from: 3 * count, to: 6))
    let map = SharedMap<[Int]>("m", in: clients[0])
    #expect(try await map.get("list")?.count == 3 * count)
    try await map.update("list") { $0 = nil }
    #expect(try await map.count() == 0)
  }

  // Invariants: R8.
  @Test(.timeLimit(.minutes(2)))
  func singleFlightAndOnceRecipesDeduplicateComputation() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    let clients = try servers.clients(4)
    let (once, flights) = (ConcurrencyTracker(), ConcurrencyTracker())
    @Sendable func computeValue(_ tracker: ConcurrencyTracker) async throws -> Int {
      try await tracker.track {
        try await Task.sleep(for: .milliseconds(50))
        return tracker.total
      }
    }
    func collectValues(
      _ get: @escaping @Sendable (Cluster) async throws -> Int
    ) async throws -> Set<Int> {
      try await withThrowingTaskGroup(of: Int.self) { group in
        for index in 0..<12 { group.addTask { try await get(clients[index % 4]) } }
        var values: Set<Int> = []
        for try await value in group { values.insert(value) }
        return values
      }
    }
    let first = try await collectValues {
      try await Once("o", in: $0).value { _ in try await computeValue(once) }
    }
    let second = try await collectValues {
      try await Once("o", in: $0).value { _ in try await computeValue(once) }
    }
    #expect(first == [1] && second == [1] && once.total == 1)
    let flight = try await collectValues {
      try await SingleFlight("f", in: $0).value {
        // Wait for all other callers, because a late caller would compute the value again.
        try await eventually {
          try await clients[0].admin.lock("_roost/single-flight/f/making").waiters.count
        } satisfies: {
          $0 == 11
        }
        return try await computeValue(flights)
      }
    }
    #expect(flight == [1] && flights.total == 1)
    // A later caller computes a new value.
    #expect(
      try await SingleFlight("f", in: clients[0]).value { try await computeValue(flights) } == 2
    )
    // If the first caller fails, another caller computes the value.
    let attempts = AtomicCounter()
    let results = try await collectValues { client in
      do {
        return try await SingleFlight("g", in: client).value {
          try await Task.sleep(for: .milliseconds(50))
          if attempts.increment() == 1 { throw RecipeFailure() }
          return 7
        }
      } catch is RecipeFailure { return 0 }
    }
    #expect(results == [0, 7])
  }
}

/// An error that tests throw from the closures they pass to recipes.
struct RecipeFailure: Error, Equatable {}
