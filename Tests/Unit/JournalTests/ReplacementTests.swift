import RoostBase
import RoostJournal
import RoostRaft
import RoostSimulation
import Testing

/// Tests replacing a directory's journal with one seeded for a different cluster.
@Suite struct ReplacementTests {
  private static let identity = JournalIdentity(cluster: ClusterID(0xBEEF), node: NodeID(3))
  private static let incarnation = Incarnation(0xABCD_EF12_0000_0005)
  private static let oldDirectory = "before-abcdef12/"

  private struct ChunkSource: SnapshotSource {
    var remainingCount = 3

    mutating func nextChunk() -> [UInt8]? {
      guard remainingCount > 0 else { return nil }
      remainingCount -= 1
      return [UInt8](repeating: UInt8(remainingCount), count: 9000)
    }
  }

  private static func seed() -> JournalSeed {
    let metadata = SnapshotMetadata(
      index: LogIndex(40),
      term: Term(6),
      time: ClusterTime(7),
      membership: .none
    )
    return JournalSeed(
      of: identity,
      incarnation: incarnation,
      SnapshotFileHeader(metadata: metadata, stateHash: 1),
      from: ChunkSource()
    )
  }

  private static func makeHarness() throws -> JournalHarness {
    let harness = try JournalHarness()
    for _ in 0..<8 { harness.append([900, 300]) }
    harness.runUntilIdle()
    return harness
  }

  /// Returns the contents of the identity file and log segments in `directory`.
  private static func oldFiles(
    of disk: SimulatedDisk,
    in directory: String = ""
  ) throws -> [[UInt8]] {
    try disk.list().filter { name in
      let relativeName = name.hasPrefix(directory) ? name.dropFirst(directory.count) : "/"
      return !relativeName.contains("/")
        && (relativeName == "identity" || relativeName.hasSuffix(".log"))
    }.map { try disk.read($0, at: 0, byteCount: 1 << 20) }
  }

  private static func verifyNewJournal(_ disk: SimulatedDisk) throws {
    let (journal, recovered) = try Journal.open(on: disk, as: identity, settings: .tiny)
    #expect(recovered.snapshot?.header == seed().header && recovered.findings.isEmpty)
    #expect(recovered.entries.isEmpty && recovered.incarnation == incarnation)
    #expect(recovered.base == LogPosition(term: Term(6), index: LogIndex(40)))
    #expect(recovered.hardState == HardState(term: Term(6), vote: .zero))
    // An entry appended after the snapshot must survive reopening.
    let entry = JournalHarness.entry(41, term: Term(7), byteCount: 100)
    journal.append(ticket: 1, entries: [entry])
    disk.finish()
    #expect(journal.pollSummary().durableTicket == 1)
    let (_, reopened) = try Journal.open(on: disk, as: identity, settings: .tiny)
    #expect(reopened.entries == [entry])
  }

  @Test func replacesJournalAndBacksUpOldFiles() throws {
    let harness = try Self.makeHarness()
    let originalFiles = try Self.oldFiles(of: harness.disk)
    let directory = try Journal.replace(on: harness.disk, with: Self.seed(), settings: .tiny)
    #expect(directory + "/" == Self.oldDirectory)
    #expect(try Self.oldFiles(of: harness.disk, in: Self.oldDirectory) == originalFiles)
    try Self.verifyNewJournal(harness.disk)
  }

  /// After a crash, either the old journal is intact or the replacement can be finished.
  // Invariants: K11.
  @Test func survivesCrashDuringJournalReplacement() throws {
    var random = SplitMix64(seed: 3)
    let harness = try Self.makeHarness()
    let originalFiles = try Self.oldFiles(of: harness.disk)
    var untouchedCount = 0
    var interruptedCount = 0
    for operation in 0..<100 {
      let disk = harness.disk.copy()
      disk.nextOperationFailure = .failed
      disk.operationsBeforeFailure = operation
      guard (try? Journal.replace(on: disk, with: Self.seed(), settings: .tiny)) == nil else {
        break
      }
      try CrashConsistencyTests.forEachCrashOutcome(of: disk, random: &random) { disk in
        let owner = try? JournalInspection(of: disk).identity
        if owner == JournalHarness.identity {
          untouchedCount += 1
          try verifyOldJournal(disk.copy(), harness)
        } else {
          interruptedCount += 1
        }
        let didFinish = try Journal.finishReplacement(on: disk)
        #expect(didFinish == (owner == nil))
        if owner == JournalHarness.identity {
          try Journal.replace(on: disk, with: Self.seed(), settings: .tiny)
        }
        #expect(
          try Self.oldFiles(of: disk, in: Self.oldDirectory) == originalFiles,
          "after operation \(operation)"
        )
        try Self.verifyNewJournal(disk)
      }
    }
    #expect(untouchedCount > 10 && interruptedCount > 10, "\(untouchedCount), \(interruptedCount)")
  }

  /// Checks that the old journal opens and discards the staged replacement files.
  private func verifyOldJournal(_ disk: SimulatedDisk, _ harness: JournalHarness) throws {
    let (_, recovered) = try Journal.open(
      on: disk,
      as: JournalHarness.identity,
      settings: .tiny
    )
    #expect(recovered.entries == harness.latest.entries)
    #expect(try disk.list().allSatisfy { !$0.contains(".restored") })
  }

  @Test func fullDiskLeavesOldJournalIntact() throws {
    let harness = try Self.makeHarness()
    let names = try harness.disk.list()
    harness.disk.capacity = harness.disk.usedByteCount + 20_000
    #expect(throws: JournalError.self) {
      try Journal.replace(on: harness.disk, with: Self.seed(), settings: .tiny)
    }
    #expect(try harness.disk.list() == names)
    try harness.reopen()
    #expect(harness.recoveredState == harness.latest)
  }
}
