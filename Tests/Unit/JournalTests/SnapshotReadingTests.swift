import RoostBase
import RoostJournal
import RoostRaft
import RoostSimulation
import Testing

/// Snapshots that are read while the node runs: by the disk, beside everything else.
@Suite struct SnapshotReadingTests {
  /// Keeps the pieces, and refuses one after so many.
  private struct Collector: SnapshotSink {
    var pieces: [[UInt8]] = []
    var isFinished = false
    var refusesAfter = Int.max

    mutating func add(_ piece: [UInt8]) throws(WireError) {
      guard pieces.count < refusesAfter else { throw .invalid("piece") }
      pieces.append(piece)
    }

    mutating func finish() throws(WireError) { isFinished = true }
  }

  /// Ten chunks.
  private static let content = (0..<200_000).map { UInt8(truncatingIfNeeded: $0 * 7 >> 3) }

  private static func bench() throws -> JournalBench {
    let bench = try JournalBench()
    bench.append([10, 10, 10, 10, 10])
    bench.finish()
    save(1, on: bench)
    return bench
  }

  private static func save(_ index: UInt64, on bench: JournalBench) {
    bench.journal.saveSnapshot(
      SnapshotTests.label(index),
      from: SnapshotTests.Pieces([content])
    )
    bench.finish()
  }

  /// Takes steps of the disk, the oldest work first, until something is reported.
  private static func wait(
    for bench: JournalBench,
    until isThere: (JournalReport) -> Bool
  ) throws -> JournalReport {
    while let job = bench.disk.pending.first {
      bench.disk.step(job)
      let report = bench.journal.poll()
      if isThere(report) { return report }
    }
    Issue.record("nothing was reported")
    return JournalReport()
  }

  // Invariants: D25.
  @Test func aPartIsReadByTheDiskAndNotByTheCaller() throws {
    let bench = try Self.bench()
    let snapshot = try #require(bench.journal.newestSnapshot).descriptor
    let whole = try bench.readChunk(of: snapshot, at: 0, byteCount: .max / 2)
    bench.journal.startReading(snapshot, at: 70_000, byteCount: 300, tag: 7)
    bench.journal.startReading(snapshot, at: snapshot.byteCount - 5, byteCount: 5, tag: 8)
    #expect(bench.journal.poll().snapshotParts.isEmpty)
    bench.disk.finish()
    let parts = bench.journal.poll().snapshotParts
    #expect(parts.map(\.tag) == [7, 8])
    #expect(parts.first?.bytes == whole.map { Array($0[70_000..<70_300]) })
    #expect(parts.last?.bytes == whole.map { Array($0.suffix(5)) })
  }

  @Test func aPartOfASnapshotThatIsGoneIsAnsweredWithoutBytes() throws {
    let bench = try Self.bench()
    let first = try #require(bench.journal.newestSnapshot).descriptor
    bench.journal.startReading(first, at: 0, byteCount: 10, tag: 1)
    // It survives one newer snapshot, and not a second.
    for (index, isThere) in [(2, true), (3, false)] as [(UInt64, Bool)] {
      Self.save(index, on: bench)
      if index == 3 { Self.save(4, on: bench) }
      bench.journal.startReading(first, at: 0, byteCount: 10, tag: index)
      bench.disk.finish()
      let parts = bench.journal.poll().snapshotParts
      #expect(parts.map(\.tag) == [index])
      #expect((parts.first?.bytes != nil) == isThere)
    }
  }

