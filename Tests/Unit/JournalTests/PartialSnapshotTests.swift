import RoostBase
@testable import RoostJournal
import RoostRaft
import RoostSimulation
import Testing

/// Tests snapshot transfers that are interrupted, replaced, or rejected.
@Suite struct PartialSnapshotTests {
  static let settings = {
    var settings = JournalSettings.tiny
    settings.snapshotChunkByteCount = 1000
    return settings
  }()

  static let content = (0..<50_000).map { UInt8(truncatingIfNeeded: $0 * $0 >> 4) }

  /// Returns a journal whose entries are all covered by a snapshot of about 50 chunks.
  static func makeSender(_ index: UInt64 = 50) throws -> JournalHarness {
    let sender = try JournalHarness(settings: settings)
    sender.append([Int](repeating: 20, count: Int(index)))
    sender.runUntilIdle()
    sender.journal.saveSnapshot(
      SnapshotTests.makeHeader(index),
      from: SnapshotTests.ChunkSource([content])
    )
    sender.runUntilIdle()
    return sender
  }

  static func descriptor(_ sender: JournalHarness) throws -> SnapshotDescriptor {
    try #require(sender.journal.newestSnapshot).descriptor
  }

  /// Sends a byte range of the snapshot in writes that aren't aligned to chunk boundaries.
  static func send(
    _ range: Range<UInt64>,
    from sender: JournalHarness,
    to receiver: Journal
  ) throws {
    let descriptor = try descriptor(sender)
    var offset = range.lowerBound
    while offset < range.upperBound {
      let count = Int(min(range.upperBound - offset, 3700))
      let bytes = try sender.readChunk(of: descriptor, at: offset, byteCount: count)
      try receiver.receive(try #require(bytes), at: offset, of: descriptor)
      offset += UInt64(count)
    }
  }

  /// Sends the remaining bytes and verifies the installed snapshot.
  static func completeTransfer(
    _ receiver: JournalHarness,
    from sender: JournalHarness,
    at start: UInt64
  ) throws {
    let totalByteCount = try descriptor(sender).byteCount
    try send(start..<totalByteCount, from: sender, to: receiver.journal)
    receiver.runUntilIdle()
    #expect(receiver.journal.newestSnapshot?.descriptor == (try descriptor(sender)))
    #expect(try receiver.loadSnapshot() == content)
    #expect(try partialFiles(on: receiver.disk).isEmpty)
  }

  static func partialFiles(on disk: SimulatedDisk) throws -> [String] {
    try disk.list().filter { $0.contains("-") && $0.hasSuffix(".snapshot.new") }
  }

  /// Returns a journal that has received and written the first `byteCount` bytes of the snapshot.
  static func makeReceiver(
    with byteCount: UInt64,
    of sender: JournalHarness
  ) throws -> JournalHarness {
    let receiver = try JournalHarness(settings: settings)
    receiver.append([5, 5])
    receiver.runUntilIdle()
    try send(0..<byteCount, from: sender, to: receiver.journal)
    receiver.runUntilIdle()
    return receiver
  }

  @Test func restartDiscardsPartialSnapshot() throws {
    let sender = try Self.makeSender()
    let receiver = try Self.makeReceiver(with: 30_000, of: sender)
    #expect(try Self.partialFiles(on: receiver.disk).count == 1)
    receiver.disk.kill()
    try receiver.reopen()
    #expect(try Self.partialFiles(on: receiver.disk).isEmpty)
    #expect(receiver.recovered.snapshot == nil && receiver.recovered.findings.isEmpty)
    #expect(receiver.recovered.entries.count == 2)
    #expect(throws: SnapshotReceiveError.outOfOrder(expectedOffset: 0)) {
      try Self.send(30_000..<31_000, from: sender, to: receiver.journal)
    }
    try Self.completeTransfer(receiver, from: sender, at: 0)
    try receiver.reopen()
    #expect(receiver.recovered.snapshot?.header == SnapshotTests.makeHeader(50))
  }

  @Test func recoversWholeSnapshotOrNoneAtEveryCrashPoint() throws {
    var random = SplitMix64(seed: 11)
    let sender = try Self.makeSender()
    let totalByteCount = try Self.descriptor(sender).byteCount
    let receiver = try Self.makeReceiver(with: 0, of: sender)
    var crashCount = 0
    var installCount = 0
    while receiver.journal.newestSnapshot == nil {
      let start = receiver.journal.receivedByteCount
      try Self.send(start..<min(totalByteCount, start + 3700), from: sender, to: receiver.journal)
      while let job = receiver.disk.pendingJobIDs.randomChoice(&random) {
        receiver.disk.step(job)
        receiver.poll()
        try CrashConsistencyTests.forEachCrashOutcome(of: receiver.disk, random: &random) { disk in
          crashCount += 1
          let reopened = try JournalHarness(settings: Self.settings, disk: disk)
          #expect(try reopened.recovered.findings.isEmpty && Self.partialFiles(on: disk).isEmpty)
          if let snapshot = reopened.recovered.snapshot {
            installCount += 1
            #expect(snapshot.descriptor == (try Self.descriptor(sender)))
            #expect(try reopened.loadSnapshot() == Self.content)
          } else if crashCount % 10 == 0 {
            try Self.completeTransfer(reopened, from: sender, at: 0)
          }
        }
      }
    }
    #expect(crashCount > 100 && installCount > 0, "\(crashCount), \(installCount)")
  }

