import RoostRecipes
import RoostTesting
import RoostValues
import Synchronization
import TestSupport
import Testing

/// Tests the `TestCluster` API that applications use in their own tests.
@Suite(.serialized) struct TestClusterTests {
  struct Counts: StateMachine, Codable, Storable {
    var counts: [String: Int] = [:]

    mutating func apply(_ command: String, at context: ApplyContext) -> Int {
      counts[command, default: 0] += 1
      return counts[command] ?? 0
    }

    func answer(_ key: String, at context: QueryContext) -> Int { counts[key] ?? 0 }
  }

  @Test func keysSurviveLeaderCrashes() async throws {
    try await TestCluster.with { test in
      for value in 1...3 {
        try await test.cluster.put("n", value)
        await test.inject(.crash, into: .leader, for: .seconds(1))
        // Fast-forward through the election.
        await test.advance(by: .seconds(2))
        let entry = try await test.cluster.get("n", as: Int.self)
        #expect(entry?.value == value)
      }
    }
  }

  // Invariants: M1.
  @Test(.slow, arguments: TestCluster.Fault.allCases)
  func appliesCommandsExactlyOnceUnderFaults(fault: TestCluster.Fault) async throws {
    try await TestCluster.with(running: Counts.self) { test in
      let counts = Replicated<Counts>(on: test.cluster)
      let roundCount = scaled(1, full: 3)
      for round in 1...roundCount {
        let faultTask = Task { await test.inject(fault, into: .leader, for: .milliseconds(700)) }
        for iteration in 1...20 {
          let count = try await counts.apply("a")
          #expect(count == (round - 1) * 20 + iteration)
        }
        await faultTask.value
        await test.advance(by: .seconds(2))
      }
      #expect(try await counts.query("a") == roundCount * 20)
    }
  }

  @Test func advancesServerAndClientClocksTogether() async throws {
    try await TestCluster.with(members: 1) { test in
      try await test.cluster.put("short", 1, expiration: .time(.seconds(30)))
      try await test.cluster.put("mine", 1, expiration: .client)
      await test.advance(by: .milliseconds(29_900))
      #expect(try await test.cluster.get("short", as: Int.self) != nil)
      await test.advance(by: .milliseconds(200))
      #expect(try await test.cluster.get("short", as: Int.self) == nil)
      #expect(try await test.cluster.get("mine", as: Int.self) != nil, "the session is open")
    }
  }

  @Test(.slow, .hangTimeout)
  func reportsLockLossWhenRenewalFails() async throws {
    try await TestCluster.with { test in
      let cluster = test.cluster
      let otherClient = try test.client()
      let heldGrant = Mutex<Grant?>(nil)
      var loss: LockLoss?
      do {
        try await cluster.withLock("one") { grant in
          heldGrant.withLock { $0 = grant }
          for member in 1...3 {
            await test.inject(.freeze, into: .number(member), for: .seconds(10))
          }
          await test.advance(by: .milliseconds(9500))
          // The lock has expired, so this task will be cancelled.
          while !Task.isCancelled { await Task.yield() }
        }
      } catch let error as RoostError { loss = error.loss }
      #expect(loss != nil)
      try await test.withFastForward { try await otherClient.withLock("one") { _ in } }
      let grant = try #require(heldGrant.withLock { $0 })
      await #expect(throws: RoostError.self) { try await cluster.put("late", 1, under: grant) }
      let entry = try await otherClient.get("late", as: Int.self)
      #expect(entry == nil)
    }
  }
}
