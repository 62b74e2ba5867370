import RoostClient
import ClusterSupport
import Foundation
import TestSupport
import Testing

/// Tests the client's watches and mirrors against real servers.
@Suite(.realTime, .hangTimeout) struct ClientWatchTests {
  // Invariants: L6.
  @Test(.slow) func watchDeliversChangesExactlyOnceDuringLeaderCrashes() async throws {
    let count = scaled(60, full: 400)
    let servers = try Servers(3)
    defer { servers.shutDown() }
    _ = try await servers.leader()
    let watcher = try servers.client()
    let writer = try servers.client()
    let watch = try await watcher.watch(.prefix("w/"), as: Int.self)
    let mirror = try await watcher.mirror(.prefix("w/"), as: Int.self)
    let reader = Task {
      var changes: [Change<Int>] = []
      for try await change in watch {
        changes.append(change)
        if changes.count == count { break }
      }
      return changes
    }
    for index in 0..<count {
      if index == count / 4 || index == count * 5 / 8 {
        let leader = try await servers.leader()
        servers.crash(leader)
        try servers.start(leader)
      }
      try await writer.put("w/\(index % 10)", index)
    }
    let changes = try await reader.value
    #expect(try changes.map { try $0.value } == Array(0..<count))
    #expect(zip(changes, changes.dropFirst()).allSatisfy { $0.revision < $1.revision })
    try await mirror.wait { $0["w/9"]?.value == count - 1 }
    #expect(mirror.entries.map(\.value) == Array(count - 10..<count))
  }

  @Test(.slow) func watchReplaysHistoryWithoutGapsForSlowReader() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    let cluster = try servers.client()
    let largeValue = [UInt8](repeating: 1, count: 200_000)
    for index in 0..<10 { try await cluster.put("k\(index)", largeValue) }
    let watch = try await cluster.watch(as: [UInt8].self, after: 0)
    for index in 10..<60 { try await cluster.put("k\(index)", largeValue) }
    var revisions: [StoreRevision] = []
    for try await change in watch {
      revisions.append(change.revision)
      if revisions.count == 60 { break }
    }
    #expect(revisions.map(\.rawValue) == Array(2...61))
  }

  // Invariants: L6.
  @Test func mirrorTracksRangeAndWakesWaiters() async throws {
    let servers = try Servers(1)
    defer { servers.shutDown() }
    let cluster = try servers.client()
    try await cluster.put("m/a", 1)
    try await cluster.put("other", 1)
    let mirror = try await cluster.namespace("m").mirror(as: Int.self)
    #expect(mirror.entries.map(\.key) == ["a"] && mirror["a"]?.value == 1)
    async let allKeysMirrored: Void = mirror.wait { $0.count == 3 }
    try await cluster.put("m/b", 2)
    let revision = try await cluster.put("m/c", 3)
    try await allKeysMirrored
    try await mirror.wait(for: revision)
    #expect(mirror.revision == revision)
    // A value that fails to decode is listed as unreadable, and the last valid one stays.
    try await cluster.put("m/a", "text")
    try await mirror.wait { $0.unreadable == ["a"] }
    #expect(mirror["a"]?.value == 1 && mirror.count == 3)
    try await cluster.put("m/a", 5)
    try await cluster.remove("m/b")
    try await mirror.wait { $0.count == 2 && $0["b"] == nil }
    #expect(mirror.unreadable.isEmpty && mirror["a"]?.value == 5)
    let cancelledWait = Task { try await mirror.wait { _ in false } }
    cancelledWait.cancel()
    await #expect(throws: CancellationError.self) { try await cancelledWait.value }
    let pendingWait = Task { try await mirror.wait { _ in false } }
    await cluster.close()
    let error = await #expect(throws: RoostError.self) { try await pendingWait.value }
    #expect(error?.code == .closed)
  }
}
