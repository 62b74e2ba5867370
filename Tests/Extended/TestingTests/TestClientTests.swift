import RoostRecipes
import RoostTesting
import Testing

/// Tests the clients of a test cluster, and the errors for misusing one.
@Suite(.serialized) struct TestClientTests {
  @Test func restrictedUserWorksThroughFollower() async throws {
    try await TestCluster.with(requiresAuthentication: true) { test in
      let client = try await test.client(
        user: "mail",
        permissions: [.write("mail/"), .lock("mail/")],
        through: .follower
      )
      let mail = client.namespace("mail")
      try await Election<Int>("e", in: mail).lead(as: 1) { try await mail.put("a", 1, under: $0) }
      await #expect(throws: RoostError.self) { try await client.put("other", 1) }
      #expect(try await test.client().get("mail/a", as: Int.self)?.value == 1)
      _ = try await test.client(user: "mail", permissions: [.read("mail/")])
      await #expect(throws: RoostError.self) { try await mail.put("a", 2) }
      #expect(try await mail.get("a", as: Int.self)?.value == 1)
    }
  }

  @Test func clientOfOneMemberDoesNotFailOver() async throws {
    try await TestCluster.with { test in
      var configuration = ClientConfiguration()
      configuration.timeout = .seconds(1)
      let client = try await test.client(configuration, through: .follower)
      try await client.put("a", 1)
      await test.inject(.crash, into: .follower, for: .seconds(100))
      await #expect(throws: RoostError.self) {
        try await test.withFastForward { try await client.put("a", 2) }
      }
      #expect(try await test.cluster.get("a", as: Int.self)?.value == 1)
    }
  }

  @Test func lockOfKilledClientExpires() async throws {
    try await TestCluster.with(members: 1) { test in
      let primary = try test.client()
      _ = try await primary.acquire("scheduler")
      await test.inject(.kill, into: primary)
      await test.advance(by: .seconds(11))
      #expect(try await test.cluster.withLockIfFree("scheduler") { _ in true } == true)
    }
  }

  private static func expectMisuse(
    _ message: String,
    members: Int = 1,
    _ body: (TestCluster) async throws -> Void
  ) async {
    let error = await #expect(throws: RoostError.self) {
      try await TestCluster.with(members: members, body)
    }
    #expect(error?.description.contains(message) == true, "\(String(describing: error))")
  }

  @Test func misuseThrowsDescriptiveError() async throws {
    await Self.expectMisuse("expected 1 to 9 members, got 0", members: 0) { _ in }
    await Self.expectMisuse("invalid member ID 2") {
      await $0.inject(.crash, into: .number(2), for: .seconds(1))
    }
    await Self.expectMisuse("has no follower") { _ = try await $0.client(through: .follower) }
    await Self.expectMisuse("requiresAuthentication") {
      _ = try await $0.client(user: "ann", permissions: [])
    }
    await Self.expectMisuse("not created by this test cluster") { test in
      try await TestCluster.with(members: 1) { await test.inject(.kill, into: $0.cluster) }
    }
    await Self.expectMisuse("waiting for session") { test in
      try await test.cluster.put("a", 1)
      await test.inject(.crash, into: .leader, for: .seconds(1000))
      await test.inject(.sessionExpiry, into: test.cluster)
    }
  }
}
