import RoostClient
import ClusterSupport
import Foundation
import TestSupport
import Testing

/// Tests the client's locks, leases, and key expiration against real servers.
@Suite(.realTime, .hangTimeout) struct ClientLockTests {
  /// An actor that accesses its isolated state from a `withLock` body.
  actor Worker {
    private(set) var count = 0

    func work(on cluster: ClusterClient) async throws {
      try await cluster.withLock("l") { grant in
        self.count += 1
        try await cluster.put("last", self.count, under: grant)
        self.assertIsolated()
      }
    }
  }

  @Test(.slow) func lockSerializesConcurrentUpdates() async throws {
    let servers = try Servers(3)
    defer { servers.shutDown() }
    let clusters = try (0..<4).map { _ in try servers.client() }
    try await withThrowingTaskGroup(of: FencingToken.self) { group in
      for cluster in clusters {
        for _ in 0..<5 {
          group.addTask {
            try await cluster.withLock("l") { grant in
              // Without the lock, this read-modify-write would lose updates.
              let oldCount = try await cluster.get("count", as: Int.self)?.value ?? 0
              try await cluster.put("count", oldCount + 1, under: grant)
              return grant.token
            }
          }
        }
      }
      var tokens: Set<FencingToken> = []
      for try await token in group { tokens.insert(token) }
      #expect(tokens.count == 20)
    }
    #expect(try await clusters[0].get("count", as: Int.self)?.value == 20)
    #expect(try await clusters[0].admin.locks().isEmpty)
  }