  @Test func rejectsSnapshotWhosePartialFileWasCorrupted() throws {
    let sender = try Self.makeSender()
    let descriptor = try Self.descriptor(sender)
    let name = FileName.partial(descriptor)
    for bit in stride(from: 3, to: 40_000 * 8, by: 79_190) {
      let receiver = try Self.makeReceiver(with: 40_000, of: sender)
      try receiver.disk.tamper(.sync(name))
      try receiver.disk.flipBit(bit, of: name)
      try Self.send(40_000..<descriptor.byteCount, from: sender, to: receiver.journal)
      receiver.runUntilIdle()
      #expect(receiver.journal.newestSnapshot == nil, "bit \(bit)")
      try Self.completeTransfer(receiver, from: sender, at: 0)
    }
  }

  @Test func newTransferReplacesPartialSnapshot() throws {
    let sender = try Self.makeSender(50)
    let newer = try Self.makeSender(60)
    let receiver = try Self.makeReceiver(with: 20_000, of: sender)
    try Self.send(0..<10_000, from: newer, to: receiver.journal)
    receiver.runUntilIdle()
    let name = FileName.partial(try Self.descriptor(newer))
    #expect(try Self.partialFiles(on: receiver.disk) == [name])
    try Self.completeTransfer(receiver, from: newer, at: 10_000)
  }

  @Test func localSnapshotDiscardsOlderPartialSnapshot() throws {
    let sender = try Self.makeSender(50)
    let receiver = try Self.makeReceiver(with: 20_000, of: sender)
    receiver.append([Int](repeating: 20, count: 60))
    receiver.runUntilIdle()
    receiver.journal.saveSnapshot(
      SnapshotTests.makeHeader(55),
      from: SnapshotTests.ChunkSource([[1, 2, 3]])
    )
    receiver.runUntilIdle()
    #expect(try Self.partialFiles(on: receiver.disk).isEmpty)
    #expect(throws: SnapshotReceiveError.staleSnapshot) {
      try Self.send(20_000..<21_000, from: sender, to: receiver.journal)
    }
  }

  /// Regression test: a receive failure was reported as a failed local snapshot, so the replica
  /// started a second save while the first was still running.
  // Invariants: D9.
  @Test func receiveFailureDoesNotFailLocalSnapshot() throws {
    let sender = try Self.makeSender(50)
    let receiver = try Self.makeReceiver(with: 20_000, of: sender)
    receiver.journal.saveSnapshot(
      SnapshotTests.makeHeader(2),
      from: SnapshotTests.ChunkSource([[1, 2, 3]])
    )
    let saveJobs = receiver.disk.pendingJobIDs
    receiver.disk.nextOperationFailure = .noSpace
    try Self.send(20_000..<21_000, from: sender, to: receiver.journal)
    for job in receiver.disk.pendingJobIDs where !saveJobs.contains(job) { receiver.disk.step(job) }
    let report = receiver.journal.pollSummary()
    #expect(report.rejectedSnapshot == (try Self.descriptor(sender)))
    #expect(report.rejectionReason?.reason == .noSpace)
    #expect(report.saveFailure == nil && receiver.journal.isSavingSnapshot)
    receiver.runUntilIdle()
    #expect(receiver.journal.newestSnapshot?.header == SnapshotTests.makeHeader(2))
    try Self.completeTransfer(receiver, from: sender, at: 0)
  }

  /// Regression test: a snapshot transfer hung because it counted writes from an earlier, aborted
  /// transfer as its own.
  ///
  /// One of several in-flight writes failed on a full disk, and the transfer restarted before the
  /// others completed.
  // Invariants: D9.
  @Test func ignoresWritesFromAbortedTransfer() throws {
    let sender = try Self.makeSender(50)
    let receiver = try Self.makeReceiver(with: 0, of: sender)
    receiver.disk.nextOperationFailure = .noSpace
    try Self.send(0..<11_100, from: sender, to: receiver.journal)
    let writes = receiver.disk.pendingJobIDs
    receiver.disk.step(writes[0])
    #expect(receiver.journal.pollSummary().rejectedSnapshot == (try Self.descriptor(sender)))
    try Self.send(0..<3700, from: sender, to: receiver.journal)
    while let lateWrite = receiver.disk.pendingJobIDs.first(where: { writes.contains($0) }) {
      receiver.disk.step(lateWrite)
    }
    receiver.runUntilIdle()
    try Self.send(3700..<50_000, from: sender, to: receiver.journal)
    receiver.runUntilIdle()
    try Self.completeTransfer(receiver, from: sender, at: 50_000)
  }

  @Test func rejectsBytesPastEndOfSnapshot() throws {
    let sender = try Self.makeSender()
    let descriptor = try Self.descriptor(sender)
    let receiver = try Self.makeReceiver(with: 20_000, of: sender)
    let oversizedChunk = [UInt8](repeating: 0, count: Int(descriptor.byteCount) - 19_999)
    #expect(throws: SnapshotReceiveError.invalid(.trailing(byteCount: oversizedChunk.count))) {
      try receiver.journal.receive(oversizedChunk, at: 20_000, of: descriptor)
    }
    receiver.runUntilIdle()
    #expect(try Self.partialFiles(on: receiver.disk).isEmpty)
  }
}
