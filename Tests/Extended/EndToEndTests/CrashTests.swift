import RoostBase
import RoostWire
import RoostClient
import ClusterSupport
import Foundation
import TestSupport
import Testing

/// Tests that kill, pause, and restart server processes.
@Suite(.realTime, .hangTimeout) struct CrashTests {
  private static func bytes(_ text: String) -> [UInt8] { Array(text.utf8) }

  @Test(.slow) func restartedFollowerCatchesUp() async throws {
    let count = scaled(40, full: 200)
    let servers = try Servers(3)
    defer { servers.shutDown() }
    let leader = try await servers.leader()
    let follower = leader % 3 + 1
    servers.crash(follower)
    let cluster = try servers.client()
    for index in 0..<count { try await cluster.put(Self.bytes("k\(index)"), Self.bytes("x")) }
    try servers.start(follower)
    let nodeClient = try servers.client(of: [follower])
    let entry = try await nodeClient.get(Self.bytes("k\(count - 1)"))
    #expect(entry?.value == Self.bytes("x"))
  }

  // Invariants: C1, C6, H1, K5.
  @Test(.slow) func resumedLeaderDoesNotServeStaleReads() async throws {
    let servers = try Servers(3)
    defer { servers.shutDown() }
    let leader = try await servers.leader()
    let followers = (1...3).filter { $0 != leader }
    let cluster = try servers.client(of: followers)
    try await cluster.put(Self.bytes("k"), Self.bytes("old"))
    try servers.pause(leader)
    try await cluster.put(Self.bytes("k"), Self.bytes("new"))
    // The read queues in the paused leader's socket, so it's handled as soon as the leader resumes.
    let leaderClient = try servers.client(of: [leader])
    async let pendingRead = leaderClient.get(Self.bytes("k"))
    try await Task.sleep(for: .milliseconds(300))
    servers.resume(leader)
    let entry = try await pendingRead
    #expect(entry?.value == Self.bytes("new"))
  }

  // Invariants: E1.
  @Test(.slow) func reportsWriteAsNotExecutedAfterQuorumLoss() async throws {
    let servers = try Servers(3)
    defer { servers.shutDown() }
    let leader = try await servers.leader()
    let followers = (1...3).filter { $0 != leader }
    // Make sure that the surviving node has finished bootstrapping.
    #expect(try await servers.client(of: [followers[1]]).get(Self.bytes("a")) == nil)
    // Crash the follower first, so that it can't help to elect another leader.
    servers.crash(followers[0])
    servers.crash(leader)
    // A write forwarded to the dead leader would have an unknown outcome.
    try await servers.waitForStatus(of: followers[1]) { $0.leader == .zero }
    let put = try Kvctl(["put", "a", "b"], endpoints: servers.endpoints)
    #expect(put.code == 6, "\(put.standardError)")
    #expect(put.standardError.contains("nothing was changed"))
    let local = try Kvctl(["get", "a", "--local"], endpoints: servers.endpoints)
    #expect(local.code == 3, "\(local.standardError)")
  }

  // Invariants: C8.
  @Test(.slow) func isolatedNodeRejectsReadsBeyondStalenessBound() async throws {
    let servers = try Servers(3)
    defer { servers.shutDown() }
    let leader = try await servers.leader()
    let followers = (1...3).filter { $0 != leader }
    let cluster = try servers.client()
    try await cluster.put(Self.bytes("k"), Self.bytes("v"))
    // A bounded read may be served by any node, so all of them must have applied the write.
    for node in 1...3 { #expect(try await servers.client(of: [node]).get(Self.bytes("k")) != nil) }
    let freshRead = try await cluster.get(Self.bytes("k"), .recent(within: patience))
    #expect(freshRead?.value == Self.bytes("v"))
    servers.crash(leader)
    servers.crash(followers[0])
    try await Task.sleep(for: .milliseconds(600))
    let staleRead = try await servers.client(of: [followers[1]]).get(Self.bytes("k"), .local)
    #expect(staleRead?.value == Self.bytes("v"))
    let local = try Kvctl(
      ["get", "k", "--local", "--max-age", "600"],
      endpoints: servers.endpoints
    )
    #expect(local.code == 0 && local.output == "v", "\(local.standardError)")
    let strictArguments = ["get", "k", "--local", "--max-age", "0.2"]
    let rejectedRead = try Kvctl(strictArguments, endpoints: servers.endpoints)
    #expect(rejectedRead.code == 6, "\(rejectedRead.standardError)")
    let withoutLocalFlag = try Kvctl(["get", "k", "--max-age", "1"], endpoints: servers.endpoints)
    #expect(
      withoutLocalFlag.code == 2
        && withoutLocalFlag.standardError.contains("--max-age requires --local")
    )
  }

  @Test(.slow) func followersDetectKilledLeaderFromRefusedConnections() async throws {
    let servers = try await Servers.withStableLeader()
    defer { servers.shutDown() }
    let leader = try await servers.leader()
    let cluster = try servers.client(of: (1...3).filter { $0 != leader })
    try await cluster.put(Self.bytes("k"), Self.bytes("1"))
    servers.crash(leader)
    let log = servers.log(try await servers.leader())
    #expect(log.contains("leader \(leader) refuses connections"), "\(log)")
    #expect(try await cluster.get(Self.bytes("k"))?.value == Self.bytes("1"))
  }

  /// Spurious wakeups could make the event loop consume an entire core.
  @Test(.timed) func idleNodeDoesNotSpin() async throws {
    let servers = try Servers(3)
    defer { servers.shutDown() }
    let cluster = try servers.client()
    for index in 0..<20 { try await cluster.put(Self.bytes("k\(index)"), Self.bytes("v")) }
    await cluster.close()
    let before = try (1...3).map { try servers.cpuTicks(of: $0) }
    try await Task.sleep(for: .seconds(2))
    let after = try (1...3).map { try servers.cpuTicks(of: $0) }
    let usedTicks = zip(before, after).map { $1 - $0 }
    #expect(usedTicks.allSatisfy { $0 < 40 }, "idle nodes used \(usedTicks) CPU ticks in 2 s")
  }
}
