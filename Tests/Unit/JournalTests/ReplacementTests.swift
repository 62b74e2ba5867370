import RoostBase
import RoostJournal
import RoostRaft
import RoostSimulation
import Testing

/// A journal that begins with the data of another cluster, in the place of the one that the directory held.
@Suite struct ReplacementTests {
  private static let identity = JournalIdentity(cluster: ClusterID(0xBEEF), node: NodeID(3))

  private struct Pieces: SnapshotSource {
    var left = 3

    mutating func nextPiece() -> [UInt8]? {
      guard left > 0 else { return nil }
      left -= 1
      return [UInt8](repeating: UInt8(left), count: 9000)
    }
  }

  private static func seed() -> JournalSeed {
    let mark = SnapshotMetadata(
      index: LogIndex(40),
      term: Term(6),
      time: ClusterTime(7),
      membership: .none
    )
    return JournalSeed(
      of: identity,
      incarnation: Incarnation(5),
      SnapshotFileHeader(mark: mark, stateHash: 1),
      from: Pieces()
    )
  }

  private static func bench() throws -> JournalBench {
    let bench = try JournalBench()
    for _ in 0..<8 { bench.append([900, 300]) }
    bench.finish()
    return bench
  }

  /// The files that tell whose the old journal was, and what was in its log.
  private static func oldFiles(of disk: SimulatedDisk, in folder: String = "") throws -> [[UInt8]] {
    try disk.list().filter { name in
      let rest = name.hasPrefix(folder) ? name.dropFirst(folder.count) : "/"
      return !rest.contains("/") && (rest == "identity" || rest.hasSuffix(".log"))
    }.map { try disk.read($0, at: 0, byteCount: 1 << 20) }
  }

  private static func checkNew(_ disk: SimulatedDisk) throws {
    let (journal, recovered) = try Journal.open(on: disk, as: identity, settings: .tiny)
    #expect(recovered.snapshot?.label == seed().label && recovered.findings.isEmpty)
    #expect(recovered.entries.isEmpty && recovered.incarnation == Incarnation(5))
    #expect(recovered.base == LogPosition(term: Term(6), index: LogIndex(40)))
    #expect(recovered.hardState == HardState(term: Term(6), vote: .zero))
    // The log goes on behind the snapshot, and comes back.
    let entry = JournalBench.entry(41, term: Term(7), byteCount: 100)
    journal.append(ticket: 1, entries: [entry])
    disk.finish()
    #expect(journal.poll().durable == 1)
    let (_, again) = try Journal.open(on: disk, as: identity, settings: .tiny)
    #expect(again.entries == [entry])
  }

  @Test func aNewJournalTakesThePlaceOfTheOldOneWhichIsKept() throws {
    let bench = try Self.bench()
    let old = try Self.oldFiles(of: bench.disk)
    try Journal.replace(on: bench.disk, by: Self.seed(), settings: .tiny)
    #expect(try Self.oldFiles(of: bench.disk, in: "before-beef/") == old)
    try Self.checkNew(bench.disk)
  }

  /// At every moment the old journal is what it was, or the same call goes on until the new one is there.
  // Invariants: K11.
  @Test func noCrashWhileAJournalIsReplacedLosesTheOldOneOrTheNew() throws {
    var random = SplitMix64(seed: 3)
    let bench = try Self.bench()
    let old = try Self.oldFiles(of: bench.disk)
    var (untouched, underWay) = (0, 0)
    for operation in 0..<100 {
      let disk = bench.disk.copy()
      disk.nextOperationFailure = .failed
      disk.operationsBeforeFailure = operation
      guard (try? Journal.replace(on: disk, by: Self.seed(), settings: .tiny)) == nil else { break }
      try CrashLawTests.everyCrash(of: disk, random: &random) { disk in
        let owner = try? JournalInspection(of: disk).identity
        if owner == JournalBench.identity {
          untouched += 1
          try checkOld(disk.copy(), bench)
        } else {
          underWay += 1
        }
        if owner != Self.identity {
          try Journal.replace(on: disk, by: Self.seed(), settings: .tiny)
        }
        #expect(
          try Self.oldFiles(of: disk, in: "before-beef/") == old,
          "after operation \(operation)"
        )
        try Self.checkNew(disk)
      }
    }
    #expect(untouched > 10 && underWay > 10, "\(untouched), \(underWay)")
  }

  /// The old journal goes on, and the replacement is forgotten.
  private func checkOld(_ disk: SimulatedDisk, _ bench: JournalBench) throws {
    let (_, recovered) = try Journal.open(
      on: disk,
      as: JournalBench.identity,
      settings: .tiny
    )
    #expect(recovered.entries == bench.latest.entries)
    #expect(try disk.list().allSatisfy { !$0.contains(".restored") })
  }

  @Test func aFullDiskLeavesTheOldJournalAsItWas() throws {
    let bench = try Self.bench()
    let names = try bench.disk.list()
    bench.disk.capacity = bench.disk.usedByteCount + 20_000
    #expect(throws: JournalError.self) {
      try Journal.replace(on: bench.disk, by: Self.seed(), settings: .tiny)
    }
    #expect(try bench.disk.list() == names)
    try bench.reopen()
    #expect(bench.opened == bench.latest)
  }
}
