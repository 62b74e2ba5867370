import RoostBase
import RoostFuzzer
import RoostJournal
import RoostReplica
import RoostRestore
import RoostServer
import RoostStorage
import RoostStore
import RoostValues
import RoostWire
import Foundation
import TestSupport
import Testing
@testable import RoostRaft

/// Tests streaming a backup from a server and restoring a new cluster from it.
@Suite struct BackupTests {
  /// Returns a leader that holds 300 keys, and a client connection to it.
  private static func makeServer() throws -> (ServerDriver, client: ConnectionID) {
    var node = ServerDriver()
    for _ in 0..<40 { node.turn(after: .milliseconds(50)) }
    let accepted = node.connectClient()
    let client = try #require(accepted)
    for keyIndex in 0..<300 { put(keyIndex, on: client, of: &node) }
    return (node, client)
  }

  private static func put(_ keyIndex: Int, on client: ConnectionID, of node: inout ServerDriver) {
    let identity = RequestIdentity.oneShot(
      OneShotID(high: 1, low: UInt64(keyIndex)),
      expiry: ClusterTime(node.server.replica.state.time.rawValue + 30_000_000_000)
    )
    let value = [UInt8](repeating: UInt8(truncatingIfNeeded: keyIndex), count: 3000)
    let put = Put(key: Array("k\(keyIndex)".utf8), value: value)
    node.receive(
      .frame(.request, 1, Request(identity, .operation(.put(put))).encoded()),
      on: client
    )
    node.turn()
    node.turn()
  }

  /// Sends a backup request and returns the reply.
  private static func send(
    _ request: BackupRequest,
    on client: ConnectionID,
    of node: inout ServerDriver
  ) throws -> BackupReply {
    let start = node.sent[client, default: []].count
    node.receive(.frame(.backup, 9, request.encoded()), on: client)
    for _ in 0..<5 { node.turn() }
    let bytes = Array(node.sent[client, default: []].dropFirst(start))
    var input = bytes.span
    let frame = try FrameHeader.next(in: &input, bodyLimit: FrameHeader.bodyLimit)
    let header = try #require(frame)
    #expect(header.kind == .reply && header.correlationID == 9)
    return try BackupReply(decodingAll: input)
  }

  private static func expectReply(
    _ request: BackupRequest,
    _ expected: BackupReply,
    on client: ConnectionID,
    of node: inout ServerDriver
  ) throws {
    let reply = try send(request, on: client, of: &node)
    #expect(reply == expected)
  }

  private static func begin(
    on client: ConnectionID,
    of node: inout ServerDriver
  ) throws -> BackupStart {
    let reply = try send(.begin, on: client, of: &node)
    guard case .started(let start) = reply else { throw UnexpectedReply(reply: reply) }
    return start
  }

  private struct UnexpectedReply: Error { let reply: BackupReply }

  /// Downloads a complete backup, calling `betweenParts` after each part except the last.
  private static func download(
    _ start: BackupStart,
    on client: ConnectionID,
    of node: inout ServerDriver,
    betweenParts: (inout ServerDriver) -> Void = { _ in }
  ) throws -> [UInt8] {
    var bytes: [UInt8] = []
    while true {
      let request = BackupRequest.part(of: start.id, from: UInt64(bytes.count))
      let reply = try send(request, on: client, of: &node)
      guard case .part(let offset, let isLast, let part) = reply else {
        throw UnexpectedReply(reply: reply)
      }
      #expect(offset == UInt64(bytes.count))
      // A retry must return the same part, because the first reply could have been lost.
      let retryReply = try send(request, on: client, of: &node)
      #expect(retryReply == reply)
      bytes += part
      if isLast { return bytes }
      betweenParts(&node)
    }
  }

  // Invariants: K7.
  @Test func backupExcludesWritesMadeAfterItStarts() throws {
    let (server, client) = try Self.makeServer()
    var node = server
    let state = node.server.replica.state
    let start = try Self.begin(on: client, of: &node)
    #expect(start.revision == state.revision && start.contentByteCount > 900_000)
    var keyIndex = 1000
    let bytes = try Self.download(start, on: client, of: &node) { node in
      Self.put(keyIndex, on: client, of: &node)
      keyIndex += 1
    }
    #expect(keyIndex > 1002 && node.server.replica.state.revision > state.revision)
    let content = try BackupContent(of: "backup", in: InMemoryFile(bytes))
    #expect(content.cluster == ClusterID(7) && content.state.revision == state.revision)
    #expect(content.state.status.keys == 300 && content.byteCount == bytes.count)
    #expect(content.header.stateHash == content.state.stateHash)
  }

