import RoostClient
import RoostWire
import Foundation
import TestSupport
import Testing

/// Logs that are cut behind snapshots, and members that need one.
@Suite(.inTurn) struct SnapshotTests {
  private static func fill(_ cluster: Cluster, _ numbers: Range<Int>) async throws {
    for number in numbers {
      let value = [UInt8](repeating: UInt8(truncatingIfNeeded: number), count: 100_000)
      try await cluster.put(Array("k\(number % 20)".utf8), value)
    }
  }

  /// Writes until every member except `stopped` has discarded its first log segment, so that
  /// `stopped` can catch up only from a snapshot.
  private static func forceLogCompaction(
    _ servers: Servers,
    _ cluster: Cluster,
    stopped: Int
  ) async throws {
    let segments = (1...3).filter { $0 != stopped }
      .map { "\(servers.folder)/d\($0)/0000000000000001.log" }
    try await eventually {
      try await cluster.put(Array("filler".utf8), [UInt8](repeating: 1, count: 500_000))
      return !segments.contains(where: FileManager.default.fileExists(atPath:))
    }
  }

  private static func check(_ cluster: Cluster, _ last: Int) async throws {
    for number in (last - 19)...last {
      let found = try await cluster.get(Array("k\(number % 20)".utf8))
      #expect(found?.value.count == 100_000)
      #expect(found?.value.first == UInt8(truncatingIfNeeded: number), "k\(number % 20)")
    }
  }

  @Test(.timeLimit(.minutes(3)))
  func aMemberFarBehindGetsASnapshotAndGoesOn() async throws {
    let servers = try Servers(3, ["--snapshot-mb", "1"])
    defer { servers.end() }
    let leader = try await servers.leader()
    let behind = leader % 3 + 1
    let cluster = try servers.client()
    try await Self.fill(cluster, 0..<20)
    servers.crash(behind)
    // Several files of the log: those that a snapshot covers go, since the member is not heard.
    try await Self.fill(cluster, 20..<440)
    try await Self.forceLogCompaction(servers, cluster, stopped: behind)
    try servers.start(behind)
    let one = try servers.client(of: [behind])
    try await Self.check(one, 439)
    #expect(servers.log(behind).contains("received a snapshot"), "\(servers.log(behind))")
    try await Self.fill(cluster, 440..<460)
    try await Self.check(one, 459)
    // What it received it also finds again.
    servers.crash(behind)
    try servers.start(behind)
    try await Self.check(one, 459)
  }

  /// The receiver of a long snapshot is killed in the middle: what had arrived does not come again.
  @Test(.timeLimit(.minutes(3)))
  func aReceiverThatIsKilledGoesOnWithWhatHadArrived() async throws {
    let servers = try Servers(3, ["--snapshot-mb", "1"] + Servers.stableLeader)
    defer { servers.end() }
    let leader = try await servers.leader()
    let behind = leader % 3 + 1
    let cluster = try servers.client()
    try await cluster.put(Array("first".utf8), [1])
    servers.crash(behind)
    let value = [UInt8](repeating: 7, count: 500_000)
    for number in 0..<120 { try await cluster.put(Array("k\(number)".utf8), value) }
    try await Self.forceLogCompaction(servers, cluster, stopped: behind)

    try servers.start(behind)
    // `eventually` polls too slowly to interrupt the transfer.
    while servers.partialByteCount(of: behind) < 4 << 20 {
      try Task.checkCancellation()
      try #require(!servers.log(behind).contains("received a snapshot"))
      usleep(1000)
    }
    servers.crash(behind)
    let arrived = servers.partialByteCount(of: behind)
    #expect(!servers.log(behind).contains("received a snapshot"))

    try servers.start(behind)
    let one = try servers.client(of: [behind])
    #expect(try await one.get(Array("k119".utf8))?.value == value)
    let words = /has ([0-9]+) of ([0-9]+) bytes of a snapshot/
    let found = try #require(try words.firstMatch(in: servers.log(behind)))
    let (had, whole) = (try #require(Int(found.1)), try #require(Int(found.2)))
    #expect(had > arrived - (1 << 18) - 8 && had <= arrived)
    let came = try WireClient(to: servers.endpoint(behind)).status()[.snapshotBytes]
    #expect(Int(came) == whole - had, "\(came) of \(whole) bytes came after the restart")
    #expect(servers.log(behind).contains("received a snapshot"))
    #expect(servers.partialByteCount(of: behind) == 0)
  }

  // Invariants: A13, K4.
  @Test(.timeLimit(.minutes(3)))
  func aClusterComesBackFromItsSnapshots() async throws {
    let servers = try Servers(3, ["--snapshot-mb", "1"])
    defer { servers.end() }
    let cluster = try servers.client()
    try await Self.fill(cluster, 0..<60)
    for node in 1...3 {
      try await servers.waitForLog(of: node, toContain: "has a snapshot through")
    }
    for node in 1...3 { servers.crash(node) }
    for node in 1...3 { try servers.start(node) }
    try await Self.check(cluster, 59)
    let revisions = await cluster.admin.status().compactMap(\.status?.revision)
    #expect(revisions.max() == 60)
    #expect(servers.log(1).contains("has a snapshot through"))
  }

  // Invariants: B3, D20.
  @Test(.timeLimit(.minutes(5)))
  func aMemberThatLostItsDirectoryDoesNotStartOver() async throws {
    let servers = try Servers(3)
    defer { servers.end() }
    let leader = try await servers.leader()
    let lost = leader % 3 + 1
    servers.crash(lost)
    try FileManager.default.removeItem(atPath: "\(servers.folder)/d\(lost)")
    try servers.start(lost)
    #expect(servers.waitForEnd(of: lost) == 65)
    #expect(servers.log(lost).contains("may have forgotten a vote"))
  }

  /// It started, and what had been acknowledged since the copy was gone with the leader.
  // Invariants: D23.
  @Test(.timeLimit(.minutes(2)))
  func aMemberThatIsPutBackFromACopyDoesNotStart() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    _ = try await servers.leader()
    #expect(servers.stop(1) == 0)
    let (folder, copy) = ("\(servers.folder)/d1", "\(servers.folder)/copy")
    try FileManager.default.copyItem(atPath: folder, toPath: copy)
    try servers.start(1)
    _ = try await servers.leader()
    servers.crash(1)
    try FileManager.default.removeItem(atPath: folder)
    try FileManager.default.moveItem(atPath: copy, toPath: folder)
    try servers.start(1)
    #expect(servers.waitForEnd(of: 1) == 65)
    #expect(servers.log(1).contains("is a copy") && servers.log(1).contains("--allow-moved-data"))
    // Only who knows that nothing is missing may say so.
    try servers.start(1, ["--moved"])
    _ = try await servers.leader()
    servers.crash(1)
    try servers.start(1)
    _ = try await servers.leader()
  }
}
