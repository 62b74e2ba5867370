import RoostBase
import RoostClient
import RoostPlatform
import RoostWire
import ClusterSupport
import Foundation
import TestSupport
import Testing

/// Tests resource usage and failover time under load.
@Suite(.realTime, .hangTimeout) struct LoadTests {
  @Test(.slow) func servesRequestsWithThousandsOfIdleConnections() async throws {
    let count = min(scaled(1000, full: 10_000), RoostPlatform.Process.descriptorLimit / 2)
    let servers = try Servers(3)
    defer { servers.shutDown() }
    let leader = try await servers.leader()
    var idleClients: [WireClient] = []
    for _ in 0..<count { idleClients.append(try WireClient(to: servers.endpoint(leader))) }
    let lastClient = try #require(idleClients.last)
    #expect(try lastClient.status()[.clientConnections] >= UInt64(count))
    let clients = RecordedClients(of: servers, timeout: patience)
    try await clients.runWorkload(8) {
      try await eventually({ clients.completedCount }) { $0 > 300 }
    }
    clients.checkLinearizability()
    #expect(clients.completedCount > 300 && clients.unknownCount == 0, "\(clients.completedCount)")
    // The idle connections must still be usable.
    for index in stride(from: 0, to: count, by: count / 20) {
      #expect(try idleClients[index].status().node == NodeID(UInt64(leader)))
    }
    let bytes = try servers.residentBytes(of: leader)
    #expect(bytes < scaled(100, full: 400) << 20, "\(bytes >> 20) MiB for \(count) connections")
  }

  /// Measures the latency of the first write after `kill -9` of the leader, with default timeouts.
  @Test(.timed) func failoverCompletesWithinOneSecond() async throws {
    let servers = try Servers(3)
    defer { servers.shutDown() }
    let cluster = try servers.client()
    var latencies: [Int] = []
    for index in 0..<10 {
      let leader = try await servers.leader()
      try await cluster.put([1], [UInt8(index % 256)])
      let start = ContinuousClock.now
      servers.crash(leader)
      try await cluster.put([2], [UInt8(index % 256)])
      let elapsed = ContinuousClock.now - start
      latencies.append(Int(elapsed / .milliseconds(1)))
      try servers.start(leader)
    }
    print("first write latency after leader crash (ms): \(latencies.sorted())")
    #expect(latencies.allSatisfy { $0 < 1000 }, "\(latencies)")
  }

  /// Checks that connection churn leaks neither file descriptors nor memory.
  ///
  /// Set `ROOST_SOAK_CONNECTIONS` to change the number of connections, for example to 1000000.
  @Test(.slow) func connectionChurnDoesNotLeakResources() async throws {
    let connectionCount = ProcessInfo.processInfo.environment["ROOST_SOAK_CONNECTIONS"].flatMap {
      Int($0)
    }
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let start = ContinuousClock.now
    let monitor = try WireClient(to: servers.endpoint(1))
    let session = try monitor.openSession()
    _ = try monitor.put("k", [1])
    for round in 0..<4 { try Self.churnConnections(servers, session, round) }
    try await Self.waitForOtherConnectionsToClose(monitor)
    let baseline = (try servers.descriptorCount(of: 1), try servers.residentBytes(of: 1))
    let rounds = (connectionCount ?? scaled(500, full: 3000)) / Self.batchSize
    for round in 0..<rounds { try Self.churnConnections(servers, session, round) }
    try await Self.waitForOtherConnectionsToClose(monitor)
    try await eventually({ try servers.descriptorCount(of: 1) }) { $0 <= baseline.0 }
    let growth = try servers.residentBytes(of: 1) - baseline.1
    #expect(growth < 48 << 20, "RSS grew by \(growth >> 20) MiB")
    let accepted = try monitor.status()[.acceptedConnections]
    print(
      "\(accepted) connections in \(ContinuousClock.now - start), RSS grew by \(growth >> 10) KiB"
    )
  }

  /// The number of concurrent connections per round.
  private static let batchSize = 50

  private static func churnConnections(
    _ servers: Servers,
    _ session: SessionID,
    _ round: Int
  ) throws {
    let clients = try WireClient.connectMany(batchSize, to: servers.endpoint(1))
    for (index, client) in clients.enumerated() {
      try client.send(.keepAlive, of: session, 0)
      guard index % 3 == round % 3 else { continue }
      let request = WatchRequest(watch: 1, range: .all, start: Revision(1))
      try client.sendFrame(.watch, request.encoded())
    }
    for client in clients.prefix(batchSize / 2) { _ = try client.next() }
  }

  private static func waitForOtherConnectionsToClose(_ monitor: WireClient) async throws {
    try await monitor.waitForStatus { $0[.connections] == 1 && $0[.watches] == 0 }
  }

  @Test(.slow) func stalledWatcherUsesBoundedMemory() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let stalledWatcher = try WireClient(to: servers.endpoint(1))
    let writer = try WireClient(to: servers.endpoint(1))
    for watchID in UInt64(1)...20 {
      let request = WatchRequest(watch: watchID, range: .all)
      _ = try stalledWatcher.call(.watch, request.encoded())
    }
    let value = [UInt8](repeating: 1, count: 100_000)
    for _ in 0..<20 { _ = try writer.put("k", value) }
    let baseline = try servers.residentBytes(of: 1)
    // Each put produces 2 MB of events, for a total of 160 MB. The store's history needs only 8 MB.
    for _ in 0..<80 { _ = try writer.put("k", value) }
    let growth = try servers.residentBytes(of: 1) - baseline
    #expect(growth < 96 << 20, "RSS grew by \(growth >> 20) MiB")
    #expect(try writer.status()[.sendBufferBytes] < 6 << 20)
  }
}
