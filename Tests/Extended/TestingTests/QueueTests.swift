import RoostRecipes
import RoostTesting
import TestSupport
import Testing

/// Tests the order and timing of queue deliveries.
@Suite(.serialized, .hangTimeout) struct QueueTests {
  private struct JobError: Error {}

  // Invariants: R5.
  @Test func priorityQueueDeliversInPriorityOrder() async throws {
    try await withFastCluster { test in
      let queue = PriorityQueue<String>("p", in: test.cluster)
      let elements: [(String, UInt32)] = [("c", 300), ("a", 2), ("d", 300), ("b", 10)]
      for (element, priority) in elements { try await queue.add(element, priority: priority) }
      #expect(try await queue.count() == 4)
      var order = ""
      for _ in 0..<4 { order += try await queue.next() }
      #expect(order == "abcd")
      async let next = queue.next()
      try await queue.add("late", priority: 1)
      #expect(try await next == "late")
    }
  }

  // Invariants: R5.
  @Test func delayQueueWithholdsElementsUntilDue() async throws {
    try await withFastCluster { test in
      let queues = [test.cluster, try test.client()].map { DelayQueue<Int>("d", in: $0) }
      let start = test.clock.now
      for delay in [2400, 300, 300, 1200] {
        try await queues[0].add(delay, after: .milliseconds(delay))
      }
      for (index, delay) in [300, 300, 1200, 2400].enumerated() {
        #expect(try await queues[index % 2].next() == delay)
        #expect(start.duration(to: test.clock.now) >= .milliseconds(delay))
      }
      #expect(try await queues[0].count() == 0)
      // Elements that become due while no consumer is waiting are still delivered.
      for index in 0..<3 { try await queues[0].add(index, after: .milliseconds(100)) }
      try await test.sleep(0.4)
      var overdue: Set<Int> = []
      for _ in 0..<3 { overdue.insert(try await queues[0].next()) }
      #expect(overdue == [0, 1, 2])
    }
  }

  // Invariants: R6.
  @Test func workQueueDelaysRetryAndReportsAttemptCount() async throws {
    try await withFastCluster { test in
      let queue = WorkQueue<String>("jobs", in: test.cluster)
      try await queue.add("a")
      let start = test.clock.now
      await #expect(throws: JobError.self) { try await queue.next { _ in throw JobError() } }
      #expect(try await queue.next { "\($0.job) \($0.attempt)" } == "a 2")
      #expect(start.duration(to: test.clock.now) > .milliseconds(50))
      #expect(try await queue.count() == 0)
    }
  }

  @Test func recipesNeedOnlyWriteAndLockPermissionForKeyspace() async throws {
    try await TestCluster.with(members: 1, requiresAuthentication: true) { test in
      let client = try await test.client(
        user: "anna",
        permissions: [.write("app/"), .lock("app/")]
      )
      let space = client.namespace("app")
      let queue = WorkQueue<Int>("w", capacity: 1, in: space)
      try await queue.add(1)
      try await queue.next { try await $0.complete { $0.add(1, to: "done") } }
      #expect(try await space.count() == 1)
      try await SharedQueue("q", in: space).add(2)
      #expect(try await SharedQueue<Int>("q", in: space).next() == 2)
      try await TokenBucket("b", capacity: 1, interval: .seconds(1), in: space).wait()
      try await DoubleBarrier("d", parties: 1, in: space).run {}
      let denied = Task { try await WorkQueue<Int>("w", in: client).run(workers: 2) { _ in } }
      #expect(await denied.failureCode == .permissionDenied)
    }
  }
}
