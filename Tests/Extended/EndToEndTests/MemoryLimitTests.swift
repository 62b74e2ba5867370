import RoostClient
import RoostWire
import ClusterSupport
import Foundation
import TestSupport
import Testing

/// Tests memory usage, and a store whose keys take up most of its quota.
@Suite(.realTime, .hangTimeout) struct MemoryLimitTests {
  private static let keyCount = 600

  private static func value(_ index: Int, _ round: Int) -> [UInt8] {
    [UInt8](repeating: UInt8(truncatingIfNeeded: index &* 7 &+ round), count: 10_000 + index)
  }

  private static func fill(_ cluster: ClusterClient, round: Int) async throws {
    try await withThrowingTaskGroup(of: Void.self) { group in
      for writer in 0..<20 {
        group.addTask {
          for index in 0..<keyCount where index % 20 == writer {
            try await cluster.put(Array("k\(index)".utf8), value(index, round))
          }
        }
      }
      try await group.waitForAll()
    }
  }

  private static func check(_ cluster: ClusterClient, round: Int) async throws {
    for index in stride(from: 0, to: keyCount, by: 7) {
      let entry = try await cluster.get(Array("k\(index)".utf8))
      #expect(entry?.value == value(index, round), "k\(index)")
    }
  }

  private static func status(_ servers: Servers, _ node: Int) throws -> NodeStatus {
    try WireClient(to: servers.endpoint(node)).status()
  }

  /// The sizes straddle the largest shared size class and the allocator's segment size.
  @Test(
    .slow,
    .serialized,
    arguments: scaled([8_300, 66_000], full: [8_000, 8_300, 12_000, 20_000, 66_000])
  )
  func residentMemoryIsProportionalToData(valueSize: Int) async throws {
    // A small snapshot threshold also limits how much of the log stays in memory.
    let servers = try Servers(1, ["--snapshot-threshold", "4MiB"])
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let cluster = try servers.client()
    let baseline = try servers.residentBytes(of: 1)
    let value = [UInt8](repeating: 1, count: valueSize)
    let dataSize = 32 << 20
    try await withThrowingTaskGroup(of: Void.self) { group in
      for writer in 0..<16 {
        group.addTask {
          for index in 0..<dataSize / valueSize / 16 {
            try await cluster.put(Array("\(writer)/\(index)".utf8), value)
          }
        }
      }
      try await group.waitForAll()
    }
    let growth = try servers.residentBytes(of: 1) - baseline
    #expect(growth < dataSize * 5 / 2)
  }

  @Test(.slow) func nearlyFullStoreSurvivesOverwritesAndRestarts() async throws {
    let rounds = scaled(4, full: 7)
    let servers = try Servers(3, ["--snapshot-threshold", "1MiB", "--max-storage-quota", "8MiB"])
    defer { servers.shutDown() }
    let leader = try await servers.leader()
    let cluster = try servers.client()
    try await Self.fill(cluster, round: 0)
    try await Self.check(cluster, round: 0)
    try await servers.waitForStatus(of: leader) { $0[.quotaBytes] == 8 << 20 }

    let laggingNode = leader % 3 + 1
    servers.crash(laggingNode)
    for round in 1...rounds { try await Self.fill(cluster, round: round) }
    try servers.start(laggingNode)
    try await Self.check(try servers.client(of: [laggingNode]), round: rounds)

    for node in 1...3 { servers.crash(node) }
    for node in 1...3 { try servers.start(node) }
    try await Self.check(cluster, round: rounds)
    // Followers learn that the last entry is committed slightly later than the leader.
    for node in 1...3 { try await servers.waitForStatus(of: node) }
    try await eventually {
      try Set((1...3).map { try Self.status(servers, $0)[.stateHash] })
    } satisfies: {
      $0.count == 1
    }
  }
}
