import RoostClient
import RoostRecipes
import RoostTesting
import RoostWire
import TestSupport
import Testing

/// Tests the cost and the failure handling of queues, in virtual time.
@Suite(.hangTimeout) struct WorkQueueTests {
  private struct JobError: Error {}

  private static func withCluster(
    members: Int = 1,
    _ body: (TestCluster) async throws -> Void
  ) async throws {
    try await TestCluster.with(members: members) { test in
      try await test.withFastForward { try await body(test) }
    }
  }

  private static func client(
    of test: TestCluster,
    recording calls: Recording<String> = Recording()
  ) throws -> ClusterClient {
    var configuration = ClientConfiguration()
    configuration.sessionLifetime = .seconds(2)
    configuration.hooks.call = { call in
      calls.append(call.operation)
      return { _ in }
    }
    return try test.client(configuration)
  }

  /// Runs workers until the queue is empty, and returns the failures that they reported.
  @discardableResult
  private static func drain(
    _ queue: WorkQueue<Int>,
    _ work: @escaping @Sendable (WorkQueue<Int>.Delivery) async throws -> Void
  ) async throws -> [WorkQueue<Int>.Failure] {
    let failures = Recording<WorkQueue<Int>.Failure>()
    let pool = Task { try await queue.run(workers: 1, work, onError: { failures.append($0) }) }
    try await queue.waitUntilEmpty()
    try await ClientClock.current.sleep(for: .milliseconds(50))
    pool.cancel()
    await #expect(throws: CancellationError.self) { try await pool.value }
    return failures.elements
  }

  // MARK: Cost

  @Test(.slow, arguments: [(1, 1), (1, 32), (8, 4)], [false, true])
  func jobCostsThreeCalls(shape: (Int, Int), trickles: Bool) async throws {
    let pool = (clients: shape.0, workers: shape.1)
    try await Self.withCluster { test in
      let queue = WorkQueue<Int>("w", in: test.cluster)
      let calls = Recording<String>()
      let jobCount = 40
      if !trickles { for job in 0..<jobCount { try await queue.add(job) } }
      let pools = try (0..<pool.clients).map { _ in
        let queue = WorkQueue<Int>("w", in: try Self.client(of: test, recording: calls))
        return Task {
          try await queue.run(workers: pool.workers) { delivery in
            try await delivery.complete { $0.add(1, to: "done") }
          }
        }
      }
      for job in 0..<(trickles ? jobCount : 0) {
        try await test.clock.sleep(for: .milliseconds(20))
        try await queue.add(job)
      }
      try await queue.waitUntilEmpty()
      try await test.clock.sleep(for: .seconds(1))
      // Each worker also has a pending claim.
      #expect(calls.elements.count == 3 * jobCount + pool.clients * pool.workers)
      #expect(try await test.cluster.get("done", as: Int.self)?.value == jobCount)
      for pool in pools { pool.cancel() }
    }
  }

  @Test func throughputGrowsWithWorkers() async throws {
    try await Self.withCluster { test in
      var times: [Duration] = []
      for workers in [1, 32] {
        let queue = WorkQueue<Int>("w\(workers)", in: test.cluster)
        for job in 0..<32 { try await queue.add(job) }
        let start = test.clock.now
        let pool = Task { try await queue.run(workers: workers) { _ in } }
        try await queue.waitUntilEmpty()
        times.append(start.duration(to: test.clock.now))
        pool.cancel()
      }
      #expect(times[0] >= times[1] * 8, "\(times)")
    }
  }

