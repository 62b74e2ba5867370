import RoostBase
import RoostJournal
import RoostRaft
import RoostSimulation
import Testing

/// What happens where one segment ends and the next begins.
@Suite struct SegmentSwitchTests {
  /// Segments of small writes would be packed instead of used again.
  static let settings = JournalSettings(segmentByteCount: 16384, unit: 512, payloadLimit: 1500)

  /// A journal of twenty writes, with segments in files of earlier ones.
  static func reusingJournal() throws -> JournalBench {
    let bench = try JournalBench(settings: settings)
    for round in 1...20 {
      try write(round, to: bench)
    }
    return bench
  }

  private static func write(_ round: Int, to bench: JournalBench) throws {
    bench.append([1450, 1450, 1450])
    bench.finish()
    guard round % 6 == 0 else { return }
    let label = SnapshotTests.label(UInt64(round) * 3 - 9)
    bench.journal.saveSnapshot(label, from: SnapshotTests.Pieces([[1]]))
    bench.finish()
  }

  /// Else a steady log would write each byte twice.
  // Invariants: D2.
  @Test func anOldSegmentBecomesANewOneWithoutBeingFilled() throws {
    let bench = try JournalBench(settings: Self.settings)
    var reused = 0
    for round in 1...100 {
      try Self.write(round, to: bench)
      guard round % 18 == 0 else { continue }
      try JournalInspection(of: bench.disk).dump { line in
        reused += line.contains("in the file of segment") ? 1 : 0
      }
      // What an earlier segment left behind the end is neither an entry nor damage.
      bench.disk.crash { false }
      try bench.reopen()
      #expect(bench.recovered.findings.isEmpty)
      #expect(bench.objection(to: bench.recovered) == nil)
      bench.adopt()
    }
    #expect(reused > 5, "\(reused)")
  }

  /// Groups behind a cut don't count, and their numbers are given again: in a later segment they would seem to be its own.
  // Invariants: D2.
  @Test func aFileWithACutIsFilledBeforeItIsUsedAgain() throws {
    let bench = try JournalBench(settings: Self.settings)
    for round in 1...3 { try Self.write(round, to: bench) }
    bench.append([1450, 1450, 1450])
    var sector = 0
    bench.disk.crash {
      sector += 1
      return sector == 2
    }
    try bench.reopen()
    bench.adopt()
    var cut: UInt64?
    var reused: Set<UInt64> = []
    for round in 4...40 {
      try Self.write(round, to: bench)
      try JournalInspection(of: bench.disk).dump { line in
        let words = line.split { !$0.isHexDigit }
        if line.contains("void: from"), let name = words.first(where: { $0.count == 16 }) {
          cut = UInt64(name, radix: 16)
        }
        guard let place = line.firstRange(of: "in the file of segment ") else { return }
        if let number = UInt64(line[place.upperBound...].prefix { $0.isNumber }) {
          reused.insert(number)
        }
      }
    }
    let number = try #require(cut)
    #expect(reused.count > 1 && !reused.contains(number), "\(number) of \(reused)")
  }

  /// Seen as a follower that took entries and never acknowledged them: nobody prepared another segment.
  @Test func aGroupThatFillsANewSegmentDoesNotStopTheNextOnes() throws {
    let disk = SimulatedDisk()
    let settings = JournalSettings(
      segmentByteCount: 16384,
      unit: 512,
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
      durable = journal.poll().durable
    }
    #expect(durable == 1)
  }
}
