import RoostBase
import RoostJournal
import RoostRaft
import RoostSimulation
import Testing

/// What a journal does not need any more stays in its archive, from which any moment can be read.
@Suite struct ArchiveTests {
  private static func label(_ index: UInt64) -> SnapshotFileHeader {
    let mark = SnapshotMetadata(
      index: LogIndex(index),
      term: Term(1),
      time: ClusterTime(index * 1000),
      membership: .none
    )
    return SnapshotFileHeader(mark: mark, stateHash: index)
  }

  /// A journal of ninety entries, one every microsecond, with a snapshot after every twentieth.
  private static func bench() throws -> JournalBench {
    var settings = JournalSettings.tiny
    settings.archivesLog = true
    let bench = try JournalBench(settings: settings)
    for number in UInt64(1)...90 {
      bench.append([700])
      bench.finish()
      guard number % 20 == 0 else { continue }
      let pieces = SnapshotTests.Pieces([[UInt8(number)]])
      bench.journal.saveSnapshot(label(number), from: pieces)
      bench.finish()
      if number == 40 { try bench.reopen() }
    }
    return bench
  }

  /// The files of the archive and of the journal, as somebody would have copied them into one folder.
  private static func copy(of disk: SimulatedDisk) throws -> SimulatedDisk {
    let copy = SimulatedDisk()
    for name in try disk.list() where name != "identity" {
      let bytes = try disk.read(name, at: 0, byteCount: 1 << 20)
      let base = String(name.split(separator: "/").last ?? "")
      try copy.perform(.write(base, offset: 0, bytes: bytes))
    }
    return copy
  }

  @Test func pointInTimeReadDetectsMissingLastSegments() throws {
    let disk = try Self.copy(of: try Self.bench().disk)
    for name in try disk.list().filter({ $0.hasSuffix(".log") }).dropFirst() {
      try disk.perform(.remove(name))
    }
    let inspection = try JournalInspection(ofArchive: disk, at: ClusterTime(19_000))
    #expect(try inspection.check(forRescue: true).verdict == .damaged)
  }

  // Invariants: K10.
  @Test func everyMomentCanBeRead() throws {
    let bench = try Self.bench()
    let archived = try bench.disk.list().filter { $0.hasPrefix("archive/") }
    #expect(archived.contains { $0.hasSuffix(".log") }, "\(archived)")
    #expect(archived.contains { $0.hasSuffix(".snapshot") }, "\(archived)")
    let disk = try Self.copy(of: bench.disk)
    for moment in stride(from: UInt64(500), through: 91_000, by: 700) {
      let end = ClusterTime(moment)
      let inspection = try JournalInspection(ofArchive: disk, at: end)
      let (recovered, _) = try inspection.check(forRescue: true)
      let wanted = bench.latest.entries.filter { $0.time <= end }
      let base = wanted.count / 20 * 20
      #expect(recovered.base.index == LogIndex(UInt64(base)), "at \(moment)")
      #expect(recovered.entries.filter { $0.time <= end } == Array(wanted[base...]), "at \(moment)")
      #expect(recovered.entries.count < 60, "only what is needed is read")
    }
  }

  // Invariants: K10.
  @Test func whatNoMomentNeedsMayBeRemoved() throws {
    let disk = try Self.copy(of: try Self.bench().disk)
    let names = try disk.list()
    let old = Archive.expiredFiles(among: names, in: disk) { name in
      name.hasSuffix(".log") || name < "0000000000000030"
    }
    #expect(old.contains { $0.hasSuffix(".log") } && old.contains { $0.hasSuffix(".snapshot") })
    for name in old { try disk.perform(.remove(name)) }
    #expect(throws: JournalError.archiveBeginsLater) {
      _ = try JournalInspection(ofArchive: disk, at: ClusterTime(39_000))
    }
    for moment in stride(from: UInt64(40_000), through: 91_000, by: 700) {
      let end = ClusterTime(moment)
      let (recovered, _) = try JournalInspection(ofArchive: disk, at: end).check(forRescue: true)
      let last = recovered.entries.last { $0.time <= end }?.index ?? recovered.base.index
      #expect(last == LogIndex(min(90, moment / 1000)), "at \(moment)")
    }
  }

  @Test func theCalendarLeadsToClusterTime() {
    var bytes = ClockSamples.line(moment: 1_000, ClusterTime(5_000_000_000))
    bytes += ClockSamples.line(moment: 61_000, ClusterTime(35_000_000_000))
    bytes += ClockSamples.line(moment: 121_000, ClusterTime(95_000_000_000)).dropLast(4)
    let notes = ClockSamples(bytes)
    #expect(notes.time(at: 999) == nil)
    #expect(notes.time(at: 3_000) == ClusterTime(7_000_000_000))
    // There was no leader for half a minute.
    #expect(notes.time(at: 60_000) == ClusterTime(35_000_000_000))
    #expect(notes.time(at: 62_500) == ClusterTime(36_500_000_000))
  }
}
