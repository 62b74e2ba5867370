import RoostBase
import RoostClient
import RoostPlatform
import RoostWire
import Foundation
import Synchronization
import TestSupport
import Testing

/// How a client begins, finds its servers, tells what it does, and ends.
@Suite(.inTurn) struct ClientLifeTests {
  /// What hooks were told.
  private final class Notes: Sendable {
    let events = Mutex<[ClientHooks.Event]>([])
    let calls = Mutex<[String]>([])
  }

  @Test(.timeLimit(.minutes(2)))
  func hooksAreToldOfConnectionsSessionsLocksAndCalls() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    _ = try await servers.leader()
    let notes = Notes()
    var configuration = servers.configuration()
    configuration.hooks.event = { event in notes.events.withLock { $0.append(event) } }
    configuration.hooks.call = { name in
      { end in
        let code = (end.error as? ClientError)?.code.rawValue ?? "done"
        notes.calls.withLock { $0.append("\(name) \(code) \(end.sendCount)") }
      }
    }
    let cluster = try Cluster(configuration)
    try await cluster.put("k", "text")
    _ = try? await cluster.add(1, to: "k")
    let grant = try await cluster.acquire("l")
    try await cluster.admin.forceRelease("l")
    #expect(await cluster.loss(of: grant) == .forced)
    let session = try #require(await cluster.session())
    await cluster.close()
    let calls = notes.calls.withLock { $0 }
    #expect(
      calls == ["put done 1", "update notANumber 1", "acquire done 1", "administration done 1"]
    )
    let events = notes.events.withLock { $0 }
    #expect(events.first == .connected(servers.endpoint(1)))
    #expect(events.contains(.sessionOpened(session)) && events.contains(.sessionEnded(session)))
    #expect(events.contains(.lockLost(token: grant.token, .forced)))
    let last = try #require(events.last)
    #expect("\(last)" == "no connection to \(servers.endpoint(1)): the client is closed")
  }

  @Test(.timeLimit(.minutes(2)))
  func aServiceRunsUntilItIsCancelledAndThenClosesTheClient() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    let (cluster, other) = (try servers.client(), try servers.client())
    let service = Task { try await cluster.run() }
    try await cluster.put("me", 1, expiration: .client)
    service.cancel()
    try await service.value
    #expect(try await other.get("me", as: Int.self) == nil)
    let closed = await #expect(throws: ClientError.self) { try await cluster.put("k", 1) }
    #expect(closed?.code == .closed)
  }

  // Invariants: L7.
  @Test(.timeLimit(.minutes(2)))
  func aCancelledTaskGetsOneErrorWhateverItWaitsFor() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    let cluster = try servers.client()
    let held = try await cluster.acquire("l")
    let watch = try await cluster.watch(as: Int.self)
    try servers.pause(1)
    let waiting: [@Sendable () async throws -> Void] = [
      { try await cluster.put("k", 1) }, { _ = try await cluster.get("k", as: Int.self) },
      { try await cluster.atomically { $0.put("k", 1) } },
      { _ = try await cluster.acquire("l") }, { try await cluster.withLock("l") { _ in } },
      { for try await _ in watch {} }, { _ = try await cluster.mirror(as: Int.self) },
    ]
    for (place, wait) in waiting.enumerated() {
      let task = Task { try await wait() }
      try await Task.sleep(for: .milliseconds(20))
      task.cancel()
      let result = await task.result
      if case .failure(let error) = result { #expect(error is CancellationError, "\(place)") }
      #expect(throws: CancellationError.self, "\(place)") { try result.get() }
    }
    servers.resume(1)
    #expect(try await cluster.release(held))
  }

  /// Kubernetes and Compose have nothing but names, and give a node that starts anew another address.
  // Invariants: L9.
  @Test(.timeLimit(.minutes(2)))
  func aNameIsLookedUpAgainWhenWhatWasFoundIsGone() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    _ = try await servers.leader()
    let places = Mutex([["unix:/nowhere", servers.endpoint(1)]])
    let lookUps = Mutex(0)
    var configuration = servers.configuration()
    configuration.endpoints = ["kv.example.org:7401"]
    let cluster = try Cluster(configuration) {
      name throws(HostName.LookupError) in
      lookUps.withLock { $0 += 1 }
      let found = places.withLock { $0.count > 1 ? $0.removeFirst() : $0[0] }
      guard !found.isEmpty else { throw HostName.LookupError(reason: "no such name") }
      return found.compactMap { SocketAddress($0) }
    }
    try await cluster.put("k", 1)
    #expect(lookUps.withLock { $0 } == 1, "the second address was tried without another lookup")
    servers.crash(1)
    let moved = servers.otherEndpoint(1)
    places.withLock { $0 = [[], [moved]] }
    try servers.start(1, at: moved)
    try await cluster.put("k", 2)
    #expect(lookUps.withLock { $0 } >= 3)
  }

  @Test func theSystemKnowsItsOwnName() throws {
    let name = try #require(HostName("localhost:7401"))
    let addresses = try name.addresses().map { "\($0)" }
    #expect(addresses.contains("127.0.0.1:7401") || addresses.contains("[::1]:7401"))
    #expect(throws: HostName.LookupError.self) {
      try HostName("no-such-host.invalid:1")?.addresses()
    }
    #expect(HostName("unix:/tmp/x") == nil && HostName("a b:1") == nil && HostName("a") == nil)
    #expect(throws: ClientError.self) { try Cluster(ClientConfiguration(endpoints: ["a b:1"])) }
  }

  /// The session of a client that was asleep for too long has ended; its next call was surely not executed and needs no care.
  // Invariants: L8.
  @Test(.timeLimit(.minutes(2)))
  func aCallThatFindsItsSessionEndedIsMadeUnderTheNextOne() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    let cluster = try servers.client()
    try await cluster.put("k", 1)
    let session = try #require(await cluster.session())
    let wire = try WireClient(to: servers.endpoint(1))
    #expect(try wire.run(.closeSession, of: SessionID(session), 400) == .done)
    #expect(try await cluster.add(1, to: "k") == 2)
    #expect(await cluster.session() != session)
  }

  @Test(.timeLimit(.minutes(5)))
  func listsGoOnBehindTheirFirstPage() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    let cluster = try servers.client()
    try await withThrowingTaskGroup(of: Void.self) { group in
      for number in 0..<300 {
        group.addTask {
          _ = try await cluster.admin.grantLease(.seconds(60))
          _ = try await cluster.acquire("lock \(number)")
        }
      }
      try await group.waitForAll()
    }
    try await cluster.put("mine", 1, expiration: .client)
    let session = try #require(await cluster.session())
    func lines(_ words: String...) throws -> [String] {
      try Kvctl(words, endpoints: servers.endpoints).output.split(separator: "\n").map {
        String($0)
      }
    }
    #expect(try lines("leases").count == 300)
    #expect(try lines("locks").count == 300)
    let sessions = try lines("clients").map { $0.split(separator: "\t") }
    let own = try #require(sessions.first { $0.last == "\(session)" })
    #expect(own[0] == "300" && own[1] == "1", "\(own)")
    #expect(try lines("leases", "\(session)").last == "mine")
    await cluster.close()
  }
}
