import RoostClient
import Foundation
import TestSupport
import Testing

/// Watches and mirrors through the client library, against real servers.
@Suite(.inTurn) struct ClientWatchTests {
  // Invariants: L6.
  @Test(.timeLimit(.minutes(5)))
  func aWatchSeesEveryChangeOnceWhileLeadersAreKilled() async throws {
    let count = scaled(60, full: 400)
    let servers = try Servers(3)
    defer { servers.end() }
    _ = try await servers.leader()
    let watcher = try servers.client()
    let writer = try servers.client()
    let watch = try await watcher.watch(.prefix("w/"), as: Int.self)
    let mirror = try await watcher.mirror(.prefix("w/"), as: Int.self)
    let reader = Task {
      var seen: [Change<Int>] = []
      for try await change in watch {
        seen.append(change)
        if seen.count == count { break }
      }
      return seen
    }
    for number in 0..<count {
      if number == count / 4 || number == count * 5 / 8 {
        let leader = try await servers.leader()
        servers.crash(leader)
        try servers.start(leader)
      }
      try await writer.put("w/\(number % 10)", number)
    }
    let seen = try await reader.value
    #expect(seen.map(\.value) == Array(0..<count))
    #expect(zip(seen, seen.dropFirst()).allSatisfy { $0.revision < $1.revision })
    try await mirror.wait { $0["w/9"]?.value == count - 1 }
    #expect(mirror.entries.map(\.value) == Array(count - 10..<count))
  }

  @Test(.timeLimit(.minutes(5)))
  func aWatchBeginsInThePastAndASlowReaderMissesNothing() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    let cluster = try servers.client()
    let big = [UInt8](repeating: 1, count: 200_000)
    for number in 0..<10 { try await cluster.put("k\(number)", big) }
    let watch = try await cluster.watch(as: [UInt8].self, after: 0)
    for number in 10..<60 { try await cluster.put("k\(number)", big) }
    var revisions: [UInt64] = []
    for try await change in watch {
      revisions.append(change.revision)
      if revisions.count == 60 { break }
    }
    #expect(revisions == Array(1...60))
  }

  // Invariants: L6.
  @Test(.timeLimit(.minutes(2)))
  func aMirrorIsTheRangeAndTellsWhenItIsSo() async throws {
    let servers = try Servers(1)
    defer { servers.end() }
    let cluster = try servers.client()
    try await cluster.put("m/a", 1)
    try await cluster.put("other", 1)
    let mirror = try await cluster.namespace("m").mirror(as: Int.self)
    #expect(mirror.entries.map(\.key) == ["a"] && mirror["a"]?.value == 1)
    async let isThere: Void = mirror.wait { $0.count == 3 }
    try await cluster.put("m/b", 2)
    let revision = try await cluster.put("m/c", 3)
    try await isThere
    try await mirror.wait(for: revision)
    #expect(mirror.revision == revision)
    // A value that is no number is not taken for one, and disturbs no other.
    try await cluster.put("m/a", "text")
    try await mirror.wait { $0.unreadable == ["a"] }
    #expect(mirror["a"] == nil && mirror.count == 2)
    try await cluster.put("m/a", 5)
    try await cluster.remove("m/b")
    try await mirror.wait { $0.count == 2 && $0["b"] == nil }
    #expect(mirror.unreadable.isEmpty && mirror["a"]?.value == 5)
    let waiting = Task { try await mirror.wait { _ in false } }
    waiting.cancel()
    await #expect(throws: CancellationError.self) { try await waiting.value }
    let other = Task { try await mirror.wait { _ in false } }
    await cluster.close()
    let closed = await #expect(throws: ClientError.self) { try await other.value }
    #expect(closed?.code == .closed)
  }
}
