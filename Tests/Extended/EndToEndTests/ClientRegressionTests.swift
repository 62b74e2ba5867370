import RoostRecipes
import ClusterSupport
import Synchronization
import TestSupport
import Testing

@testable import RoostClient

/// Regression tests for the client library and recipes.
@Suite(.realTime, .hangTimeout) struct ClientRegressionTests {
  private func withCluster(_ body: (ClusterClient) async throws -> Void) async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    try await body(try servers.client())
  }

  @Test func currentValuesYieldsRelativeKeysInNamespace() async throws {
    try await withCluster { cluster in
      let namespace = cluster.namespace("app")
      var values = namespace.values(of: "k", as: Int.self).makeAsyncIterator()
      for value in 1...2 {
        try await namespace.put("k", value)
        let entry = try await values.next() ?? nil
        #expect(entry?.key == "k" && entry?.value == value)
      }
    }
  }

  @Test func wholeMillisecondsRoundsUpWithoutWrapping() {
    #expect(Duration.zero.wholeMilliseconds == 0)
    #expect(Duration.nanoseconds(1).wholeMilliseconds == 1)
    #expect(Duration.milliseconds(1).wholeMilliseconds == 1)
    #expect(Duration.seconds(1 << 40).wholeMilliseconds == UInt64.max / 1_000_000 + 1)
  }

  @Test func rejectedTransactionDoesNotAttachKeyToGrant() async throws {
    try await withCluster { cluster in
      try await cluster.withLock("lock") { grant in
        var request = TransactionRequest()
        request.put("key", 1, expiration: .grant(grant))
        // Exceed the server's limit on steps per command.
        for _ in 0..<10_000 { request.get("other") }
        let result = try? await cluster.perform(request)
        #expect(result == nil)
        try await cluster.put("key", 2, expiration: .client)
      }
      let keys = try await cluster.entries(as: Int.self).all().map(\.key)
      #expect(keys == ["key"])
    }
  }

  @Test func releaseRemovesOnlyKeysStillAttachedToGrant() async throws {
    try await withCluster { cluster in
      try await cluster.put("client", 1, expiration: .client)
      try await cluster.withLock("lock") { grant in
        for key in ["kept", "skipped", "detached"] as [Key] {
          try await cluster.put(key, 1, expiration: .grant(grant))
        }
        try await cluster.add(1, to: "kept")
        try await cluster.add(1, to: "created", expiration: .grant(grant))
        try await cluster.add(1, to: "client", expiration: .grant(grant))
        var inner = TransactionRequest()
        inner.require(.exists("missing"))
        inner.remove("skipped")
        inner.otherwise { $0.put("detached", 2, expiration: .client) }
        var request = TransactionRequest()
        request.get("kept")
        request.perform(inner)
        try await cluster.perform(request)
      }
      let keys = try await cluster.entries(as: Int.self).all().map(\.key)
      #expect(keys == ["client", "detached"])
    }
  }

  @Test func releasingLockResumesTaskAwaitingLockLoss() async throws {
    try await withCluster { cluster in
      let grant = try #require(try await cluster.acquire([.exclusive("lock")], timeout: nil))
      async let loss = cluster.loss(of: grant)
      try await eventually { await cluster.engine.dispatcher.grantEnds.count == 1 }
      try await cluster.release(grant)
      #expect(await loss == nil)
    }
  }

  @Test func canceledCircuitBreakerTrialDoesNotRestartCooldown() async throws {
    try await withCluster { cluster in
      struct ServiceError: Error {}
      let tripper = try await CircuitBreaker(
        "b",
        limit: 1,
        cooldown: .milliseconds(100),
        in: cluster
      )
      await #expect(throws: ServiceError.self) { try await tripper.run { throw ServiceError() } }
      let breaker = try await CircuitBreaker("b", cooldown: .seconds(600), in: cluster)
      try await eventually {
        let (starts, continuation) = AsyncStream<Bool>.makeStream()
        let trial = Task {
          defer { continuation.finish() }
          try await breaker.run {
            continuation.yield(true)
            try await Task.sleep(for: .seconds(600))
          }
        }
        defer { trial.cancel() }
        return await starts.contains(true)
      }
      try await eventually { (try? await breaker.run { 1 }) == 1 }
    }
  }

  @Test func releaseRemovesMoreKeysThanFitInOneCommand() async throws {
    try await withCluster { cluster in
      try await cluster.withLock("lock") { grant in
        var request = TransactionRequest()
        for index in 0..<UInt64(300) { request.put("k" / index, 1, expiration: .grant(grant)) }
        try await cluster.perform(request)
      }
      #expect(try await cluster.count(.prefix("k/")) == 0)
    }
  }
}
