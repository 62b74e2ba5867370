import RoostClient
import RoostWire
import ClusterSupport
import Foundation
import TestSupport
import Testing

/// Tests log compaction, snapshot transfer, and restarts from a lost or copied data directory.
@Suite(.realTime, .hangTimeout) struct SnapshotTests {
  private static func fill(_ cluster: ClusterClient, _ indices: Range<Int>) async throws {
    for index in indices {
      let value = [UInt8](repeating: UInt8(truncatingIfNeeded: index), count: 100_000)
      try await cluster.put(Array("k\(index % 20)".utf8), value)
    }
  }

  /// Writes until every member except `stopped` has discarded its first log segment, so that
  /// `stopped` can catch up only from a snapshot.
  private static func forceLogCompaction(
    _ servers: Servers,
    _ cluster: ClusterClient,
    stopped: Int
  ) async throws {
    let segments = (1...3).filter { $0 != stopped }
      .map { "\(servers.directory)/d\($0)/0000000000000001.log" }
    try await eventually {
      try await cluster.put(Array("filler".utf8), [UInt8](repeating: 1, count: 500_000))
      return !segments.contains(where: FileManager.default.fileExists(atPath:))
    }
  }

  private static func check(_ cluster: ClusterClient, _ lastIndex: Int) async throws {
    for index in (lastIndex - 19)...lastIndex {
      let entry = try await cluster.get(Array("k\(index % 20)".utf8))
      #expect(entry?.value.count == 100_000)
      #expect(entry?.value.first == UInt8(truncatingIfNeeded: index), "k\(index % 20)")
    }
  }

  @Test(.slow) func laggingMemberCatchesUpFromSnapshot() async throws {
    let servers = try Servers(3, ["--snapshot-threshold", "1MiB"])
    defer { servers.shutDown() }
    let leader = try await servers.leader()
    let laggingNode = leader % 3 + 1
    let cluster = try servers.client()
    try await Self.fill(cluster, 0..<20)
    servers.crash(laggingNode)
    // Write several segments. The follower is unreachable, so segments covered by a snapshot are
    // discarded.
    try await Self.fill(cluster, 20..<440)
    try await Self.forceLogCompaction(servers, cluster, stopped: laggingNode)
    try servers.start(laggingNode)
    let nodeClient = try servers.client(of: [laggingNode])
    try await Self.check(nodeClient, 439)
    #expect(servers.log(laggingNode).contains("received a snapshot"), "\(servers.log(laggingNode))")
    try await Self.fill(cluster, 440..<460)
    try await Self.check(nodeClient, 459)
    // The received snapshot must survive a restart.
    servers.crash(laggingNode)
    try servers.start(laggingNode)
    try await Self.check(nodeClient, 459)
  }

  /// Kills the receiver partway through a large snapshot.
  @Test(.timed) func snapshotTransferStartsOverAfterReceiverCrash() async throws {
    let servers = try Servers(3, ["--snapshot-threshold", "1MiB", "--election-timeout", "1s"])
    defer { servers.shutDown() }
    let leader = try await servers.leader()
    let laggingNode = leader % 3 + 1
    let cluster = try servers.client()
    try await cluster.put(Array("first".utf8), [1])
    servers.crash(laggingNode)
    let value = [UInt8](repeating: 7, count: 500_000)
    for index in 0..<120 { try await cluster.put(Array("k\(index)".utf8), value) }
    try await Self.forceLogCompaction(servers, cluster, stopped: laggingNode)

    try servers.start(laggingNode)
    // `eventually` polls too slowly to interrupt the transfer.
    while servers.partialSnapshotSize(of: laggingNode) < 4 << 20 {
      try Task.checkCancellation()
      try #require(!servers.log(laggingNode).contains("received a snapshot"))
      usleep(1000)
    }
    servers.crash(laggingNode)
    #expect(!servers.log(laggingNode).contains("received a snapshot"))

    try servers.start(laggingNode)
    let nodeClient = try servers.client(of: [laggingNode])
    #expect(try await nodeClient.get(Array("k119".utf8))?.value == value)
    let receivedBytes = try WireClient(to: servers.endpoint(laggingNode)).status()[.snapshotBytes]
    let receipt = /received a snapshot through index ([0-9]+)/
    let index = try #require(try receipt.firstMatch(in: servers.log(laggingNode))).1
    let saves = servers.log(leader).matches(of: /through index ([0-9]+), ([0-9]+) bytes/)
    let totalBytes = try #require(saves.first { $0.1 == index }.flatMap { UInt64($0.2) })
    #expect(receivedBytes >= totalBytes, "the whole snapshot must be sent again")
    try await eventually({ servers.partialSnapshotSize(of: laggingNode) }) { $0 == 0 }
  }

