import RoostBase
import RoostJournal
import RoostRaft
import RoostSimulation
import Foundation
import TestSupport
import Testing

/// Tests that recovery never returns corrupt data.
///
/// Three outcomes are acceptable: the corruption is harmless, recovery reports it along with the
/// previous end of the log, or recovery fails and the node must be replaced.
@Suite struct CorruptionTests {
  static let firstSegmentName = "0000000000000001.log"

  /// Returns a journal with two and a half segments, a snapshot, and a vote, all durable.
  static func makeJournal(_ settings: JournalSettings = .tiny) throws -> JournalHarness {
    let harness = try JournalHarness(settings: settings)
    for round in 0..<9 {
      harness.append([40, 700], hardState: HardState(term: Term(UInt64(round) / 4 + 1)))
      harness.append([3, 900])
      harness.runUntilIdle()
    }
    harness.append([], hardState: HardState(term: Term(5), vote: NodeID(2)))
    harness.runUntilIdle()
    harness.journal.saveSnapshot(
      SnapshotTests.makeHeader(6),
      from: SnapshotTests.ChunkSource([[7, 7]])
    )
    harness.runUntilIdle()
    harness.append([10])
    harness.runUntilIdle()
    return harness
  }

  /// Returns a journal with one small entry per group, so that full segments are repacked.
  static func makePackedJournal(_ settings: JournalSettings = .tiny) throws -> JournalHarness {
    let harness = try JournalHarness(settings: settings)
    for round in 0..<36 {
      harness.append([30], hardState: HardState(term: Term(UInt64(round) / 16 + 1)))
      harness.runUntilIdle()
    }
    harness.append([], hardState: HardState(term: Term(5), vote: NodeID(2)))
    harness.runUntilIdle()
    return harness
  }

  enum Kind: CaseIterable {
    case plain
    case packed

    func makeJournal() throws -> JournalHarness {
      switch self {
      case .plain: try CorruptionTests.makeJournal()
      case .packed: try CorruptionTests.makePackedJournal()
      }
    }
  }

  /// Opens a corrupt disk and returns a description of any safety violation.
  static func findViolation(
    in disk: SimulatedDisk,
    _ harness: JournalHarness,
    settings: JournalSettings? = nil,
    mayFailToOpen: Bool = true
  ) -> String? {
    do throws(JournalError) {
      let (_, recovered) = try Journal.open(
        on: disk,
        as: JournalHarness.identity,
        settings: settings ?? harness.settings
      )
      return findViolation(in: recovered, harness)
    } catch {
      // Failing to open is safe, because no corrupt data is used.
      return mayFailToOpen ? nil : "\(error)"
    }
  }

  static func findViolation(in recovered: RecoveryResult, _ harness: JournalHarness) -> String? {
    let expected = harness.latest
    let base = Int(recovered.base.index.rawValue)
    guard base == 0 || base == 6 else { return "the log starts after \(base)" }
    guard expected.entries[base...].starts(with: recovered.entries) else {
      return "recovered entries that were never written"
    }
    guard recovered.hardState == expected.hardState else { return "lost \(expected.hardState)" }
    let last = recovered.entries.last?.position ?? recovered.base
    guard last == expected.last else {
      guard recovered.lastPositionBeforeCorruption == expected.last else {
        return "lost previous log end \(expected.last)"
      }
      let isReported = recovered.findings.contains {
        if case .corruptLog = $0 { true } else { false }
      }
      return isReported ? nil : "lost entries without reporting corruption"
    }
    return recovered.lastPositionBeforeCorruption == nil ? nil : "complete log is marked for repair"
  }

