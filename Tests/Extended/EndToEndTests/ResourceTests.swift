import RoostBase
import RoostClient
import RoostWire
import ClusterSupport
import Foundation
import Synchronization
import TestSupport
import Testing

/// Tests resource exhaustion, saturated connections, and shutdown under load.
@Suite(.realTime, .hangTimeout) struct ResourceTests {
  private final class LoadState: Sendable {
    let shouldStop = Atomic(false)
    let writeCount = Atomic(0)
  }

  // Invariants: H6.
  @Test(
    .timed,
    .requires(.prlimit)
  )
  func servesExistingClientsWithoutSpinningWhenOutOfDescriptors() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let existingClient = try WireClient(to: servers.endpoint(1))
    _ = try existingClient.put("k", [1])
    // Wait until the next log segment has been created.
    let dataDirectory = "\(servers.directory)/d1"
    try await eventually({ try FileManager.default.contentsOfDirectory(atPath: dataDirectory) }) {
      names in
      names.count { $0.hasSuffix(".log") } >= 2
    }
    let openCount = try servers.descriptorCount(of: 1)
    try servers.limitDescriptors(of: 1, to: openCount + 4)
    var idleSockets: [IdleSocket] = []
    for _ in 0..<40 { idleSockets.append(try IdleSocket(to: servers.endpoint(1))) }
    try await existingClient.waitForStatus { $0[.acceptFailures] > 0 }
    let initialTicks = try servers.cpuTicks(of: 1)
    for index in 0..<20 {
      _ = try existingClient.put("k", [UInt8(index)])
      try await Task.sleep(for: .milliseconds(50))
    }
    let usedTicks = try servers.cpuTicks(of: 1) - initialTicks
    #expect(usedTicks < 40, "the node used \(usedTicks) CPU ticks in 1 s")
    // The node accepts connections again once descriptors are available.
    idleSockets = []
    let newClient = try WireClient(to: servers.endpoint(1))
    #expect(newClient.hello.result == .accepted)
  }

  /// An embedding app can use up the descriptors that the node has reserved.
  @Test(
    .requires(.prlimit)
  )
  func logWaitsForFileDescriptorsInsteadOfFailing() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let cluster = try servers.client()
    try await cluster.put("k", 0)
    try servers.limitDescriptors(of: 1, to: 8)
    // These writes don't fit in the first segment, so the node must open another one.
    let writer = Task {
      for _ in 0..<16 { try await cluster.put("k", [UInt8](repeating: 3, count: 1 << 19)) }
    }
    try await Task.sleep(for: .seconds(2))
    #expect(servers.isRunning(1))
    try servers.limitDescriptors(of: 1, to: 1000)
    try await writer.value
  }

  // Invariants: H6.
  @Test(.slow) func connectionLimitReservesDescriptorsForLog() async throws {
    let servers = try Servers(1, openFiles: 200)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    #expect(servers.log(1).contains("reducing the connection limit from 20000 to 72"))
    // Wait for earlier connections to close. Otherwise, one could close during the loop below and
    // let the node accept a client after it has started rejecting them.
    try await servers.waitForStatus(of: 1) { $0[.connections] == 1 }
    var accepted: [WireClient] = []
    var rejected = 0
    for _ in 0..<150 {
      let client = try WireClient(to: servers.endpoint(1))
      if client.hello.result == .accepted { accepted.append(client) } else { rejected += 1 }
      if rejected > 0 { #expect(client.hello.result == .busy) }
    }
    #expect((60...72).contains(accepted.count), "\(accepted.count)")
    // The log must be able to roll over several segments while at the connection limit.
    let value = [UInt8](repeating: 3, count: 1 << 19)
    for _ in 0..<80 { _ = try accepted[0].put("k", value) }
  }

  /// Running out of memory acts like a crash: the cluster stays available and the node can restart.
  // Invariants: K16.
  @Test(.slow) func nodeRecoversFromOutOfMemoryCrash() async throws {
    let servers = try Servers(3)
    defer { servers.shutDown() }
    let leader = try await servers.leader()
    let cluster = try servers.client()
    try servers.restart(leader, withMemory: scaled(220, full: 300) << 20)
    let value = [UInt8](repeating: 7, count: 1_000_000)
    var count: UInt8 = 0
    while servers.isRunning(leader), count < 255 {
      try await cluster.put([count], value)
      count += 1
    }
    #expect(!servers.isRunning(leader), "the node is still running after storing \(count) values")
    try servers.start(leader)
    let nodeClient = try servers.client(of: [leader])
    for key in 0..<count {
      // In debug builds, `Data` compares much faster than `Array`.
      let entry = try #require(try await nodeClient.get([key]))
      #expect(Data(entry.value) == Data(value), "key \(key)")
    }
  }

  /// Renewals must get through while bulk writes saturate both the connection and the node.
  ///
  /// The number of writes that overtake a renewal doesn't depend on the machine's speed.
  /// Only the optimized build of a full run is reliably fast enough to keep a short session alive.
  // Invariants: F18.
  @Test(.slow) func bulkWritesDoNotStarveSessionRenewals() async throws {
    let servers = try Servers(scaled(1, full: 3))
    defer { servers.shutDown() }
    _ = try await servers.leader()
    var configuration = servers.configuration()
    configuration.sessionLifetime = .seconds(scaled(300, full: 4))
    let cluster = try ClusterClient(configuration)
    let load = LoadState()
    let writerCount = 32
    let lease = try await cluster.leases.grant(for: .seconds(300))
    // If the session's renewals are starved, `withLock` throws.
    try await cluster.withLock(.exclusive("held")) { _ in
      try await withThrowingTaskGroup(of: Void.self) { group in
        defer { load.shouldStop.store(true, ordering: .relaxed) }
        for index in 0..<writerCount {
          group.addTask {
            let value = [UInt8](repeating: UInt8(index), count: 200_000)
            while !load.shouldStop.load(ordering: .relaxed) {
              if (try? await cluster.put([UInt8(index)], value)) != nil {
                load.writeCount.add(1, ordering: .relaxed)
              }
            }
          }
        }
        let end = ContinuousClock.now + .seconds(scaled(0, full: 8))
        var overtakingCounts: [Int] = []
        while overtakingCounts.count < 5 || ContinuousClock.now < end
          || load.writeCount.load(ordering: .relaxed) <= 100
        {
          let countBefore = load.writeCount.load(ordering: .relaxed)
          let results = try await cluster.leases.renew([lease.id])
          #expect(results == [true])
          overtakingCounts.append(load.writeCount.load(ordering: .relaxed) - countBefore)
        }
        // This task can be descheduled between a reply and the count, so use the median.
        #expect(overtakingCounts.sorted()[overtakingCounts.count / 2] <= 3 * writerCount)
      }
    }
  }

  /// Floods a follower with valid requests from 50 connections that never read their replies.
  // Invariants: I4.
  @Test(.timed)
  func requestFloodDoesNotTriggerElection() async throws {
    let servers = try Servers(3)
    defer { servers.shutDown() }
    let leader = try await servers.leader()
    let term = try await servers.term()
    let follower = leader % 3 + 1
    let load = LoadState()
    let address = servers.endpoint(follower)
    let flood = Thread {
      guard let clients = try? WireClient.connectMany(50, to: address) else { return }
      let put = Command.operation(.put(Put(key: [1], value: [UInt8](repeating: 1, count: 200))))
      while !load.shouldStop.load(ordering: .relaxed) {
        for client in clients where client.trySend(put) {
          load.writeCount.add(1, ordering: .relaxed)
        }
      }
    }
    flood.start()
    var leaderlessSamples = 0
    for _ in 0..<15 {
      try await Task.sleep(for: .milliseconds(100))
      let status = try WireClient(to: address).status()
      if status.leader == .zero { leaderlessSamples += 1 }
    }
    load.shouldStop.store(true, ordering: .relaxed)
    #expect(load.writeCount.load(ordering: .relaxed) > 1000)
    #expect(leaderlessSamples == 0)
    #expect(try await servers.term() == term)
  }

  /// A node that is shutting down must reply to every request it has accepted.
  ///
  /// The writes that it acknowledges must be durable.
  // Invariants: H7.
  @Test func gracefulShutdownDrainsAcceptedRequests() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let client = try WireClient(to: servers.endpoint(1))
    let session = try client.openSession()
    let value = [UInt8](repeating: 1, count: 4000)
    var firstReply: WireClient.Frame?
    for sequence in UInt64(1)...500 {
      let put = Put(key: Array("k\(sequence)".utf8), value: value)
      // The server may close the connection before all requests are sent.
      guard (try? client.send(.operation(.put(put)), of: session, sequence)) != nil else { break }
      guard sequence == 300 else { continue }
      // Wait for the first reply so that requests are in flight when SIGTERM arrives.
      firstReply = try client.next()
      servers.beginShutdown(1)
    }
    var written = 0
    var rejected = 0
    while let frame = try firstReply.take() ?? client.next() {
      switch frame.reply {
      case .written: written += 1
      case .failure(let failure):
        #expect(failure.code.execution != .unknown, "\(failure)")
        rejected += 1
      default: Issue.record("unexpected reply kind: \(frame.kind)")
      }
    }
    #expect(client.isClosed && servers.waitForExit(of: 1) == 0)
    #expect(written > 0)
    try servers.start(1)
    let cluster = try servers.client()
    let keyCount = try await cluster.count(.prefix("k"))
    // Every executed request got a reply. Requests without a reply were never read.
    #expect(
      keyCount == written,
      "\(keyCount) stored, \(written) acknowledged, \(rejected) rejected"
    )
  }
}
