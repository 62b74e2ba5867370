import RoostBase
import RoostJournal
import RoostRaft
import RoostSimulation
import Testing

/// Tests reading and loading snapshots in the background.
@Suite struct SnapshotReadingTests {
  /// A sink that collects up to `maxChunkCount` chunks and then throws.
  private struct Collector: SnapshotSink {
    var chunks: [[UInt8]] = []
    var isFinished = false
    var maxChunkCount = Int.max

    mutating func add(_ chunk: [UInt8]) throws(WireError) {
      guard chunks.count < maxChunkCount else { throw .invalid("piece") }
      chunks.append(chunk)
    }

    mutating func finish() throws(WireError) { isFinished = true }
  }

  /// A payload that spans ten chunks.
  private static let content = (0..<200_000).map { UInt8(truncatingIfNeeded: $0 * 7 >> 3) }

  private static func makeHarness() throws -> JournalHarness {
    let harness = try JournalHarness()
    harness.append([10, 10, 10, 10, 10])
    harness.runUntilIdle()
    save(1, on: harness)
    return harness
  }

  private static func save(_ index: UInt64, on harness: JournalHarness) {
    harness.journal.saveSnapshot(
      SnapshotTests.makeHeader(index),
      from: SnapshotTests.ChunkSource([content])
    )
    harness.runUntilIdle()
  }

  /// Steps disk jobs, oldest first, until a report satisfies `predicate`.
  private static func wait(
    for harness: JournalHarness,
    until predicate: (PollSummary) -> Bool
  ) throws -> PollSummary {
    while let job = harness.disk.pendingJobIDs.first {
      harness.disk.step(job)
      let report = harness.journal.pollSummary()
      if predicate(report) { return report }
    }
    Issue.record("disk went idle without the expected report")
    return PollSummary()
  }

  // Invariants: D25.
  @Test func readsSnapshotChunksAsynchronously() throws {
    let harness = try Self.makeHarness()
    let snapshot = try #require(harness.journal.newestSnapshot).descriptor
    let fileBytes = try harness.readChunk(of: snapshot, at: 0, byteCount: .max / 2)
    let requests = [
      SnapshotRead(snapshot, at: 70_000, byteCount: 300),
      SnapshotRead(snapshot, at: snapshot.byteCount - 5, byteCount: 5),
    ]
    for request in requests { harness.journal.startReading(request) }
    #expect(harness.journal.pollSummary().snapshotReads.isEmpty)
    harness.disk.finish()
    let reads = harness.journal.pollSummary().snapshotReads
    #expect(reads.map(\.request) == requests)
    #expect(reads.first?.bytes == fileBytes.map { Array($0[70_000..<70_300]) })
    #expect(reads.last?.bytes == fileBytes.map { Array($0.suffix(5)) })
  }

  @Test func readOfDeletedSnapshotReturnsNil() throws {
    let harness = try Self.makeHarness()
    let first = try #require(harness.journal.newestSnapshot).descriptor
    let request = SnapshotRead(first, at: 0, byteCount: 10)
    harness.journal.startReading(request)
    // A snapshot that is being sent is kept when one newer snapshot is saved, and deleted when a
    // second is saved.
    for (index, isAvailable) in [(2, true), (3, false)] as [(UInt64, Bool)] {
      Self.save(index, on: harness)
      if index == 3 { Self.save(4, on: harness) }
      harness.journal.startReading(request)
      harness.disk.finish()
      let reads = harness.journal.pollSummary().snapshotReads
      #expect(reads.map(\.request) == [request])
      #expect((reads.first?.bytes != nil) == isAvailable)
    }
  }