  /// A single bit flip must never require replacing the node, although the node may lose entries
  /// that its peers then resend.
  ///
  /// By default, the test flips only a sample of the bits, favoring those in sector headers. Set
  /// `ROOST_EVERY_BIT=1` to flip every bit.
  // Invariants: D4.
  @Test(arguments: Kind.allCases)
  func recoversSafelyFromBitFlips(kind: Kind) throws {
    let harness = try kind.makeJournal()
    let flipsEveryBit = ProcessInfo.processInfo.environment["ROOST_EVERY_BIT"] != nil
    var random = SplitMix64(seed: 3)
    var flips = 0
    for name in try harness.disk.list() {
      let byteCount = try harness.disk.byteCount(of: name)
      for byte in 0..<byteCount {
        let isSectorHeader = byte % 512 < 10 && byte < scaled(512, full: 8192)
        guard flipsEveryBit || isSectorHeader || byte % scaled(701, full: 29) == 0 else { continue }
        for bit in flipsEveryBit ? 0..<8 : (Int(random.below(8))..<8).prefix(isSectorHeader ? 2 : 1)
        {
          let disk = harness.disk.copy()
          try disk.flipBit(byte * 8 + bit, of: name)
          flips += 1
          if let violation = Self.findViolation(in: disk, harness, mayFailToOpen: false) {
            Issue.record("\(name) byte \(byte) bit \(bit): \(violation)")
          }
        }
      }
    }
    #expect(flips > scaled(60, full: 1000), "\(flips)")
  }

  // Invariants: D4.
  @Test(arguments: [[UInt8](), [0xFF], [0x5A, 0]], Kind.allCases)
  func detectsOverwrittenAndZeroedSectors(pattern: [UInt8], kind: Kind) throws {
    let step = 512 * scaled(3 + pattern.count, full: 1)
    let harness = try kind.makeJournal()
    for name in try harness.disk.list() {
      for start in stride(from: 0, to: try harness.disk.byteCount(of: name), by: step) {
        let disk = harness.disk.copy()
        var position = 0
        try disk.corrupt(name, start..<start + 512) { old in
          defer { position += 1 }
          return pattern.isEmpty ? 0 : pattern[position % pattern.count]
        }
        // A zeroed sector in the last group is indistinguishable from a torn write.
        let isInLastGroup = pattern.isEmpty && Self.recoversAsTornTail(disk.copy(), harness)
        if !isInLastGroup, let violation = Self.findViolation(in: disk, harness) {
          Issue.record("\(name) byte \(start): \(violation)")
        }
      }
    }
  }

  /// Returns whether recovery reports a torn tail and loses at most the last entry.
  static func recoversAsTornTail(
    _ disk: SimulatedDisk,
    _ harness: JournalHarness
  ) -> Bool {
    guard
      let (_, recovered) = try? Journal.open(
        on: disk,
        as: JournalHarness.identity,
        settings: harness.settings
      )
    else { return false }
    let lostCount =
      harness.latest.entries.count
      - Int(recovered.base.index.rawValue) - recovered.entries.count
    return lostCount <= 1
      && recovered.findings.contains {
        if case .tornTail = $0 { true } else { false }
      }
  }

  // Invariants: D17.
  @Test(arguments: Kind.allCases)
  func detectsMisdirectedWrites(kind: Kind) throws {
    let harness = try kind.makeJournal()
    let names = try harness.disk.list().filter { $0.hasSuffix(".log") }
    var random = SplitMix64(seed: 5)
    for _ in 0..<scaled(40, full: 300) {
      let disk = harness.disk.copy()
      let source = (names.randomChoice(&random) ?? "", Int(random.below(32)) * 512)
      let destination = (names.randomChoice(&random) ?? "", Int(random.below(32)) * 512)
      let bytes = try disk.read(source.0, at: source.1, byteCount: 512)
      let old = try disk.read(destination.0, at: destination.1, byteCount: 512)
      guard bytes != old, bytes.contains(where: { $0 != 0 }) else { continue }
      var position = 0
      try disk.corrupt(destination.0, destination.1..<destination.1 + 512) { _ in
        defer { position += 1 }
        return bytes[position % 512]
      }
      if let violation = Self.findViolation(in: disk, harness) {
        Issue.record("\(source) copied over \(destination): \(violation)")
      }
    }
  }

  @Test(arguments: Kind.allCases)
  func detectsMissingFiles(kind: Kind) throws {
    let harness = try kind.makeJournal()
    for name in try harness.disk.list() {
      let disk = harness.disk.copy()
      try disk.tamper(.remove(name))
      if let violation = Self.findViolation(in: disk, harness) {
        Issue.record("without \(name): \(violation)")
      }
    }
  }

