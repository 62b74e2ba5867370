import RoostRecipes
import Synchronization
import TestSupport
import Testing

/// Recipes that keep people apart or together, against real servers.
@Suite(.inTurn) struct RecipeLockTests {
  // Invariants: R1.
  @Test(.timeLimit(.minutes(5)))
  func oneCandidateLeadsAtATimeWhileLeadersOfTheClusterAreKilled() async throws {
    let servers = try Servers(3)
    defer { servers.end() }
    let clients = try servers.clients(4)
    let crowd = Crowd()
    let terms = Notebook<String>()
    let observations = Tally()
    let observer = Task {
      var seen: [String] = []
      for try await leader in Election<String>("e", in: clients[0]).leaders {
        observations.add()
        if let leader { seen.append(leader.value) }
        if seen.count == 12 { break }
      }
      return seen
    }
    // The observer would miss terms that end before its watch starts.
    try await eventually { observations.count > 0 }
    try await servers.whileLeadersAreKilled {
      try await withThrowingTaskGroup(of: Void.self) { group in
        for (number, client) in clients.enumerated() {
          group.addTask {
            let election = Election<String>("e", in: client)
            for term in 0..<3 {
              try await election.lead(as: "\(number).\(term)") { grant in
                try await crowd.pass {
                  terms.write("\(number).\(term)")
                  try await client.put("leader", number, under: grant)
                  try await Task.sleep(for: .milliseconds(50))
                }
              }
            }
          }
        }
        try await group.waitForAll()
      }
    }
    #expect(crowd.most == 1 && crowd.total >= 12)
    #expect(try await Set(observer.value) == Set(terms.notes))
    #expect(try await Election<String>("e", in: clients[0]).leader() == nil)
  }

