import RoostRecipes
import RoostTesting
import TestSupport
import Testing

@Suite(.serialized, .hangTimeout) struct MembershipGroupTests {
  private static func join(_ client: ClusterClient, as value: Int) -> Task<Void, any Error> {
    Task {
      try await MembershipGroup<Int>("g", in: client).join("m", as: value) {
        try await client.clock.sleep(for: .seconds(100))
      }
    }
  }

  private static func member(_ test: TestCluster) async throws -> Int? {
    try await MembershipGroup<Int>("g", in: test.cluster).members()["m"]?.value
  }

  @Test func cancelledJoinLeavesNoMember() async throws {
    try await withFastCluster { test in
      for step in 0..<40 {
        let task = Self.join(test.cluster, as: step)
        try await test.clock.sleep(for: .microseconds(20 * step * step))
        task.cancel()
        let error = await task.failure
        let count = try await test.cluster.count()
        #expect(error is CancellationError && count == 0)
      }
    }
  }

  @Test func rejoinsAfterOutageThatBeginsWithBody() async throws {
    try await withFastCluster { test in
      let client = try test.client()
      try await MembershipGroup<Int>("g", in: client).join("m", as: 1) {
        await test.inject(.disconnect, into: client, for: .seconds(14))
        try await test.sleep(13)
        let during = try await Self.member(test)
        try await test.sleep(5)
        let after = try await Self.member(test)
        #expect(during == nil && after == 1)
      }
    }
  }

  @Test func leavesAfterOutageThatSessionSurvives() async throws {
    try await withFastCluster { test in
      let client = try test.client()
      try await MembershipGroup<Int>("g", in: client).join("m", as: 1) {
        await test.inject(.disconnect, into: client, for: .seconds(3))
      }
      try await test.sleep(5)
      let count = try await test.cluster.count()
      let locks = try await test.cluster.admin.locks()
      #expect(count == 0 && locks.isEmpty)
    }
  }

  @Test func cancelsMemberWhoseNameWasTakenDuringOutage() async throws {
    try await withFastCluster { test in
      let client = try test.client()
      let first = Self.join(client, as: 1)
      try await test.sleep(1)
      await test.inject(.sessionExpiry, into: client, for: .seconds(1))
      let second = Self.join(test.cluster, as: 2)
      let error = await first.failure
      let member = try await Self.member(test)
      #expect(error is MembershipGroup<Int>.NameInUse && member == 2)
      second.cancel()
    }
  }

  @Test func replacesUnreadableEntryAndEndsWithClient() async throws {
    try await withFastCluster { test in
      let client = try test.client()
      let task = Self.join(client, as: 1)
      try await test.sleep(1)
      try await test.cluster.put("_roost/group/g/m", "not a number")
      try await test.sleep(1)
      let member = try await Self.member(test)
      await client.close()
      let code = await task.failureCode
      #expect(member == 1 && code == .closed)
    }
  }
}