  @Test(arguments: Kind.allCases)
  func detectsTruncatedFiles(kind: Kind) throws {
    let harness = try kind.makeJournal()
    for name in try harness.disk.list() {
      for byteCount in [0, 100, 512, 5000, 9000] {
        let disk = harness.disk.copy()
        let bytes = try disk.read(name, at: 0, byteCount: byteCount)
        try disk.tamper(.remove(name))
        try disk.tamper(.write(name, offset: 0, bytes: bytes))
        if let violation = Self.findViolation(in: disk, harness) {
          Issue.record("\(name) truncated at \(byteCount): \(violation)")
        }
      }
    }
  }

  @Test func rejectsMisnamedSegment() throws {
    let harness = try Self.makeJournal()
    let names = try harness.disk.list().filter { $0.hasSuffix(".log") }
    let bytes = try harness.disk.read(names[0], at: 0, byteCount: 16384)
    try harness.disk.tamper(.write("00000000000000ff.log", offset: 0, bytes: bytes))
    #expect(throws: JournalError.self) { try harness.reopen() }
  }

  // Invariants: K14.
  @Test func rejectsDirectoryFromAnotherNode() throws {
    let harness = try Self.makeJournal()
    for otherIdentity in [
      JournalIdentity(cluster: ClusterID(77), node: NodeID(4)),
      JournalIdentity(cluster: ClusterID(78), node: NodeID(3)),
    ] {
      #expect(
        throws: JournalError.ownerMismatch(file: "identity", owner: JournalHarness.identity)
      ) {
        try Journal.open(on: harness.disk, as: otherIdentity, settings: harness.settings)
      }
    }
  }

  // Invariants: D17.
  @Test func rejectsSegmentFromAnotherNode() throws {
    let harness = try Self.makeJournal()
    let other = SimulatedDisk()
    let otherIdentity = JournalIdentity(cluster: ClusterID(77), node: NodeID(4))
    _ = try Journal.open(on: other, as: otherIdentity, settings: .tiny)
    let bytes = try other.read(Self.firstSegmentName, at: 0, byteCount: 16384)
    let name = try #require(try harness.disk.list().last { $0.hasSuffix(".log") })
    try harness.disk.tamper(.write(name, offset: 0, bytes: bytes))
    #expect(throws: JournalError.ownerMismatch(file: name, owner: otherIdentity)) {
      try harness.reopen()
    }
  }

  @Test func rejectsLogWithoutIdentityFile() throws {
    let harness = try Self.makeJournal()
    try harness.disk.tamper(.remove("identity"))
    #expect(throws: JournalError.identityMissing) { try harness.reopen() }
  }

  // Invariants: H9.
  @Test func rejectsNewerFormat() throws {
    let harness = try Self.makeJournal()
    var bytes = try harness.disk.read("identity", at: 0, byteCount: 1000)
    for start in [0, 512] {
      bytes[start + 8] = 2
      let checksum = CRC32C(of: bytes.span.extracting(start..<start + 60)).value
      for index in 0..<4 {
        bytes[start + 60 + index] = UInt8(truncatingIfNeeded: checksum >> (8 * UInt32(index)))
      }
    }
    try harness.disk.tamper(.write("identity", offset: 0, bytes: bytes))
    #expect(throws: JournalError.newerFormat(version: 2)) { try harness.reopen() }
  }

  @Test func corruptionAfterLastValidGroupIsUnrecoverable() throws {
    let harness = try JournalHarness()
    harness.append([100])
    harness.append([100])
    harness.runUntilIdle()
    let end = 4096 + 1024
    try harness.disk.corrupt(Self.firstSegmentName, end..<end + 1024) { _ in 0xA5 }
    #expect {
      try harness.reopen()
    } throws: { error in
      guard case .unrecoverableCorruption? = error as? JournalError else { return false }
      return "\(error)".contains("kvctl member replace")
    }
  }

  @Test func reportsBitFlipInUnwrittenSpaceAsHarmless() throws {
    let harness = try Self.makeJournal()
    let name = try #require(try harness.disk.list().last { $0.hasSuffix(".log") })
    try harness.disk.flipBit(8 * 16_000, of: name)
    try harness.reopen()
    #expect(harness.recoveredState.entries == Array(harness.latest.entries[6...]))
    #expect(harness.recovered.findings.count == 1)
  }
}