  // Invariants: D25.
  @Test func snapshotLoadDoesNotBlockLogWrites() throws {
    let harness = try Self.makeHarness()
    harness.journal.startLoading(into: Collector())
    var acknowledged = 0
    var loaded: (snapshot: SnapshotDescriptor, sink: any SnapshotSink)?
    while loaded == nil {
      let previousTicket = harness.acknowledged
      harness.append([20])
      for job in harness.disk.pendingJobIDs { harness.disk.step(job) }
      let report = harness.journal.pollSummary()
      loaded = report.loadResult
      if report.durableTicket ?? previousTicket > previousTicket { acknowledged += 1 }
    }
    #expect(acknowledged > 8, "writes should be acknowledged between chunks")
    let sink = try #require(loaded?.sink as? Collector)
    #expect(loaded?.snapshot == harness.journal.newestSnapshot?.descriptor)
    #expect(sink.isFinished && sink.chunks.count > 8)
    #expect(sink.chunks.flatMap { $0 } == Self.content)
  }

  // Invariants: D25.
  @Test func retainsSnapshotFileWhileLoading() throws {
    let harness = try Self.makeHarness()
    harness.journal.startLoading(into: Collector())
    let loadJob = try #require(harness.disk.pendingJobIDs.last)
    for _ in 0..<3 { harness.disk.step(loadJob) }
    for index in UInt64(2)...4 {
      harness.journal.saveSnapshot(
        SnapshotTests.makeHeader(index),
        from: SnapshotTests.ChunkSource([[1]])
      )
      while harness.journal.isSavingSnapshot || harness.disk.pendingJobIDs.count > 1 {
        guard let job = harness.disk.pendingJobIDs.first(where: { $0 != loadJob }) else { break }
        harness.disk.step(job)
        harness.poll()
      }
    }
    #expect(harness.journal.newestSnapshot?.header.index == LogIndex(4))
    let report = try Self.wait(for: harness) { $0.loadResult != nil }
    #expect(report.loadResult?.snapshot.metadata.index == LogIndex(1))
    #expect((report.loadResult?.sink as? Collector)?.chunks.flatMap { $0 } == Self.content)
    harness.runUntilIdle()
    #expect(try harness.disk.list().filter { $0.hasSuffix(".snapshot") }.count == 1)
  }

  /// Simulates the leader sending a second snapshot before the first has finished loading.
  // Invariants: D25.
  @Test func newerSnapshotSupersedesLoadInProgress() throws {
    let harness = try Self.makeHarness()
    harness.journal.startLoading(into: Collector())
    let first = try #require(harness.disk.pendingJobIDs.last)
    for _ in 0..<3 { harness.disk.step(first) }
    harness.journal.saveSnapshot(
      SnapshotTests.makeHeader(2),
      from: SnapshotTests.ChunkSource([[5, 6]])
    )
    while harness.journal.isSavingSnapshot, let job = harness.disk.pendingJobIDs.last {
      harness.disk.step(job)
      harness.poll()
    }
    harness.journal.startLoading(into: Collector())
    let report = try Self.wait(for: harness) { $0.loadResult != nil || $0.loadFailure != nil }
    #expect(report.loadFailure == nil)
    #expect(report.loadResult?.snapshot.metadata.index == LogIndex(2))
    #expect((report.loadResult?.sink as? Collector)?.chunks == [[5, 6]])
    while !harness.disk.pendingJobIDs.isEmpty {
      harness.disk.finish()
      let report = harness.journal.pollSummary()
      #expect(report.loadResult == nil && report.loadFailure == nil && report.failure == nil)
    }
    #expect(try harness.disk.list().filter { $0.hasSuffix(".snapshot") }.count == 1)
  }

  // Invariants: D25.
  @Test func reportsSnapshotLoadFailures() throws {
    let harness = try Self.makeHarness()
    harness.journal.startLoading(into: Collector(maxChunkCount: 3))
    let sinkFailureReport = try Self.wait(for: harness) { $0.loadFailure != nil }
    guard case .corruptSnapshot? = sinkFailureReport.loadFailure else {
      Issue.record("\(sinkFailureReport)")
      return
    }
    let name = try #require(try harness.disk.list().first { $0.hasSuffix(".snapshot") })
    try harness.disk.flipBit(8 * 150_000, of: name)
    harness.journal.startLoading(into: Collector())
    let corruptionReport = try Self.wait(for: harness) { $0.loadFailure != nil }
    #expect("\(corruptionReport.loadFailure as Any)".contains(name))
    #expect(corruptionReport.loadResult == nil && corruptionReport.failure == nil)
  }
}
