import ClusterSupport
import RoostBase
import RoostRecipes
import Synchronization
import TestSupport
import Testing

/// Tests that calls with deadlines leave nothing behind on real servers that stall and crash.
@Suite(.realTime) struct AbandonedCallTests {
  private final class Counts: Sendable {
    let calls = Atomic(0)
    let abandonedCalls = Atomic(0)
    let faults = Atomic(0)

    var isSufficient: Bool {
      calls.load(ordering: .relaxed) >= scaled(3000, full: 100_000)
        && faults.load(ordering: .relaxed) >= scaled(2, full: 10)
    }
  }

  /// More than fit in a session's request window.
  private static let taskCount: UInt64 = 600

  // Invariants: E16.
  @Test(.slow) func callsWithRandomDeadlinesLeaveNoLockOrJob() async throws {
    let servers = try Servers(3)
    defer { servers.shutDown() }
    var configuration = servers.configuration()
    // The end of the session would release whatever has leaked.
    configuration.sessionLifetime = .seconds(3600)
    let client = try ClusterClient(configuration)
    let session = try await client.openSession()
    let counts = Counts()
    try await withThrowingTaskGroup(of: Void.self) { group in
      for seed in 0..<Self.taskCount {
        group.addTask { await Self.makeCalls(with: client, seed: seed, counts) }
      }
      while !counts.isSufficient { try await Self.injectFault(into: servers, counts) }
    }
    let abandonedCount = counts.abandonedCalls.load(ordering: .relaxed)
    #expect(abandonedCount > 100, "of \(counts.calls.load(ordering: .relaxed)) calls")
    let other = try servers.client()
    let queue = WorkQueue<Int>("jobs", in: other)
    let pool = Task { try await queue.run(workers: 16) { _ in } }
    try await eventually { try await queue.count() == 0 }
    pool.cancel()
    try await eventually { try await other.admin.locks().isEmpty }
    #expect(client.session() == session)
  }

  private static func injectFault(into servers: Servers, _ counts: Counts) async throws {
    try await Task.sleep(for: .seconds(1))
    let leader = try await servers.leader()
    if counts.faults.load(ordering: .relaxed).isMultiple(of: 2) {
      for node in 1...3 { try servers.pause(node) }
      try await Task.sleep(for: .seconds(scaled(1, full: 3)))
      for node in 1...3 { servers.resume(node) }
    } else {
      servers.crash(leader)
      try servers.start(leader)
    }
    counts.faults.add(1, ordering: .relaxed)
  }

  private static func makeCalls(with client: ClusterClient, seed: UInt64, _ counts: Counts) async {
    var random = SplitMix64(seed: seed)
    while !counts.isSufficient, !Task.isCancelled {
      let choice = random.next()
      let timeout = Duration.microseconds(random.below(1000 << random.below(13)))
      await withTaskGroup(of: Void.self) { group in
        group.addTask {
          do { try await call(choice, with: client) } catch {
            #expect(error is CancellationError || (error as? RoostError)?.isTransient == true)
            counts.abandonedCalls.add(1, ordering: .relaxed)
          }
        }
        group.addTask { try? await Task.sleep(for: timeout) }
        await group.next()
        group.cancelAll()
      }
      counts.calls.add(1, ordering: .relaxed)
    }
  }

  private static func call(_ choice: UInt64, with client: ClusterClient) async throws {
    let queue = WorkQueue<Int>("jobs", in: client)
    let name = Key("lock-\(choice % 401)")
    switch choice % 6 {
    case 0: try await queue.add(1)
    case 1, 2: try await queue.next { _ in }
    case 3: try await DistributedSemaphore("pool", permits: 50, in: client).withPermits { _ in }
    case 4: try await client.release(try await client.acquire(.shared(name)))
    default: try await client.withLock(name) { _ in }
    }
  }
}