  // Invariants: L4.
  @Test func withLockRunsBodyOnCallingActor() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    let cluster = try servers.client()
    let worker = Worker()
    try await withThrowingTaskGroup(of: Void.self) { group in
      for _ in 0..<5 { group.addTask { try await worker.work(on: cluster) } }
      try await group.waitForAll()
    }
    #expect(await worker.count == 5)
    #expect(try await cluster.get("last", as: Int.self)?.value == 5)
  }

  @Test func tryLockAndTimedAcquireFailWhenLockIsHeld() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    let holder = try servers.client()
    let contender = try servers.client()
    let grant = try await holder.acquire("l", .shared("s"))
    #expect(try await contender.withLockIfFree("l") { _ in true } == nil)
    #expect(try await contender.acquire("l", timeout: .milliseconds(50)) == nil)
    #expect(try await contender.withLockIfFree(.shared("s")) { _ in true } == true)
    let error = await #expect(throws: RoostError.self) {
      try await contender.withLock("l", timeout: .milliseconds(50)) { _ in }
    }
    #expect(error?.code == .lockBusy)
    #expect(try await holder.release(grant))
    #expect(try await !holder.release(grant))
    #expect(try await contender.withLockIfFree("l") { _ in true } == true)
  }

  // Invariants: L4.
  @Test func forcedReleaseCancelsLockBody() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    let cluster = try servers.client()
    let adminClient = try servers.client()
    let task = Task {
      try await cluster.withLock("l") { grant in
        try await adminClient.admin.forceRelease("l")
        try await Task.sleep(for: patience)
      }
    }
    let error = await #expect(throws: RoostError.self) { try await task.value }
    #expect(error?.code == .lockLost && error?.loss == .forced)
  }

  // Invariants: L4.
  @Test(.timed) func disconnectedHolderStopsBeforeSessionExpires() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    var configuration = servers.configuration()
    configuration.sessionLifetime = .seconds(5)
    let cluster = try ClusterClient(configuration)
    let (stream, continuation) = AsyncStream.makeStream(of: Void.self)
    let task = Task {
      defer { continuation.finish() }
      try await cluster.withLock("l") { _ in
        defer { continuation.finish() }
        continuation.yield()
        try await Task.sleep(for: .seconds(20))
      }
    }
    var events = stream.makeAsyncIterator()
    await events.next()
    let clock = ContinuousClock()
    let pausedAt = clock.now
    try servers.pause(1)
    await events.next()
    #expect(
      clock.now - pausedAt < .seconds(5),
      "the body should be cancelled within the session TTL"
    )
    servers.resume(1)
    let error = await #expect(throws: RoostError.self) { try await task.value }
    #expect(error?.code == .lockLost && error?.loss == .unproven)
  }

  @Test func detectsDeadlockBetweenTasks() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    let cluster = try servers.client()
    let holders = AtomicCounter()
    func acquireBoth(_ first: LockTarget, _ second: LockTarget) async -> RoostError? {
      do {
        try await cluster.withLock(first) { _ in
          holders.increment()
          try await eventually { holders.count == 2 }
          try await cluster.withLock(second) { _ in }
        }
        return nil
      } catch {
        return error as? RoostError
      }
    }
    async let firstError = acquireBoth("a", "b")
    async let secondError = acquireBoth("b", "a")
    let failures = [await firstError, await secondError].compactMap { $0 }
    #expect(failures.map(\.code) == [.deadlock])
  }

  // MARK: Key expiration

  @Test(.timed) func revokingLeaseDeletesAttachedKeys() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    let cluster = try servers.client()
    let lease = try await cluster.leases.grant(for: .seconds(3))
    try await cluster.put("k", 1, expiration: .lease(lease.id))
    let renewal = Task { try await cluster.leases.keepAlive(lease) }
    try await Task.sleep(for: lease.lifetime + .milliseconds(500))
    #expect(try await cluster.get("k", as: Int.self)?.lease == lease.id)
    #expect(try await cluster.leases.get(lease.id)?.lifetime == lease.lifetime)
    try await cluster.leases.revoke(lease.id)
    let error = await #expect(throws: RoostError.self) { try await renewal.value }
    #expect(error?.code == .leaseNotFound)
    #expect(try await cluster.get("k", as: Int.self) == nil)
  }

  // Invariants: L5.
  @Test func closingClientDeletesEphemeralKeys() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    let observer = try servers.client()
    try await ClusterClient.with(servers.configuration()) { cluster in
      // This is the client's first call, so it has no session yet.
      let isNew = try await cluster.create("me", "here", expiration: .client)
      let entry = try await observer.get("me", as: String.self)
      #expect(isNew && entry?.value == "here")
    }
    #expect(try await observer.get("me", as: String.self) == nil)
  }

  // Invariants: L5.
  @Test func releasingGrantDeletesAttachedKeys() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    let cluster = try servers.client()
    let other = try servers.client()
    var staleGrant: Grant?
    for round in 0..<2 {
      let grant = try await cluster.acquire("l")
      try await cluster.put("holder", "life \(round)", expiration: .grant(grant))
      try await cluster.put("kept", round, expiration: .grant(grant))
      // Overwriting the key without the grant detaches it, so it survives the release.
      try await cluster.put("kept", round)
      var transaction = TransactionRequest()
      transaction.put("more", 1, expiration: .grant(grant))
      try await cluster.perform(transaction)
      // The next holder must not see any keys attached to this grant.
      async let remainingEntries = other.withLock("l") { _ in
        try await other.entries(as: String.self).all()
      }
      #expect(try await other.count() == 3)
      #expect(try await cluster.release(grant))
      #expect(try await remainingEntries.map(\.key) == ["kept"])
      staleGrant = grant
    }
    let error = await #expect(throws: RoostError.self) {
      try await cluster.put("holder", "late", expiration: .grant(try #require(staleGrant)))
    }
    #expect(error?.code == .fenced)
    #expect(try await other.count() == 1)
  }

  @Test func incrementingKeyPreservesExistingTTL() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    let cluster = try servers.client()
    #expect(try await cluster.add(1, to: "window", expiration: .time(.seconds(600))) == 1)
    #expect(try await cluster.add(1, to: "window", expiration: .time(.seconds(6000))) == 2)
    #expect(try await cluster.add(1, to: "window") == 3)
    let lease = try #require(try await cluster.get(Array("window".utf8))?.lease)
    #expect(try #require(try await cluster.leases.get(lease)).remaining <= .seconds(600))

    // After the key expires, the count starts over.
    try await cluster.remove("window")
    let changes = try await cluster.watch(.key("window"), as: Int.self)
    #expect(try await cluster.add(1, to: "window", expiration: .time(.milliseconds(200))) == 1)
    for try await change in changes where try change.entry == nil { break }
    #expect(try await cluster.add(1, to: "window") == 1)
  }
}