  @Test func contendedRecipesCostConstantCalls() async throws {
    try await Self.withCluster { test in
      let calls = Recording<String>()
      let client = try Self.client(of: test, recording: calls)
      for element in 0..<32 { try await SharedQueue("q", in: test.cluster).add(element) }
      func callsEach(_ body: @escaping @Sendable () async throws -> Bool) async throws -> (Int, Int)
      {
        let callCount = calls.elements.count
        let successCount = try await withThrowingTaskGroup(of: Bool.self) { group in
          for _ in 0..<32 { group.addTask { try await body() } }
          return try await group.reduce(0) { $0 + ($1 ? 1 : 0) }
        }
        return ((calls.elements.count - callCount + 31) / 32, successCount)
      }
      #expect(
        try await callsEach { try await SharedQueue<Int>("q", in: client).nextIfAny() != nil } == (
          3, 32
        )
      )
      let window = SlidingWindow("l", limit: 10, per: .seconds(9), in: client)
      #expect(try await callsEach { try await window.take() } == (1, 10))
      let bucket = TokenBucket("l", capacity: 10, interval: .seconds(9), in: client)
      #expect(try await callsEach { try await bucket.take() } == (1, 10))
      let barrier = CyclicBarrier("b", parties: 32, in: client)
      #expect(try await callsEach { try await barrier.arrive() == () } == (4, 32))
    }
  }

  // MARK: Failures

  // Invariants: R6.
  @Test func failingJobBecomesDeadLetterAndCanBeRetried() async throws {
    try await Self.withCluster { test in
      let queue = WorkQueue<Int>("w", maxAttempts: 3, in: test.cluster.namespace("app"))
      try await queue.add(7)
      let start = test.clock.now
      let failures = try await Self.drain(queue) { _ in throw JobError() }
      #expect(start.duration(to: test.clock.now) >= .milliseconds(300))
      #expect(failures.map(\.attempt) == [1, 2, 3] && failures.allSatisfy { $0.error is JobError })
      #expect(failures.map(\.isDeadLetter) == [false, false, true])
      let letter = try #require(try await queue.deadLetters.all().first)
      #expect(letter.element == 7 && letter.attempts == 3 && letter.reason == .failed)
      #expect(letter.message == "JobError()")
      #expect(try await queue.deadLetters.retry(letter))
      #expect(try await !queue.deadLetters.retry(letter))
      #expect(try await queue.next { [$0.job, $0.attempt] } == [7, 1])
      #expect(try await test.cluster.count() == 0)
    }
  }

  // Invariants: R6.
  @Test func jobThatKillsWorkersCountsTowardLimit() async throws {
    try await Self.withCluster { test in
      let queue = WorkQueue<Int>("w", maxAttempts: 2, in: test.cluster)
      try await queue.add(7)
      for attempt in 1...2 {
        let client = try Self.client(of: test)
        await #expect(throws: RoostError.self) {
          try await WorkQueue<Int>("w", in: client).next { delivery in
            #expect(delivery.attempt == attempt)
            await test.inject(.kill, into: client)
          }
        }
      }
      let failures = try await Self.drain(queue) { _ in Issue.record("the job was started again") }
      #expect(failures.map(\.isDeadLetter) == [true])
      let letter = try #require(try await queue.deadLetters.all().first)
      #expect(letter.reason == .workerLost && letter.attempts == 2)
      #expect(try await queue.deadLetters.remove(letter))
    }
  }

  @Test func cancelledAttemptDoesNotCount() async throws {
    try await Self.withCluster { test in
      let queue = WorkQueue<Int>("w", maxAttempts: 1, in: test.cluster)
      try await queue.add(7)
      let worker = Task {
        try await queue.next { _ in try await test.clock.sleep(for: .seconds(9)) }
      }
      try await test.clock.sleep(for: .milliseconds(200))
      worker.cancel()
      await #expect(throws: CancellationError.self) { try await worker.value }
      #expect(try await queue.next { $0.attempt } == 1)
    }
  }

  @Test func completedJobIsNotRedeliveredAndFencesLaterWrites() async throws {
    try await Self.withCluster { test in
      let space = test.cluster.namespace("app")
      let queue = WorkQueue<Int>("w", in: space)
      try await queue.add(7)
      let failures = try await Self.drain(queue) { delivery in
        try await space.put("scratch", 1, expiration: .grant(delivery.grant))
        try await delivery.complete { transaction in
          let sent = try await transaction.get("sent", as: Int.self) ?? 0
          transaction.put("sent", sent + 1)
        }
        try await delivery.complete { $0.add(1, to: "sent") }
      }
      #expect(failures.map { ($0.error as? RoostError)?.code } == [.fenced])
      #expect(try await test.cluster.entries(as: Int.self).all().map(\.key) == ["app/sent"])
      #expect(try await space.get("sent", as: Int.self)?.value == 1)
    }
  }

  @Test func oldWorkersLeaveUnreadableJobsForNewOnes() async throws {
    try await Self.withCluster { test in
      let queue = WorkQueue<String>("w", maxAttempts: 1, in: test.cluster)
      try await queue.add("new format")
      let old = Task {
        try await WorkQueue<Int>("w", maxAttempts: 1, in: test.cluster).next { _ in }
      }
      try await test.sleep(5)
      old.cancel()
      try #require(try await queue.deadLetters.count() == 0)
      #expect(try await queue.next { $0.attempt } == 1)
    }
  }

  @Test func jobThatStaysUnreadableBecomesDeadLetter() async throws {
    try await Self.withCluster { test in
      try await WorkQueue("w", in: test.cluster).add("text")
      // Rename the job as if it had been skipped 80 times.
      let job = try await test.cluster.entries(as: String.self).all()[0]
      try await test.cluster.remove(job)
      try await test.cluster.put("\(Key(bytes: job.key.bytes.dropLast(8)))50000000", job.value)
      let queue = WorkQueue<Int>("w", maxAttempts: 1, in: test.cluster)
      try await Self.drain(queue) { _ in }
      #expect(try await queue.deadLetters.all().map(\.reason) == [.unreadable])
    }
  }

  @Test(arguments: [false, true])
  func poolDrainsJobsInProgress(closesClient: Bool) async throws {
    try await Self.withCluster { test in
      let client = try Self.client(of: test)
      let queue = WorkQueue<Int>("w", in: test.cluster)
      for seconds in [3, 60, 1] { try await queue.add(seconds) }
      let pool = Task {
        try await WorkQueue<Int>("w", in: client).run(workers: 2, drainTimeout: .seconds(5)) {
          try await test.sleep(Double($0.job))
          try await client.withLock("nested") { _ in }
        }
      }
      try await test.sleep(1)
      let deadline = test.clock.now.advanced(by: .seconds(6))
      if closesClient { await client.close() } else { pool.cancel() }
      _ = await pool.result
      #expect(test.clock.now < deadline)
      #expect(try await queue.count() == 2)
      for job in [1, 60] { #expect(try await queue.next { [$0.job, $0.attempt] } == [job, 1]) }
    }
  }

  @Test func unreadableElementsAreSetAside() async throws {
    try await Self.withCluster { test in
      let cluster = test.cluster
      for text in ["x", "1"] {
        try await SharedQueue("q", in: cluster).add(text)
        try await PriorityQueue("q", in: cluster).add(text, priority: 3)
        try await DelayQueue("q", in: cluster).add(text, after: .milliseconds(5))
      }
      #expect(try await SharedQueue<Int>("q", in: cluster).nextIfAny() == 1)
      #expect(try await PriorityQueue<Int>("q", in: cluster).next() == 1)
      #expect(try await DelayQueue<Int>("q", in: cluster).next() == 1)
      let queue = PriorityQueue<String>("q", in: cluster)
      let deadLetters = [
        queue.deadLetters,
        SharedQueue("q", in: cluster).deadLetters, DelayQueue("q", in: cluster).deadLetters,
      ]
      for letters in deadLetters {
        let letter = try #require(try await letters.all().first)
        #expect(letter.element == "x" && letter.reason == .unreadable && letter.attempts == 0)
        try await letters.retry(letter)
      }
      try await queue.add("urgent", priority: 2)
      #expect([try await queue.next(), try await queue.next()] == ["urgent", "x"])
    }
  }

  @Test(arguments: [false, true])
  func runEndsWhenClientCloses(isBusy: Bool) async throws {
    try await Self.withCluster { test in
      let client = try Self.client(of: test)
      let queue = WorkQueue<Int>("w", in: client)
      if isBusy { try await queue.add(7) }
      let pool = Task {
        try await queue.run(workers: 1) { _ in try await test.clock.sleep(for: .seconds(1000)) }
      }
      try await test.clock.sleep(for: .milliseconds(200))
      await client.close()
      let error = await #expect(throws: RoostError.self) { try await pool.value }
      #expect(error?.code == .closed)
      #expect(try await WorkQueue<Int>("w", in: test.cluster).count() == (isBusy ? 1 : 0))
    }
  }

  @Test func idleConsumersSurviveSessionExpiry() async throws {
    try await Self.withCluster { test in
      let client = try Self.client(of: test)
      let jobs = Recording<Int>()
      let pool = Task {
        try await WorkQueue<Int>("w", in: client).run(workers: 2) { jobs.append($0.job) }
      }
      defer { pool.cancel() }
      async let element = SharedQueue<Int>("q", in: client).next()
      async let arrival: Void = CyclicBarrier("b", parties: 2, in: client).arrive()
      try await test.clock.sleep(for: .milliseconds(200))
      await test.inject(.disconnect, into: client, for: .seconds(12))
      try await test.clock.sleep(for: .seconds(12))
      try await SharedQueue("q", in: test.cluster).add(1)
      try await WorkQueue("w", in: test.cluster).add(2)
      try await CyclicBarrier("b", parties: 2, in: test.cluster).arrive()
      try await arrival
      try await WorkQueue<Int>("w", in: test.cluster).waitUntilEmpty()
      #expect(try await element == 1)
      #expect(jobs.elements == [2])
    }
  }

  /// Regression test: until the next renewal, each claim was lost at once and used up an attempt.
  @Test func outageThatSessionSurvivesCostsOneAttempt() async throws {
    // The outages end at different points in the cycle of failing renewals.
    for milliseconds in stride(from: 3000, to: 3800, by: 250) {
      try await Self.withCluster(members: 3) { test in
        let queue = WorkQueue<Int>("w", maxAttempts: 3, in: try Self.client(of: test))
        let attempts = Recording<Int>()
        try await queue.add(1)
        try await Self.drain(queue) { delivery in
          attempts.append(delivery.attempt)
          if delivery.attempt == 1 {
            for member in 1...2 {
              await test.inject(.isolation, into: .number(member), for: .milliseconds(milliseconds))
            }
          }
          try await test.clock.sleep(for: delivery.attempt == 1 ? .seconds(60) : .milliseconds(100))
        }
        let deadCount = try await queue.deadLetters.count()
        #expect(attempts.elements == [1, 2] && deadCount == 0, "outage of \(milliseconds) ms")
      }
    }
  }

  // MARK: Limits

  @Test func queuesDrainAtStorageQuota() async throws {
    try await Self.withCluster { test in
      let cluster = test.cluster
      for text in ["1", "x", "2"] {
        try await SharedQueue("q", in: cluster).add(text)
      }
      for job in [1, 2] { try await WorkQueue("q", in: cluster).add(job) }
      try await cluster.configure(.storageQuota, to: 1)
      let queue = WorkQueue<Int>("q", maxAttempts: 2, in: cluster)
      let error = await #expect(throws: RoostError.self) { try await queue.add(3) }
      #expect(error?.code == .storageFull)
      try await Self.drain(queue) { if $0.job == 2 { throw JobError() } }
      #expect(try await queue.deadLetters.all().map(\.reason) == [.failed])
      for expected in [1, 2, nil] {
        #expect(try await SharedQueue<Int>("q", in: cluster).nextIfAny() == expected)
      }
    }
  }

  @Test func capacityCountsJobsInProgress() async throws {
    try await Self.withCluster { test in
      let queue = WorkQueue<Int>("w", capacity: 2, in: test.cluster)
      for job in 0..<3 {
        let wasAdded = try await queue.addIfNotFull(job)
        #expect(wasAdded == (job < 2))
      }
      #expect(try await queue.next { _ in try await queue.addIfNotFull(3) } == false)
      #expect(try await queue.addIfNotFull(4))
      let error = await #expect(throws: RoostError.self) {
        try await queue.run(workers: 0) { _ in }
      }
      #expect(error?.code == .invalid)
    }
  }

  @Test func largestJobCanBeRetried() async throws {
    try await Self.withCluster { test in
      let queue = WorkQueue<[UInt8]>("w", in: test.cluster)
      try await queue.add([UInt8](repeating: 1, count: CommandLimits.valueByteCount))
      await #expect(throws: JobError.self) { try await queue.next { _ in throw JobError() } }
      #expect(try await queue.next { $0.job.count } == CommandLimits.valueByteCount)
    }
  }
}