  @Test func limitsConcurrentBackupsAndExpiresIdleOnes() throws {
    let (server, client) = try Self.makeServer()
    var node = server
    let first = try Self.begin(on: client, of: &node)
    let second = try Self.begin(on: client, of: &node)
    #expect(first.id != second.id)
    try Self.expectReply(.begin, .failure(Failure(.busy)), on: client, of: &node)
    try Self.expectReply(.end(first.id), .ended, on: client, of: &node)
    _ = try Self.begin(on: client, of: &node)
    let part = BackupRequest.part(of: first.id, from: 0)
    try Self.expectReply(part, .failure(Failure(.alreadyAcknowledged)), on: client, of: &node)
    let invalidOffsetRequest = BackupRequest.part(of: second.id, from: 77)
    try Self.expectReply(
      invalidOffsetRequest,
      .failure(Failure(.alreadyAcknowledged)),
      on: client,
      of: &node
    )
    for _ in 0..<130 { node.turn(after: .milliseconds(500)) }
    let expiredRequest = BackupRequest.part(of: second.id, from: 0)
    try Self.expectReply(
      expiredRequest,
      .failure(Failure(.alreadyAcknowledged)),
      on: client,
      of: &node
    )
  }

  @Test func memoryPressureCancelsOnlyBackupsThatRetainOldRecords() throws {
    var node = try SingleNode()
    let client = try node.connect()
    try node.run(.put("k", byteCount: 500_000))
    let old = try Self.begin(on: client, of: &node.driver)
    for _ in 0..<24 { try node.run(.put("k", byteCount: 500_000)) }
    let recent = try Self.begin(on: client, of: &node.driver)
    let budget = MemoryBudget(processByteCount: 256 << 20)
    node.driver.server.didMeasureMemory(180 << 20, of: budget)
    let reply = try Self.send(.part(of: old.id, from: 0), on: client, of: &node.driver)
    guard case .part(_, false, let bytes) = reply else { throw UnexpectedReply(reply: reply) }

    node.driver.server.didMeasureMemory(210 << 20, of: budget)
    let reason = "it is short of memory; retry later or on another node"
    let failure = BackupReply.failure(Failure(.unsupported, bytes: Array(reason.utf8)))
    let next = BackupRequest.part(of: old.id, from: UInt64(bytes.count))
    try Self.expectReply(next, failure, on: client, of: &node.driver)
    #expect(node.driver.logLines.contains("backup failed: \(reason)"))
    let later = try Self.begin(on: client, of: &node.driver)
    node.driver.server.didMeasureMemory(210 << 20, of: budget)
    // This backup began before the old one was canceled, so it kept the same records.
    try Self.expectReply(.part(of: recent.id, from: 0), failure, on: client, of: &node.driver)
    let other = try Self.send(.part(of: later.id, from: 0), on: client, of: &node.driver)
    guard case .part = other else { throw UnexpectedReply(reply: other) }
  }

