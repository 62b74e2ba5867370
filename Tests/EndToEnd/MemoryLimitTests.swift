import RoostClient
import RoostWire
import Foundation
import TestSupport
import Testing

/// Nodes whose values do not fit into the memory that they may use.
@Suite(.inTurn) struct MemoryLimitTests {
  private static let keyCount = 600

  private static func value(_ number: Int, _ round: Int) -> [UInt8] {
    [UInt8](repeating: UInt8(truncatingIfNeeded: number &* 7 &+ round), count: 10_000 + number)
  }

  private static func fill(
    _ cluster: Cluster,
    _ numbers: Range<Int> = 0..<keyCount,
    round: Int
  ) async throws {
    try await withThrowingTaskGroup(of: Void.self) { group in
      for part in 0..<20 {
        group.addTask {
          for number in numbers where number % 20 == part {
            try await cluster.put(Array("k\(number)".utf8), value(number, round))
          }
        }
      }
      try await group.waitForAll()
    }
  }

  private static func check(_ cluster: Cluster, round: Int) async throws {
    for number in stride(from: 0, to: keyCount, by: 7) {
      let found = try await cluster.get(Array("k\(number)".utf8))
      #expect(found?.value == value(number, round), "k\(number)")
    }
  }

  private static func status(_ servers: Servers, _ node: Int) throws -> NodeStatus {
    try WireClient(to: servers.endpoint(node)).status()
  }

  /// The sizes straddle the largest shared size class and the allocator's segment size.
  @Test(
    .serialized,
    arguments: scaled([8_300, 66_000], full: [8_000, 8_300, 12_000, 20_000, 66_000])
  )
  func residentMemoryIsProportionalToData(valueSize: Int) async throws {
    // A small snapshot threshold also limits how much of the log stays in memory.
    let servers = try Servers(1, ["--snapshot-mb", "4"])
    defer { servers.end() }
    _ = try await servers.leader()
    let cluster = try servers.client()
    let before = try servers.residentBytes(of: 1)
    let value = [UInt8](repeating: 1, count: valueSize)
    let dataSize = 32 << 20
    try await withThrowingTaskGroup(of: Void.self) { group in
      for writer in 0..<16 {
        group.addTask {
          for number in 0..<dataSize / valueSize / 16 {
            try await cluster.put(Array("\(writer)/\(number)".utf8), value)
          }
        }
      }
      try await group.waitForAll()
    }
    let growth = try servers.residentBytes(of: 1) - before
    #expect(growth < dataSize * 5 / 2)
  }

  // Invariants: S7.
  @Test(.timeLimit(.minutes(4)))
  func valuesAreAnsweredFromFilesAndOutliveEverything() async throws {
    let rounds = scaled(4, full: 7)
    let servers = try Servers(3, ["--snapshot-mb", "1", "--memory-mb", "1"])
    defer { servers.end() }
    let leader = try await servers.leader()
    let cluster = try servers.client()
    try await Self.fill(cluster, round: 0)
    // While few keys change, snapshots name the others' values where they lie.
    while !servers.log(leader).contains("leans on earlier ones") {
      try await Self.fill(cluster, 0..<40, round: 0)
    }
    try await Self.check(cluster, round: 0)
    try await servers.waitForStatus(of: leader) { $0[.storedValueBytes] > 4 << 20 }

    // One that lacks much gets it while all this goes on.
    let behind = leader % 3 + 1
    servers.crash(behind)
    for round in 1...rounds { try await Self.fill(cluster, round: round) }
    try servers.start(behind)
    try await Self.check(try servers.client(of: [behind]), round: rounds)

    for node in 1...3 { servers.crash(node) }
    for node in 1...3 { try servers.start(node) }
    try await Self.check(cluster, round: rounds)
    // Followers hear of the last entry a moment later.
    for node in 1...3 { try await servers.waitForStatus(of: node) }
    try await eventually {
      try Set((1...3).map { try Self.status(servers, $0)[.stateHash] })
    } satisfies: {
      $0.count == 1
    }
  }
}
