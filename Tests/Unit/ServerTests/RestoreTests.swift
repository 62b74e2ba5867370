import RoostBase
import RoostJournal
import RoostRaft
import RoostSimulation
import RoostStorage
import RoostStore
import RoostWire
import Testing

/// Tests rebuilding a state from a member's files: in bounded memory, after damage, and at startup.
@Suite struct RestoreTests {
  /// A member whose entries each write one key with a 1,000-byte value in a session.
  private final class Fixture {
    static let identity = JournalIdentity(cluster: ClusterID(7), node: NodeID(1))

    let disk = SimulatedDisk()
    var settings = JournalSettings.tiny
    private let journal: Journal
    private let membership = Membership(voters: [NodeID(1)])
    private(set) var state = ReplicatedState()
    private var session = SessionID.zero
    private var keyCount: UInt64 = 0

    init() throws {
      settings.snapshotChunkByteCount = 4000
      settings.maxRetainedLogBytes = 0
      settings.repackDivisor = 1000
      journal = try Journal.open(on: disk, as: Self.identity, settings: settings).journal
      append(.membership, membership.encoded())
      let id = RequestIdentity.oneShot(OneShotID(high: 0, low: 1), expiry: ClusterTime(1 << 30))
      guard case .sessionOpened(let reply) = try send(id, .openSession(OpenSession(ttl: 60_000)))
      else { throw Failure(.sessionExpired) }
      session = reply.session
    }

    @discardableResult
    private func append(_ kind: EntryKind, _ payload: [UInt8]) -> AppliedOutput {
      let index = LogIndex(state.appliedIndex.rawValue + 1)
      let time = ClusterTime(index.rawValue)
      var output = AppliedOutput()
      state.apply(kind == .requests ? payload : [], at: index, time: time, into: &output)
      journal.append(
        ticket: index.rawValue,
        hardState: HardState(term: Term(1), vote: NodeID(1)),
        entries: [LogEntry(term: Term(1), index: index, time: time, kind: kind, payload: payload)],
        committed: LogIndex(index.rawValue - 1)
      )
      runUntilIdle()
      return output
    }

    private func send(_ id: RequestIdentity, _ command: Command) throws -> Reply {
      var payload: [UInt8] = []
      RequestBatch.append(Request(id, command), to: &payload)
      return try Reply(decodingAll: append(.requests, payload).replyBytes)
    }

    func put(count: Int, lifetime: KeyLifetime = .unbounded) throws {
      for _ in 0..<count {
        keyCount += 1
        let put = Put(
          key: Array("k\(100 + keyCount)".utf8),
          value: [UInt8](repeating: UInt8(keyCount), count: 1000),
          options: WriteOptions(lifetime: lifetime)
        )
        let sequence = SequenceNumber(keyCount)
        _ = try send(.session(session, sequence, firstIncomplete: sequence), .operation(.put(put)))
      }
    }

    /// Saves a snapshot and returns its file name.
    func saveSnapshot(isIncremental: Bool = false) throws -> String {
      // A state that was read from disk refers to the values in the previous snapshot.
      let state = isIncremental ? try read().state : self.state
      let bases = isIncremental ? journal.availableBaseSnapshots : []
      let metadata = SnapshotMetadata(
        index: state.appliedIndex,
        term: Term(1),
        time: state.time,
        membership: membership
      )
      let header = SnapshotFileHeader(
        metadata: metadata,
        stateHash: state.stateHash,
        baseSnapshots: bases
      )
      let encoder = StateEncoder(of: state, basedOn: Set(bases.map(\.index)))
      journal.saveSnapshot(header, from: StateSource(encoder: encoder))
      runUntilIdle()
      return try #require(try names(".snapshot").last)
    }

    /// Skips ahead as if the leader had sent a snapshot.
    func restartLog(after index: LogIndex) {
      let position = LogPosition(term: Term(1), index: index)
      journal.append(ticket: index.rawValue, restartAfter: position, entries: [])
      runUntilIdle()
    }