  /// The store has 45 MB, so a snapshot would take the 160 MiB in use above 80% of the limit.
  @Test(arguments: [
    (overwrittenCount: 0, isDuringSave: false, isCanceled: false),
    (overwrittenCount: 8, isDuringSave: false, isCanceled: false),
    (overwrittenCount: 24, isDuringSave: false, isCanceled: true),
    (overwrittenCount: 8, isDuringSave: true, isCanceled: false),
    (overwrittenCount: 24, isDuringSave: true, isCanceled: true),
  ])
  func cancelsBackupThatLeavesNoRoomForSnapshot(
    overwrittenCount: Int,
    isDuringSave: Bool,
    isCanceled: Bool
  ) throws {
    var node = try SingleNode()
    let client = try node.connect()
    for index in 0..<90 { try node.run(.put("k\(index)", byteCount: 500_000)) }
    // A backup that begins during a save keeps the records that the save has retained so far.
    node.driver.node.finishesSaves = false
    if isDuringSave { node.driver.server.replica.requestSnapshot() }
    let earlyStart = isDuringSave ? nil : try Self.begin(on: client, of: &node.driver)
    node.settle()
    for index in 0..<overwrittenCount { try node.run(.put("k\(index)", byteCount: 500_000)) }
    let start = try earlyStart ?? Self.begin(on: client, of: &node.driver)

    node.driver.server.didMeasureMemory(160 << 20, of: MemoryBudget(processByteCount: 256 << 20))
    let reply = try Self.send(.part(of: start.id, from: 0), on: client, of: &node.driver)
    if case .part = reply { #expect(!isCanceled) } else { #expect(isCanceled, "\(reply)") }
  }

  @Test func loadingSnapshotCancelsAndRejectsBackups() throws {
    var state = ReplicatedState()
    try state.execute(.put("k"))
    var node = ServerDriver(voters: [1, 2], state: state)
    let accepted = node.connectClient()
    let peer = node.server.didAccept()
    let client = try #require(accepted)
    let reply = try Self.send(.beginLocal, on: client, of: &node)
    guard case .started(let start) = reply else { throw UnexpectedReply(reply: reply) }

    let members = node.server.replica.consensus.membership
    let mark = SnapshotMetadata(index: LogIndex(9), term: Term(1), time: .zero, membership: members)
    let snapshot = SnapshotDescriptor(metadata: mark, byteCount: 1, checksum: 0)
    let chunk = SnapshotChunk(snapshot: snapshot, offset: 0, bytes: [0])
    let message = Message(term: Term(1), incarnation: .zero, body: .snapshotChunk(chunk))
    let hello = Hello(role: .member, cluster: ClusterID(7), sender: NodeID(2), receiver: NodeID(1))
    node.receive(hello.encoded() + .frame(.consensus, 0, message.encoded()), on: try #require(peer))
    node.turn()
    node.server.handleStorageCompletions([.received(snapshot)])
    try #require(node.server.replica.isLoadingState)

    let failure = Failure(.unsupported, bytes: Array("it is loading a newer snapshot".utf8))
    try Self.expectReply(.part(of: start.id, from: 0), .failure(failure), on: client, of: &node)
    try Self.expectReply(.beginLocal, .failure(Failure(.busy)), on: client, of: &node)
  }

  @Test func backupWithoutApplicationDoesNotWaitForDisk() throws {
    var node = ServerDriver(state: StateLoader().emptyState)
    for _ in 0..<40 { node.turn(after: .milliseconds(50)) }
    let accepted = node.connectClient()
    let client = try #require(accepted)
    let request = BackupRequest.part(of: try Self.begin(on: client, of: &node).id, from: 0)
    node.node.isDiskStalled = true
    let reply = try Self.send(request, on: client, of: &node)
    guard case .part = reply else { throw UnexpectedReply(reply: reply) }
  }

  struct Echo: StateMachine, Codable, Storable {
    mutating func apply(_ command: Int, at context: ApplyContext) -> Int { command }
  }

  /// A client repeats its request after it reconnects.
  @Test(arguments: [1, 70]) func repeatedRequestWaitsForSlowEncoding(seconds: Int) throws {
    var state = ReplicatedState()
    state.machine = TypedMachine<Echo>()
    var node = ServerDriver(state: state)
    for _ in 0..<40 { node.turn(after: .milliseconds(50)) }
    let accepted = node.connectClient()
    let client = try #require(accepted)
    let request = BackupRequest.part(of: try Self.begin(on: client, of: &node).id, from: 0)
    node.node.isDiskStalled = true
    node.receive(.frame(.backup, 9, request.encoded()), on: client)
    for _ in 0..<seconds { node.turn(after: .seconds(1)) }
    node.node.disconnect(client)

    let reconnected = node.connectClient()
    let retry = try #require(reconnected)
    _ = node.takeSent(on: retry)
    node.receive(.frame(.backup, 9, request.encoded()), on: retry)
    node.turn()
    node.node.isDiskStalled = false
    for _ in 0..<5 { node.turn() }
    let bytes = node.takeSent(on: retry)
    var input = bytes.span
    _ = try FrameHeader.next(in: &input, bodyLimit: FrameHeader.bodyLimit)
    let reply = try BackupReply(decodingAll: input)
    guard case .part = reply else { throw UnexpectedReply(reply: reply) }
  }

  @Test func backupMessagesRoundTrip() {
    for request in [BackupRequest.begin, .beginLocal, .part(of: 3, from: 4), .end(5)] {
      EncodingChecks.expectRoundTrip(request)
    }
    let start = BackupStart(id: 1, revision: Revision(2), contentByteCount: 3)
    let replies: [BackupReply] = [
      .started(start), .part(from: 7, isLast: true, bytes: [1, 2]), .ended,
      .failure(Failure(.busy)),
    ]
    for reply in replies { EncodingChecks.expectRoundTrip(reply) }
  }

  /// Set `ROOST_BACKUP_OFFSETS` to change the number of offsets tested, which defaults to 300.
  // Invariants: K8.
  @Test(.slow) func rejectsTruncatedOrCorruptedBackup() throws {
    let (server, client) = try Self.makeServer()
    var node = server
    let bytes = try Self.download(try Self.begin(on: client, of: &node), on: client, of: &node)
    let iterationCount =
      ProcessInfo.processInfo.environment["ROOST_BACKUP_OFFSETS"].flatMap { Int($0) } ?? 300
    var random = SplitMix64(seed: 11)
    for iteration in 0..<iterationCount {
      // Test each of the first 100 and last 50 bytes, then random offsets.
      let offset =
        iteration < 100
        ? iteration
        : iteration < 150 ? bytes.count - iteration + 99 : Int(random.below(UInt64(bytes.count)))
      var flipped = bytes
      flipped[offset] ^= 1 << UInt8(iteration % 8)
      for corrupted in [flipped, Array(bytes[..<offset]), bytes + [0]] {
        #expect(throws: JournalError.self, "byte \(offset)") {
          _ = try BackupContent(of: "backup", in: InMemoryFile(corrupted))
        }
      }
    }
  }

  /// The restored cluster must not reuse any revision, fencing token, session ID, or lease ID that
  /// the original cluster issued before or after the backup.
  // Invariants: K9.
  @Test func restoreAdvancesRevisionAndKeepsClusterTime() throws {
    let (server, client) = try Self.makeServer()
    var node = server
    let bytes = try Self.download(try Self.begin(on: client, of: &node), on: client, of: &node)
    let content = try BackupContent(of: "backup", in: InMemoryFile(bytes))
    let seed = try content.seed()
    #expect(seed.state.revision.rawValue >= content.state.revision.rawValue + 1 << 32)
    #expect(seed.state.time == content.state.time && seed.state.status.keys == 300)
    #expect(seed.position == content.header.metadata.position)
    #expect(try content.seed().state == seed.state)
  }

  /// Returns a restored state that has each secret in another place, but none in a live key.
  private static func stateWithDeletedSecrets() throws -> ReplicatedState {
    var state = ReplicatedState().restoredInNewEpoch()
    func put(_ key: String, _ value: String) throws {
      try state.execute(.operation(.put(Put(key: Array(key.utf8), value: Array(value.utf8)))))
    }
    func delete(_ key: String, wantsPrevious: Bool) -> Command {
      let options = WriteOptions(wantsPrevious: wantsPrevious)
      return .operation(.delete(Delete(key: Array(key.utf8), options: options)))
    }
    for value in ["secret history", "live value"] { try put("a", value) }
    try put("secret tombstone", "")
    try state.execute(delete("secret tombstone", wantsPrevious: false))
    try put("b", "secret one-shot reply")
    try state.execute(delete("b", wantsPrevious: true))
    guard case .sessionOpened(let reply) = try state.execute(.openSession(OpenSession(ttl: 60_000)))
    else { throw Failure(.sessionExpired) }
    try put("c", "secret session reply")
    let first = SequenceNumber(1)
    let identity = RequestIdentity.session(reply.session, first, firstIncomplete: first)
    try state.execute(delete("c", wantsPrevious: true), as: identity)
    return state
  }

  @Test(arguments: [false, true]) func backupOmitsDeletedValues(isEtcdFormat: Bool) throws {
    let state = try Self.stateWithDeletedSecrets()
    func texts(in bytes: [UInt8]) -> [String] {
      ["live value", "secret history", "secret tombstone", "secret one-shot", "secret session"]
        .filter { bytes.firstRange(of: Array($0.utf8)) != nil }
    }
    var encoder = StateEncoder(of: state)
    var snapshot = [UInt8]()
    while let chunk = encoder.nextChunk() { snapshot += chunk }
    #expect(texts(in: snapshot).count == 5)

    var node = ServerDriver(voters: [1, 2], state: state)
    let accepted = node.connectClient()
    let client = try #require(accepted)
    let reply = try Self.send(.beginLocal, on: client, of: &node)
    guard case .started(let start) = reply else { throw UnexpectedReply(reply: reply) }
    let bytes =
      try isEtcdFormat ? state.etcdSnapshot() : Self.download(start, on: client, of: &node)
    #expect(texts(in: bytes) == ["live value"])
    let content =
      try isEtcdFormat ? BackupContent.load(bytes) : BackupContent(of: "b", in: InMemoryFile(bytes))
    #expect(content.header.stateHash == content.state.stateHash && content.header.epoch == 1)
    #expect(try content.seed().reloadedState().entries() == state.entries())
  }
}
