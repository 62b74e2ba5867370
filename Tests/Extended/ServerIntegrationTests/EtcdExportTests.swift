import Foundation
import RoostBase
import RoostEtcdSnapshot
import RoostRaft
import RoostReplica
import RoostRestore
import RoostServer
import RoostStorage
import RoostStore
import RoostWire
import TestSupport
import Testing

/// Tests the etcd snapshots that Roost writes.
@Suite struct EtcdExportTests {
  /// Returns a state with auth, a held lock, and keys that have each kind of lifetime.
  private func makeState() throws -> (ReplicatedState, session: SessionID) {
    var state = ReplicatedState()
    try state.execute(.user(.setAuthEnabled(true, initialAdmin: Credential(token: "root"))))
    for index in 0..<40 { try state.execute(.put("k\(index * 7 % 30)", byteCount: 10 * index)) }
    guard case .sessionOpened(let reply) = try state.execute(.openSession(OpenSession(ttl: 4500)))
    else { throw Failure(.sessionExpired) }
    try state.execute(.grantNamedLease(id: 5, ttl: 60_000))
    let lifetimes: [KeyLifetime] = [.lease(5), .milliseconds(100), .lease(reply.session.rawValue)]
    let commands =
      lifetimes.enumerated().map { index, lifetime -> Command in
        let options = WriteOptions(lifetime: lifetime)
        return .operation(.put(Put(key: [1, UInt8(index)], value: [], options: options)))
      } + [.acquire(Acquire([Acquire.Target([97], .exclusive)], owner: 1, wait: 0))]
    for (index, command) in commands.enumerated() {
      let sequence = SequenceNumber(UInt64(index + 1))
      let identity = RequestIdentity.session(reply.session, sequence, firstIncomplete: sequence)
      let result = try state.execute(command, as: identity)
      try #require(result.errorCode == nil)
    }
    try state.execute(.operation(.deleteRange(DeleteRange(KeyRange(prefix: Array("k1".utf8))))))
    return (state, reply.session)
  }

