import TestSupport
import RoostClient
import RoostRecipes
import Testing

@Suite(.realTime) struct ClaimTests {
  // Invariants: R8.
  @Test(.timeLimit(.minutes(5)))
  func firstClaimantWinsUntilClaimIsWithdrawn() async throws {
    try await withCluster { cluster in
      let claim = Claim("migration", in: cluster)
      var owners = [try await claim.owner()]
      for claimant in ["a", "b", "a"] { owners.append(try await claim.make(for: claimant)) }
      #expect(owners == [nil, "a", "a", "a"])
      let wasWithdrawn = try await claim.withdraw()
      let next = try await claim.make(for: "b")
      #expect(wasWithdrawn && next == "b")
    }
  }
}
