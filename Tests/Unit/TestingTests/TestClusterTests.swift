import RoostRecipes
import RoostTesting
import RoostValues
import Synchronization
import TestSupport
import Testing

/// What those who build on Roost can do in their own tests.
@Suite(.serialized, .inTurn) struct TestClusterTests {
  struct Counts: StateMachine, Codable, Storable {
    var counts: [String: Int] = [:]

    mutating func apply(_ command: String, at moment: ApplyContext) -> Int {
      counts[command, default: 0] += 1
      return counts[command] ?? 0
    }

    func answer(_ question: String) -> Int { counts[question] ?? 0 }
  }

  @Test func keysSurviveTheirLeaders() async throws {
    try await TestCluster.with { test in
      for number in 1...5 {
        try await test.cluster.put("n", number)
        await test.inject(.crash, into: .leader, for: .seconds(1))
        // The time without a leader passes at once.
        await test.advance(by: .seconds(3))
        let found = try await test.cluster.get("n", as: Int.self)
        #expect(found?.value == number)
      }
    }
  }

  // Invariants: M1.
  @Test(arguments: TestCluster.Fault.allCases)
  func aMachineCountsEachCommandOnce(fault: TestCluster.Fault) async throws {
    try await TestCluster.with(running: Counts.self) { test in
      let counts = Replicated<Counts>(on: test.cluster)
      let roundCount = scaled(1, full: 3)
      for round in 1...roundCount {
        let strikes = Task { await test.inject(fault, into: .leader, for: .milliseconds(700)) }
        for number in 1...20 {
          let count = try await counts.apply("a")
          #expect(count == (round - 1) * 20 + number)
        }
        await strikes.value
        await test.advance(by: .seconds(2))
      }
      #expect(try await counts.query("a") == roundCount * 20)
    }
  }

  @Test(.timeLimit(.minutes(2)))
  func timePassesForMembersAndClientsAlike() async throws {
    try await TestCluster.with(members: 1) { test in
      try await test.cluster.put("short", 1, expiration: .time(.seconds(200)))
      try await test.cluster.put("mine", 1, expiration: .client)
      // The machine's own time goes on, too.
      await test.advance(by: .seconds(100))
      #expect(try await test.cluster.get("short", as: Int.self) != nil)
      await test.advance(by: .seconds(101))
      #expect(try await test.cluster.get("short", as: Int.self) == nil)
      #expect(try await test.cluster.get("mine", as: Int.self) != nil, "the client is alive")
    }
  }

  @Test(.timeLimit(.minutes(5)))
  func aLockThatCannotBeRenewedIsLostInTime() async throws {
    try await TestCluster.with { test in
      let (cluster, other) = (test.cluster, try test.client())
      let held = Mutex<Grant?>(nil)
      var loss: LockLoss?
      do {
        try await cluster.withLock("one") { grant in
          held.withLock { $0 = grant }
          for member in 1...3 {
            await test.inject(.freeze, into: .number(member), for: .seconds(20))
          }
          await test.advance(by: .seconds(15))
          // The lock's time is over, and this body is told.
          while !Task.isCancelled { await Task.yield() }
        }
      } catch let error as ClientError { loss = error.loss }
      #expect(loss != nil)
      await test.advance(by: .seconds(10))
      try await other.withLock("one") { _ in }
      let grant = try #require(held.withLock { $0 })
      await #expect(throws: ClientError.self) { try await cluster.put("late", 1, under: grant) }
      let found = try await other.get("late", as: Int.self)
      #expect(found == nil)
    }
  }
}
