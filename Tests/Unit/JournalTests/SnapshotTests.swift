import RoostBase
@testable import RoostJournal
import RoostRaft
import RoostSimulation
import Testing

@Suite struct SnapshotTests {
  struct ChunkSource: SnapshotSource {
    var chunks: ArraySlice<[UInt8]>

    init(_ chunks: [[UInt8]]) { self.chunks = chunks[...] }

    mutating func nextChunk() -> [UInt8]? { chunks.popFirst() }
  }

  static let chunks: [[UInt8]] = [
    [UInt8](repeating: 1, count: 1000), [], [UInt8](repeating: 2, count: 300_000), [3],
  ]
  static let content = chunks.flatMap { $0 }

  static func makeHeader(_ index: UInt64, term: UInt64 = 1) -> SnapshotFileHeader {
    let members = [Member(NodeID(3), contact: [1, 2, 3]), Member(NodeID(4), contact: [4])]
    let metadata = SnapshotMetadata(
      index: LogIndex(index),
      term: Term(term),
      time: ClusterTime(index),
      membership: Membership(bootstrap: members)
    )
    return SnapshotFileHeader(metadata: metadata, stateHash: index &* 77)
  }

  /// Returns a journal with 50 entries and a snapshot that covers them all.
  static func makeSender() throws -> JournalHarness {
    let sender = try JournalHarness()
    sender.append([Int](repeating: 20, count: 50))
    sender.runUntilIdle()
    sender.journal.saveSnapshot(makeHeader(50), from: ChunkSource(chunks))
    sender.runUntilIdle()
    return sender
  }

  // Invariants: D7, K6.
  @Test func savedSnapshotSurvivesCrashAndCompactsLog() throws {
    let harness = try JournalHarness()
    for _ in 0..<30 {
      harness.append([1000])
      harness.runUntilIdle()
    }
    harness.journal.saveSnapshot(Self.makeHeader(25), from: ChunkSource(Self.chunks))
    harness.append([10])
    harness.runUntilIdle()
    #expect(harness.journal.newestSnapshot?.header == Self.makeHeader(25))
    let logs = try harness.disk.list().filter { $0.hasSuffix(".log") }
    #expect(logs.count < 6, "\(logs)")
    harness.disk.crash { false }
    try harness.reopen()
    #expect(harness.recovered.snapshot?.header == Self.makeHeader(25))
    #expect(harness.recovered.entries == Array(harness.latest.entries[25...]))
    #expect(harness.recovered.base == Self.makeHeader(25).metadata.position)
    #expect(harness.recovered.findings.isEmpty)
    #expect(try harness.loadSnapshot() == Self.content)
    harness.append([10])
    harness.runUntilIdle()
    try harness.reopen()
    #expect(harness.recovered.entries == Array(harness.latest.entries[25...]))
  }

  /// Regression test: the process crashed on a pending truncation below the snapshot index.
  ///
  /// The other nodes had committed the replacement entries, so this node saved a snapshot of them
  /// before writing the truncation to its own disk.
  @Test func recoversWhenSnapshotCompletesBeforePendingTruncation() throws {
    let harness = try JournalHarness()
    harness.append([10, 10, 10, 10, 10])
    harness.runUntilIdle()
    harness.append([], hardState: HardState(term: Term(2)))
    harness.append([10, 10, 10, 10], truncateFrom: 3)
    let write = try #require(harness.disk.pendingJobIDs.first)
    harness.journal.saveSnapshot(Self.makeHeader(5, term: 2), from: ChunkSource(Self.chunks))
    while let job = harness.disk.pendingJobIDs.first(where: { $0 != write }) {
      harness.disk.step(job)
      harness.poll()
    }
    #expect(harness.journal.newestSnapshot?.header == Self.makeHeader(5, term: 2))
    let copy = harness.disk.copy()
    copy.crash { false }
    let (_, earlyRecovery) = try Journal.open(
      on: copy,
      as: JournalHarness.identity,
      settings: .tiny
    )
    #expect(earlyRecovery.base.index == LogIndex(5) && earlyRecovery.entries == [])
    harness.runUntilIdle()
    #expect(harness.acknowledged == 3)
    harness.append([10])
    harness.runUntilIdle()
    harness.disk.crash { false }
    try harness.reopen()
    #expect(harness.recovered.snapshot?.header == Self.makeHeader(5, term: 2))
    #expect(harness.recovered.entries == Array(harness.latest.entries[5...]))
    #expect(harness.recovered.findings.isEmpty)
  }

