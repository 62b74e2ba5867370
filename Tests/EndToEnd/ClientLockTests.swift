import RoostClient
import Foundation
import TestSupport
import Testing

/// Locks, leases and the lives of keys through the client library, against real servers.
@Suite(.inTurn) struct ClientLockTests {
  /// Something that only one task at a time may touch, as the compiler sees to.
  actor Worker {
    private(set) var count = 0

    func work(on cluster: Cluster) async throws {
      try await cluster.withLock("l") { grant in
        self.count += 1
        try await cluster.put("last", self.count, under: grant)
        self.assertIsolated()
      }
    }
  }

  @Test(.timeLimit(.minutes(5)))
  func aLockPassesFromHolderToHolder() async throws {
    let servers = try Servers(3)
    defer { servers.end() }
    let clusters = try (0..<4).map { _ in try servers.client() }
    try await withThrowingTaskGroup(of: UInt64.self) { group in
      for cluster in clusters {
        for _ in 0..<5 {
          group.addTask {
            try await cluster.withLock("l") { grant in
              // Without the lock, some of these would overwrite others.
              let old = try await cluster.get("count", as: Int.self)?.value ?? 0
              try await cluster.put("count", old + 1, under: grant)
              return grant.token
            }
          }
        }
      }
      var tokens: Set<UInt64> = []
      for try await token in group { tokens.insert(token) }
      #expect(tokens.count == 20)
    }
    #expect(try await clusters[0].get("count", as: Int.self)?.value == 20)
    #expect(try await clusters[0].admin.locks().isEmpty)
  }

