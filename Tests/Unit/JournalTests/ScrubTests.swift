import RoostBase
@testable import RoostJournal
import RoostRaft
@testable import RoostSimulation
import TestSupport
import Testing

/// Tests finding and repairing damaged files while the journal is running.
@Suite struct ScrubTests {
  enum Target: CaseIterable {
    case identity, marker, oldSegment, activeSegment, snapshot, spare
  }

  enum Damage: CaseIterable { case flippedBit, zeroedSector, removed, truncated, replaced }

  /// A journal whose scrubber is driven by a virtual clock.
  private final class Node {
    let harness: JournalHarness
    var now = Instant(nanoseconds: 0)
    var damage: [Corruption] = []
    var repairs: [String] = []
    var journal: Journal { harness.journal }
    var disk: SimulatedDisk { harness.disk }

    /// Creates a journal with three segments and a snapshot at index 4.
    init(_ settings: JournalSettings = .tiny) throws {
      harness = try JournalHarness(settings: settings)
      for _ in 0..<14 {
        harness.append([1400])
        harness.runUntilIdle()
      }
      save(at: 2)
      harness.runUntilIdle()
      save(at: 4)
      harness.runUntilIdle()
    }

    func save(at index: UInt64) {
      let source = SnapshotTests.ChunkSource([[UInt8](repeating: 5, count: 50_000)])
      journal.saveSnapshot(SnapshotTests.makeHeader(index), from: source)
    }

    func poll() {
      let report = journal.pollSummary()
      #expect(report.failure == nil)
      damage += report.damagedFiles
      repairs += report.repairedFiles
    }

    func run(seconds: Int, savesSnapshots: Bool = true) {
      for _ in 0..<seconds * 5 {
        now = now.advanced(by: .milliseconds(200))
        journal.scrub(now: now)
        disk.finish()
        poll()
        if savesSnapshots, let index = journal.repairIndex { save(at: index.rawValue) }
      }
    }

    func name(of target: Target) throws -> String {
      switch target {
      case .identity: FileName.identity
      case .marker: FileName.marker(journal.active.number)
      case .oldSegment: FileName.segment(2)
      case .activeSegment: FileName.segment(journal.active.number)
      case .snapshot: FileName.snapshot(LogIndex(4))
      case .spare: FileName.segment(journal.active.number + 1)
      }
    }

    func inflict(_ damage: Damage, on name: String) throws {
      let bytes = try disk.read(name, at: 0, byteCount: 1 << 20)
      let offset = name.hasSuffix(".log") ? 4608 : 512
      switch damage {
      case .flippedBit: try disk.flipBit(8 * (offset + 20), of: name)
      case .zeroedSector: try disk.corrupt(name, offset..<min(bytes.count, offset + 512)) { _ in 0 }
      case .removed: try disk.tamper(.remove(name))
      case .truncated: try disk.tamper(.fill(name, byteCount: bytes.count / 2))
      case .replaced:
        try disk.tamper(.remove(name))
        try disk.tamper(.write(name, offset: 0, bytes: bytes))
      }
    }

    /// Checks that a restart after a power failure finds the whole log and no damage.
    func expectCleanRestart() throws {
      harness.runUntilIdle()
      disk.crash { false }
      try harness.reopen()
      #expect(harness.recovered.findings.isEmpty)
      #expect(harness.recovered.base.index.rawValue + UInt64(harness.recovered.entries.count) == 14)
    }
  }

  @Test(arguments: Target.allCases, Damage.allCases)
  func repairsDamagedFile(target: Target, damage: Damage) throws {
    let node = try Node()
    node.run(seconds: 3)
    let name = try node.name(of: target)
    // Markers have no contents, and zeros or a single stray bit don't harm an unused segment.
    let isEmpty = target == .marker || target == .spare
    try node.inflict(isEmpty && damage != .replaced ? .removed : damage, on: name)
    let needsRead = !isEmpty && [.flippedBit, .zeroedSector].contains(damage)
    node.run(seconds: needsRead ? 14 : 3)
    #expect(node.damage.map(\.file) == [name])
    #expect(node.repairs == [name])
    #expect(node.journal.damagedFileCount == 0)
    try node.expectCleanRestart()
  }

