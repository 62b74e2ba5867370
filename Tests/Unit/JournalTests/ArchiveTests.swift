import RoostBase
import RoostJournal
import RoostRaft
import RoostSimulation
import Testing

/// Tests point-in-time reads from archived segments and snapshots.
@Suite struct ArchiveTests {
  private static func makeHeader(_ index: UInt64) -> SnapshotFileHeader {
    let metadata = SnapshotMetadata(
      index: LogIndex(index),
      term: Term(1),
      time: ClusterTime(index * 1000),
      membership: .none
    )
    return SnapshotFileHeader(metadata: metadata, stateHash: index)
  }

  /// Returns a journal with 90 entries, one microsecond apart, and a snapshot every 20 entries.
  private static func makeHarness() throws -> JournalHarness {
    var settings = JournalSettings.tiny
    settings.archivesLog = true
    let harness = try JournalHarness(settings: settings)
    for index in UInt64(1)...90 {
      harness.append([700])
      harness.runUntilIdle()
      guard index % 20 == 0 else { continue }
      let chunks = SnapshotTests.ChunkSource([[UInt8(index)]])
      harness.journal.saveSnapshot(makeHeader(index), from: chunks)
      harness.runUntilIdle()
      if index == 40 { try harness.reopen() }
    }
    return harness
  }

