import Foundation
import RoostNode
import RoostRecipes
import Synchronization
import TestSupport
import Testing

/// Runs every recipe with a closure that never suspends, while the cooperative pool is full.
///
/// A `TestCluster` has only one thread, so these cases use a real node. Each runs in a process of
/// its own, where it can't starve other tests.
@Suite(.realTime, .hangTimeout, .serialized) struct BusyPoolTests {
  @Test(.slow, arguments: BusyRun.Disruption.allCases)
  func cancelsClosuresThatNeverSuspend(disruption: BusyRun.Disruption) async {
    let result = await #expect(processExitsWith: .success, observing: [\.standardOutputContent]) {
      [disruption] in
      try await withTaskExecutorPreference(ThreadPoolExecutor(threadCount: 1)) {
        try await eventually { try await BusyRun().perform(disruption) }
      }
    }
    #expect(String(decoding: result?.standardOutputContent ?? [], as: UTF8.self) == "")
  }
}

/// A set of closures that compute until all of them have been canceled.
final class BusyRun: Sendable {
  enum Disruption: CaseIterable, Codable {
    /// The client loses its only node, after it has renewed its locks and a lease for a while.
    case outage
    /// The client's service task is canceled.
    case clientShutdown
    /// The node's service task is canceled.
    case nodeShutdown
    /// The tasks that called the recipes are canceled.
    case cancellation
    /// Another client takes a lock and a member's name, and fails an error group.
    case interference
  }

  private typealias Work = @Sendable () async -> Void
  private typealias Recipe = @Sendable (ClusterClient, @escaping Work) async throws -> Void

  private let started = Mutex<Set<String>>([])
  private let canceled = Mutex<Set<String>>([])
  private let didStartAll = OneTimeEvent()
  private let didFinish = OneTimeEvent()
  private let didReturn = OneTimeEvent()
  private let blocksHandlers = OneTimeEvent()
  private let calls = CallCounter()

  private static func recipes(for disruption: Disruption, ttl: Duration) -> [String: Recipe] {
    var all: [String: Recipe] = [:]
    all["withLock"] = { client, work in try await client.withLock("a") { _ in await work() } }
    all["ErrorGroup"] = { try await ErrorGroup("b", in: $0).run($1) }
    // A member that is cut off keeps running, and rejoins later.
    if disruption != .outage {
      all["MembershipGroup"] = { try await MembershipGroup<Int>("c", in: $0).join("m", as: 1, $1) }
    }
    guard disruption != .interference else {
      all["CircuitBreaker"] = { client, work in
        var breaker = try await CircuitBreaker("d", in: client)
        breaker.callTimeout = .seconds(1)
        try await breaker.run(work)
      }
      return all
    }
    all["Election"] = { client, work in
      try await Election<Int>("e", in: client).lead(as: 1) { _ in await work() }
    }
    all["ReadWriteLock"] = { client, work in
      try await ReadWriteLock("f", in: client).read { _ in await work() }
    }
    all["DistributedSemaphore"] = { client, work in
      try await DistributedSemaphore("g", permits: 2, in: client).withPermits { _ in await work() }
    }
    all["FairMutex"] = { client, work in
      try await FairMutex("h", in: client).withLock { _ in await work() }
    }
    all["Once"] = { client, work in
      _ = try await Once<Int>("i", in: client).value { _ in
        await work()
        return 1
      }
    }
    all["SingleFlight"] = { client, work in
      _ = try await SingleFlight<Int>("j", in: client).value {
        await work()
        return 1
      }
    }
    all["DoubleBarrier"] = { try await DoubleBarrier("k", parties: 1, in: $0).run($1) }
    all["WaitGroup"] = { try await WaitGroup("l", in: $0).run($1) }
    all["WorkQueue"] = { client, work in
      let queue = WorkQueue<Int>("m", in: client)
      try await queue.add(1)
      try await queue.run(workers: 1, drainTimeout: .milliseconds(50)) { _ in await work() }
    }
    all["MajorityLock"] = { client, work in
      try await MajorityLock("n", on: [client], ttl: ttl).withLock { _ in await work() }
    }
    return all
  }

