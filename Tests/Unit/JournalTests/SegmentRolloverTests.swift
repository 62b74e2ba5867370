import RoostBase
@testable import RoostJournal
import RoostRaft
import RoostSimulation
import Testing

/// Tests segment rollover and file recycling.
@Suite struct SegmentRolloverTests {
  /// Settings under which the test's segments are dense enough to be recycled instead of repacked.
  static let settings = JournalSettings(segmentByteCount: 16384, blockSize: 512, payloadLimit: 1500)

  /// Returns a journal with 20 writes, some of them in recycled segment files.
  static func makeJournalWithRecycledSegments() throws -> JournalHarness {
    let harness = try JournalHarness(settings: settings)
    for round in 1...20 {
      try write(round, to: harness)
    }
    return harness
  }

  private static func write(_ round: Int, to harness: JournalHarness) throws {
    harness.append([1450, 1450, 1450])
    harness.runUntilIdle()
    guard round % 6 == 0 else { return }
    let header = SnapshotTests.makeHeader(UInt64(round) * 3 - 9)
    harness.journal.saveSnapshot(header, from: SnapshotTests.ChunkSource([[1]]))
    harness.runUntilIdle()
  }

  /// Zero-filling recycled files would double the bytes written in steady state.
  // Invariants: D2.
  @Test func recyclesSegmentWithoutZeroFilling() throws {
    let harness = try JournalHarness(settings: Self.settings)
    var recycledCount = 0
    for round in 1...100 {
      try Self.write(round, to: harness)
      guard round % 18 == 0 else { continue }
      try JournalInspection(of: harness.disk).dump { line in
        recycledCount += line.contains("recycled from segment") ? 1 : 0
      }
      // Stale data past the end of the log must not be read as entries or reported as corruption.
      harness.disk.crash { false }
      try harness.reopen()
      #expect(harness.recovered.findings.isEmpty)
      #expect(harness.findViolation(in: harness.recovered) == nil)
      harness.adoptRecoveredState()
    }
    #expect(recycledCount > 5, "\(recycledCount)")
  }

  /// The simulator aims its faults relative to the end of the log.
  @Test func simulatedDiskFindsEndOfRecycledSegment() throws {
    let harness = try Self.makeJournalWithRecycledSegments()
    var staleTailCount = 0
    for round in 21...30 {
      try Self.write(round, to: harness)
      var active = harness.journal.active
      let sectors = stride(from: SegmentHeader.areaByteCount, to: active.offset, by: 512)
      #expect(harness.disk.writtenSectors(ofSegment: active.fileName) == Array(sectors))
      let tail = try harness.disk.read(active.fileName, at: active.offset, byteCount: 512)
      if tail.contains(where: { $0 != 0 }) { staleTailCount += 1 }
    }
    #expect(staleTailCount > 0)
  }

  /// Group numbers are reused after a truncation, so discarded groups would look valid in a
  /// recycled file.
  // Invariants: D2.
  @Test func zeroFillsTruncatedSegmentBeforeReuse() throws {
    let harness = try JournalHarness(settings: Self.settings)
    for round in 1...3 { try Self.write(round, to: harness) }
    harness.append([1450, 1450, 1450])
    var sector = 0
    harness.disk.crash {
      sector += 1
      return sector == 2
    }
    try harness.reopen()
    harness.adoptRecoveredState()
    var truncatedSegment: UInt64?
    var recycledSegments: Set<UInt64> = []
    for round in 4...40 {
      try Self.write(round, to: harness)
      try JournalInspection(of: harness.disk).dump { line in
        let hexFields = line.split { !$0.isHexDigit }
        if line.contains("void: from"), let name = hexFields.first(where: { $0.count == 16 }) {
          truncatedSegment = UInt64(name, radix: 16)
        }
        guard let range = line.firstRange(of: "recycled from segment ") else { return }
        if let segmentNumber = UInt64(line[range.upperBound...].prefix { $0.isNumber }) {
          recycledSegments.insert(segmentNumber)
        }
      }
    }
    let segmentNumber = try #require(truncatedSegment)
    #expect(
      recycledSegments.count > 1 && !recycledSegments.contains(segmentNumber),
      "\(segmentNumber) of \(recycledSegments)"
    )
  }

  /// Regression test: the next segment was never preallocated, so a follower accepted entries
  /// without ever acknowledging them.
  @Test func keepsWritingAfterOneGroupFillsSegment() throws {
    let disk = SimulatedDisk()
    let settings = JournalSettings(
      segmentByteCount: 16384,
      blockSize: 512,
      inFlightLimit: 3,
      groupByteLimit: 65536,
      payloadLimit: 1500
    )
    let identity = JournalIdentity(cluster: ClusterID(1), node: NodeID(1))
    let (journal, _) = try Journal.open(on: disk, as: identity, settings: settings)
    let entries = (1...400).map { (index: UInt64) in
      LogEntry(
        term: Term(1),
        index: LogIndex(index),
        time: ClusterTime(index),
        kind: .requests,
        payload: [UInt8](repeating: 7, count: 200)
      )
    }
    journal.append(ticket: 1, entries: entries)
    var durable: UInt64?
    for _ in 0..<200 where durable == nil {
      disk.finish()
      durable = journal.pollSummary().durableTicket
    }
    #expect(durable == 1)
  }
}
