import RoostBase
import RoostJournal
import RoostRaft
import RoostSimulation
import Foundation
import Testing

/// Tests that every released on-disk format remains readable.
///
/// A format change needs a new version and a new fixture directory. To record it, run
/// `ROOST_WRITE_FIXTURES=1 swift test --filter GoldenTests`. Existing fixtures are never
/// overwritten.
@Suite struct GoldenTests {
  private static let fixtures = URL(filePath: #filePath).deletingLastPathComponent()
    .appending(path: "Fixtures")

  /// Returns a journal with a snapshot, a full segment, a truncation, a torn tail, and a vote.
  private static func makeJournal() throws -> JournalHarness {
    let harness = try JournalHarness()
    harness.append([100, 200], hardState: HardState(term: Term(1), vote: NodeID(3)))
    harness.runUntilIdle()
    harness.append([1500, 1500, 1500])
    harness.runUntilIdle()
    harness.append([1400, 1400], truncateFrom: 5, hardState: HardState(term: Term(2)))
    harness.runUntilIdle()
    harness.journal.saveSnapshot(
      SnapshotTests.makeHeader(2),
      from: SnapshotTests.ChunkSource([[1, 2, 3]])
    )
    harness.runUntilIdle()
    harness.append([700])
    harness.disk.step(harness.disk.pendingJobIDs[0])
    harness.disk.crash { true }
    try harness.reopen()
    harness.adoptRecoveredState()
    harness.append([1300, 1300])
    var sector = 0
    harness.disk.crash {
      sector += 1
      return sector == 2
    }
    try harness.reopen()
    harness.adoptRecoveredState()
    harness.append(
      [1000, 1000, 1000, 1000, 1000],
      hardState: HardState(term: Term(4), vote: NodeID(8))
    )
    harness.runUntilIdle()
    return harness
  }

  // Invariants: H9.
  @Test func format1StaysReadable() throws {
    let disk = try Self.loadFixture("v1", from: Self.makeJournal)
    let (journal, recovered) = try Journal.open(
      on: disk,
      as: JournalHarness.identity,
      settings: .tiny,
      wasMoved: true
    )
    #expect(recovered.hardState == HardState(term: Term(4), vote: NodeID(8)))
    #expect(recovered.base.index == LogIndex(2))
    #expect(try journal.loadSnapshot(on: disk) == [1, 2, 3])
    Self.checkEntries(of: recovered)
  }

  @Test func packedSegmentsStayReadable() throws {
    let disk = try Self.loadFixture("packed") { try CorruptionTests.makePackedJournal() }
    let (_, recovered) = try Journal.open(
      on: disk,
      as: JournalHarness.identity,
      settings: .tiny,
      wasMoved: true
    )
    #expect(recovered.hardState == HardState(term: Term(5), vote: NodeID(2)))
    #expect(recovered.entries.count == 36)
    Self.checkEntries(of: recovered)
  }

  @Test func recycledSegmentsStayReadable() throws {
    let disk = try Self.loadFixture("reused") {
      try SegmentRolloverTests.makeJournalWithRecycledSegments()
    }
    let (_, recovered) = try Journal.open(
      on: disk,
      as: JournalHarness.identity,
      settings: SegmentRolloverTests.settings,
      wasMoved: true
    )
    #expect(recovered.findings.isEmpty)
    #expect(recovered.entries.last?.index == LogIndex(60))
    Self.checkEntries(of: recovered)
  }

  private static func checkEntries(of recovered: RecoveryResult) {
    for entry in recovered.entries {
      let expected = JournalHarness.entry(
        entry.index.rawValue,
        term: entry.term,
        byteCount: entry.payload.count
      )
      #expect(entry == expected)
    }
  }

  /// Loads the named fixture and checks that its dump matches the recorded one.
  private static func loadFixture(
    _ name: String,
    from make: () throws -> JournalHarness
  ) throws -> SimulatedDisk {
    let directory = fixtures.appending(path: name)
    let dumpURL = fixtures.appending(path: name + ".txt")
    if ProcessInfo.processInfo.environment["ROOST_WRITE_FIXTURES"] != nil,
      !FileManager.default.fileExists(atPath: directory.path)
    {
      let disk = try make().disk
      try write(disk, to: directory)
      try (try inspect(disk).1.joined(separator: "\n") + "\n")
        .write(to: dumpURL, atomically: true, encoding: .utf8)
    }
    let disk = SimulatedDisk()
    for name in try FileManager.default.contentsOfDirectory(atPath: directory.path) {
      let bytes = [UInt8](try Data(contentsOf: directory.appending(path: name)))
      try disk.tamper(.write(name, offset: 0, bytes: bytes))
    }
    let (verdict, lines) = try inspect(disk)
    #expect(verdict == .intact)
    #expect(
      lines.joined(separator: "\n") + "\n" == (try String(contentsOf: dumpURL, encoding: .utf8))
    )
    return disk
  }

  private static func write(_ disk: SimulatedDisk, to directory: URL) throws {
    try? FileManager.default.removeItem(at: directory)
    try FileManager.default.createDirectory(at: directory, withIntermediateDirectories: true)
    for name in try disk.list() {
      let bytes = try disk.read(name, at: 0, byteCount: 1 << 20)
      try Data(bytes).write(to: directory.appending(path: name))
    }
  }

  private static func inspect(
    _ disk: SimulatedDisk
  ) throws -> (JournalInspection.Verdict, [String]) {
    let inspection = try JournalInspection(of: disk)
    var lines: [String] = []
    try inspection.dump { lines.append($0) }
    return (try inspection.check().verdict, lines)
  }
}