  // Invariants: L4.
  @Test(.timeLimit(.minutes(2)))
  func theBodyRunsOnItsCallersActor() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    let cluster = try servers.client()
    let worker = Worker()
    try await withThrowingTaskGroup(of: Void.self) { group in
      for _ in 0..<5 { group.addTask { try await worker.work(on: cluster) } }
      try await group.waitForAll()
    }
    #expect(await worker.count == 5)
    #expect(try await cluster.get("last", as: Int.self)?.value == 5)
  }

  @Test(.timeLimit(.minutes(2)))
  func whoDoesNotWaitIsToldThatTheLockIsHeld() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    let (one, other) = (try servers.client(), try servers.client())
    let grant = try await one.acquire("l", .shared("s"))
    #expect(try await other.withLockIfFree("l") { _ in true } == nil)
    #expect(try await other.acquire("l", timeout: .milliseconds(50)) == nil)
    #expect(try await other.withLockIfFree(.shared("s")) { _ in true } == true)
    let busy = await #expect(throws: ClientError.self) {
      try await other.withLock("l", timeout: .milliseconds(50)) { _ in }
    }
    #expect(busy?.code == .lockBusy)
    #expect(try await one.release(grant))
    #expect(try await !one.release(grant))
    #expect(try await other.withLockIfFree("l") { _ in true } == true)
  }

  // Invariants: L4.
  @Test(.timeLimit(.minutes(5)))
  func aLockThatIsTakenAwayCancelsTheWork() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    let cluster = try servers.client()
    let operators = try servers.client()
    let work = Task {
      try await cluster.withLock("l") { grant in
        try await operators.admin.forceRelease("l")
        try await Task.sleep(for: .seconds(50))
      }
    }
    let error = await #expect(throws: ClientError.self) { try await work.value }
    #expect(error?.code == .lockLost && error?.loss == .forced)
  }

  // Invariants: L4.
  @Test(.timeLimit(.minutes(5)))
  func aHolderThatReachesNobodyStopsBeforeItsSessionEnds() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    var configuration = servers.configuration()
    configuration.sessionLifetime = .seconds(5)
    let cluster = try Cluster(configuration)
    let (holding, holds) = AsyncStream.makeStream(of: Void.self)
    let work = Task {
      defer { holds.finish() }
      try await cluster.withLock("l") { _ in
        defer { holds.finish() }
        holds.yield()
        try await Task.sleep(for: .seconds(20))
      }
    }
    var events = holding.makeAsyncIterator()
    await events.next()
    let clock = ContinuousClock()
    let paused = clock.now
    try servers.pause(1)
    await events.next()
    #expect(clock.now - paused < .seconds(5), "the last renewal preceded the pause")
    servers.resume(1)
    let error = await #expect(throws: ClientError.self) { try await work.value }
    #expect(error?.code == .lockLost && error?.loss == .unproven)
  }

  @Test(.timeLimit(.minutes(5)))
  func tasksThatWaitForEachOtherAreToldSo() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    let cluster = try servers.client()
    let holders = Tally()
    func takeBoth(_ first: Lock, _ second: Lock) async -> ClientError? {
      do {
        try await cluster.withLock(first) { _ in
          holders.add()
          try await eventually { holders.count == 2 }
          try await cluster.withLock(second) { _ in }
        }
        return nil
      } catch {
        return error as? ClientError
      }
    }
    async let one = takeBoth("a", "b")
    async let other = takeBoth("b", "a")
    let failures = [await one, await other].compactMap { $0 }
    #expect(failures.map(\.code) == [.deadlock])
  }

  // MARK: Lives

  @Test(.timeLimit(.minutes(5)))
  func keysGoWithTheirLease() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    let cluster = try servers.client()
    let lease = try await cluster.admin.grantLease(.seconds(3))
    try await cluster.put("k", 1, expiration: .lease(lease.id))
    await cluster.admin.keepAlive(lease)
    try await Task.sleep(for: lease.lifetime + .milliseconds(500))
    #expect(try await cluster.get("k", as: Int.self)?.lease == lease.id)
    let seen = try await cluster.admin.lease(lease.id)
    #expect(seen?.keys == ["k"] && seen?.report.keyCount == 1)
    async let end = cluster.admin.end(of: lease)
    try await cluster.admin.revoke(lease.id)
    #expect(await end)
    #expect(try await cluster.get("k", as: Int.self) == nil)
  }

  // Invariants: L5.
  @Test(.timeLimit(.minutes(2)))
  func aKeyLivesAsLongAsItsClient() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    let other = try servers.client()
    try await Cluster.with(servers.configuration()) { cluster in
      // The very first call: there is no session yet.
      let isNew = try await cluster.create("me", "here", expiration: .client)
      let me = try await other.get("me", as: String.self)
      #expect(isNew && me?.value == "here")
    }
    #expect(try await other.get("me", as: String.self) == nil)
  }

  // Invariants: L5.
  @Test(.timeLimit(.minutes(2)))
  func aKeyLivesAsLongAsItsGrant() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    let (cluster, other) = (try servers.client(), try servers.client())
    var old: Grant?
    for life in 0..<2 {
      let grant = try await cluster.acquire("l")
      try await cluster.put("holder", "life \(life)", expiration: .grant(grant))
      try await cluster.put("kept", life, expiration: .grant(grant))
      // What is written anew with a life of its own stays.
      try await cluster.put("kept", life)
      var more = TransactionRequest()
      more.put("more", 1, expiration: .grant(grant))
      try await cluster.perform(more)
      // The next holder finds nothing of this one's.
      async let next = other.withLock("l") { _ in try await other.entries(as: String.self).all() }
      #expect(try await other.count() == 3)
      #expect(try await cluster.release(grant))
      #expect(try await next.map(\.key) == ["kept"])
      old = grant
    }
    let late = await #expect(throws: ClientError.self) {
      try await cluster.put("holder", "late", expiration: .grant(try #require(old)))
    }
    #expect(late?.code == .fenced)
    #expect(try await other.count() == 1)
  }

  @Test(.timeLimit(.minutes(2)))
  func anAddedNumberKeepsItsLife() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    let cluster = try servers.client()
    #expect(try await cluster.add(1, to: "window", expiration: .time(.seconds(600))) == 1)
    #expect(try await cluster.add(1, to: "window", expiration: .time(.seconds(6000))) == 2)
    #expect(try await cluster.add(1, to: "window") == 3)
    let lease = try #require(try await cluster.get(Array("window".utf8))?.lease)
    #expect(try #require(try await cluster.admin.lease(lease)).report.remaining <= .seconds(600))

    // After the key expires, the count starts over.
    try await cluster.remove("window")
    let changes = try await cluster.watch(.key("window"), as: Int.self)
    #expect(try await cluster.add(1, to: "window", expiration: .time(.milliseconds(200))) == 1)
    for try await change in changes where change.entry == nil { break }
    #expect(try await cluster.add(1, to: "window") == 1)
  }
}
