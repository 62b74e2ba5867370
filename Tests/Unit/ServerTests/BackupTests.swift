import RoostBase
import RoostJournal
import RoostRaft
import RoostReplica
import RoostServer
import RoostStorage
import RoostStore
import RoostWire
import Foundation
import TestSupport
import Testing

/// Backups as a server gives them, part by part, and as a new cluster begins with them.
@Suite struct BackupTests {
  private final class MemoryFiles: ReadableFiles, OpenFile {
    let bytes: [UInt8]

    init(bytes: [UInt8]) { self.bytes = bytes }

    var byteCount: Int { bytes.count }

    func open(_ name: String) throws(DiskError) -> any OpenFile { self }

    func read(at offset: Int, byteCount: Int, waits: Bool) -> [UInt8]? {
      Array(bytes.dropFirst(offset).prefix(byteCount))
    }

    func read(_ name: String, at offset: Int, byteCount: Int) throws(DiskError) -> [UInt8] {
      Array(bytes.dropFirst(offset).prefix(byteCount))
    }
  }

  /// A server that leads, with some keys.
  private static func server() throws -> (LoneServer, client: ConnectionID) {
    var one = LoneServer()
    for _ in 0..<40 { one.turn(after: .milliseconds(50)) }
    let accepted = one.client()
    let client = try #require(accepted)
    for number in 0..<300 { put(number, on: client, of: &one) }
    return (one, client)
  }

  private static func put(_ number: Int, on client: ConnectionID, of one: inout LoneServer) {
    let identity = RequestIdentity.oneShot(
      OneShotID(high: 1, low: UInt64(number)),
      expiry: ClusterTime(one.server.replica.state.time.rawValue + 30_000_000_000)
    )
    let value = [UInt8](repeating: UInt8(truncatingIfNeeded: number), count: 3000)
    let put = Put(key: Array("k\(number)".utf8), value: value)
    one.receive(.frame(.request, 1, Request(identity, .operation(.put(put))).encoded()), on: client)
    one.turn()
    one.turn()
  }

  /// What the server answers to a question about backups.
  private static func ask(
    _ request: BackupRequest,
    on client: ConnectionID,
    of one: inout LoneServer
  ) throws -> BackupReply {
    let start = one.sent[client, default: []].count
    one.receive(.frame(.backup, 9, request.encoded()), on: client)
    for _ in 0..<5 { one.turn() }
    let bytes = Array(one.sent[client, default: []].dropFirst(start))
    var input = bytes.span
    let frame = try FrameHeader.next(in: &input, bodyLimit: FrameHeader.bodyLimit)
    let header = try #require(frame)
    #expect(header.kind == .reply && header.correlationID == 9)
    return try BackupReply(decodingAll: input)
  }

  private static func check(
    _ request: BackupRequest,
    _ expected: BackupReply,
    on client: ConnectionID,
    of one: inout LoneServer
  ) throws {
    let reply = try ask(request, on: client, of: &one)
    #expect(reply == expected)
  }

  private static func begin(on client: ConnectionID, of one: inout LoneServer) throws -> BackupStart
  {
    let reply = try ask(.begin, on: client, of: &one)
    guard case .begun(let start) = reply else { throw Unexpected(reply: reply) }
    return start
  }

  private struct Unexpected: Error { let reply: BackupReply }

  /// All bytes of a backup.
  private static func take(
    _ start: BackupStart,
    on client: ConnectionID,
    of one: inout LoneServer,
    between: (inout LoneServer) -> Void = { _ in }
  ) throws -> [UInt8] {
    var bytes: [UInt8] = []
    while true {
      let request = BackupRequest.part(of: start.id, from: UInt64(bytes.count))
      let reply = try ask(request, on: client, of: &one)
      guard case .part(let offset, let isLast, let part) = reply else {
        throw Unexpected(reply: reply)
      }
      #expect(offset == UInt64(bytes.count))
      // Its answer may have been lost.
      let again = try ask(request, on: client, of: &one)
      #expect(again == reply)
      bytes += part
      if isLast { return bytes }
      between(&one)
    }
  }

