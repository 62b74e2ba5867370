import RoostRecipes
import RoostTesting
import TestSupport
import Testing

/// Tests that out-of-range arguments saturate or throw instead of trapping.
@Suite(.hangTimeout) struct ExtremeArgumentTests {
  @Test(arguments: [Duration.seconds(Int.max), .seconds(Int.min)])
  func lockTimeoutSaturates(duration: Duration) async throws {
    try await TestCluster.with(members: 1) { test in
      let result = try await test.cluster.withLock("a", timeout: duration) { _ in 1 }
      #expect(result == 1)
    }
  }

  @Test func recipesRejectInvalidArguments() async throws {
    try await TestCluster.with(members: 1) { test in
      let cluster = test.cluster
      try await cluster.withLock("a", lockDelay: .seconds(60)) { _ in }
      let calls: [(RoostError.Code, () async throws -> Void)] = [
        (.invalid, { try await cluster.withLock("a", lockDelay: .milliseconds(60_001)) { _ in } }),
        (.invalid, { try await cluster.withLock("a", lockDelay: .seconds(Int.max)) { _ in } }),
        (.invalid, { _ = try await MajorityRegister<Int>("r", on: []).get() }),
        (.invalid, { try await MajorityRegister<Int>("r", on: []).update { _ in 1 } }),
        (.invalid, { try await MajorityLock("m", on: []).withLock { _ in } }),
        (
          .invalid,
          { try await MajorityLock("m", on: [cluster], ttl: .seconds(Int.max)).withLock { _ in } }
        ),
        (
          .tooLarge,
          {
            try await SharedQueue<Int>(Key(String(repeating: "n", count: 1100)), in: cluster).add(1)
          }
        ),
      ]
      for (code, call) in calls {
        let error = await #expect(throws: RoostError.self) { try await call() }
        #expect(error?.code == code)
      }
      #expect(try await CountDownLatch("l", count: .min, in: cluster).countDown() == 0)
    }
  }
}
