import RoostRecipes
import RoostTesting
import TestSupport
import Testing

/// Tests the order in which a client closes.
@Suite(.serialized, .hangTimeout) struct ShutdownTests {
  @Test(arguments: [3.0, 6])
  func closeKeepsLockUntilClosureReturns(stopSeconds: Double) async throws {
    try await withFastCluster { test in
      // The first closure outlasts the session's TTL, and the second outlasts the shutdown too.
      var configuration = ClientConfiguration()
      configuration.sessionLifetime = .seconds(2)
      configuration.shutdownTimeout = .seconds(5)
      let client = try test.client(configuration)
      let gauge = OccupancyGauge()
      let holder = Task {
        try await client.withLock("l") { _ in
          try await gauge.occupy {
            try? await test.sleep(60)
            try await Task { try await test.sleep(stopSeconds) }.value
          }
        }
      }
      try await test.sleep(0.1)
      let start = test.clock.now
      async let next: Void = test.cluster.withLock("l") { _ in await gauge.occupy {} }
      await client.close()
      #expect(start.duration(to: test.clock.now) < .seconds(min(stopSeconds, 5) + 0.1))
      try await next
      #expect(gauge.peak == 1)
      #expect(await holder.failureCode == .closed)
    }
  }

  @Test func closeEndsWaitForRateLimiter() async throws {
    try await withFastCluster { test in
      let client = try test.client()
      let bucket = TokenBucket("b", capacity: 1, interval: .seconds(60), in: client)
      try await bucket.wait()
      let waiter = Task { try await bucket.wait() }
      try await test.sleep(1)
      let start = test.clock.now
      await client.close()
      #expect(await waiter.failureCode == .closed)
      #expect(start.duration(to: test.clock.now) < .seconds(2))
    }
  }

  @Test func closureCanCloseItsOwnClient() async throws {
    try await withFastCluster { test in
      let client = try test.client()
      let start = test.clock.now
      _ = try? await client.withLock("l") { _ in await client.close() }
      try await client.run()
      try await test.cluster.withLock("l") { _ in }
      #expect(start.duration(to: test.clock.now) < .seconds(1))
    }
  }

  @Test func lossOfEnclosingLockEndsDraining() async throws {
    try await withFastCluster { test in
      let queue = WorkQueue<Int>("w", in: test.cluster)
      let start = test.clock.now
      try await queue.add(1)
      _ = try? await test.cluster.withLock("l") { _ in
        try await queue.run(workers: 1, drainTimeout: .seconds(30)) { _ in
          try await test.cluster.admin.forceRelease("l")
          try await test.sleep(60)
        }
      }
      #expect(start.duration(to: test.clock.now) < .seconds(1))
    }
  }

  @Test func jobThatFailsWhileDrainingIsReported() async throws {
    try await withFastCluster { test in
      let queue = WorkQueue<Int>("w", maxAttempts: 1, in: test.cluster)
      try await queue.add(1)
      await confirmation { didReport in
        let pool = Task {
          try await queue.run(workers: 1, drainTimeout: .seconds(5)) { _ in
            try await test.sleep(1)
            throw RoostError(.invalid, "failed")
          } onError: { failure in
            if failure.isDeadLetter { didReport() }
          }
        }
        try? await test.sleep(0.5)
        pool.cancel()
        #expect(await pool.failure is CancellationError)
      }
    }
  }

  @Test func jobThatIsRefusedByClosingClientKeepsItsAttempt() async throws {
    try await withFastCluster { test in
      let client = try test.client()
      let queue = WorkQueue<Int>("w", maxAttempts: 1, in: client)
      try await queue.add(1)
      let pool = Task {
        try await queue.run(workers: 1, drainTimeout: .seconds(5)) { _ in
          try await WorkQueue<Int>("empty", in: client).next { _ in }
        }
      }
      try await test.sleep(0.5)
      await client.close()
      #expect(await pool.failureCode == .closed)
      let successor = WorkQueue<Int>("w", in: test.cluster)
      try #require(try await successor.count() == 1)
      #expect(try await successor.next { $0.attempt } == 1)
    }
  }

  @Test func leaseIsKeptAliveUntilTaskIsCancelled() async throws {
    try await withFastCluster { test in
      let leases = test.cluster.leases
      let lease = try await leases.grant(for: .seconds(1))
      let task = Task { try await leases.keepAlive(lease) }
      try await test.sleep(2)
      #expect(try await leases.get(lease.id) != nil)
      task.cancel()
      #expect(await task.failure is CancellationError)
      try await test.sleep(2)
      #expect(try await leases.get(lease.id) == nil)
    }
  }

  @Test func poolOutlivesLostLockUnderWhichItsTaskWasCreated() async throws {
    try await withFastCluster { test in
      let client = test.cluster
      let queue = WorkQueue<Int>("w", in: test.cluster)
      var pool: Task<Void, any Error>?
      _ = try? await client.withLock("setup") { _ in
        pool = Task {
          try await client.withLock("pool") { _ in
            try await queue.run(workers: 1, drainTimeout: .seconds(5)) { _ in
              try await test.sleep(0.1)
            }
          }
        }
        try await test.sleep(0.1)
        try await client.admin.forceRelease("setup")
        try await test.sleep(60)
      }
      try await queue.add(1)
      try await test.sleep(0.5)
      #expect(try await queue.count() == 0)
      pool?.cancel()
    }
  }

  @Test func concurrentClosesAllWaitForDrainingJobs() async throws {
    try await withFastCluster { test in
      let client = try test.client()
      let gauge = OccupancyGauge()
      let queue = WorkQueue<Int>("w", in: client)
      for job in 0..<3 { try await queue.add(job) }
      let pool = Task {
        try await Election("e", in: client).lead(as: 1) { _ in
          try await queue.run(workers: 2, drainTimeout: .seconds(30)) { delivery in
            try await gauge.occupy {
              try await test.sleep(15)
              try await client.withLock("nested") { _ in await client.close() }
              try await delivery.complete { $0.add(1, to: "done") }
            }
          }
        }
      }
      try await test.sleep(1)
      await withTaskGroup { group in
        for _ in 0..<3 {
          group.addTask {
            await client.close()
            #expect(gauge.completedCount == 2)
          }
        }
      }
      #expect(await pool.failureCode == .closed)
      #expect(try await test.cluster.get("done", as: Int.self)?.value == 2)
      #expect(try await WorkQueue<Int>("w", in: test.cluster).next { $0.attempt } == 1)
    }
  }
}