  // Invariants: R1.
  @Test(.timeLimit(.minutes(2)))
  func aLeaderThatDiesIsReplaced() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    let clients = try servers.clients(2)
    let (leading, leads) = AsyncStream.makeStream(of: Void.self)
    let first = Task {
      try await Election<Int>("e", in: clients[0]).lead(as: 0) { _ in
        leads.yield()
        try await Task.sleep(for: .seconds(60))
      }
    }
    for await _ in leading { break }
    let second = Task { try await Election<Int>("e", in: clients[1]).lead(as: 1) { $0.token } }
    await clients[0].close()
    #expect(try await second.value > 1)
    first.cancel()
    await #expect(throws: (any Error).self) { try await first.value }
  }

  // Invariants: R3.
  @Test(.timeLimit(.minutes(5)))
  func readersShareAndWritersAreAloneWhileLeadersAreKilled() async throws {
    let servers = try Servers(3)
    defer { servers.end() }
    let clients = try servers.clients(3)
    let (readers, writers, permits) = (Crowd(), Crowd(), Crowd())
    try await servers.whileLeadersAreKilled {
      try await withThrowingTaskGroup(of: Void.self) { group in
        for number in 0..<24 {
          let client = clients[number % 3]
          let lock = ReadWriteLock("rw", in: client)
          group.addTask {
            if number % 4 == 0 {
              try await lock.write { _ in
                try await writers.pass {
                  #expect(readers.now == 0)
                  try await Task.sleep(for: .milliseconds(10))
                }
              }
            } else {
              try await lock.read { _ in
                try await readers.pass {
                  #expect(writers.now == 0)
                  try await Task.sleep(for: .milliseconds(30))
                }
              }
            }
            try await Semaphore("s", permits: 5, in: client).withPermits { _ in
              try await permits.pass {
                try await eventually { permits.most > 1 }
                try await Task.sleep(for: .milliseconds(30))
              }
            }
          }
        }
        try await group.waitForAll()
      }
    }
    #expect(writers.most == 1 && writers.total == 6)
    #expect(readers.most > 1 && readers.total == 18)
    #expect((2...5).contains(permits.most) && permits.total == 24)
  }

  // Invariants: R3.
  @Test(.timeLimit(.minutes(2)))
  func aMutexTellsHowManyWait() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    let clients = try servers.clients(2)
    let mutex = FairMutex("m", in: clients[0].namespace("a"))
    #expect(try await mutex.load() == (0, false))
    try await mutex.withLock { _ in
      let waiting = (0..<3).map { _ in
        Task { try await FairMutex("m", in: clients[1].namespace("a")).withLock { _ in } }
      }
      try await eventually({ try await mutex.load() }) { $0.waiters == 3 }
      for task in waiting { task.cancel() }
      let load = try await mutex.load()
      #expect(load.isHeld)
    }
    let semaphore = Semaphore("s", permits: 1, in: clients[0])
    let inner = try await semaphore.withPermits { _ in
      try await Semaphore("s", permits: 1, in: clients[1]).withPermitsIfFree { _ in true }
    }
    #expect(inner == nil)
  }

  // MARK: Together

  // Invariants: R4.
  @Test(.timeLimit(.minutes(5)))
  func nobodyPassesALatchOrBarrierBeforeItsTime() async throws {
    let servers = try Servers(3)
    defer { servers.end() }
    let clients = try servers.clients(4)
    let arrived = Tally()
    let inside = Tally()
    try await servers.whileLeadersAreKilled {
      try await withThrowingTaskGroup(of: Void.self) { group in
        for client in clients {
          group.addTask {
            for round in 1...5 {
              arrived.add()
              try await CyclicBarrier("c", parties: 4, in: client).arrive()
              #expect(arrived.count >= 4 * round)
            }
            for round in 1...3 {
              try await DoubleBarrier("d", parties: 4, in: client).run {
                inside.add()
                try await Task.sleep(for: .milliseconds(20))
              }
              #expect(inside.count >= 4 * round)
            }
            let latch = CountDownLatch("l", count: 4, in: client)
            try await latch.countDown()
            try await latch.wait()
            #expect(try await latch.countDown() == 0)
          }
        }
        try await group.waitForAll()
      }
    }
    #expect(arrived.count == 20 && inside.count == 12)
    #expect(
      try await clients[0].get("_roost/count-down-latch/l", as: Int.self)?.value == 8,
      "each count counts once"
    )
  }

  // Invariants: R4.
  @Test(.timeLimit(.minutes(2)))
  func whoGivesUpAtABarrierHasNotArrived() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    let clients = try servers.clients(3)
    let first = Task { try await CyclicBarrier("c", parties: 2, in: clients[0]).arrive() }
    let seats = Keys.prefix("_roost/cyclic-barrier/c/seats/")
    try await eventually { try await clients[2].count(seats) > 0 }
    first.cancel()
    await #expect(throws: CancellationError.self) { try await first.value }
    let second = Task { try await CyclicBarrier("c", parties: 2, in: clients[1]).arrive() }
    try await eventually { try await clients[2].count(seats) > 0 }
    #expect(
      try await clients[2].get("_roost/cyclic-barrier/c/round", as: Int.self) == nil,
      "one is not two"
    )
    try await CyclicBarrier("c", parties: 2, in: clients[2]).arrive()
    try await second.value
  }

  // Invariants: R4.
  @Test(.timeLimit(.minutes(2)))
  func aGateHoldsUpWhoComesUntilItOpensOrItsKeeperDies() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    let clients = try servers.clients(2)
    let (gate, other) = (Barrier("g", in: clients[0]), Barrier("g", in: clients[1]))
    try await other.pass()
    for isOpened in [true, false] {
      try await gate.close(expiration: .client)
      let passed = Tally()
      async let pass: Void = {
        try await other.pass()
        passed.add()
      }()
      try await Task.sleep(for: .milliseconds(100))
      #expect(passed.count == 0)
      if isOpened { try await gate.open() } else { await clients[0].close() }
      try await pass
    }
  }

  // Invariants: R4.
  @Test(.timeLimit(.minutes(2)))
  func aWaitGroupWaitsForAllAndNotForTheDead() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    let clients = try servers.clients(3)
    let crowd = Crowd()
    let (begun, begins) = AsyncStream.makeStream(of: Void.self)
    for client in clients.dropLast() {
      Task {
        try await WaitGroup("w", in: client).run {
          begins.yield()
          try await crowd.pass { try await Task.sleep(for: .milliseconds(300)) }
        }
      }
    }
    let dead = Task {
      try await WaitGroup("w", in: clients[0]).run {
        begins.yield()
        try await Task.sleep(for: .seconds(60))
      }
    }
    var count = 0
    for await _ in begun {
      count += 1
      if count == 3 { break }
    }
    let waiting = Task { try await WaitGroup("w", in: clients[2]).wait() }
    // The two that are done leave; the third stays for as long as its client lives.
    try await eventually { try await clients[2].count(.prefix("_roost/wait-group/w/")) <= 1 }
    #expect(try await clients[2].count(.prefix("_roost/wait-group/w/")) == 1)
    await clients[0].close()
    try await waiting.value
    #expect(crowd.now == 0 && crowd.total == 2)
    dead.cancel()
  }

  // Invariants: R9.
  @Test(.timeLimit(.minutes(2)))
  func membersAreListedWhileTheyLive() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    let clients = try servers.clients(3)
    let members = try await Group<Int>("g", in: clients[2]).members()
    let tasks = (0..<2).map { number in
      Task {
        try await Group<Int>("g", in: clients[number]).join("m\(number)", as: number) {
          try await Task.sleep(for: .seconds(60))
        }
      }
    }
    try await members.wait { $0.entries.map(\.value) == [0, 1] }
    await #expect(throws: Group<Int>.NameInUse.self) {
      try await Group<Int>("g", in: clients[2]).join("m0", as: 2) {}
    }
    // It lives, but its session ends: it comes back.
    let old = try #require(members["m1"]?.modified)
    try await clients[2].remove("_roost/group/g/m1")
    try await members.wait { ($0["m1"]?.modified ?? 0) > old }
    tasks[1].cancel()
    await clients[0].close()
    try await members.wait { $0.count == 0 }
    tasks[0].cancel()
    for task in tasks { await #expect(throws: (any Error).self) { try await task.value } }
  }
}
