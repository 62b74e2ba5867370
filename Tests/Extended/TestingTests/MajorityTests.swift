import RoostRecipes
import RoostTesting
import TestSupport
import Testing

/// Tests locks and registers that span three clusters.
@Suite(.serialized, .hangTimeout) struct MajorityTests {
  private static func withThreeClusters(
    _ body: ([TestCluster]) async throws -> Void
  ) async throws {
    try await withFastCluster { first in
      try await TestCluster.with(members: 1, seed: 2) { second in
        try await TestCluster.with(members: 1, seed: 3) { third in
          try await body([first, second, third])
        }
      }
    }
  }

  private static func powerOff(_ cluster: TestCluster) async {
    await cluster.inject(.powerLoss, into: .number(1), for: .seconds(100_000))
  }

  private static func hold(
    _ lock: MajorityLock,
    _ test: TestCluster
  ) async throws -> Task<Void, any Error> {
    let task = Task { try await lock.withLock { _ in try await test.sleep(1000) } }
    try await test.sleep(0.5)
    return task
  }

  // Invariants: R2.
  @Test func registerSurvivesLossOfOneCluster() async throws {
    try await Self.withThreeClusters { tests in
      await Self.powerOff(tests[0])
      try await withThrowingTaskGroup { group in
        for writer in 0..<3 {
          let register = MajorityRegister<[Int]>("n", on: try tests.map { try $0.client() })
          group.addTask {
            for count in 1...10 {
              let counts = try await register.update { counts in
                var counts = counts ?? [0, 0, 0]
                counts[writer] += 1
                return counts
              }
              #expect(counts?[writer] == count)
            }
          }
        }
        try await group.waitForAll()
      }
      let register = MajorityRegister<[Int]>("n", on: tests.map(\.cluster), timeout: .seconds(1))
      let counts = try await register.get()
      #expect(counts == [10, 10, 10])
      await tests[2].inject(.freeze, into: .number(1), for: .seconds(100))
      let start = tests[0].clock.now
      let error = await #expect(throws: RoostError.self) { try await register.update { $0 } }
      #expect(error?.code == .noQuorum && error?.mayHaveHappened == false)
      #expect(start.duration(to: tests[0].clock.now) < .milliseconds(1100))
    }
  }

  // Invariants: R2.
  @Test func lockSurvivesLossOfOneCluster() async throws {
    try await Self.withThreeClusters { tests in
      let lock = MajorityLock("one", on: tests.map(\.cluster))
      let gauge = OccupancyGauge()
      let (tokens, grants) = AsyncStream.makeStream(of: FencingToken.self)
      let start = tests[0].clock.now
      try await withThrowingTaskGroup { group in
        for worker in 0..<4 {
          group.addTask {
            for round in 0..<3 {
              try await lock.withLock { token in
                grants.yield(token)
                try await gauge.occupy { try await tests[1].sleep(0.02) }
              }
              if worker == 0, round == 0 { await Self.powerOff(tests[0]) }
            }
          }
        }
        try await group.waitForAll()
      }
      #expect(gauge.peak == 1 && gauge.completedCount == 12)
      grants.finish()
      var granted: [FencingToken] = []
      for await token in tokens { granted.append(token) }
      #expect(granted == Set(granted).sorted())
      #expect(start.duration(to: tests[0].clock.now) < .seconds(8), "a waiter needed its timer")
    }
  }

  @Test(.slow, arguments: [true, false])
  func uncontendedLockCostsAtMostFivePlainLocks(reusesHandle: Bool) async throws {
    try await Self.withThreeClusters { tests in
      let counter = CallCounter()
      let clients = try tests.map { try counter.client(of: $0) }
      let handle = MajorityLock("one", on: clients)
      try await handle.withLock { _ in }
      try await tests[0].sleep(0.1)
      let countBefore = counter.count
      for _ in 0..<10 {
        // A zero timeout also shows that the previous call released the lock before it returned.
        let lock = reusesHandle ? handle : MajorityLock("one", on: clients)
        try await lock.withLock(timeout: .zero) { _ in }
      }
      try await tests[0].sleep(0.1)
      // A plain lock costs two calls.
      #expect(counter.count - countBefore <= 10 * (reusesHandle ? 6 : 10))
    }
  }

  @Test func waiterIsNotifiedInsteadOfPolling() async throws {
    try await Self.withThreeClusters { tests in
      let test = tests[0]
      let counter = CallCounter()
      let ttl = Duration.seconds(2)
      let holder = try await Self.hold(MajorityLock("l", on: tests.map(\.cluster), ttl: ttl), test)
      let lock = MajorityLock("l", on: try tests.map { try counter.client(of: $0) }, ttl: ttl)
      let code = await Task { try await lock.withLock(timeout: .seconds(1)) { _ in } }.failureCode
      let waiter = Task { try await lock.withLock { _ in test.clock.now } }
      try await test.sleep(0.5)
      let countBefore = counter.count
      try await test.sleep(5)
      #expect(code == .lockBusy && counter.count == countBefore)
      let releaseTime = test.clock.now
      holder.cancel()
      let grantTime = try await waiter.value
      #expect(releaseTime.duration(to: grantTime) < .milliseconds(200))
    }
  }

  @Test func singleAttemptTakesOverFromCrashedHolder() async throws {
    try await Self.withThreeClusters { tests in
      let clients = try tests.map { try $0.client() }
      let ttl = Duration.seconds(3)
      let holder = try await Self.hold(MajorityLock("l", on: clients, ttl: ttl), tests[0])
      for (test, client) in zip(tests, clients) { await test.inject(.kill, into: client) }
      let lock = MajorityLock("l", on: tests.map(\.cluster), ttl: ttl)
      let early = await Task { try await lock.withLock(timeout: .zero) { _ in } }.failureCode
      try await tests[0].sleep(3)
      try await lock.withLock(timeout: .zero) { _ in }
      let holderCode = await holder.failureCode
      #expect(early == .lockBusy && holderCode == .lockLost)
    }
  }

  @Test func cancellationAtAnyPointFreesLock() async throws {
    try await Self.withThreeClusters { tests in
      let lock = MajorityLock("l", on: tests.map(\.cluster))
      for step in 0..<12 {
        let task = Task { try await lock.withLock { _ in try await tests[0].sleep(100) } }
        try await tests[0].clock.sleep(for: .microseconds(50 * step * step))
        task.cancel()
        let error = await task.failure
        #expect(error is CancellationError)
        try await MajorityLock("l", on: tests.map(\.cluster)).withLock(timeout: .zero) { _ in }
      }
    }
  }

  @Test func reportsErrorsThatRetryingCannotFix() async throws {
    try await Self.withThreeClusters { tests in
      let clients = try tests.map { try $0.client() }
      let lock = MajorityLock("l", on: clients)
      let nested = Task { try await lock.withLock { _ in try await lock.withLock { _ in } } }
      var codes = [await nested.failureCode]
      for test in tests { try await test.cluster.put("_roost/majority-register/r/accepted", "?") }
      codes.append(
        await Task { try await MajorityRegister<Int>("r", on: clients).get() }.failureCode
      )
      let holder = try await Self.hold(MajorityLock("l", on: tests.map(\.cluster)), tests[0])
      let waiter = try await Self.hold(lock, tests[0])
      for client in clients.dropFirst() { await client.close() }
      codes.append(await waiter.failureCode)
      holder.cancel()
      #expect(codes == [.lockAlreadyHeld, .unreadable, .closed])
    }
  }
}
