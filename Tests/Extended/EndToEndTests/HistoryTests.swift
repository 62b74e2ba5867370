import RoostClient
import ClusterSupport
import Foundation
import TestSupport
import Testing

/// Injects faults into real servers and checks that the clients' histories are linearizable.
///
/// Set `ROOST_SOAK_SECONDS=600` for longer runs with pauses of up to 30 s.
@Suite(.realTime, .hangTimeout) struct HistoryTests {
  private static let duration = Duration.seconds(soakSeconds ?? scaled(0, full: 12))
  private static let maxPauseMilliseconds = soakSeconds == nil ? scaled(1000, full: 2000) : 30_000

  /// Runs `count` clients while repeatedly injecting `fault`, and keeps them running after
  /// recovery.
  private static func runWithFaults(
    _ count: Int,
    _ clients: RecordedClients,
    of servers: Servers,
    _ fault: () async throws -> Void
  ) async throws {
    try await clients.runWorkload(count) {
      let start = ContinuousClock.now
      for _ in 0..<2 { try await fault() }
      while ContinuousClock.now - start < duration { try await fault() }
      _ = try await servers.leader()
      try await wait(for: clients)
    }
  }

  private static func sleep(_ milliseconds: ClosedRange<Int>) async throws {
    try await Task.sleep(for: .milliseconds(Int.random(in: milliseconds)))
  }

  /// Waits until the clients have completed enough calls for a meaningful check, even on a slow
  /// machine.
  private static func wait(for clients: RecordedClients) async throws {
    let target = max(200, clients.completedCount + 30)
    try await eventually({ clients.completedCount }) { $0 >= target }
  }

  /// Waits until the clients have completed more calls, so that a fault hits a working cluster.
  private static func waitForProgress(of clients: RecordedClients) async throws {
    let target = clients.completedCount + .random(in: 30...scaled(60, full: 600))
    try await eventually({ clients.completedCount }) { $0 >= target }
  }

  private static func check(_ clients: RecordedClients) {
    clients.checkLinearizability()
    #expect(
      clients.completedCount >= 200,
      "\(clients.completedCount) completed, \(clients.unknownCount) unknown"
    )
  }

  @Test(.slow) func historyIsLinearizableDuringCrashes() async throws {
    let servers = try Servers(3, ["--snapshot-threshold", "1MiB"])
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let clients = RecordedClients(of: servers)
    try await Self.runWithFaults(6, clients, of: servers) {
      try await Self.waitForProgress(of: clients)
      let victims =
        Bool.random() ? [try await servers.leader()] : Array((1...3).shuffled().prefix(2))
      for victim in victims { servers.crash(victim) }
      try await Self.sleep(0...500)
      for victim in victims { try servers.start(victim) }
    }
    Self.check(clients)
  }

  @Test(.slow) func historyIsLinearizableDuringPauses() async throws {
    let servers = try Servers(3)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let clients = RecordedClients(of: servers)
    try await Self.runWithFaults(6, clients, of: servers) {
      try await Self.waitForProgress(of: clients)
      let victim = Int.random(in: 0..<3) < 2 ? try await servers.leader() : Int.random(in: 1...3)
      try servers.pause(victim)
      try await Self.sleep(scaled(700, full: 200)...Self.maxPauseMilliseconds)
      servers.resume(victim)
    }
    Self.check(clients)
  }

  /// Opens and closes hundreds of connections, many of them partway through a handshake or frame.
  @Test(.timed) func connectionStormDoesNotAffectOtherClients() async throws {
    let servers = try Servers(3)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let clients = RecordedClients(of: servers)
    let initialCounts = try await Self.descriptorCounts(of: servers)
    try await Self.runWithFaults(4, clients, of: servers) {
      for node in 1...3 {
        var connections: [WireClient] = []
        for _ in 0..<100 {
          guard let connection = try? WireClient(to: servers.endpoint(node)) else { continue }
          try connection.send([UInt8](repeating: 0, count: .random(in: 0...30)))
          connections.append(connection)
        }
        #expect(connections.count > 90)
      }
      try await Self.waitForProgress(of: clients)
    }
    Self.check(clients)
    // The closed connections must not leak file descriptors.
    for node in 1...3 {
      try await eventually({ try servers.descriptorCount(of: node) }) {
        $0 <= initialCounts[node - 1]
      }
    }
  }

  /// Returns each node's file descriptor count after the counts have been stable for one second.
  ///
  /// By then, all peer connections are established.
  private static func descriptorCounts(of servers: Servers) async throws -> [Int] {
    var counts: [Int] = []
    var stableSamples = 0
    while stableSamples < 20 {
      let currentCounts = try (1...3).map { try servers.descriptorCount(of: $0) }
      stableSamples = currentCounts == counts ? stableSamples + 1 : 0
      counts = currentCounts
      try await Task.sleep(for: .milliseconds(50))
    }
    return counts
  }

  /// Writes large values until a node reports a full disk.
  ///
  /// A node measures its disk only periodically and when it starts a new segment.
  private static func writeUntilDiskIsFull(_ servers: Servers) async throws {
    // Use a short timeout, because leadership may change and calls may stall once a disk is full.
    let writer = try servers.client(timeout: .seconds(1))
    let largeValue = [UInt8](repeating: 7, count: 1 << 20)
    try await eventually {
      _ = try? await writer.put([9], largeValue)
      return servers.anyLog(contains: "the disk is full")
    }
    await writer.close()
  }

  /// A node with a full disk rejects writes, retains acknowledged data, and resumes once space is
  /// freed.
  @Test(.slow, .requires(.mounting)) func recoversFromFullDiskWithoutDataLoss() async throws {
    let servers = try Servers(3, diskMegabytes: 100)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let clients = RecordedClients(of: servers)
    try await clients.runWorkload(4) {
      try await Self.waitForProgress(of: clients)
      let leader = try await servers.leader()
      for node in [leader, leader % 3 + 1] { try servers.fillDisk(of: node) }
      // With two of three disks full, writes that add data are rejected.
      try await Self.writeUntilDiskIsFull(servers)
      for node in [leader, leader % 3 + 1] { try servers.freeDiskSpace(of: node) }
      try await eventually { servers.anyLog(contains: "disk space is available again") }
      try await Self.wait(for: clients)
    }
    #expect(servers.anyLog(contains: "the disk is full"))
    #expect(servers.anyLog(contains: "disk space is available again"))
    Self.check(clients)
    let cluster = try servers.client()
    // Each node notices the free space on its own timer, so the leader may still reject writes.
    try await eventually {
      do {
        try await cluster.put([1], [2])
        return true
      } catch let error as RoostError where error.code == .storageFull {
        return false
      }
    }
    for node in 1...3 { servers.crash(node) }
    for node in 1...3 { try servers.start(node) }
    let entry = try await cluster.get([1])
    #expect(entry?.value == [2])
  }
}