    private func runUntilIdle() {
      repeat {
        disk.finish()
        _ = journal.poll()
      } while !journal.isIdle || !disk.pendingJobIDs.isEmpty
    }

    func names(_ suffix: String) throws -> [String] {
      try disk.list().filter { $0.hasSuffix(suffix) }
    }

    /// Overwrites 16 bytes, which is too much damage to correct.
    func damage(_ name: String, at offset: Int) throws {
      try disk.perform(.write(name, offset: offset, bytes: [UInt8](repeating: 0xEE, count: 16)))
    }

    func read(salvages: Bool = false) throws -> SurvivingMember {
      let options = RestoreOptions(salvages: salvages)
      return try SurvivingMember(reading: JournalInspection(of: disk), options: options)
    }

    /// Checks that only a salvage succeeds and that its result loads, and returns its report.
    func salvage(expecting keyCounts: ClosedRange<UInt64>) throws -> String {
      #expect(throws: (any Error).self) { try RestoreTests.start(self.read().seed()) }
      let member = try read(salvages: true)
      let keyCount = try RestoreTests.start(member.seed()).status.keys
      #expect(keyCounts.contains(keyCount))
      return member.salvageReport.joined(separator: "\n")
    }
  }

  /// Writes a seed to a new disk and returns the state that a node loads from it.
  private static func start(_ seed: ClusterSeed) throws -> ReplicatedState {
    let disk = SimulatedDisk()
    let identity = JournalIdentity(cluster: ClusterID(8), node: NodeID(1))
    let journal = seed.journal(of: identity, incarnation: Incarnation(1))
    try Journal.replace(on: disk, with: journal, settings: .tiny)
    let (_, _, state) = try StateLoader()
      .openJournal(on: disk, as: identity, incarnation: .zero, settings: .tiny, wasMoved: false)
    return try #require(state)
  }

  @Test(arguments: [false, true])
  func replayEvictsValuesOverMemoryLimit(hasSnapshot: Bool) throws {
    let fixture = try Fixture()
    try fixture.put(count: 10)
    if hasSnapshot { _ = try fixture.saveSnapshot() }
    try fixture.put(count: 80)
    let scratch = SimulatedDisk()
    var options = RestoreOptions(scratch: scratch)
    (options.memoryLimits.byteCount, options.memoryLimits.minHeadroom) = (1, 1)
    let inspection = try JournalInspection(of: fixture.disk)
    let member = try SurvivingMember(reading: inspection, options: options)
    #expect(member.state == fixture.state && member.state.evictedByteCount > 10_000)
    #expect(try scratch.list().isEmpty)
    #expect(try Self.start(member.seed()) == fixture.state.restoredInNewEpoch())
  }

  @Test(arguments: [false, true])
  func startupDoesNotKeepLongLogInMemory(hasSnapshot: Bool) throws {
    let fixture = try Fixture()
    if hasSnapshot { _ = try fixture.saveSnapshot() }
    try fixture.put(count: 40)
    var limits = MemoryLimits()
    limits.byteCount = 1
    fixture.settings.minRetainedLogBytes = 3000
    let (_, recovered, state) = try StateLoader(memoryLimits: limits).openJournal(
      on: fixture.disk,
      as: Fixture.identity,
      incarnation: .zero,
      settings: fixture.settings,
      wasMoved: false
    )
    #expect(recovered.entries.count < 10 && recovered.findings.isEmpty)
    #expect(state?.status.keys == 39 && state?.appliedIndex == recovered.appliedLog?.metadata.index)
    #expect(InitialState(recovered, bootstrapMembers: []).metadata.membership.isVoter(NodeID(1)))
  }

  @Test func pointInTimeReadEndsAtReceivedSnapshot() throws {
    let fixture = try Fixture()
    try fixture.put(count: 5)
    fixture.restartLog(after: LogIndex(100))
    // The last entry isn't known to have committed, so the snapshot may have replaced it.
    for (time, keyCount) in [(6, 4), (50, 4)] as [(UInt64, UInt64)] {
      let inspection = try JournalInspection(ofArchive: fixture.disk, at: ClusterTime(time))
      let member = try SurvivingMember(reading: inspection, until: ClusterTime(time))
      #expect(try member.seed().state.status.keys == keyCount)
      #expect(member.hasReachedEndTime == (time == 6))
    }
    #expect(try fixture.read().isTruncated)
  }