  // Invariants: D6.
  @Test func keepsOldSnapshotUntilNewOneIsVerified() throws {
    let harness = try JournalHarness()
    harness.append([10, 10, 10, 10])
    harness.runUntilIdle()
    harness.journal.saveSnapshot(Self.makeHeader(2), from: ChunkSource(Self.chunks))
    harness.runUntilIdle()
    harness.journal.saveSnapshot(Self.makeHeader(4), from: ChunkSource(Self.chunks))
    var crashCount = 0
    while let job = harness.disk.pendingJobIDs.first {
      harness.disk.step(job)
      let copy = harness.disk.copy()
      copy.crash()
      let (journal, recovered) = try Journal.open(
        on: copy,
        as: JournalHarness.identity,
        settings: .tiny
      )
      #expect(
        recovered.snapshot?.header == Self.makeHeader(2)
          || recovered.snapshot?.header == Self.makeHeader(4)
      )
      #expect(recovered.findings.isEmpty)
      #expect(recovered.base.index.rawValue + UInt64(recovered.entries.count) == 4)
      #expect(try journal.loadSnapshot(on: copy) == Self.content)
      crashCount += 1
    }
    #expect(crashCount > 5)
  }

  @Test func recoverySkipsSegmentsCoveredBySnapshot() throws {
    let harness = try JournalHarness()
    for _ in 0..<50 {
      harness.append([1000])
      harness.runUntilIdle()
    }
    let earlierJobs = Set(harness.disk.pendingJobIDs)
    harness.journal.saveSnapshot(Self.makeHeader(45), from: ChunkSource(Self.chunks))
    let saveJob = try #require(harness.disk.pendingJobIDs.first { !earlierJobs.contains($0) })
    while harness.disk.pendingJobIDs.contains(saveJob) { harness.disk.step(saveJob) }
    // The obsolete segments haven't been deleted yet.
    let logs = try harness.disk.list().filter { $0.hasSuffix(".log") }
    var filesRead: [String] = []
    let inspection = try JournalInspection(of: harness.disk)
    let recovered = try inspection.check { filesRead.append($0) }.recovered
    #expect(recovered.snapshot?.header == Self.makeHeader(45) && recovered.entries.count == 5)
    #expect(
      logs.count > 4 && filesRead.count <= 3 && filesRead == Array(logs.suffix(filesRead.count))
    )
  }

  // Invariants: D9.
  @Test func logResumesFromReceivedSnapshotIndex() throws {
    let sender = try Self.makeSender()
    let receiver = try JournalHarness()
    receiver.append([5, 5])
    receiver.runUntilIdle()
    try Self.transfer(from: sender, to: receiver.journal, finish: receiver.runUntilIdle)
    #expect(receiver.journal.newestSnapshot?.header == Self.makeHeader(50))
    #expect(try receiver.loadSnapshot() == Self.content)
    receiver.journal.append(ticket: 8, restartAfter: Self.makeHeader(50).metadata.position)
    receiver.journal.append(ticket: 9, entries: [JournalHarness.entry(51, byteCount: 7)])
    receiver.runUntilIdle()
    receiver.disk.crash { false }
    try receiver.reopen()
    #expect(receiver.recovered.base == Self.makeHeader(50).metadata.position)
    #expect(receiver.recovered.entries == [JournalHarness.entry(51, byteCount: 7)])
    #expect(receiver.recovered.findings.isEmpty)
  }

  /// A log that follows a received snapshot is unusable without that snapshot.
  ///
  /// Recovery used to drop such a log silently. The node then voted for any candidate, which lost
  /// committed entries, and its later writes made the directory unreadable.
  // Invariants: D6.
  @Test func preservesLastLogPositionWhenSnapshotIsCorrupt() throws {
    let sender = try Self.makeSender()
    let receiver = try JournalHarness()
    try Self.transfer(from: sender, to: receiver.journal, finish: receiver.runUntilIdle)
    receiver.journal.append(ticket: 8, restartAfter: Self.makeHeader(50).metadata.position)
    let entries = [51, 52].map { JournalHarness.entry($0, byteCount: 7) }
    receiver.journal.append(ticket: 9, entries: entries)
    receiver.runUntilIdle()
    let name = try #require(try receiver.disk.list().first { $0.hasSuffix(".snapshot") })
    try receiver.disk.flipBit(8 * 5000, of: name)

    try receiver.reopen()
    #expect(receiver.recovered.snapshot == nil)
    #expect(receiver.recovered.entries.isEmpty)
    #expect(receiver.recovered.lastPositionBeforeCorruption == entries[1].position)
    let vote = HardState(term: Term(9), vote: NodeID(2))
    receiver.journal.append(ticket: 1, hardState: vote)
    receiver.runUntilIdle()
    try receiver.reopen()
    #expect(receiver.recovered.lastPositionBeforeCorruption == entries[1].position)
    #expect(receiver.recovered.hardState == vote)

    try Self.transfer(from: sender, to: receiver.journal, finish: receiver.runUntilIdle)
    receiver.journal.append(ticket: 1, restartAfter: Self.makeHeader(50).metadata.position)
    receiver.journal.append(ticket: 2, entries: entries)
    receiver.runUntilIdle()
    try receiver.reopen()
    #expect(receiver.recovered.snapshot?.header == Self.makeHeader(50))
    #expect(receiver.recovered.entries == entries)
    #expect(receiver.recovered.lastPositionBeforeCorruption == nil)
  }

  /// Regression test: the transfer livelocked when Raft restarted it from offset 0 while the
  /// journal expected the second chunk.
  // Invariants: D9.
  @Test func snapshotTransferCanRestartFromOffsetZero() throws {
    let sender = try Self.makeSender()
    let descriptor = try #require(sender.journal.newestSnapshot).descriptor
    let chunk = try sender.readChunk(of: descriptor, at: 0, byteCount: 70_000)
    let first = try #require(chunk)
    let receiver = try JournalHarness()
    try receiver.journal.receive(first, at: 0, of: descriptor)
    try receiver.journal.receive(first, at: 0, of: descriptor)
    let remainder = try sender.readChunk(
      of: descriptor,
      at: 70_000,
      byteCount: Int(descriptor.byteCount) - 70_000
    )
    try receiver.journal.receive(try #require(remainder), at: 70_000, of: descriptor)
    receiver.runUntilIdle()
    #expect(receiver.journal.newestSnapshot?.header == Self.makeHeader(50))
    #expect(try receiver.loadSnapshot() == Self.content)
  }

  /// Regression test: a superseded save was never reported, so the node stopped taking snapshots.
  @Test func reportsSupersededLocalSnapshot() throws {
    let sender = try Self.makeSender()
    let receiver = try JournalHarness()
    receiver.append([Int](repeating: 20, count: 10))
    receiver.runUntilIdle()
    receiver.journal.saveSnapshot(Self.makeHeader(5), from: ChunkSource(Self.chunks))
    let localSaveJob = try #require(receiver.disk.pendingJobIDs.first)
    var reports: [PollSummary] = []
    try Self.transfer(from: sender, to: receiver.journal) {
      while let job = receiver.disk.pendingJobIDs.first(where: { $0 != localSaveJob }) {
        receiver.disk.step(job)
        reports.append(receiver.journal.pollSummary())
      }
    }
    #expect(receiver.journal.newestSnapshot?.header == Self.makeHeader(50))
    receiver.disk.finish()
    reports.append(receiver.journal.pollSummary())
    #expect(reports.last?.saveFailure != nil)
    receiver.disk.finish()
    #expect(try receiver.disk.list().count { $0.hasSuffix(".snapshot") } == 1)
  }

  static func transfer(
    from sender: JournalHarness,
    to receiver: Journal,
    finish: () -> Void
  ) throws {
    let descriptor = try #require(sender.journal.newestSnapshot).descriptor
    var offset: UInt64 = 0
    while offset < descriptor.byteCount {
      let chunk = try sender.readChunk(of: descriptor, at: offset, byteCount: 70_000)
      let bytes = try #require(chunk)
      #expect(throws: SnapshotReceiveError.outOfOrder(expectedOffset: Int(offset))) {
        try receiver.receive(bytes, at: offset + 1, of: descriptor)
      }
      try receiver.receive(bytes, at: offset, of: descriptor)
      offset += UInt64(bytes.count)
    }
    finish()
  }

  /// Regression test: a follower with a full disk received a snapshot but couldn't store it, and
  /// the leader waited forever.
  @Test func rejectsSnapshotOnFullDiskAndAcceptsRetry() throws {
    let sender = try JournalHarness()
    sender.append([10, 10])
    sender.runUntilIdle()
    sender.journal.saveSnapshot(Self.makeHeader(2), from: ChunkSource(Self.chunks))
    sender.runUntilIdle()
    let receiver = try JournalHarness()
    receiver.append([5])
    receiver.runUntilIdle()
    let descriptor = try #require(sender.journal.newestSnapshot).descriptor
    let chunk = try sender.readChunk(of: descriptor, at: 0, byteCount: 500)
    receiver.disk.nextOperationFailure = .noSpace
    try receiver.journal.receive(try #require(chunk), at: 0, of: descriptor)
    receiver.disk.finish()
    let report = receiver.journal.pollSummary()
    #expect(report.rejectedSnapshot == descriptor)
    #expect(report.failure == nil)
    receiver.runUntilIdle()
    try Self.transfer(from: sender, to: receiver.journal, finish: receiver.runUntilIdle)
    #expect(receiver.journal.newestSnapshot?.header == Self.makeHeader(2))
  }

  @Test func keepsMatchingEntriesAfterReceivedSnapshot() throws {
    let sender = try JournalHarness()
    sender.append([Int](repeating: 20, count: 50))
    sender.runUntilIdle()
    sender.journal.saveSnapshot(Self.makeHeader(40), from: ChunkSource(Self.chunks))
    sender.runUntilIdle()
    let receiver = try JournalHarness()
    receiver.append([Int](repeating: 20, count: 45))
    receiver.runUntilIdle()
    try Self.transfer(from: sender, to: receiver.journal, finish: receiver.runUntilIdle)
    try receiver.reopen()
    #expect(receiver.recovered.base == Self.makeHeader(40).metadata.position)
    #expect(receiver.recovered.entries == Array(receiver.latest.entries[40...]))
  }

  // Invariants: D6.
  @Test func ignoresAndReportsCorruptSnapshot() throws {
    let harness = try JournalHarness()
    harness.append([10, 10, 10])
    harness.runUntilIdle()
    harness.journal.saveSnapshot(Self.makeHeader(2), from: ChunkSource(Self.chunks))
    harness.runUntilIdle()
    let name = try #require(try harness.disk.list().first { $0.hasSuffix(".snapshot") })
    try harness.disk.flipBit(8 * 5000, of: name)
    try harness.reopen()
    #expect(harness.recovered.snapshot == nil)
    guard case .corruptSnapshot? = harness.recovered.findings.first else {
      Issue.record("no corruption reported in \(harness.recovered.findings)")
      return
    }
  }

  /// Regression test: the second startup after falling back to an older snapshot failed.
  ///
  /// If the log doesn't reach back to the older snapshot, group numbers restart at 1. The next
  /// segment was a recycled file that still held a group with the expected number.
  // Invariants: D2.
  @Test func survivesRestartsAfterFallbackToOlderSnapshot() throws {
    var count = 0
    for writeCount in 2...30 {
      let harness = try JournalHarness(settings: SegmentRolloverTests.settings)
      for round in 1...writeCount {
        harness.append([1450, 1450, 1450])
        harness.runUntilIdle()
        guard round == 1 || round == writeCount / 2 else { continue }
        // The first snapshot outlives the second save because it is being sent.
        if let first = harness.journal.newestSnapshot {
          _ = try harness.readChunk(of: first.descriptor, at: 0, byteCount: 1)
        }
        let header = Self.makeHeader(UInt64(round) * 3 - 1)
        harness.journal.saveSnapshot(header, from: ChunkSource([[1]]))
        harness.runUntilIdle()
      }
      guard let newest = harness.journal.newestSnapshot?.header.index, newest > LogIndex(2) else {
        continue
      }
      try harness.disk.flipBit(300, of: FileName.snapshot(newest))
      for _ in 1...3 {
        harness.disk.crash { false }
        try harness.reopen()
        #expect(harness.recovered.snapshot?.header == Self.makeHeader(2))
      }
      guard harness.recovered.entries.isEmpty else { continue }
      #expect(
        harness.recovered.lastPositionBeforeCorruption != nil,
        "recovery should record the previous end of the log"
      )
      count += 1
    }
    #expect(count > 5, "only \(count) runs had a gap between the snapshot and the log")
  }

  // Invariants: B14, D23, K14.
  @Test func rejectsSnapshotFromAnotherCluster() throws {
    let sender = try JournalHarness()
    sender.append([10])
    sender.runUntilIdle()
    sender.journal.saveSnapshot(Self.makeHeader(1), from: ChunkSource(Self.chunks))
    sender.runUntilIdle()
    let descriptor = try #require(sender.journal.newestSnapshot).descriptor
    let byteCount = Int(descriptor.byteCount)
    let chunk = try sender.readChunk(of: descriptor, at: 0, byteCount: byteCount)
    let bytes = try #require(chunk)
    let otherIdentity = JournalIdentity(cluster: ClusterID(1), node: NodeID(1))
    let (journal, _) = try Journal.open(on: SimulatedDisk(), as: otherIdentity, settings: .tiny)
    #expect(throws: SnapshotReceiveError.invalid(.invalid("cluster"))) {
      try journal.receive(bytes, at: 0, of: descriptor)
    }
  }

  /// The partial output of a failed source must not look like a complete snapshot.
  @Test func snapshotStreamReportsSourceFailure() {
    struct Source: SnapshotSource {
      var isExhausted = false
      var failure: SnapshotFailure? { isExhausted ? .other("the rest can't be written") : nil }

      mutating func nextChunk() -> [UInt8]? {
        defer { isExhausted = true }
        return isExhausted ? nil : [UInt8](repeating: 1, count: 1 << 20)
      }
    }
    var stream = SnapshotStream(Self.makeHeader(1), of: ClusterID(1), from: Source())
    while !stream.next().isEmpty { #expect(!stream.isFinished || stream.failure != nil) }
    #expect(stream.isFinished && stream.failure == .other("the rest can't be written"))
  }

  /// Freeing millions of keys takes seconds, so the event loop must not hold the last reference.
  // Invariants: D25.
  @Test func freesSnapshotStateOnDiskThread() throws {
    final class State: Sendable {}
    struct Source: SnapshotSource {
      let state = State()
      var isExhausted = false

      mutating func nextChunk() -> [UInt8]? {
        defer { isExhausted = true }
        return isExhausted ? nil : [1]
      }
    }
    let harness = try JournalHarness()
    harness.append([20, 20])
    harness.runUntilIdle()
    weak var savedState: State?
    weak var unsavedState: State?
    do {
      let source = Source()
      savedState = source.state
      harness.journal.saveSnapshot(Self.makeHeader(1), from: source)
    }
    #expect(savedState != nil)
    harness.disk.finish()
    #expect(savedState == nil, "state should be freed before the completion is polled")
    harness.runUntilIdle()
    do {
      let source = Source()
      unsavedState = source.state
      harness.journal.saveSnapshot(Self.makeHeader(2), from: source)
    }
    harness.disk.nextOperationFailure = .noSpace
    harness.disk.finish()
    #expect(unsavedState == nil)
    harness.runUntilIdle()
    #expect(harness.journal.newestSnapshot?.header.index == LogIndex(1))
  }
}
