import RoostRecipes
import Synchronization
import TestSupport
import Testing

/// Tests the election, lock, barrier, and group recipes against real servers.
@Suite(.realTime) struct RecipeLockTests {
  // Invariants: R1.
  @Test(.timeLimit(.minutes(5)))
  func electionHasSingleWinnerDuringRaftLeaderCrashes() async throws {
    let servers = try Servers(3)
    defer { servers.shutDown() }
    let clients = try servers.clients(4)
    let tracker = ConcurrencyTracker()
    let terms = ConcurrentList<String>()
    let observations = AtomicCounter()
    let observer = Task {
      var observedLeaders: [String] = []
      for try await leader in Election<String>("e", in: clients[0]).leaders {
        observations.increment()
        if let leader { observedLeaders.append(leader.value) }
        if observedLeaders.count == 12 { break }
      }
      return observedLeaders
    }
    // The observer would miss terms that end before its watch starts.
    try await eventually { observations.count > 0 }
    try await servers.withLeaderCrashes {
      try await withThrowingTaskGroup(of: Void.self) { group in
        for (index, client) in clients.enumerated() {
          group.addTask {
            let election = Election<String>("e", in: client)
            for term in 0..<3 {
              try await election.lead(as: "\(index).\(term)") { grant in
                try await tracker.track {
                  terms.append("\(index).\(term)")
                  try await client.put("leader", index, under: grant)
                  try await Task.sleep(for: .milliseconds(50))
                }
              }
            }
          }
        }
        try await group.waitForAll()
      }
    }
    #expect(tracker.peak == 1 && tracker.total >= 12)
    #expect(try await Set(observer.value) == Set(terms.elements))
    #expect(try await Election<String>("e", in: clients[0]).leader() == nil)
  }

