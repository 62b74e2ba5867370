import RoostRecipes
import RoostTesting
import Testing

/// Tests that a test cluster accepts requests that the simulator's own workload never sends.
@Suite(.serialized) struct ArbitraryClientTests {
  @Test func acceptsDeletionOfLeasedKeys() async throws {
    try await TestCluster.with(members: 1) { test in
      let cluster = test.cluster
      try await Election<Int>("e", in: cluster).lead(as: 1) { _ in }
      let lease = try await cluster.leases.grant(for: .seconds(60))
      for expiration in [Expiration.time(.seconds(60)), .client, .lease(lease.id)] {
        for key in ["a", "b/1", "c"] as [Key] {
          try await cluster.put(key, 1, expiration: expiration)
        }
        try await cluster.remove("a")
        try await cluster.removeAll(.prefix("b/"))
        try await cluster.atomically { $0.remove("c") }
      }
      #expect(try await cluster.count(.all) == 0)
    }
  }

  @Test func acceptsAnyNumberOfWatches() async throws {
    try await TestCluster.with(members: 1) { test in
      var mirrors: [KeyMirror<Int>] = []
      for _ in 0..<20 { mirrors.append(try await test.cluster.mirror(as: Int.self)) }
      try await test.cluster.put("a", 1)
      await test.inject(.disconnect, into: test.cluster, for: .milliseconds(200))
      await test.advance(by: .seconds(2))
      #expect(mirrors.allSatisfy { $0["a"]?.value == 1 })
    }
  }

  @Test func acceptsLargeValuesAcrossRestart() async throws {
    try await TestCluster.with(members: 1) { test in
      let value = [UInt8](repeating: 7, count: 100_000)
      try await test.cluster.put("a", value)
      await test.inject(.powerLoss, into: .leader, for: .milliseconds(100))
      await test.advance(by: .seconds(1))
      let isIntact = try await test.cluster.get("a", as: [UInt8].self)?.value == value
      #expect(isIntact)
    }
  }

  @Test func acceptsRepeatedWritesToKeyInOneTransaction() async throws {
    try await TestCluster.with(members: 1) { test in
      var request = TransactionRequest()
      request.put("a", 1, expiration: .time(.seconds(60)))
      request.put("a", 2, expiration: .time(.seconds(1)))
      request.put("b", 1)
      request.remove("b")
      request.put("c", 1)
      request.remove("c")
      request.put("c", 2)
      for _ in 0..<2 { _ = try await test.cluster.perform(request) }
      await test.advance(by: .seconds(2))
      #expect(try await test.cluster.count(.all) == 1)
    }
  }
}