  // Invariants: D25.
  @Test func aSnapshotIsLoadedPieceByPieceWhileTheLogGoesOn() throws {
    let bench = try Self.bench()
    bench.journal.startLoading(into: Collector())
    var acknowledged = 0
    var loaded: (snapshot: SnapshotDescriptor, sink: any SnapshotSink)?
    while loaded == nil {
      let before = bench.acknowledged
      bench.append([20])
      for job in bench.disk.pending { bench.disk.step(job) }
      let report = bench.journal.poll()
      loaded = report.loaded
      if report.durable ?? before > before { acknowledged += 1 }
    }
    #expect(acknowledged > 8, "writes were acknowledged between the pieces")
    let sink = try #require(loaded?.sink as? Collector)
    #expect(loaded?.snapshot == bench.journal.newestSnapshot?.descriptor)
    #expect(sink.isFinished && sink.pieces.count > 8)
    #expect(sink.pieces.flatMap { $0 } == Self.content)
  }

  // Invariants: D25.
  @Test func aFileStaysForAsLongAsItIsLoaded() throws {
    let bench = try Self.bench()
    bench.journal.startLoading(into: Collector())
    let loading = try #require(bench.disk.pending.last)
    for _ in 0..<3 { bench.disk.step(loading) }
    for index in UInt64(2)...4 {
      bench.journal.saveSnapshot(SnapshotTests.label(index), from: SnapshotTests.Pieces([[1]]))
      while bench.journal.isSavingSnapshot || bench.disk.pending.count > 1 {
        guard let job = bench.disk.pending.first(where: { $0 != loading }) else { break }
        bench.disk.step(job)
        bench.poll()
      }
    }
    #expect(bench.journal.newestSnapshot?.label.index == LogIndex(4))
    let report = try Self.wait(for: bench) { $0.loaded != nil }
    #expect(report.loaded?.snapshot.mark.index == LogIndex(1))
    #expect((report.loaded?.sink as? Collector)?.pieces.flatMap { $0 } == Self.content)
    bench.finish()
    #expect(try bench.disk.list().filter { $0.hasSuffix(".snapshot") }.count == 1)
  }

  /// The leader sent another snapshot before the state of the first was whole.
  // Invariants: D25.
  @Test func aNewerSnapshotIsLoadedInsteadOfTheOneThatWasBegun() throws {
    let bench = try Self.bench()
    bench.journal.startLoading(into: Collector())
    let first = try #require(bench.disk.pending.last)
    for _ in 0..<3 { bench.disk.step(first) }
    bench.journal.saveSnapshot(SnapshotTests.label(2), from: SnapshotTests.Pieces([[5, 6]]))
    while bench.journal.isSavingSnapshot, let job = bench.disk.pending.last {
      bench.disk.step(job)
      bench.poll()
    }
    bench.journal.startLoading(into: Collector())
    let report = try Self.wait(for: bench) { $0.loaded != nil || $0.loadFailure != nil }
    #expect(report.loadFailure == nil)
    #expect(report.loaded?.snapshot.mark.index == LogIndex(2))
    #expect((report.loaded?.sink as? Collector)?.pieces == [[5, 6]])
    while !bench.disk.pending.isEmpty {
      bench.disk.finish()
      let report = bench.journal.poll()
      #expect(report.loaded == nil && report.loadFailure == nil && report.failure == nil)
    }
    #expect(try bench.disk.list().filter { $0.hasSuffix(".snapshot") }.count == 1)
  }

  // Invariants: D25.
  @Test func whatCannotBeLoadedIsSaidSo() throws {
    let bench = try Self.bench()
    bench.journal.startLoading(into: Collector(refusesAfter: 3))
    let refused = try Self.wait(for: bench) { $0.loadFailure != nil }
    guard case .snapshotDamaged? = refused.loadFailure else {
      Issue.record("\(refused)")
      return
    }
    let name = try #require(try bench.disk.list().first { $0.hasSuffix(".snapshot") })
    try bench.disk.flipBit(8 * 150_000, of: name)
    bench.journal.startLoading(into: Collector())
    let damaged = try Self.wait(for: bench) { $0.loadFailure != nil }
    #expect("\(damaged.loadFailure as Any)".contains(name))
    #expect(damaged.loaded == nil && damaged.failure == nil)
  }
}
