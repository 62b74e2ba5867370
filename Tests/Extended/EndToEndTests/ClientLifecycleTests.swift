import RoostBase
import RoostClient
import RoostPlatform
import RoostWire
import ClusterSupport
import Foundation
import Synchronization
import TestSupport
import Testing

/// Tests client startup, endpoint resolution, hooks, and shutdown.
@Suite(.realTime, .hangTimeout) struct ClientLifecycleTests {
  /// The events and calls reported to the client's hooks.
  private final class HookRecorder: Sendable {
    let events = Mutex<[ClientHooks.Event]>([])
    let calls = Mutex<[String]>([])
  }

  @Test func invokesHooksForLifecycleEventsAndCalls() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let recorder = HookRecorder()
    var configuration = servers.configuration()
    configuration.hooks.event = { event in recorder.events.withLock { $0.append(event) } }
    configuration.hooks.call = { call in
      { completion in
        let code = (completion.error as? RoostError)?.code.rawValue ?? "done"
        recorder.calls.withLock { $0.append("\(call.operation) \(code) \(completion.sendCount)") }
      }
    }
    let cluster = try ClusterClient(configuration)
    try await cluster.put("k", "text")
    _ = try? await cluster.add(1, to: "k")
    let grant = try await cluster.acquire("l")
    try await cluster.admin.forceRelease("l")
    #expect(await cluster.loss(of: grant) == .forced)
    let session = ClientSessionID(try #require(cluster.session()))
    await cluster.close()
    let calls = recorder.calls.withLock { $0 }
    #expect(
      calls == [
        "put done 1", "update notANumber 1", "acquire done 1", "inspect done 1", "admin done 1",
      ]
    )
    let events = recorder.events.withLock { $0 }
    #expect(events.first == .connected(servers.endpoint(1)))
    #expect(events.contains(.sessionOpened(session)) && events.contains(.sessionEnded(session)))
    #expect(events.contains(.lockLost(token: grant.token, .forced)))
    let lastEvent = try #require(events.last)
    #expect("\(lastEvent)" == "no connection to \(servers.endpoint(1)): the client is closed")
  }

  @Test func cancellingRunTaskClosesClient() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    let cluster = try servers.client()
    let observer = try servers.client()
    let service = Task { try await cluster.run() }
    try await cluster.put("me", 1, expiration: .client)
    service.cancel()
    try await service.value
    #expect(try await observer.get("me", as: Int.self) == nil)
    let error = await #expect(throws: RoostError.self) { try await cluster.put("k", 1) }
    #expect(error?.code == .closed)
  }

  // Invariants: L7.
  @Test func cancelledOperationsThrowCancellationError() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    let cluster = try servers.client()
    let grant = try await cluster.acquire("l")
    let watch = try await cluster.watch(as: Int.self)
    try servers.pause(1)
    let operations: [@Sendable () async throws -> Void] = [
      { try await cluster.put("k", 1) }, { _ = try await cluster.get("k", as: Int.self) },
      { try await cluster.atomically { $0.put("k", 1) } },
      { _ = try await cluster.acquire("l") }, { try await cluster.withLock("l") { _ in } },
      { for try await _ in watch {} }, { _ = try await cluster.mirror(as: Int.self) },
    ]
    for (index, operation) in operations.enumerated() {
      let task = Task { try await operation() }
      try await Task.sleep(for: .milliseconds(20))
      task.cancel()
      let result = await task.result
      if case .failure(let error) = result {
        #expect(error is CancellationError, "operation \(index)")
      }
      #expect(throws: CancellationError.self, "operation \(index)") { try result.get() }
    }
    servers.resume(1)
    #expect(try await cluster.release(grant))
  }

  /// Kubernetes and Compose address nodes by hostname and assign a new IP address on restart.
  // Invariants: L9.
  @Test func resolvesHostnameAgainWhenAddressesAreUnreachable() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let lookupResults = Mutex([["unix:/nowhere", servers.endpoint(1)]])
    var configuration = servers.configuration()
    configuration.endpoints = ["kv.example.org:7401"]
    let resolver = Resolver { name throws(HostName.LookupError) in
      let addresses = lookupResults.withLock { $0.count > 1 ? $0.removeFirst() : $0[0] }
      guard !addresses.isEmpty else { throw HostName.LookupError(reason: "no such name") }
      return addresses.compactMap { SocketAddress($0) }
    }
    let cluster = try ClusterClient(configuration, resolver: resolver)
    try await cluster.put("k", 1)
    // The known addresses stay in use while lookups fail.
    lookupResults.withLock { $0 = [[]] }
    servers.crash(1)
    try servers.start(1)
    try await cluster.put("k", 1)
    servers.crash(1)
    let newEndpoint = servers.alternateEndpoint(1)
    lookupResults.withLock { $0 = [[], [newEndpoint]] }
    try servers.start(1, at: newEndpoint)
    try await cluster.put("k", 2)
    #expect(lookupResults.withLock { $0 } == [[newEndpoint]])
  }

  @Test func resolvesLocalhostAndRejectsInvalidHostnames() throws {
    let name = try #require(HostName("localhost:7401"))
    let addresses = try name.addresses().map { "\($0)" }
    #expect(addresses.contains("127.0.0.1:7401") || addresses.contains("[::1]:7401"))
    #expect(throws: HostName.LookupError.self) {
      try HostName("no-such-host.invalid:1")?.addresses()
    }
    #expect(HostName("unix:/tmp/x") == nil && HostName("a b:1") == nil && HostName("a") == nil)
    #expect(throws: RoostError.self) {
      try ClusterClient(ClientConfiguration(endpoints: ["a b:1"]))
    }
  }

  /// A client that is suspended for too long loses its session.
  ///
  /// Its next call is rejected without being executed, so it's safe to retry in a new session.
  // Invariants: L8.
  @Test func retriesCallInNewSessionAfterSessionCloses() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    // A task that the hook starts must not see the old session.
    let client = Mutex<ClusterClient?>(nil)
    let sessionsInHook = Mutex<[UInt64?]>([])
    var configuration = servers.configuration()
    configuration.hooks.event = { event in
      guard case .sessionEnded = event, let cluster = client.withLock({ $0.take() }) else { return }
      sessionsInHook.withLock { $0.append(cluster.session()) }
    }
    let cluster = try ClusterClient(configuration)
    client.withLock { $0 = cluster }
    try await cluster.put("k", 1)
    let session = try #require(cluster.session())
    let wireClient = try WireClient(to: servers.endpoint(1))
    #expect(try wireClient.run(.closeSession, of: SessionID(session), 400) == .done)
    #expect(try await cluster.add(1, to: "k") == 2)
    #expect(cluster.session() != session)
    #expect(sessionsInHook.withLock { $0 } == [nil])
  }

  /// A loop that retries a call would otherwise keep its actor from ever canceling it.
  @Test(arguments: [false, true])
  func refusedCallSuspendsItsCaller(isClosed: Bool) async throws {
    actor Retrier {
      private var didYield = false

      func retry(on cluster: ClusterClient) async -> Bool {
        Task { didYield = true }
        for _ in 0..<100_000 where !didYield { _ = try? await cluster.get("k", as: Int.self) }
        return didYield
      }
    }
    let cluster = try ClusterClient(ClientConfiguration(endpoints: ["127.0.0.1:1"]))
    if isClosed { await cluster.close() }
    let task = Task { await Retrier().retry(on: cluster) }
    if !isClosed { task.cancel() }
    #expect(await task.value)
  }

  @Test func paginatesLeaseAndLockListings() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    let cluster = try servers.client()
    try await withThrowingTaskGroup(of: Void.self) { group in
      for index in 0..<300 {
        group.addTask {
          _ = try await cluster.leases.grant(for: .seconds(3600))
          _ = try await cluster.acquire("lock \(index)")
        }
      }
      try await group.waitForAll()
    }
    try await cluster.put("mine", 1, expiration: .client)
    let session = try #require(cluster.session())
    func kvctlLines(_ arguments: String...) throws -> [String] {
      try Kvctl(arguments, endpoints: servers.endpoints).output.split(separator: "\n").map {
        String($0)
      }
    }
    #expect(try kvctlLines("lease", "list").count == 300)
    #expect(try kvctlLines("holder", "list").count == 300)
    let sessions = try kvctlLines("session", "list").map { $0.split(separator: "\t") }
    let sessionRow = try #require(sessions.first { $0.last == "\(session)" })
    #expect(sessionRow[0] == "300" && sessionRow[1] == "1", "\(sessionRow)")
    #expect(try kvctlLines("lease", "show", "\(session)").last == "mine")
    await cluster.close()
  }
}