  @Test(arguments: [3, 40, 500, 20_000, 40_000])
  func salvageCorrectsFlippedBitInSnapshot(offset: Int) throws {
    let fixture = try Fixture()
    try fixture.put(count: 40)
    try fixture.disk.flipBit(8 * offset + 5, of: try fixture.saveSnapshot())
    let report = try fixture.salvage(expecting: 40...40)
    #expect(report.contains("corrected 1 flipped") && !report.contains("lost"), "\(report)")
    #expect(try fixture.read(salvages: true).state == fixture.state)
  }

  @Test func salvageReportsKeysInCorruptChunk() throws {
    let fixture = try Fixture()
    try fixture.put(count: 40)
    try fixture.damage(try fixture.saveSnapshot(), at: 18_000)
    try fixture.put(count: 5)
    let report = try fixture.salvage(expecting: 40...40)
    #expect(report.contains(#"after "k114" and before "k120""#), "\(report)")
    #expect(!report.contains("AUTHENTICATION"), "\(report)")
  }

  @Test(arguments: [false, true]) func salvageNamesKeysLostWithBaseFile(isMissing: Bool) throws {
    let fixture = try Fixture()
    try fixture.put(count: 20)
    let base = try fixture.saveSnapshot()
    try fixture.put(count: 20)
    _ = try fixture.saveSnapshot(isIncremental: true)
    if isMissing {
      try fixture.disk.perform(.remove(base))
    } else {
      try fixture.damage(base, at: 5000)
    }
    let report = try fixture.salvage(expecting: isMissing ? 20...20 : 39...39)
    let expected = isMissing ? #"20 keys from "k101" through "k120""# : #"lost key "k105""#
    #expect(report.contains(expected), "\(report)")
  }

  @Test func salvageSurvivesLossOfStateHeader() throws {
    let fixture = try Fixture()
    try fixture.put(count: 40, lifetime: .milliseconds(60_000))
    try fixture.damage(try fixture.saveSnapshot(), at: 1000)
    try fixture.put(count: 5)
    let report = try fixture.salvage(expecting: 41...41)
    #expect(report.contains("from the first key") && report.contains("settings"), "\(report)")
  }

  @Test func salvageKeepsKeysAndLaterWritesAfterLossOfTables() throws {
    let fixture = try Fixture()
    try fixture.put(count: 40, lifetime: .milliseconds(60_000))
    let name = try fixture.saveSnapshot()
    let byteCount = try fixture.disk.byteCount(of: name)
    for distance in [100, 2500] { try fixture.damage(name, at: byteCount - distance) }
    try fixture.put(count: 5)
    let report = try fixture.salvage(expecting: 41...45)
    #expect(report.contains("AUTHENTICATION IS OFF") && report.contains("lease"), "\(report)")
    #expect(report.contains("0 of their requests were rejected"), "\(report)")
  }

  @Test func salvageContinuesAfterCorruptLogGroup() throws {
    let fixture = try Fixture()
    try fixture.put(count: 20)
    let name = try fixture.names(".log")[1]
    try fixture.disk.flipBit(8 * 9000, of: name)
    #expect(try fixture.salvage(expecting: 20...20) == "corrected 1 flipped bits in the log")
    try fixture.damage(name, at: 9000)
    #expect(try fixture.salvage(expecting: 19...19).contains("lost log entries"))
  }

  @Test func salvageAppliesLogAfterMissingSnapshot() throws {
    let fixture = try Fixture()
    try fixture.put(count: 40)
    try fixture.disk.perform(.remove(try fixture.saveSnapshot()))
    try fixture.put(count: 10)
    #expect(try fixture.salvage(expecting: 10...20).contains("lost log entries 1 through"))
  }
}
