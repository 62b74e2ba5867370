import RoostBase
import RoostWire
import RoostClient
import ClusterSupport
import Foundation
import TestSupport
import Testing

/// Tests that a cluster of real processes keeps its data when its leader or all of its nodes stop.
@Suite(.realTime, .hangTimeout) struct LocalClusterTests {
  private static func bytes(_ text: String) -> [UInt8] { Array(text.utf8) }

  // Invariants: E14, A11, K4.
  @Test func acknowledgedPutsSurviveLeaderCrashes() async throws {
    let count = scaled(90, full: 1000)
    let servers = try Servers(3)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let cluster = try servers.client()
    var acknowledged: [Int] = []
    let killCount = scaled(2, full: 5)
    var crashCount = 0
    for index in 0..<count {
      if index % (count / killCount) == 30 {
        let leader = try await servers.leader()
        servers.crash(leader)
        try servers.start(leader)
        crashCount += 1
      }
      try await cluster.put(Self.bytes("key \(index)"), Self.bytes("value \(index)"))
      acknowledged.append(index)
    }
    #expect(crashCount == killCount && acknowledged.count == count)
    for index in acknowledged {
      let entry = try await cluster.get(Self.bytes("key \(index)"))
      #expect(entry?.value == Self.bytes("value \(index)"), "key \(index)")
      #expect(entry?.version == 1, "key \(index) was written more than once")
    }
    let revisions = try await servers.states().map(\.revision)
    #expect(
      revisions.max()?.rawValue == UInt64(1 + count),
      "each put should be applied exactly once"
    )
  }

  // Invariants: A12.
  @Test func allNodesRecoverFromDiskAfterCrash() async throws {
    let servers = try Servers(3)
    defer { servers.shutDown() }
    let cluster = try servers.client()
    for index in 0..<50 {
      try await cluster.put(Self.bytes("k\(index)"), Self.bytes("\(index)"))
    }
    for node in 1...3 { servers.crash(node) }
    for node in 1...3 { try servers.start(node) }
    _ = try await servers.leader()
    // Query each node separately. A follower gets a read index from the leader and serves the read
    // from its own state.
    for node in 1...3 {
      let nodeClient = try servers.client(of: [node])
      let entry = try await nodeClient.get(Self.bytes("k49"))
      #expect(entry?.value == Self.bytes("49"), "node \(node)")
    }
  }

  // Invariants: B12.
  @Test func leaderTransfersLeadershipOnShutdown() async throws {
    let servers = try await Servers.withStableLeader()
    defer { servers.shutDown() }
    let leader = try await servers.leader()
    let followers = (1...3).filter { $0 != leader }
    let cluster = try servers.client(of: followers)
    try await cluster.put(Self.bytes("k"), Self.bytes("v"))
    #expect(servers.stop(leader) == 0)
    let newLeader = try await servers.leader()
    #expect(followers.contains(newLeader))
    // The target of a leadership transfer skips the pre-vote phase.
    let log = servers.log(newLeader)
    let logTail = log.components(separatedBy: "following leader \(leader)").last ?? ""
    #expect(
      logTail.contains("became leader in term") && !logTail.contains("starting pre-vote"),
      "\(log)"
    )
    let entry = try await cluster.get(Self.bytes("k"))
    #expect(entry?.value == Self.bytes("v"))
  }

  // Invariants: H7, K18.
  @Test func nodeRetainsDataAfterGracefulRestart() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    let cluster = try servers.client()
    try await cluster.put(Self.bytes("k"), Self.bytes("v"))
    #expect(servers.stop(1) == 0)
    try servers.start(1)
    let entry = try await cluster.get(Self.bytes("k"))
    #expect(entry?.value == Self.bytes("v"))
  }
}
