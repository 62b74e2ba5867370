import RoostRecipes
import RoostTesting
import TestSupport
import Testing

@Suite(.serialized, .hangTimeout) struct ErrorGroupTests {
  private struct ServiceError: Error {}

  private static func participate(
    _ client: ClusterClient,
    for seconds: Int
  ) -> Task<Void, any Error> {
    Task {
      try await ErrorGroup("g", in: client).run {
        try await client.clock.sleep(for: .seconds(seconds))
      }
    }
  }

  @Test func waitReturnsAfterAllSucceedAndLeavesNoKeys() async throws {
    try await withFastCluster { test in
      let start = test.clock.now
      let tasks = try (1...3).map { Self.participate(try test.client(), for: $0) }
      try await test.sleep(0.5)
      try await ErrorGroup("g", in: test.cluster).wait()
      let count = try await test.cluster.count()
      #expect(start.duration(to: test.clock.now) >= .seconds(3) && count == 0)
      for task in tasks { try await task.value }
    }
  }

  @Test func failedGroupRejectsParticipantsUntilReset() async throws {
    try await withFastCluster { test in
      let group = ErrorGroup("g", in: test.cluster)
      await #expect(throws: ServiceError.self) { try await group.run { throw ServiceError() } }
      await #expect(throws: ErrorGroup.Failure.self) {
        try await group.run { _ = Issue.record("the closure ran in a failed group") }
      }
      try await group.reset()
      let value = try await group.run { 7 }
      #expect(value == 7)
    }
  }

  @Test func crashCancelsOtherParticipants() async throws {
    try await withFastCluster { test in
      let client = try test.client()
      let crashed = Self.participate(client, for: 100)
      let other = Self.participate(test.cluster, for: 100)
      try await test.sleep(1)
      await test.inject(.kill, into: client)
      let errors = await [crashed.failure, other.failure]
      #expect(errors[0] is RoostError && errors[1] is ErrorGroup.Failure)
    }
  }

  @Test func unobservedCrashRejectsNewParticipants() async throws {
    try await withFastCluster { test in
      let client = try test.client()
      let crashed = Self.participate(client, for: 100)
      try await test.sleep(1)
      await test.inject(.kill, into: client)
      _ = await crashed.failure
      while try await test.cluster.count(.prefix("_roost/error-group/g/alive/")) > 0 {
        try await test.sleep(1)
      }
      let group = ErrorGroup("g", in: test.cluster)
      await #expect(throws: ErrorGroup.Failure.self) {
        try await group.run { _ = Issue.record("the closure ran in a failed group") }
      }
    }
  }

  @Test func disconnectedClientsSeeFailureThatIsResetMeanwhile() async throws {
    try await withFastCluster { test in
      let worker = try test.client()
      let coordinator = try test.client()
      let participant = Self.participate(worker, for: 100)
      try await test.sleep(0.5)
      let waiter = Task { try await ErrorGroup("g", in: coordinator).wait() }
      try await test.sleep(0.5)
      await test.inject(.disconnect, into: worker, for: .seconds(1))
      await test.inject(.disconnect, into: coordinator, for: .seconds(4))
      let group = ErrorGroup("g", in: test.cluster)
      _ = try? await group.run { throw ServiceError() }
      try await group.reset()
      let errors = await [participant.failure, waiter.failure]
      #expect(
        errors.map { ($0 as? ErrorGroup.Failure)?.description } == [
          "ServiceError()", "ServiceError()",
        ]
      )
    }
  }

  @Test func cancellationAtAnyPointLeavesNoParticipant() async throws {
    try await withFastCluster { test in
      for step in 0..<30 {
        let task = Self.participate(test.cluster, for: 100)
        try await test.clock.sleep(for: .microseconds(20 * step * step))
        task.cancel()
        let error = await task.failure
        let count = try await test.cluster.count(.prefix("_roost/error-group/g/running/"))
        #expect(error is CancellationError && count == 0)
        try await ErrorGroup("g", in: test.cluster).reset()
      }
    }
  }
}
