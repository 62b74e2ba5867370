import RoostTesting
import TestSupport
import Testing

/// Tests a transaction of the maximum size in a cluster of three members.
@Suite(.hangTimeout) struct LargeTransactionRecoveryTests {
  private static let count = 10_000

  /// Returns a transaction that creates keys under `app/`, except that it writes `lastKey` last.
  private static func creation(endingWith lastKey: Key) -> TransactionRequest {
    var request = TransactionRequest()
    for index in 0..<count {
      request.require(.absent("app" / index))
      request.put(index == count - 1 ? lastKey : "app" / index, [1] as [UInt8])
    }
    return request
  }

  @Test(.slow) func restrictedUserCommitsThroughFollowerAndSurvivesPowerLoss() async throws {
    try await TestCluster.with(requiresAuthentication: true) { test in
      let client = try await test.client(
        user: "app",
        permissions: [.write("app/")],
        through: .follower
      )
      try await test.withFastForward {
        let error = await #expect(throws: RoostError.self) {
          try await client.perform(Self.creation(endingWith: "other"))
        }
        #expect(error?.code == .permissionDenied)
        let result = try await client.perform(Self.creation(endingWith: "app/last"))
        #expect(result.succeeded)

        for id in 1...3 { await test.inject(.powerLoss, into: .number(id), for: .seconds(1)) }
        try await test.sleep(3)
        #expect(try await client.count(.prefix("app/")) == Self.count)
        for key in ["app" / 0, "app/last"] as [Key] {
          #expect(try await client.get(key, as: [UInt8].self)?.modified == result.revision)
        }
      }
    }
  }
}