  // Invariants: A13, K4.
  @Test(.slow) func clusterRestartsFromSnapshots() async throws {
    let servers = try Servers(3, ["--snapshot-threshold", "1MiB"])
    defer { servers.shutDown() }
    let cluster = try servers.client()
    try await Self.fill(cluster, 0..<60)
    for node in 1...3 {
      try await servers.waitForLog(of: node, toContain: "saved a snapshot through")
    }
    for node in 1...3 { servers.crash(node) }
    for node in 1...3 { try servers.start(node) }
    try await Self.check(cluster, 59)
    let revisions = try await servers.states().map(\.revision)
    #expect(revisions.max() == 61)
    #expect(servers.log(1).contains("saved a snapshot through"))
  }

  // Invariants: B3, D20.
  @Test(.slow) func memberWaitsWithoutDataDirectory() async throws {
    let servers = try Servers(3)
    defer { servers.shutDown() }
    let leader = try await servers.leader()
    let wipedNode = leader % 3 + 1
    servers.crash(wipedNode)
    try FileManager.default.removeItem(atPath: "\(servers.directory)/d\(wipedNode)")
    try servers.start(wipedNode)
    try await eventually { servers.log(wipedNode).contains("kvctl member replace") }
    #expect(servers.stop(wipedNode) == 0)
  }

  /// `cp` and `rsync` keep the inode of a file that already exists.
  @Test func memberRefusesToStartFromCopyThatOverwroteItsFiles() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    #expect(servers.stop(1) == 0)
    let file = URL(filePath: "\(servers.directory)/d1/identity")
    let copy = try Data(contentsOf: file)
    try servers.start(1)
    try await eventually { try Data(contentsOf: file) != copy }
    servers.crash(1)
    try copy.write(to: file)
    try servers.start(1)
    #expect(servers.waitForExit(of: 1) == 65 && servers.log(1).contains("is a copy"))
  }

  /// Regression test: a member was allowed to start from a stale copy of its data directory.
  ///
  /// If the leader then failed, the cluster lost writes that were acknowledged after the copy was
  /// made.
  // Invariants: D23.
  @Test func memberRefusesToStartFromCopiedDirectory() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    #expect(servers.stop(1) == 0)
    let directory = "\(servers.directory)/d1"
    let copy = "\(servers.directory)/copy"
    try FileManager.default.copyItem(atPath: directory, toPath: copy)
    try servers.start(1)
    _ = try await servers.leader()
    servers.crash(1)
    try FileManager.default.removeItem(atPath: directory)
    try FileManager.default.moveItem(atPath: copy, toPath: directory)
    try servers.start(1)
    #expect(servers.waitForExit(of: 1) == 65)
    #expect(servers.log(1).contains("is a copy") && servers.log(1).contains("--allow-moved-data"))
    // With this flag, the operator confirms that the copy is up to date.
    try servers.start(1, ["--allow-moved-data"])
    _ = try await servers.leader()
    servers.crash(1)
    try servers.start(1)
    _ = try await servers.leader()
  }
}