  // Invariants: R1.
  @Test(.timeLimit(.minutes(2)))
  func electionReplacesLeaderWhenClientCloses() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    let clients = try servers.clients(2)
    let (electedEvents, continuation) = AsyncStream.makeStream(of: Void.self)
    let first = Task {
      try await Election<Int>("e", in: clients[0]).lead(as: 0) { _ in
        continuation.yield()
        try await Task.sleep(for: .seconds(60))
      }
    }
    for await _ in electedEvents { break }
    let second = Task { try await Election<Int>("e", in: clients[1]).lead(as: 1) { $0.token } }
    await clients[0].close()
    #expect(try await second.value > 1)
    first.cancel()
    await #expect(throws: (any Error).self) { try await first.value }
  }

  // Invariants: R3.
  @Test(.timeLimit(.minutes(5)))
  func readWriteLockAndSemaphoreLimitConcurrencyDuringLeaderCrashes() async throws {
    let servers = try Servers(3)
    defer { servers.shutDown() }
    let clients = try servers.clients(3)
    let (readers, writers, permits) = (
      ConcurrencyTracker(), ConcurrencyTracker(), ConcurrencyTracker()
    )
    try await servers.withLeaderCrashes {
      try await withThrowingTaskGroup(of: Void.self) { group in
        for index in 0..<24 {
          let client = clients[index % 3]
          let lock = ReadWriteLock("rw", in: client)
          group.addTask {
            if index % 4 == 0 {
              try await lock.write { _ in
                try await writers.track {
                  #expect(readers.current == 0)
                  try await Task.sleep(for: .milliseconds(10))
                }
              }
            } else {
              try await lock.read { _ in
                try await readers.track {
                  #expect(writers.current == 0)
                  try await Task.sleep(for: .milliseconds(30))
                }
              }
            }
            try await DistributedSemaphore("s", permits: 5, in: client).withPermits { _ in
              try await permits.track {
                try await eventually { permits.peak > 1 }
                try await Task.sleep(for: .milliseconds(30))
              }
            }
          }
        }
        try await group.waitForAll()
      }
    }
    #expect(writers.peak == 1 && writers.total == 6)
    #expect(readers.peak > 1 && readers.total == 18)
    #expect((2...5).contains(permits.peak) && permits.total == 24)
  }

  // Invariants: R3.
  @Test(.timeLimit(.minutes(2)))
  func mutexReportsWaiterCount() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    let clients = try servers.clients(2)
    let mutex = FairMutex("m", in: clients[0].namespace("a"))
    #expect(try await mutex.load() == (0, false))
    try await mutex.withLock { _ in
      let waiters = (0..<3).map { _ in
        Task { try await FairMutex("m", in: clients[1].namespace("a")).withLock { _ in } }
      }
      try await eventually({ try await mutex.load() }) { $0.waiters == 3 }
      for task in waiters { task.cancel() }
      let load = try await mutex.load()
      #expect(load.isHeld)
    }
    let semaphore = DistributedSemaphore("s", permits: 1, in: clients[0])
    let inner = try await semaphore.withPermits { _ in
      try await DistributedSemaphore("s", permits: 1, in: clients[1]).withPermitsIfFree { _ in true
      }
    }
    #expect(inner == nil)
  }

  // MARK: Barriers and groups

  // Invariants: R4.
  @Test(.timeLimit(.minutes(5)))
  func latchesAndBarriersBlockUntilAllPartiesArrive() async throws {
    let servers = try Servers(3)
    defer { servers.shutDown() }
    let clients = try servers.clients(4)
    let arrivals = AtomicCounter()
    let entries = AtomicCounter()
    try await servers.withLeaderCrashes {
      try await withThrowingTaskGroup(of: Void.self) { group in
        for client in clients {
          group.addTask {
            for round in 1...5 {
              arrivals.increment()
              try await CyclicBarrier("c", parties: 4, in: client).arrive()
              #expect(arrivals.count >= 4 * round)
            }
            for round in 1...3 {
              try await DoubleBarrier("d", parties: 4, in: client).run {
                entries.increment()
                try await Task.sleep(for: .milliseconds(20))
              }
              #expect(entries.count >= 4 * round)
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
    #expect(arrivals.count == 20 && entries.count == 12)
    #expect(
      try await clients[0].get("_roost/count-down-latch/l", as: Int.self)?.value == 8,
      "each countDown() should be applied exactly once"
    )
  }

  // Invariants: R4.
  @Test(.timeLimit(.minutes(2)))
  func cyclicBarrierIgnoresCancelledArrival() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    let clients = try servers.clients(3)
    let first = Task { try await CyclicBarrier("c", parties: 2, in: clients[0]).arrive() }
    let participantKeys = Keys.prefix("_roost/cyclic-barrier/c/seats/")
    try await eventually { try await clients[2].count(participantKeys) > 0 }
    first.cancel()
    await #expect(throws: CancellationError.self) { try await first.value }
    let second = Task { try await CyclicBarrier("c", parties: 2, in: clients[1]).arrive() }
    try await eventually { try await clients[2].count(participantKeys) > 0 }
    #expect(
      try await clients[2].count(participantKeys) == 1,
      "the barrier should not trip with only one party"
    )
    try await CyclicBarrier("c", parties: 2, in: clients[2]).arrive()
    try await second.value
  }

  // Invariants: R4.
  @Test(.timeLimit(.minutes(2)))
  func barrierBlocksUntilOpenedOrOwnerCloses() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    let clients = try servers.clients(2)
    let (gate, remoteGate) = (Barrier("g", in: clients[0]), Barrier("g", in: clients[1]))
    try await remoteGate.pass()
    for opensExplicitly in [true, false] {
      try await gate.close(expiration: .client)
      let completions = AtomicCounter()
      async let waiter: Void = {
        try await remoteGate.pass()
        completions.increment()
      }()
      try await Task.sleep(for: .milliseconds(100))
      #expect(completions.count == 0)
      if opensExplicitly { try await gate.open() } else { await clients[0].close() }
      try await waiter
    }
  }

  // Invariants: R4.
  @Test(.timeLimit(.minutes(2)))
  func waitGroupWaitsOnlyForLiveClients() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    let clients = try servers.clients(3)
    let tracker = ConcurrencyTracker()
    let (startEvents, continuation) = AsyncStream.makeStream(of: Void.self)
    for client in clients.dropLast() {
      Task {
        try await WaitGroup("w", in: client).run {
          continuation.yield()
          try await tracker.track { try await Task.sleep(for: .milliseconds(300)) }
        }
      }
    }
    let stalledTask = Task {
      try await WaitGroup("w", in: clients[0]).run {
        continuation.yield()
        try await Task.sleep(for: .seconds(60))
      }
    }
    var count = 0
    for await _ in startEvents {
      count += 1
      if count == 3 { break }
    }
    let waiter = Task { try await WaitGroup("w", in: clients[2]).wait() }
    // The two finished tasks leave the group. The third remains until its client closes.
    try await eventually { try await clients[2].count(.prefix("_roost/wait-group/w/")) <= 1 }
    #expect(try await clients[2].count(.prefix("_roost/wait-group/w/")) == 1)
    await clients[0].close()
    try await waiter.value
    #expect(tracker.current == 0 && tracker.total == 2)
    stalledTask.cancel()
  }

  // Invariants: R9.
  @Test(.timeLimit(.minutes(2)))
  func groupContainsOnlyLiveMembers() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    let clients = try servers.clients(3)
    let members = try await MembershipGroup<Int>("g", in: clients[2]).members()
    let tasks = (0..<2).map { index in
      Task {
        try await MembershipGroup<Int>("g", in: clients[index]).join("m\(index)", as: index) {
          try await Task.sleep(for: .seconds(60))
        }
      }
    }
    try await members.wait { $0.entries.map(\.value) == [0, 1] }
    await #expect(throws: MembershipGroup<Int>.NameInUse.self) {
      try await MembershipGroup<Int>("g", in: clients[2]).join("m0", as: 2) {}
    }
    // Simulate session expiry by deleting the key. The member is still running, so it registers
    // again.
    let oldRevision = try #require(members["m1"]?.modified)
    try await clients[2].remove("_roost/group/g/m1")
    try await members.wait { ($0["m1"]?.modified ?? 0) > oldRevision }
    tasks[1].cancel()
    await clients[0].close()
    try await members.wait { $0.count == 0 }
    tasks[0].cancel()
    for task in tasks { await #expect(throws: (any Error).self) { try await task.value } }
  }
}
