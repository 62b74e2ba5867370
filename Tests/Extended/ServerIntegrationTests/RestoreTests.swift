import RoostBase
import RoostFuzzer
import RoostJournal
import RoostRaft
import RoostReplica
import RoostRestore
import RoostServer
import RoostSimulation
import RoostStorage
import RoostStore
import RoostWire
import Testing
import TestSupport

/// Tests rebuilding a state from a member's files: at startup, after damage, and in little memory.
@Suite struct RestoreTests {
  /// A member whose entries each write one key with a 1,000-byte value in a session.
  private final class Fixture {
    static let identity = JournalIdentity(cluster: ClusterID(7), node: NodeID(1))

    let disk = SimulatedDisk()
    var settings = JournalSettings.tiny
    private let journal: Journal
    private let membership = Membership(voters: [NodeID(1)])
    private let term: Term
    private(set) var state = ReplicatedState()
    private var session = SessionID.zero
    private var keyCount: UInt64 = 0

    init(epoch: Int = 0, term: UInt64 = 1, chunkByteCount: Int = 4000) throws {
      self.term = Term(term)
      for _ in 0..<epoch { state.beginNewEpoch(at: 0) }
      settings.snapshotChunkByteCount = chunkByteCount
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
        hardState: HardState(term: term, vote: NodeID(1)),
        entries: [LogEntry(term: term, index: index, time: time, kind: kind, payload: payload)],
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
          value: [UInt8](repeating: UInt8(truncatingIfNeeded: keyCount), count: 1000),
          options: WriteOptions(lifetime: lifetime)
        )
        let sequence = SequenceNumber(keyCount)
        _ = try send(.session(session, sequence, firstIncomplete: sequence), .operation(.put(put)))
      }
    }

    /// Logs an anonymous request.
    func run(_ command: Command) throws {
      let id = OneShotID(high: 1, low: state.appliedIndex.rawValue)
      _ = try send(.oneShot(id, expiry: ClusterTime(1 << 30)), command)
    }

    func put(key: String, value: [UInt8]) throws {
      try run(.operation(.put(Put(key: Array(key.utf8), value: value))))
    }

    /// Logs a request to change the users, which fails if authentication is enabled.
    func changeUsers(_ change: UserChange) throws { try run(.user(change)) }

    /// Enables authentication, and logs the denied requests of a client that wants to be an admin.
    func enableAuth() throws {
      let name = Array("intruder".utf8)
      let token = Credential(token: "intruder")
      try changeUsers(.setAuthEnabled(true, initialAdmin: Credential(token: "admin")))
      try put(count: 4)
      try changeUsers(.set(name, [.admin]))
      try changeUsers(.addToken(user: name, label: name, ttl: 0, token))
      try changeUsers(.setAuthEnabled(false, initialAdmin: token))
    }

    /// Returns the credentials with which a client can read the keys after a salvage.
    func readersAfterSalvage() throws -> [String] {
      let state = try RestoreTests.start(read(salvages: true).seed())
      let credentials: [(String, Credential)] = [
        ("anonymous", .none), ("intruder", Credential(token: "intruder")),
        ("admin", Credential(token: "admin")), ("owner", .owner),
      ]
      return credentials.filter { state.authorizationError(of: .read(.all), by: $1) == nil }
        .map(\.0)
    }

    /// Returns the offset of the first occurrence of some bytes in a file.
    func offset(of bytes: [UInt8], in name: String) throws -> Int? {
      try disk.read(name, at: 0, byteCount: disk.byteCount(of: name)).firstRange(of: bytes)?.first
    }

    /// Damages five bytes so that the chunk's checksum blames a single flipped bit instead.
    ///
    /// Correcting that bit changes the chunk by a multiple of the CRC's polynomial, which no CRC of
    /// any longer range detects either.
    func damageLikeFlippedBit(_ name: String, at offset: Int) throws {
      // This is the polynomial in the CRC's bit order, without the bit to blame in its first byte.
      let pattern: [UInt8] = [0xF0, 0x76, 0xEC, 0x05, 0x01]
      let bytes = zip(try disk.read(name, at: offset, byteCount: 5), pattern).map(^)
      try disk.perform(.write(name, offset: offset, bytes: bytes))
    }

    /// Saves a snapshot and returns its file name.
    func saveSnapshot() throws -> String {
      let metadata = SnapshotMetadata(
        index: state.appliedIndex,
        term: term,
        time: state.time,
        membership: membership
      )
      let header = SnapshotFileHeader(of: state, at: metadata)
      journal.saveSnapshot(header, from: StateEncoder(of: state))
      runUntilIdle()
      return try #require(try names(".snapshot").last)
    }

    /// Skips ahead as if the leader had sent a snapshot.
    func restartLog(after index: LogIndex) {
      let position = LogPosition(term: term, index: index)
      journal.append(ticket: index.rawValue, restartAfter: position, entries: [])
      runUntilIdle()
    }

    private func runUntilIdle() {
      repeat {
        disk.finish()
        #expect(throws: Never.self) { try journal.poll() }
      } while !journal.isIdle || !disk.pendingJobIDs.isEmpty
    }

    func names(_ suffix: String) throws -> [String] {
      try disk.list().filter { $0.hasSuffix(suffix) }
    }

    /// Overwrites 16 bytes, which is too much damage to correct.
    func damage(_ name: String, at offset: Int) throws {
      try disk.perform(.write(name, offset: offset, bytes: [UInt8](repeating: 0xEE, count: 16)))
    }

    /// Opens the journal as a starting node would.
    func restart(
      in budget: MemoryBudget = .unlimited
    ) throws -> (recovered: RecoveryResult, state: ReplicatedState) {
      let (_, recovered, state) = try StateLoader(budget: budget).openJournal(
        on: disk,
        as: Self.identity,
        incarnation: .zero,
        settings: settings,
        wasMoved: false
      )
      return (recovered, state)
    }

    func read(
      salvages: Bool = false,
      in budget: MemoryBudget = .unlimited
    ) throws -> SurvivingMember {
      let options = RestoreOptions(budget: budget, salvages: salvages)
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
    let journal = seed.journal(
      of: Member(identity.node, incarnation: Incarnation(1)),
      in: identity.cluster,
      identity: ClusterIdentity(9)
    )
    try Journal.replace(on: disk, with: journal, settings: .tiny)
    let (_, _, state) = try StateLoader()
      .openJournal(on: disk, as: identity, incarnation: .zero, settings: .tiny, wasMoved: false)
    return state
  }

  private static func entry(_ key: String, in state: ReplicatedState) throws -> KeyValue? {
    var reply: [UInt8] = []
    state.read(Query.get(Get(key: Array(key.utf8))).encoded().span, by: .owner, into: &reply)
    guard case .value(_, let entry) = try Reply(decodingAll: reply) else {
      throw Failure(.malformed)
    }
    return entry
  }

  /// Checks that `body` fails because a budget of 64 KiB is too small, and changes no file.
  private static func expectShortage(
    reading fixture: Fixture,
    sourceLocation: SourceLocation = #_sourceLocation,
    _ body: (MemoryBudget) throws -> Void
  ) throws {
    let names = try fixture.disk.list()
    let error = #expect(throws: JournalError.self, sourceLocation: sourceLocation) {
      try body(MemoryBudget(processByteCount: 64 << 10))
    }
    let message = "not enough memory: about 1 MiB of data and history need a node with 6 MiB"
    #expect(error?.description.contains(message) == true, sourceLocation: sourceLocation)
    #expect(try fixture.disk.list() == names, sourceLocation: sourceLocation)
  }

  @Test(arguments: [0, 10, 60], [false, true])
  func recoveryThatDoesNotFitFailsWithMemoryNeeded(keysInSnapshot: Int, salvages: Bool) throws {
    let fixture = try Fixture()
    try fixture.put(count: keysInSnapshot)
    if keysInSnapshot > 0 { _ = try fixture.saveSnapshot() }
    try fixture.put(count: 60 - keysInSnapshot)
    try Self.expectShortage(reading: fixture) { _ = try fixture.read(salvages: salvages, in: $0) }
    let member = try fixture.read(salvages: salvages, in: MemoryBudget(processByteCount: 6 << 20))
    #expect(member.state == fixture.state)
    #expect(try Self.start(member.seed()) == fixture.state.restoredInNewEpoch())
  }

  /// The first offset damages the state's header, which records the memory that the state needs.
  @Test(arguments: [1000, 18_000])
  func salvageThatDoesNotFitFailsWithMemoryNeeded(offset: Int) throws {
    let fixture = try Fixture()
    try fixture.put(count: 40)
    try fixture.damage(try fixture.saveSnapshot(), at: offset)
    try Self.expectShortage(reading: fixture) { _ = try fixture.read(salvages: true, in: $0) }
  }

  /// The largest state is a full store whose history has the deletion of another full store.
  @Test(arguments: [false, true])
  func stateAtFullQuotaRestartsButNotInLessMemory(hasSnapshot: Bool) throws {
    let fixture = try Fixture()
    let budget = MemoryBudget(processByteCount: 256 << 10)
    try fixture.run(.configure(.storageQuota, UInt64(try #require(budget.quota))))
    try fixture.put(count: 45)
    try fixture.run(.operation(.deleteRange(DeleteRange(.all))))
    try fixture.put(count: 45)
    if hasSnapshot { _ = try fixture.saveSnapshot() }
    try Self.expectShortage(reading: fixture) { _ = try fixture.restart(in: $0) }
    let state = try fixture.restart(in: budget).state
    #expect(state.isStorageFull && state.revision == fixture.state.revision)
  }

  @Test func runningNodeExitsWithMemoryNeeded() throws {
    var node = try SingleNode()
    try node.run(.put("k", byteCount: 1_000_000))
    node.driver.server.didMeasureMemory(0, of: MemoryBudget(processByteCount: 2 << 20))
    var errors: [String] = []
    node.driver.node.turn(after: .milliseconds(50)) { step, _ in
      if case .exit(.outOfMemory(let message)) = step { errors.append(message) }
    }
    let message = """
      not enough memory: about 2 MiB of data and history need a node with 12 MiB, but this process \
      may use 2 MiB
      """
    #expect(errors == [message])
  }

  @Test(arguments: [false, true])
  func startupDoesNotKeepLongLogInMemory(hasSnapshot: Bool) throws {
    let fixture = try Fixture()
    if hasSnapshot { _ = try fixture.saveSnapshot() }
    try fixture.put(count: 40)
    fixture.settings.minRetainedLogBytes = 3000
    let (recovered, state) = try fixture.restart()
    #expect(recovered.entries.count < 10 && recovered.findings.isEmpty)
    #expect(state.status.keys == 39 && state.appliedIndex == recovered.appliedLog?.metadata.index)
    #expect(InitialState(recovered).metadata.membership.isVoter(NodeID(1)))
  }

  @Test func logWithoutItsReceivedSnapshotIsTruncated() throws {
    let fixture = try Fixture()
    try fixture.put(count: 5)
    fixture.restartLog(after: LogIndex(100))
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

  /// Regression test: the salvage kept a damaged value, and reported no loss.
  @Test func salvageRejectsWrongCorrection() throws {
    let fixture = try Fixture()
    try fixture.put(count: 40)
    let name = try fixture.saveSnapshot()
    let offset = try #require(try fixture.offset(of: Array("k118".utf8), in: name))
    try fixture.damageLikeFlippedBit(name, at: offset + 20)
    let member = try fixture.read(salvages: true)
    #expect(try Self.entry("k118", in: Self.start(member.seed())) == nil)
    let report = member.salvageReport.joined(separator: "\n")
    #expect(report.contains("lost") && !report.contains("corrected"), "\(report)")
  }

  /// Regression test: the salvage resumed inside a value, and adopted the keys and users in it.
  @Test func salvageIgnoresSnapshotInsideValue() throws {
    let inner = try Fixture()
    try inner.put(key: "forged", value: [1])
    try inner.changeUsers(.set(Array("intruder".utf8), [.admin]))
    var encoder = StateEncoder(of: inner.state)
    var value = [UInt8](repeating: 0xFF, count: 5000) + (encoder.nextChunk() ?? []).dropLast(29)
    // This starts an item that extends past the end of the file.
    value += [14, 0, 0, 0x7F, 0]
    let fixture = try Fixture()
    try fixture.put(key: "a", value: value)
    try fixture.put(count: 40)
    try fixture.changeUsers(.setAuthEnabled(true, initialAdmin: Credential(token: "admin")))
    try fixture.damage(try fixture.saveSnapshot(), at: 1000)
    let state = try Self.start(fixture.read(salvages: true).seed())
    #expect(try Self.entry("forged", in: state) == nil && Self.entry("k140", in: state) != nil)
    #expect(try fixture.readersAfterSalvage() == ["admin", "owner"])
  }

  @Test func salvageSurvivesLossOfFileHeader() throws {
    let fixture = try Fixture()
    try fixture.put(count: 40)
    let name = try fixture.saveSnapshot()
    for offset in [40, 1000] { try fixture.damage(name, at: offset) }
    _ = try fixture.salvage(expecting: 20...30)
  }

  @Test func salvageDropsCorrectionThatCannotBeConfirmed() throws {
    let fixture = try Fixture()
    try fixture.put(count: 40)
    let name = try fixture.saveSnapshot()
    try fixture.damage(name, at: 18_000)
    try fixture.disk.flipBit(8 * 38_000, of: name)
    let report = try fixture.salvage(expecting: 14...21)
    #expect(!report.contains("corrected"), "\(report)")
  }

  /// Regression test: the new cluster served all keys to anonymous clients.
  @Test(arguments: [false, true]) func salvageDeniesAccessAfterLosingUsers(isInLog: Bool) throws {
    let fixture = try Fixture()
    try fixture.put(count: 10)
    if isInLog {
      try fixture.enableAuth()
    } else {
      try fixture.changeUsers(.setAuthEnabled(true, initialAdmin: Credential(token: "admin")))
      _ = try fixture.saveSnapshot()
      try fixture.enableAuth()
    }
    let token = Credential(token: "admin").encoded()
    for name in try fixture.names(isInLog ? ".log" : ".snapshot") {
      if let offset = try fixture.offset(of: token, in: name) {
        try fixture.damage(name, at: offset)
      }
    }
    #expect(try fixture.readersAfterSalvage() == ["owner"])
  }

  @Test func salvageDeniesAccessAfterLosingEndOfLog() throws {
    let fixture = try Fixture()
    try fixture.put(count: 20)
    try fixture.changeUsers(.setAuthEnabled(true, initialAdmin: Credential(token: "admin")))
    for name in try fixture.names(".log") {
      guard try fixture.offset(of: Credential(token: "admin").encoded(), in: name) != nil else {
        continue
      }
      try fixture.disk.perform(.remove(name))
    }
    #expect(try fixture.readersAfterSalvage() == ["owner"])
  }

  @Test func salvageKeepsUsersThatAreIntact() throws {
    let fixture = try Fixture()
    try fixture.put(count: 40)
    try fixture.enableAuth()
    try fixture.damage(try fixture.saveSnapshot(), at: 18_000)
    #expect(try fixture.readersAfterSalvage() == ["admin", "owner"])
  }

  @Test func salvageReportsKeysInCorruptChunk() throws {
    let fixture = try Fixture()
    try fixture.put(count: 40)
    try fixture.damage(try fixture.saveSnapshot(), at: 18_000)
    try fixture.put(count: 5)
    let report = try fixture.salvage(expecting: 27...27)
    #expect(report.contains(#"after "k114" and before "k133""#), "\(report)")
    #expect(!report.contains("authentication"), "\(report)")
  }

  @Test func salvageSurvivesLossOfStateHeader() throws {
    let fixture = try Fixture()
    try fixture.put(count: 40, lifetime: .milliseconds(60_000))
    try fixture.damage(try fixture.saveSnapshot(), at: 1000)
    try fixture.put(count: 5)
    let report = try fixture.salvage(expecting: 29...29)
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
    #expect(report.contains("authentication is on") && report.contains("lease"), "\(report)")
    #expect(report.contains("0 of their requests were rejected"), "\(report)")
  }

  /// The keys were written in epoch 3, and the term of 5 is the only other bound on it.
  // Invariants: K9.
  @Test(arguments: ["state header", "first sector", "both ends", "whole file"], [0, 5])
  func salvageNeverLowersEpoch(loss: String, laterWriteCount: Int) throws {
    // Without the first sector, a salvage finds the second chunk only at its usual offset.
    let isLarge = loss == "first sector"
    let chunkByteCount = isLarge ? JournalSettings().snapshotChunkByteCount : 4000
    let fixture = try Fixture(epoch: 3, term: 5, chunkByteCount: chunkByteCount)
    try fixture.put(count: isLarge ? chunkByteCount / 1000 + 20 : 40)
    let name = try fixture.saveSnapshot()
    try fixture.put(count: laterWriteCount)
    let end = try fixture.disk.byteCount(of: name)
    let zeros = [UInt8](repeating: 0, count: 512)
    switch loss {
    case "state header": try fixture.damage(name, at: 1000)
    case "whole file": try fixture.disk.perform(.remove(name))
    default: try fixture.disk.perform(.write(name, offset: 0, bytes: zeros))
    }
    if loss == "both ends" { try fixture.damage(name, at: end - 100) }
    // Without a usable clock, the revision depends on the estimate of the epoch.
    var member = try fixture.read(salvages: true)
    let seed = try member.takeSeed(wallClock: 0)
    let state = try Self.start(seed)
    #expect(seed.initialData.position.term.rawValue >= state.epoch)
    #expect(state.epoch == (["state header", "first sector"].contains(loss) ? 4 : 6))
    #expect(
      state.revision.rawValue > fixture.state.revision.rawValue + ReplicatedState.counterJump / 2
    )
  }

  @Test func salvageThatLosesCachedReplyDoesNotRunRetry() throws {
    let fixture = try Fixture()
    try fixture.put(count: 40)
    let id = OneShotID(high: 1, low: fixture.state.appliedIndex.rawValue)
    try fixture.run(.put("once"))
    let name = try fixture.saveSnapshot()
    try fixture.damage(name, at: try fixture.disk.byteCount(of: name) - 100)
    var state = try Self.start(fixture.read(salvages: true).seed())
    let revision = state.revision
    let reply = try state.execute(.put("once"), as: .oneShot(id, expiry: ClusterTime(1 << 30)))
    #expect(reply.errorCode != nil && state.revision == revision)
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