  @Test(arguments: [1, 7, 1000])
  func restoresToSameStateAsBackup(batchSize: Int) throws {
    let (state, _) = try makeState()
    let content = try BackupContent.load(state.etcdSnapshot(minBatchSize: batchSize))
    #expect(content.kind == .exportedSnapshot && content.cluster == ClusterID(7))
    #expect(content.warnings == [] && content.state.revision == state.revision)
    #expect(try content.state.entries() == state.entries())
    let seed = try content.seed()
    let expected = try ClusterSeed(state, at: .start, wallClock: ReplicatedState.testWallClock)
    let room = ReplicatedState.maxInitialCounter - content.state.revision.rawValue
    #expect(try content.seed(revisionBump: room).state.revision == Revision(99_999_999_999_999))
    #expect(throws: ClusterSeed.SeedError.revisionTooHigh(100_000_000_000_000)) {
      try content.seed(revisionBump: room + 1)
    }
    let restored = try seed.reloadedState()
    #expect(restored == expected.state && seed.summary == expected.summary)
    #expect(seed.summary.delayedLockCount == 1 && seed.summary.sessionKeyCount == 1)
    #expect(restored.revision.rawValue > state.revision.rawValue + 1 << 31)
    #expect(try restored.leaseTTLs() == expected.state.leaseTTLs())
    #expect(try restored.query(.get(Get(key: [1])), by: .none).errorCode == .notAuthenticated)
  }

  @Test func givesEtcdKeysLeasesAndAuth() throws {
    let (state, session) = try makeState()
    var pages = Array(try state.etcdSnapshot().dropLast(32))
    // Without the `roost` bucket, the loader sees only what etcd does.
    let offset = pages.indices.last { pages[$0...].starts(with: "roost".utf8) }
    pages[try #require(offset)] += 1
    let content = try BackupContent.load(pages, salvages: true)
    #expect(content.kind == .etcdSnapshot && content.state.revision == state.revision)
    #expect(try content.state.entries() == state.entries())
    let ttls = try content.state.leaseTTLs()
    #expect(ttls.values.sorted() == [1000, 5000, 60_000] && ttls[session.rawValue] == 5000)
    #expect(content.state.isAuthEnabled)
  }

  @Test func ignoresRoostStateThatEtcdHasCarriedButAdvancesEpoch() throws {
    var database = EtcdDatabase()
    database.put("a", at: 9)
    var origin: [UInt8] = []
    origin.append(littleEndian: [7, 1, 1, 3] as [UInt64])
    database.set("roost", Array("origin".utf8), origin)
    database.set("roost", Array("state".utf8), [0xFF])
    let content = try BackupContent.load(database.pages, salvages: true)
    #expect(content.warnings.contains { $0.contains("out of date") })
    var state = try content.seed().reloadedState()
    guard case .leaseGranted(let id, _) = try state.execute(.grantLease(ttl: 1000)) else {
      throw Failure(.leaseNotFound)
    }
    #expect(state.revision == Revision(9) && id >> 56 == 4)
  }

  @Test func exportsImportedValueThatExceedsPage() throws {
    var database = EtcdDatabase()
    database.put("a", at: 2, byteCount: 6000)
    let state = try BackupContent.load(database.pages, salvages: true).state
    #expect(try BackupContent.load(state.etcdSnapshot()).state.entries() == state.entries())
  }

  /// bbolt panics when it rebalances a branch with one child.
  @Test(arguments: [123, 124, 125, 126])
  func everyBranchHasTwoChildren(leafCount: Int) {
    var writer = BoltWriter()
    for index in 0..<UInt64(2 * leafCount) {
      writer.add(key: EtcdDatabase.revisionKey(index), value: [UInt8](repeating: 0, count: 1500))
    }
    writer.finishBucket(named: "key")
    let pages = writer.takeOutput()
    let branches = stride(from: 0, to: pages.count, by: 4096).filter { pages[$0 + 8] == 1 }
    #expect(branches.count == (leafCount > 123 ? 3 : 1))
    #expect(branches.allSatisfy { pages[$0 + 10] >= 2 })
  }

  // MARK: The Snapshot RPC

  private static func request(as token: String) -> String {
    """
    POST /v3/maintenance/snapshot HTTP/1.1\r\nHost: localhost\r\nAuthorization: \(token)\r\n\
    Content-Length: 2\r\n\r\n{}
    """
  }

  private func requestSnapshot(as token: String, of node: inout SingleNode) throws -> ConnectionID {
    let id = try node.open(sending: Self.request(as: token))
    node.settle()
    return id
  }

  /// Returns the blobs of a chunked response.
  private func blobs(in response: String) -> [[UInt8]] {
    let lines = response.components(separatedBy: "\r\n").drop { !$0.isEmpty }.dropFirst()
    let body = lines.enumerated().filter { $0.offset % 2 == 1 }.map(\.element).joined()
    return body.components(separatedBy: #""blob":""#).dropFirst().map { text in
      Array(Data(base64Encoded: text.components(separatedBy: "\"")[0]) ?? Data())
    }
  }

  @Test func snapshotRequiresAdmin() throws {
    var node = try SingleNode(users: ["reader": ["read", "monitor"]])
    let id = try requestSnapshot(as: "reader", of: &node)
    let response = node.takeText(on: id)
    #expect(response.contains("permission denied") && !response.contains("blob"))
  }

  @Test func snapshotIsUnaffectedByLaterWritesAndCompaction() throws {
    var node = try SingleNode(users: ["app": ["write k"]])
    for index in 0..<4 { try node.run(.put("k\(index)", byteCount: 30_000)) }
    let expected = try node.driver.server.replica.state.entries()
    let accepted = node.driver.server.didAccept(from: .loopback)
    let id = try #require(accepted)
    node.driver.blockedConnections.insert(id)
    node.driver.receive(Array(Self.request(as: "root").utf8), on: id)
    node.settle()
    try node.run(.operation(.deleteRange(DeleteRange(.all))))
    try node.run(.compact(node.driver.server.replica.state.revision))
    node.unblock(id)
    node.settle()
    let response = node.takeText(on: id)
    let blobs = self.blobs(in: response)
    let file = blobs.flatMap(\.self)
    #expect(blobs.last?.count == 32 && blobs.allSatisfy { $0.count <= 64 << 10 })
    #expect(response.contains(#""remaining_bytes":"\#(file.count - 32 - blobs[0].count)""#))
    #expect(try BackupContent.load(file).state.entries() == expected)
  }

  @Test func snapshotWaitsForRunningBackupsAndReleasesItsSlot() throws {
    var node = try SingleNode(users: ["app": ["write k"]])
    let admin = try node.connect(as: "root")
    func beginBackup() throws -> BackupReply? {
      node.driver.receive(.frame(.backup, 1, BackupRequest.begin.encoded()), on: admin)
      node.settle()
      return try node.takeFrames(.reply, on: admin).first.map { try BackupReply(decodingAll: $0) }
    }
    guard case .started(let first)? = try beginBackup(), case .started? = try beginBackup() else {
      throw Failure(.busy)
    }
    let id = try requestSnapshot(as: "root", of: &node)
    node.wait(seconds: 12)
    let early = node.takeText(on: id)
    #expect(!early.contains("blob") && !early.contains("error"))
    node.driver.receive(.frame(.backup, 1, BackupRequest.end(first.id).encoded()), on: admin)
    node.wait(seconds: 1)
    let response = early + node.takeText(on: id)
    #expect(blobs(in: response).last?.count == 32)
    _ = node.driver.takeSent(on: admin)
    let reply = try beginBackup()
    #expect(reply != nil && reply != .failure(Failure(.busy)))
  }
}