  // Invariants: K7.
  @Test func aBackupIsTheStateAsItWasWhenItBegan() throws {
    let (server, client) = try Self.server()
    var one = server
    let state = one.server.replica.state
    let start = try Self.begin(on: client, of: &one)
    #expect(start.revision == state.revision && start.contentByteCount > 900_000)
    var number = 1000
    let bytes = try Self.take(start, on: client, of: &one) { one in
      Self.put(number, on: client, of: &one)
      number += 1
    }
    #expect(number > 1002 && one.server.replica.state.revision > state.revision)
    let content = try BackupContent(of: "backup", in: MemoryFiles(bytes: bytes))
    #expect(content.cluster == ClusterID(7) && content.state.revision == state.revision)
    #expect(content.state.status.keys == 300 && content.byteCount == bytes.count)
    #expect(content.label.stateHash == content.state.stateHash)
  }

  @Test func backupsThatNobodyAsksForAnyMoreEnd() throws {
    let (server, client) = try Self.server()
    var one = server
    let first = try Self.begin(on: client, of: &one)
    let second = try Self.begin(on: client, of: &one)
    #expect(first.id != second.id)
    try Self.check(.begin, .failure(Failure(.busy)), on: client, of: &one)
    try Self.check(.end(first.id), .ended, on: client, of: &one)
    _ = try Self.begin(on: client, of: &one)
    let part = BackupRequest.part(of: first.id, from: 0)
    try Self.check(part, .failure(Failure(.alreadyAcknowledged)), on: client, of: &one)
    let beyond = BackupRequest.part(of: second.id, from: 77)
    try Self.check(beyond, .failure(Failure(.alreadyAcknowledged)), on: client, of: &one)
    for _ in 0..<130 { one.turn(after: .milliseconds(500)) }
    let late = BackupRequest.part(of: second.id, from: 0)
    try Self.check(late, .failure(Failure(.alreadyAcknowledged)), on: client, of: &one)
  }

  @Test func requestsAndRepliesComeBackFromTheirBytes() {
    for request in [BackupRequest.begin, .part(of: 3, from: 4), .end(5)] { Laws.roundTrip(request) }
    let start = BackupStart(id: 1, revision: Revision(2), contentByteCount: 3)
    let replies: [BackupReply] = [
      .begun(start), .part(from: 7, isLast: true, bytes: [1, 2]), .ended, .failure(Failure(.busy)),
    ]
    for reply in replies { Laws.roundTrip(reply) }
  }

  /// `ROOST_PLACES=10000` tries so many places instead of a few hundred.
  // Invariants: K8.
  @Test func aFileThatWasCutOrChangedAnywhereIsRefused() throws {
    let (server, client) = try Self.server()
    var one = server
    let bytes = try Self.take(try Self.begin(on: client, of: &one), on: client, of: &one)
    let wanted = ProcessInfo.processInfo.environment["ROOST_PLACES"].flatMap { Int($0) } ?? 300
    var random = SplitMix64(seed: 11)
    for place in 0..<wanted {
      // The first and the last bytes matter most, so each of them is tried.
      let offset =
        place < 100
        ? place : place < 150 ? bytes.count - place + 99 : Int(random.below(UInt64(bytes.count)))
      var changed = bytes
      changed[offset] ^= 1 << UInt8(place % 8)
      for damaged in [changed, Array(bytes[..<offset]), bytes + [0]] {
        #expect(throws: JournalError.self, "byte \(offset)") {
          _ = try BackupContent(of: "backup", in: MemoryFiles(bytes: damaged))
        }
      }
    }
  }

  /// Revisions, tokens, sessions and leases of the new cluster are none that the old one gave, and none that it gives later.
  // Invariants: K9.
  @Test func noNumberGoesBackInAClusterThatBeginsWithABackup() throws {
    let (server, client) = try Self.server()
    var one = server
    let bytes = try Self.take(try Self.begin(on: client, of: &one), on: client, of: &one)
    let content = try BackupContent(of: "backup", in: MemoryFiles(bytes: bytes))
    let seed = try content.seed()
    #expect(seed.state.revision.rawValue >= content.state.revision.rawValue + 1 << 32)
    #expect(seed.state.time > content.state.time && seed.state.status.keys == 300)
    #expect(seed.position == content.label.mark.position)
    // All founders make the same of it.
    #expect(try content.seed().state == seed.state)
  }
}
