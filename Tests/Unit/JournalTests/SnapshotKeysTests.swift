import RoostBase
@testable import RoostJournal
import RoostSimulation
import Testing

/// The keys of a snapshot, which a start reads in place of all of it.
@Suite struct SnapshotKeysTests {
  /// Pieces of which the first byte counts as the keys.
  private struct Pieces: SnapshotSource {
    var pieces: ArraySlice<[UInt8]>
    var hasKeys: Bool { true }

    mutating func nextPiece() -> [UInt8]? { pieces.popFirst() }
    mutating func keys(of piece: [UInt8]) -> [UInt8] { Array(piece.prefix(1)) }
  }

  private static let pieces = (1...9).map { [UInt8](repeating: $0, count: 5000) }
  private static let keys = [UInt8](1...9)

  /// A journal with a snapshot after entry 2 and the file of its keys.
  static func bench(_ pieces: [[UInt8]] = pieces) throws -> JournalBench {
    let bench = try JournalBench()
    bench.append([10, 10, 10, 10])
    bench.finish()
    bench.journal.saveSnapshot(SnapshotTests.label(2), from: Pieces(pieces: pieces[...]))
    bench.finish()
    return bench
  }

  /// What a start reads, and what it finds.
  static func start(
    _ disk: SimulatedDisk
  ) throws -> (journal: Journal, content: [UInt8], recovered: RecoveryResult) {
    var content: [UInt8] = []
    let (journal, recovered) = try Journal.open(
      on: disk,
      as: JournalBench.identity,
      settings: .tiny,
      wasMoved: true
    ) { reader throws(JournalError) in
      content = []
      while let piece = try reader.nextPiece() { content += piece }
    }
    return (journal, content, recovered)
  }

  private static func files(of disk: SimulatedDisk) throws -> [String] {
    try disk.list().filter(FileName.isKeys)
  }

  @Test func aStartReadsTheKeysAlone() throws {
    let bench = try Self.bench()
    let saved = try #require(bench.journal.newestSnapshot)
    bench.disk.crash { false }
    let (journal, content, recovered) = try Self.start(bench.disk)
    #expect(content == Self.keys)
    #expect(recovered.findings.isEmpty)
    #expect(journal.newestSnapshot == saved, "others are sent all of it")
    #expect(try journal.loadSnapshot(on: bench.disk) == Self.pieces.flatMap { $0 })
  }

  // Invariants: D6.
  @Test func allOfTheSnapshotIsReadWhereTheKeysAreDamaged() throws {
    let bench = try Self.bench()
    let name = try #require(try Self.files(of: bench.disk).first)
    try bench.disk.flipBit(8 * (try bench.disk.byteCount(of: name) - 30), of: name)
    let (_, content, recovered) = try Self.start(bench.disk)
    #expect(content == Self.pieces.flatMap { $0 })
    #expect(recovered.findings.count == 1, "\(recovered.findings)")
    #expect(try Self.files(of: bench.disk).isEmpty, "what is damaged is removed")
  }

  /// What is wrong with a value is noticed when it is read: then all of the file has to be looked at.
  // Invariants: D6.
  @Test func aStartLooksAtEverythingAfterAValueWasDamaged() throws {
    let bench = try Self.bench()
    try bench.disk.flipBit(8 * 10_000, of: FileName.snapshot(LogIndex(2)))
    let (journal, content, _) = try Self.start(bench.disk)
    #expect(content == Self.keys)
    journal.invalidateKeyIndex()
    bench.disk.crash { false }
    let (_, _, recovered) = try Self.start(bench.disk)
    #expect(recovered.snapshot == nil)
    #expect("\(recovered.findings)".contains("a snapshot is damaged"), "\(recovered.findings)")
  }

  @Test func keysAreOfNoUseWithoutTheirSnapshot() throws {
    for isGone in [true, false] {
      let bench = try Self.bench()
      let name = FileName.snapshot(LogIndex(2))
      let bytes = try bench.disk.read(name, at: 0, byteCount: 1 << 20)
      try bench.disk.tamper(.remove(name))
      if !isGone { try bench.disk.tamper(.write(name, offset: 0, bytes: bytes.dropLast())) }
      let (_, content, recovered) = try Self.start(bench.disk)
      #expect(recovered.snapshot == nil)
      #expect(content != Self.keys)
    }
  }

  @Test func theKeysOfASnapshotGoWithIt() throws {
    let bench = try Self.bench()
    let first = try Self.files(of: bench.disk)
    #expect(first.count == 1)
    bench.journal.saveSnapshot(SnapshotTests.label(3), from: Pieces(pieces: Self.pieces[...]))
    bench.finish()
    let second = try Self.files(of: bench.disk)
    #expect(second.count == 1 && second != first)
    bench.journal.saveSnapshot(SnapshotTests.label(4), from: SnapshotTests.Pieces([[1]]))
    bench.finish()
    #expect(try Self.files(of: bench.disk).isEmpty)
  }

  @Test func keysThatAreAsLongAsTheSnapshotGetNoFile() throws {
    let bench = try Self.bench([[1], [2], [3]])
    #expect(bench.journal.newestSnapshot != nil)
    #expect(try bench.disk.list().allSatisfy { !$0.contains("keys") })
  }
}
