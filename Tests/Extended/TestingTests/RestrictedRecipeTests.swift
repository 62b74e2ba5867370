import RoostRecipes
import RoostTesting
import RoostWire
import TestSupport
import Testing

/// Tests recipes as a user who is restricted to a prefix and connected to a follower.
@Suite(.serialized, .hangTimeout) struct RestrictedRecipeTests {
  private struct ServiceError: Error {}

  @Test(.slow) func failureAndMembershipRecipesStayWithinPrefix() async throws {
    try await TestCluster.with(requiresAuthentication: true) { test in
      let client = try await test.client(
        user: "app",
        permissions: [.write("app/"), .lock("app/")],
        through: .follower
      )
      try await test.withFastForward { try await Self.useRecipes(as: client, test) }
    }
  }

  private static func useRecipes(as client: ClusterClient, _ test: TestCluster) async throws {
    let space = client.namespace("app")
    let group = ErrorGroup("g", in: space)
    await #expect(throws: ServiceError.self) { try await group.run { throw ServiceError() } }
    await #expect(throws: ErrorGroup.Failure.self) { try await group.wait() }
    try await group.reset()

    let breaker = try await CircuitBreaker("s", limit: 1, cooldown: .seconds(1), in: space)
    _ = try? await breaker.run { throw ServiceError() }
    let openKeyCount = try await space.count()
    try await test.sleep(1.5)
    try await breaker.run {}

    let members = MembershipGroup<Int>("m", in: space)
    let rejoinedCount = try await members.join("a", as: 1) {
      await test.inject(.sessionExpiry, into: client)
      try await test.sleep(3)
      return try await members.members().count
    }
    let finalKeyCount = try await space.count()
    #expect(openKeyCount == 2 && rejoinedCount == 1 && finalKeyCount == 0)

    let denied = Task { try await MajorityLock("l", on: [client]).withLock { _ in } }
    let code = await denied.failureCode
    #expect(code == .permissionDenied)
  }

  @Test func holderAndWaiterGiveUpAfterLosingTheirRule() async throws {
    try await TestCluster.with(members: 1, requiresAuthentication: true) { test in
      let client = try await test.client(user: "app", permissions: [.lock("")])
      let kept = try await client.acquire("a/kept")
      let holder = Task { try await client.withLock("a", "b") { _ in try await test.sleep(1000) } }
      await test.advance(by: .seconds(1))
      let waiter = Task { try await client.acquire("b") }
      await test.advance(by: .seconds(1))
      _ = try await test.client(user: "app", permissions: [.lock("a")])
      try await test.cluster.configure(.storageQuota, to: 1)
      waiter.cancel()
      await test.advance(by: .seconds(6))
      try #require(try await test.cluster.admin.locks().map(\.name) == ["a/kept"])
      #expect(await holder.failureCode == .lockLost)
      #expect(try await client.release(kept))
    }
  }

  @Test func removalOfGrantKeysBacksOffWhilePermissionIsRevoked() async throws {
    try await TestCluster.with(members: 1, requiresAuthentication: true) { test in
      let calls = CallCounter()
      let client = try await test.client(
        calls.configuration,
        user: "app",
        permissions: [.write("app/"), .lock("app/")]
      )
      let grant = try await client.acquire("app/lock")
      try await client.put("app/key", 1, expiration: .grant(grant))
      _ = try await test.client(user: "app", permissions: [.lock("app/")])
      #expect(try await client.release(grant))
      await test.advance(by: .seconds(1))
      let callCount = calls.count
      await test.advance(by: .seconds(5))
      #expect(calls.count == callCount + 2)
      #expect(try await test.cluster.count() == 1)
      await test.inject(.sessionExpiry, into: client)
      await test.advance(by: .seconds(1))
      #expect(try await test.cluster.count() == 0)
      let finalCallCount = calls.count
      await test.advance(by: .seconds(20))
      #expect(calls.count == finalCallCount)
    }
  }
}
