import RoostBase
@testable import RoostJournal
import RoostSimulation
import Testing

/// Tests the key index, which startup reads instead of the full snapshot.
@Suite struct SnapshotKeyIndexTests {
  /// A snapshot source that uses the first byte of each chunk as its key index data.
  private struct ChunkSource: SnapshotSource {
    var chunks: ArraySlice<[UInt8]>
    var hasKeyIndex: Bool { true }

    mutating func nextChunk() -> [UInt8]? { chunks.popFirst() }
    mutating func keyIndexData(for chunk: [UInt8]) -> [UInt8] { Array(chunk.prefix(1)) }
  }

  private static let chunks = (1...9).map { [UInt8](repeating: $0, count: 5000) }
  private static let keys = [UInt8](1...9)

  /// Returns a journal with a snapshot through entry 2 and its key index.
  static func makeHarness(_ chunks: [[UInt8]] = chunks) throws -> JournalHarness {
    let harness = try JournalHarness()
    harness.append([10, 10, 10, 10])
    harness.runUntilIdle()
    harness.journal.saveSnapshot(
      SnapshotTests.makeHeader(2),
      from: ChunkSource(chunks: chunks[...])
    )
    harness.runUntilIdle()
    return harness
  }

  /// Opens the journal and also returns the snapshot bytes that recovery loaded.
  static func recover(
    _ disk: SimulatedDisk
  ) throws -> (journal: Journal, content: [UInt8], recovered: RecoveryResult) {
    var content: [UInt8] = []
    let (journal, recovered) = try Journal.open(
      on: disk,
      as: JournalHarness.identity,
      settings: .tiny,
      wasMoved: true
    ) { reader throws(JournalError) in
      content = []
      while let chunk = try reader.nextChunk() { content += chunk }
    }
    return (journal, content, recovered)
  }

  private static func keyIndexFiles(of disk: SimulatedDisk) throws -> [String] {
    try disk.list().filter(FileName.isKeyIndex)
  }

  @Test func startupReadsOnlyKeyIndex() throws {
    let harness = try Self.makeHarness()
    let saved = try #require(harness.journal.newestSnapshot)
    harness.disk.crash { false }
    let (journal, content, recovered) = try Self.recover(harness.disk)
    #expect(content == Self.keys)
    #expect(recovered.findings.isEmpty)
    #expect(journal.newestSnapshot == saved, "peers should receive the full snapshot")
    #expect(try journal.loadSnapshot(on: harness.disk) == Self.chunks.flatMap { $0 })
  }

  // Invariants: D6.
  @Test func readsFullSnapshotWhenKeyIndexIsCorrupt() throws {
    let harness = try Self.makeHarness()
    let name = try #require(try Self.keyIndexFiles(of: harness.disk).first)
    try harness.disk.flipBit(8 * (try harness.disk.byteCount(of: name) - 30), of: name)
    let (_, content, recovered) = try Self.recover(harness.disk)
    #expect(content == Self.chunks.flatMap { $0 })
    #expect(recovered.findings.count == 1, "\(recovered.findings)")
    #expect(try Self.keyIndexFiles(of: harness.disk).isEmpty, "corrupt key index should be removed")
  }

  @Test(arguments: [true, false])
  func usesKeyIndexWhenSnapshotIsTruncatedOrHasCorruptHeader(isTruncated: Bool) throws {
    let harness = try Self.makeHarness()
    let name = FileName.snapshot(LogIndex(2))
    if isTruncated {
      let bytes = try harness.disk.read(name, at: 0, byteCount: 10)
      try harness.disk.tamper(.remove(name))
      try harness.disk.tamper(.write(name, offset: 0, bytes: bytes))
    } else {
      try harness.disk.flipBit(8 * 30, of: name)
    }
    let (_, content, recovered) = try Self.recover(harness.disk)
    #expect(content == Self.keys)
    #expect("\(recovered.findings)".contains("All keys are intact"), "\(recovered.findings)")
  }

  /// A crash can leave an index without its snapshot while the previous snapshot is still complete.
  @Test func ignoresKeyIndexWhenSnapshotIsMissing() throws {
    let harness = try Self.makeHarness()
    try harness.disk.tamper(.remove(FileName.snapshot(LogIndex(2))))
    let (_, content, recovered) = try Self.recover(harness.disk)
    #expect(recovered.snapshot == nil)
    #expect(content != Self.keys)
  }

  @Test func deletesKeyIndexWithItsSnapshot() throws {
    let harness = try Self.makeHarness()
    let first = try Self.keyIndexFiles(of: harness.disk)
    #expect(first.count == 1)
    harness.journal.saveSnapshot(
      SnapshotTests.makeHeader(3),
      from: ChunkSource(chunks: Self.chunks[...])
    )
    harness.runUntilIdle()
    let second = try Self.keyIndexFiles(of: harness.disk)
    #expect(second.count == 1 && second != first)
    harness.journal.saveSnapshot(
      SnapshotTests.makeHeader(4),
      from: SnapshotTests.ChunkSource([[1]])
    )
    harness.runUntilIdle()
    #expect(try Self.keyIndexFiles(of: harness.disk).isEmpty)
  }

  @Test func omitsKeyIndexUnlessSmallerThanSnapshot() throws {
    let harness = try Self.makeHarness([[1], [2], [3]])
    #expect(harness.journal.newestSnapshot != nil)
    #expect(try harness.disk.list().allSatisfy { !$0.contains("keys") })
  }
}
