import RoostTesting
import TestSupport
import Testing

/// Tests that the ways to read, write, and watch keys agree with each other.
@Suite(.hangTimeout) struct KeyspaceTests {
  @Test func updateAppliesExpirationOnlyToNewKey() async throws {
    try await withFastCluster { test in
      let space = test.cluster.namespace("app")
      let lease = try await test.cluster.leases.grant(for: .seconds(1))
      try await space.put("leased", 1, expiration: .lease(lease.id))
      try await space.put("timed", 1, expiration: .time(.seconds(1)))
      var updates = TransactionRequest()
      updates.put("permanent", 1)
      updates.add(1, to: "permanent", expiration: .time(.seconds(1)))
      updates.add(1, to: "leased")
      updates.add(1, to: "leased", expiration: .unbounded)
      updates.append("0", to: "timed", expiration: .time(.seconds(60)))
      updates.append("7", to: "new", expiration: .time(.seconds(1)))
      updates.add(1, to: "new", expiration: .client)
      var request = TransactionRequest()
      request.require(.absent("timed"))
      request.otherwise { $0.perform(updates) }
      var numbers: [Int64?] = []
      for case .transaction(let result) in try await space.perform(request).steps {
        for case .written(let write) in result.steps { numbers.append(write.number) }
      }
      #expect(numbers == [nil, 2, 2, 3, 2, 1, 8])
      try await test.sleep(2)
      #expect(try await space.entries(as: Int.self).all().map(\.key) == ["permanent"])
    }
  }

  @Test func transactionResultHasRelativeKeys() async throws {
    try await withFastCluster { test in
      let space = test.cluster.namespace("app")
      try await space.put("app/k", 1)
      let entry = try #require(try await space.get("app/k", as: [UInt8].self))
      var request = TransactionRequest()
      request.get("app/k")
      request.list(.all)
      request.perform(request)
      let steps = try await space.perform(request).steps
      guard case .page(let page) = steps[1], case .transaction(let inner) = steps[2] else {
        return #expect(Bool(false), "\(steps)")
      }
      #expect(steps[0] == .value(entry) && page.values == [entry])
      #expect(inner.steps == steps.dropLast())
    }
  }

  @Test func secondLoopOverWatchContinuesWhereFirstStopped() async throws {
    try await withFastCluster { test in
      let watch = try await test.cluster.watch(as: Int.self)
      try await test.cluster.atomically { for index in 1...3 { $0.put("k" / index, index) } }
      for index in 4...7 { try await test.cluster.put("k" / index, index) }
      for index in 1...4 { try #require(try await watch.first { _ in true }?.value == index) }
      let failed = try await test.cluster.watch(as: Int.self, after: 1000)
      for _ in 1...2 {
        #expect(await Task { for try await _ in failed {} }.failureCode == .futureRevision)
      }
    }
  }

  @Test func keepAliveThrowsWhenLeaseIsLost() async throws {
    try await withFastCluster { test in
      let leases = test.cluster.leases
      let lease = try await leases.grant(for: .seconds(1))
      let tasks = (0..<3).map { _ in Task { try await leases.keepAlive(lease) } }
      try await test.sleep(0.1)
      tasks[0].cancel()
      try await test.sleep(2)
      try await leases.revoke(lease.id)
      for task in tasks.dropFirst() { #expect(await task.failureCode == .leaseNotFound) }
      #expect(await Task { try await leases.keepAlive(lease) }.failureCode == .leaseNotFound)
    }
  }

  @Test func holderLosesOnlyLockThatItMayNoLongerCheck() async throws {
    try await TestCluster.with(members: 1, requiresAuthentication: true) { test in
      var configuration = ClientConfiguration()
      configuration.sessionLifetime = .seconds(3)
      let client = try await test.client(configuration, user: "u", permissions: [.lock("")])
      let kept = try await client.acquire("a")
      let denied = try await client.acquire("b")
      _ = try await test.client(user: "u", permissions: [.lock("a")])
      await test.advance(by: .seconds(2))
      #expect(await client.validityDeadline(kept) != nil)
      try #require(await client.validityDeadline(denied) == nil)
      #expect(await client.loss(of: denied) == .unproven)
    }
  }
}