  /// Prints the recipes whose closures weren't canceled.
  ///
  /// - Returns: `false` if something expired before the disruption, as it may after a stall.
  func perform(_ disruption: Disruption) async throws -> Bool {
    let directory = "/tmp/roost-\(UUID().uuidString.prefix(8))"
    defer { try? FileManager.default.removeItem(atPath: directory) }
    let node = try await Self.startNode(in: directory)
    let ttl = disruption == .outage ? Duration.seconds(2) : patience * 2
    var configuration = calls.configuration
    configuration.endpoints = [node.address]
    configuration.timeout = patience
    configuration.sessionLifetime = ttl
    let client =
      try disruption == .nodeShutdown ? node.client(configuration) : ClusterClient(configuration)
    configuration.sessionLifetime = patience * 2
    let other = try node.client(configuration)
    let lease = try await other.leases.grant(for: ttl)
    let services = [
      Task { try await client.run() }, Task { try await node.run() },
      Task { try await client.leases.keepAlive(lease) },
    ]
    let recipes = Self.recipes(for: disruption, ttl: ttl)
    let tasks = recipes.map { name, recipe in
      Task {
        defer { didReturn.signal() }
        try await recipe(client) { await self.work(as: name) }
      }
    }
    Self.block { started.withLock { $0.count } == recipes.count || didReturn.hasHappened }
    var isValid = !didReturn.hasHappened
    didStartAll.signal()
    for _ in 0..<4 * ProcessInfo.processInfo.activeProcessorCount { Task { compute() } }
    switch disruption {
    case .outage:
      let end = ContinuousClock.now + ttl * 1.25
      let callCount = calls.count
      Self.block { .now > end }
      // Of the renewals, only those of the majority lock count as calls.
      if calls.count < callCount + 2 || !canceled.withLock({ $0.isEmpty }) { isValid = false }
      if try await other.leases.get(lease.id) == nil { isValid = false }
      if isValid { blocksHandlers.signal() }
      services[1].cancel()
    case .clientShutdown: services[0].cancel()
    case .nodeShutdown: services[1].cancel()
    case .cancellation: for task in tasks { task.cancel() }
    case .interference: if isValid { try await Self.interfere(as: other) }
    }
    if isValid {
      Self.block { canceled.withLock { $0.count } == recipes.count }
      for name in Set(recipes.keys).subtracting(canceled.withLock { $0 }) { print(name) }
    }
    didFinish.signal()
    for task in tasks { task.cancel() }
    await client.abort()
    await node.stop()
    return isValid
  }

  private static func startNode(in directory: String) async throws -> ClusterNode {
    let peers: [MemberID: String] = [1: "127.0.0.1:0"]
    var configuration = NodeConfiguration(id: 1, cluster: 1, peers: peers, dataDirectory: directory)
    configuration.startMode = .bootstrap
    return try await ClusterNode(configuration)
  }

  private static func interfere(as other: ClusterClient) async throws {
    try await other.admin.forceRelease("a")
    try await other.put("_roost/error-group/b/failure", "failed")
    let member: Key = "_roost/group/c/m"
    async let grant = other.acquire(.exclusive(member))
    while try await other.admin.lock(member).waiterCount == 0 {}
    try await other.admin.forceRelease(member)
    _ = try await grant
    try await other.remove(member)
  }

  private func work(as name: String) async {
    await withTaskCancellationHandler {
      started.withLock { _ = $0.insert(name) }
      await didStartAll.wait()
      if didStartAll.hasHappened { compute() }
    } onCancel: {
      canceled.withLock { _ = $0.insert(name) }
      // A handler that blocks must not keep the other holders running.
      if blocksHandlers.hasHappened { Self.block { didFinish.hasHappened } }
    }
  }

  /// Occupies a thread without blocking it, because the pool would replace a blocked thread.
  private func compute() { while !didFinish.hasHappened { sched_yield() } }

  /// Waits for a condition without `Task.sleep`, which needs the pool.
  private static func block(until condition: () -> Bool) {
    let deadline = ContinuousClock.now + patience
    while !condition(), .now < deadline { usleep(2000) }
  }
}
