import RoostRecipes
import Synchronization
import TestSupport
import Testing

/// Recipes that pass values on, against real servers.
@Suite(.inTurn) struct RecipeQueueTests {
  // Invariants: R5.
  @Test(.timeLimit(.minutes(5)))
  func eachElementIsTakenOnceAndInOrderWhileLeadersAreKilled() async throws {
    let count = scaled(12, full: 40)
    let servers = try Servers(3)
    defer { servers.end() }
    let clients = try servers.clients(4)
    let taken = try await servers.whileLeadersAreKilled {
      try await withThrowingTaskGroup(of: [[Int]].self) { group in
        for sender in 0..<2 {
          group.addTask {
            for number in 0..<count {
              try await Queue("q", in: clients[sender]).add([sender, number])
            }
            return []
          }
        }
        for receiver in 2..<4 {
          group.addTask {
            var taken: [[Int]] = []
            for _ in 0..<count { taken.append(try await Queue("q", in: clients[receiver]).next()) }
            return taken
          }
        }
        var all: [[[Int]]] = []
        for try await taken in group where !taken.isEmpty { all.append(taken) }
        return all
      }
    }
    let all = taken.flatMap { $0 }
    #expect(all.count == 2 * count && Set(all).count == 2 * count)
    for one in taken {
      for sender in 0..<2 {
        let numbers = one.filter { $0[0] == sender }.map { $0[1] }
        #expect(numbers == numbers.sorted(), "one receiver gets each sender's elements in order")
      }
    }
    #expect(try await Queue<[Int]>("q", in: clients[0]).nextIfAny() == nil)
  }

  // Invariants: R5.
  @Test(.timeLimit(.minutes(2)))
  func theMostUrgentElementComesFirst() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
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
  func nothingIsTakenBeforeItsTime() async throws {
    let servers = try Servers(scaled(1, full: 3))
    defer { servers.end() }
    _ = try await servers.leader()
    let clients = try servers.clients(2)
    let queue = DelayQueue<Int>("d", in: clients[0])
    let clock = ContinuousClock()
    let start = clock.now
    // Far enough apart that slow additions don't change the order.
    for delay in [2400, 300, 300, 1200] { try await queue.add(delay, after: .milliseconds(delay)) }
    var order: [Int] = []
    for place in 0..<4 {
      let delay = try await DelayQueue<Int>("d", in: clients[place % 2]).next()
      #expect(clock.now - start >= .milliseconds(delay))
      order.append(delay)
    }
    #expect(order == [300, 300, 1200, 2400])
    #expect(try await queue.count() == 0)
    // What became due while nobody waited is found, and several at once.
    for number in 0..<3 { try await queue.add(number, after: .milliseconds(100)) }
    try await Task.sleep(for: .milliseconds(400))
    var late: Set<Int> = []
    for _ in 0..<3 { late.insert(try await queue.next()) }
    #expect(late == [0, 1, 2])
  }

  // Invariants: R6.
  @Test(.timeLimit(.minutes(5)))
  func everyJobIsDoneThoughWorkersDieAndLeadersAreKilled() async throws {
    let count = scaled(16, full: 60)
    let servers = try Servers(3)
    defer { servers.end() }
    let clients = try servers.clients(4, sessionLifetime: .seconds(4))
    let begun = Notebook<Int>()
    let queue = WorkQueue<Int>("jobs", in: clients[0])
    let workers = clients.dropFirst().map { client in
      Task {
        try await WorkQueue<Int>("jobs", in: client).run(workers: 3) { delivery in
          begun.write(delivery.job)
          // Some fail at first.
          if delivery.job % 7 == 0, delivery.attempt == 1 { throw RecipeFailure() }
          try await Task.sleep(for: .milliseconds(20))
          // Counts only if the job was still this worker's.
          try await client.atomically { t in
            t.requireHeld(delivery.grant)
            t.add(1, to: "done" / delivery.job)
          }
        }
      }
    }
    try await servers.whileLeadersAreKilled {
      for number in 0..<count {
        try await queue.add(number)
        // One of the workers' processes dies in the middle of its jobs.
        if number == count / 2 { await clients[1].close() }
      }
      try await queue.waitUntilEmpty()
    }
    let done = try await clients[0].entries(.prefix("done/"), as: Int.self).all()
    #expect(done.count == count)
    #expect(begun.notes.count { $0 == 7 } >= 2)
    for worker in workers { worker.cancel() }
    #expect(
      try await clients[0].count(.prefix("_roost/work-queue/jobs/")) == 1,
      "only the count of jobs is left"
    )
  }

  // Invariants: R6.
  @Test(.timeLimit(.minutes(2)))
  func aWorkerLearnsHowOftenAJobWasTried() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    let queue = WorkQueue<String>("jobs", in: try servers.client())
    try await queue.add("a")
    let clock = ContinuousClock()
    let start = clock.now
    await #expect(throws: RecipeFailure.self) {
      try await queue.next { _ in throw RecipeFailure() }
    }

    #expect(try await queue.next { "\($0.job) \($0.attempt)" } == "a 2")
    #expect(clock.now - start > .milliseconds(50), "the job rested")
    #expect(try await queue.count() == 0)
  }

  // MARK: Values

  // Invariants: R7.
  @Test(.timeLimit(.minutes(5)))
  func countersAndMapsLoseNothingWhileLeadersAreKilled() async throws {
    let count = scaled(10, full: 40)
    let servers = try Servers(3)
    defer { servers.end() }
    let clients = try servers.clients(3)
    try await servers.whileLeadersAreKilled {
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
  func aValueIsMadeOnceForAll() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    let clients = try servers.clients(4)
    let (once, flights) = (Crowd(), Crowd())
    @Sendable func make(_ crowd: Crowd) async throws -> Int {
      try await crowd.pass {
        try await Task.sleep(for: .milliseconds(50))
        return crowd.total
      }
    }
    func all(_ get: @escaping @Sendable (Cluster) async throws -> Int) async throws -> Set<Int> {
      try await withThrowingTaskGroup(of: Int.self) { group in
        for place in 0..<12 { group.addTask { try await get(clients[place % 4]) } }
        var values: Set<Int> = []
        for try await value in group { values.insert(value) }
        return values
      }
    }
    let first = try await all { try await Once("o", in: $0).value { _ in try await make(once) } }
    let again = try await all { try await Once("o", in: $0).value { _ in try await make(once) } }
    #expect(first == [1] && again == [1] && once.total == 1)
    let flight = try await all {
      try await SingleFlight("f", in: $0).value {
        // A caller that arrived after this flight would start another one.
        try await eventually {
          try await clients[0].admin.lock("_roost/single-flight/f/making").waiters.count
        } satisfies: {
          $0 == 11
        }
        return try await make(flights)
      }
    }
    #expect(flight == [1] && flights.total == 1)
    // Who comes later gets a fresh value.
    #expect(try await SingleFlight("f", in: clients[0]).value { try await make(flights) } == 2)
    // If the first one fails, another makes it.
    let failed = Tally()
    let rest = try await all { client in
      do {
        return try await SingleFlight("g", in: client).value {
          try await Task.sleep(for: .milliseconds(50))
          if failed.add() == 1 { throw RecipeFailure() }
          return 7
        }
      } catch is RecipeFailure { return 0 }
    }
    #expect(rest == [0, 7])
  }
}

/// What a test's own work throws.
struct RecipeFailure: Error, Equatable {}