  /// Recovery would mistake damage after the end of the log for a lost write.
  @Test(arguments: [(Target.activeSegment, 16_000), (.spare, 16_000), (.spare, 4096), (.spare, 0)])
  func repairsDamageInUnusedSpace(target: Target, offset: Int) throws {
    let node = try Node()
    node.run(seconds: 3)
    let name = try node.name(of: target)
    try #require(node.journal.active.offset < 16_000 - Sector.byteCount)
    try node.disk.corrupt(name, offset..<offset + 16) { _ in 0xA5 }
    node.run(seconds: 14)
    #expect(node.damage.map(\.file) == [name] && node.repairs == [name])
    try node.expectCleanRestart()
  }

  /// Regression test: a segment that was damaged after the last check was reused as it was, and the
  /// node then refused to start.
  @Test(arguments: [Damage.flippedBit, .truncated, .removed])
  func zeroFillsDamagedSegmentBeforeReuse(damage: Damage) throws {
    let harness = try SegmentRolloverTests.makeJournalWithRecycledSegments()
    let recycled = try #require(harness.journal.recycledSegments.last)
    try #require(recycled.originalNumber != nil)
    let name = FileName.segment(recycled.number)
    switch damage {
    case .flippedBit: try harness.disk.flipBit(8 * 9000, of: name)
    case .truncated: try harness.disk.truncate(name, to: 9000)
    default: try harness.disk.tamper(.remove(name))
    }
    var damagedFiles: [String] = []
    while harness.journal.recycledSegments.contains(recycled) {
      harness.append([1450, 1450, 1450])
      repeat {
        harness.disk.finish()
        let report = harness.journal.pollSummary()
        try #require(report.failure == nil)
        damagedFiles += report.damagedFiles.map(\.file)
      } while !harness.disk.pendingJobIDs.isEmpty
    }
    #expect(damagedFiles == [name])
    let last = harness.journal.summary.last
    harness.disk.crash { false }
    try harness.reopen()
    #expect(harness.recovered.findings.isEmpty && harness.recovered.entries.last?.position == last)
  }

  @Test func doesNotRetainDamagedSnapshotForMemberThatWasReceivingIt() throws {
    let node = try Node()
    let name = try node.name(of: .snapshot)
    let descriptor = try #require(node.journal.newestSnapshot).descriptor
    try node.inflict(.flippedBit, on: name)
    #expect(try node.harness.readChunk(of: descriptor, at: 0, byteCount: 1000) == nil)
    node.save(at: 6)
    node.harness.runUntilIdle()
    #expect(try !node.disk.list().contains(name))
  }

  @Test(arguments: [Target.oldSegment, .snapshot])
  func keepsDamagedFileUntilReplacementIsDurable(target: Target) throws {
    let node = try Node()
    let name = try node.name(of: target)
    try node.inflict(.flippedBit, on: name)
    node.disk.capacity = node.disk.usedByteCount
    node.run(seconds: 4)
    #expect(node.journal.damagedFileCount == 1)
    #expect(try node.disk.list().contains(name))
    node.disk.capacity = nil
    node.run(seconds: 2)
    #expect(node.repairs == [name])
    #expect(try node.disk.list().contains(name) == (target == .snapshot))
    try node.expectCleanRestart()
  }

  @Test func repairsSegmentThatLaggingMemberNeeds() throws {
    let node = try Node()
    node.journal.retainLog(from: LogIndex(5))
    try node.inflict(.flippedBit, on: FileName.segment(2))
    node.run(seconds: 3)
    #expect(node.repairs == [FileName.segment(2)])
  }

  @Test func readErrorCountsAsDamageUnlessDescriptorsRanOut() {
    func corruption(errno code: Int32) -> Corruption? {
      Corruption(reading: "f", DiskError(operation: "read", file: "f", reason: .failed, code: code))
    }
    #expect(corruption(errno: 5)?.reason.contains("errno 5") == true)
    #expect(corruption(errno: 24) == nil)
  }

  /// The offsets are in the header, a chunk's length, its checksum, its content, and the footer.
  @Test(arguments: [30, 0, 4, 20_100, -26, -10])
  func doesNotSendCorruptSnapshotData(offset: Int) throws {
    let node = try Node()
    let snapshot = try #require(node.journal.newestSnapshot)
    let start = SnapshotFormat.encodeHeader(snapshot.header, of: ClusterID(77)).count
    let position = offset < 0 ? snapshot.byteCount + offset : offset == 30 ? 30 : start + offset
    func read() throws -> [UInt8]? {
      try node.harness.readChunk(of: snapshot.descriptor, at: UInt64(position), byteCount: 1)
    }
    let name = try node.name(of: .snapshot)
    #expect(try read() == node.disk.read(name, at: position, byteCount: 1))
    try node.disk.flipBit(8 * position, of: name)
    #expect(try read() == nil)
    #expect(node.journal.repairIndex == LogIndex(4))
  }