  /// Copies the archived and live files into a single directory.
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
    let disk = try Self.copy(of: try Self.makeHarness().disk)
    for name in try disk.list().filter({ $0.hasSuffix(".log") }).dropFirst() {
      try disk.perform(.remove(name))
    }
    let inspection = try JournalInspection(ofArchive: disk, at: ClusterTime(19_000))
    #expect(try inspection.check(forQuorumRecovery: true).verdict == .corrupt)
  }

  // Invariants: K10.
  @Test func readsArchiveAtAnyPointInTime() throws {
    let harness = try Self.makeHarness()
    let archived = try harness.disk.list().filter { $0.hasPrefix("archive/") }
    #expect(archived.contains { $0.hasSuffix(".log") }, "\(archived)")
    #expect(archived.contains { $0.hasSuffix(".snapshot") }, "\(archived)")
    let disk = try Self.copy(of: harness.disk)
    for timestamp in stride(from: UInt64(500), through: 91_000, by: 700) {
      let end = ClusterTime(timestamp)
      let inspection = try JournalInspection(ofArchive: disk, at: end)
      let (recovered, _) = try inspection.check(forQuorumRecovery: true)
      let expected = harness.latest.entries.filter { $0.time <= end }
      let base = expected.count / 20 * 20
      #expect(recovered.base.index == LogIndex(UInt64(base)), "at \(timestamp)")
      #expect(
        recovered.entries.filter { $0.time <= end } == Array(expected[base...]),
        "at \(timestamp)"
      )
      #expect(recovered.entries.count < 60, "should read only the required segments")
    }
  }

  // Invariants: K10.
  @Test func removingExpiredFilesKeepsRetentionWindowReadable() throws {
    let disk = try Self.copy(of: try Self.makeHarness().disk)
    let names = try disk.list()
    let expiredFiles = Archive.expiredFiles(among: names, in: disk, before: ClusterTime(48_000))
    #expect(
      expiredFiles.contains { $0.hasSuffix(".log") }
        && expiredFiles.contains { $0.hasSuffix(".snapshot") }
    )
    for name in expiredFiles { try disk.perform(.remove(name)) }
    #expect(throws: JournalError.timeBeforeArchiveStart) {
      _ = try JournalInspection(ofArchive: disk, at: ClusterTime(39_000))
    }
    for timestamp in stride(from: UInt64(40_000), through: 91_000, by: 700) {
      let end = ClusterTime(timestamp)
      let (recovered, _) = try JournalInspection(ofArchive: disk, at: end).check(
        forQuorumRecovery: true
      )
      let last = recovered.entries.last { $0.time <= end }?.index ?? recovered.base.index
      #expect(last == LogIndex(min(90, timestamp / 1000)), "at \(timestamp)")
    }
  }

  @Test func clockSamplesExtendReachOnlyIfLogHasTheirEntries() {
    var bytes = ClockSamples.line(timestamp: 1_000, ClusterTime(1_000_000), applied: LogIndex(5))
    bytes += ClockSamples.line(timestamp: 1_005, ClusterTime(6_000_000))
    var samples = ClockSamples(bytes)
    let latest = ClockSamples.line(timestamp: 1_009, ClusterTime(10_000_000), applied: LogIndex(8))
    samples.append(ClockSamples(latest))
    #expect(samples.latestTime(coveredBy: LogIndex(4)) == nil)
    #expect(samples.latestTime(coveredBy: LogIndex(7)) == ClusterTime(1_000_000))
    #expect(samples.latestTime(coveredBy: LogIndex(8)) == ClusterTime(10_000_000))
    #expect(samples.timestamp(at: ClusterTime(8_000_000)) == 1_007)
  }

  @Test func mapsWallClockTimeToClusterTime() {
    var bytes = ClockSamples.line(timestamp: 1_000, ClusterTime(5_000_000_000))
    bytes += ClockSamples.line(timestamp: 61_000, ClusterTime(35_000_000_000))
    bytes += ClockSamples.line(timestamp: 121_000, ClusterTime(95_000_000_000)).dropLast(4)
    let samples = ClockSamples(bytes)
    #expect(samples.times(at: 999) == [])
    #expect(samples.times(at: 3_000) == [ClusterTime(7_000_000_000)])
    // Cluster time paused for 30 seconds while there was no leader.
    #expect(samples.times(at: 60_000) == [ClusterTime(35_000_000_000)])
    #expect(samples.times(at: 62_500) == [ClusterTime(36_500_000_000)])
  }

  /// Returns samples of the wall clock in seconds, which were taken every 60 s of cluster time.
  private static func clock(_ seconds: [UInt64]) -> ClockSamples {
    var samples = ClockSamples()
    for (index, second) in seconds.enumerated() {
      let time = ClusterTime(UInt64(index + 1) * 60_000_000_000)
      samples.append(ClockSamples(ClockSamples.line(timestamp: second * 1000, time)))
    }
    return samples
  }

  private static func seconds(at wallTime: UInt64, of clock: ClockSamples) -> [UInt64] {
    clock.times(at: wallTime * 1000).map { $0.rawValue / 1_000_000_000 }
  }

  @Test func wallClockThatSteppedBackMapsToEveryCandidate() {
    let clock = Self.clock([1000, 1060, 1120, 1030, 1090, 1150, 1210])
    let times = [999, 1010, 1070, 1090, 1200].map { Self.seconds(at: $0, of: clock) }
    #expect(times == [[], [70], [130, 280], [150, 300], [410]])
  }

  @Test func timeBeforeArchiveHasNoCandidateAfterClockWasBrieflyBehind() {
    #expect(Self.seconds(at: 500, of: Self.clock([1000, 1060, 100, 1180])) == [])
  }

  @Test func wallClockThatSteppedForwardAndBackMapsToTimeThatItShowed() {
    let clock = Self.clock([1000, 1060, 90_000, 90_060, 1240, 1300])
    let times = [1030, 1250, 50_000, 90_030].map { Self.seconds(at: $0, of: clock) }
    #expect(times[0] == [90] && times[1] == [310] && times[3] == [210])
    #expect(times[2].first == 180, "a skipped time maps to the step")
  }

  // Invariants: K10.
  @Test func expiresByClusterTimeAndKeepsReadableSnapshotBeforeWindow() throws {
    let disk = try Self.copy(of: try Self.makeHarness().disk)
    func expiredSnapshots(before time: UInt64) throws -> [UInt64] {
      Archive.expiredFiles(among: try disk.list(), in: disk, before: ClusterTime(time))
        .filter { $0.hasSuffix(".snapshot") }.compactMap { UInt64($0.prefix(16), radix: 16) }
    }
    let expired = try [0, 40_000, 40_001, 60_001, .max].map(expiredSnapshots)
    #expect(expired == [[], [], [20], [20, 40], [20, 40, 60]])
    try disk.perform(.write("000000000000003c.snapshot", offset: 24, bytes: [0xEE, 0xEE]))
    #expect(try expiredSnapshots(before: 60_001) == [20])
  }
}

extension ClockSamples {
  func times(at timestamp: UInt64) -> [ClusterTime] { points(at: timestamp).map(\.time) }
}