  @Test func failedLogReadVerifiesSegmentBeforeNextPass() throws {
    let node = try Node()
    node.run(seconds: 3)
    try node.inflict(.flippedBit, on: FileName.segment(2))
    node.journal.startReading(EntryRead(LogIndex(5)...LogIndex(7), byteLimit: 1000))
    node.run(seconds: 1, savesSnapshots: false)
    #expect(node.damage.map(\.file) == [FileName.segment(2)])
  }

  @Test(arguments: [0, 10_000]) func respectsRateLimit(rate: Int) throws {
    var settings = JournalSettings.tiny
    settings.scrubRate = rate
    let node = try Node(settings)
    node.run(seconds: 60)
    // One read may exceed the limit by the size of a file.
    #expect((rate * 50...rate * 66).contains(Int(node.journal.scrubbedByteCount)))
  }

  /// Regression test: each call started one file, so small files were read far below the rate.
  @Test func readsAllFilesThatRateAllowsAfterOneCall() throws {
    let node = try Node()
    node.journal.scrub(now: node.now)
    node.now = node.now.advanced(by: .milliseconds(200))
    node.journal.scrub(now: node.now)
    node.harness.runUntilIdle()
    let byteCount = node.journal.scrubbedByteCount
    node.run(seconds: 5)
    #expect(byteCount > 0 && byteCount == node.journal.scrubbedByteCount)
  }

  @Test func readsFilesAtStartupAndThenHourlyByDefault() throws {
    var settings = JournalSettings.tiny
    settings.scrubInterval = JournalSettings().scrubInterval
    let node = try Node(settings)
    let byteCounts = [0, 3580, 15].map { (idleSeconds: Int) in
      node.now = node.now.advanced(by: .seconds(idleSeconds))
      node.run(seconds: 5)
      return node.journal.scrubbedByteCount
    }
    #expect(byteCounts[0] > 0 && byteCounts == [1, 1, 2].map { $0 * byteCounts[0] })
  }

  @Test func reportsNoDamageIfSpareIsUsedRepackedAndRecycledBetweenChecks() throws {
    let node = try Node()
    node.run(seconds: 1)
    let spare = node.journal.active.number + 1
    while node.journal.active.number <= spare {
      node.harness.append([10])
      node.harness.runUntilIdle()
    }
    node.save(at: node.journal.summary.last.index.rawValue)
    node.harness.runUntilIdle()
    try #require(node.journal.recycledSegments.map(\.number) == [spare])
    node.run(seconds: 2)
    #expect(node.damage == [])
  }

  @Test func forgetsSegmentsThatWereCompacted() throws {
    let node = try Node()
    let first = try #require(node.journal.segments.first?.number)
    #expect(node.journal.scrubber.lastGroups[first] != nil)
    node.save(at: 14)
    node.run(seconds: 3)
    #expect(node.journal.scrubber.lastGroups[first] == nil)
    #expect(node.journal.scrubber.lastGroups.keys.min() == node.journal.segments.first?.number)
  }

  /// Interleaves the checks with recycling, repacking, and power failures.
  @Test(arguments: UInt64(1)...scaled(1, full: 4))
  func reportsNoDamageInHealthyJournal(seed: UInt64) throws {
    let settings = JournalSettings.tiny
    let node = try Node(settings)
    var random = SplitMix64(seed: seed)
    var scrubbedByteCount: UInt64 = 0
    for step in 1...scaled(500, full: 2000) {
      node.now = node.now.advanced(by: .seconds(2))
      node.journal.scrub(now: node.now)
      if node.journal.isIdle { node.harness.append([random.chance(1, in: 4) ? 700 : 10]) }
      if random.chance(1, in: 30), !node.journal.isSavingSnapshot,
        let newest = node.journal.newestSnapshot
      {
        let last = node.journal.summary.last.index.rawValue - 2
        if last > newest.header.index.rawValue { node.save(at: last) }
      }
      for job in node.disk.pendingJobIDs where random.chance(1, in: 2) { node.disk.step(job) }
      if random.chance(1, in: 2) { node.poll() }
      guard step % 500 == 0 else { continue }
      scrubbedByteCount += node.journal.scrubbedByteCount
      node.disk.crash()
      try node.harness.reopen()
      node.harness.adoptRecoveredState()
    }
    #expect(node.damage == [])
    #expect(scrubbedByteCount > scaled(250_000, full: 1_000_000))
  }
}
