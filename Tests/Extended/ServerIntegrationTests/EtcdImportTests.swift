import Foundation
import RoostBase
import RoostEtcdSnapshot
import RoostJournal
import RoostRestore
import RoostStorage
@testable import RoostStore
import RoostWire
import TestSupport
import Testing

/// Tests restoring the snapshots that etcd writes.
@Suite struct EtcdImportTests {
  private func loadError(_ bytes: [UInt8], salvages: Bool = true) -> String {
    do {
      _ = try BackupContent.load(bytes, salvages: salvages)
      return "loaded"
    } catch { return "\(error)" }
  }

  @Test func preservesRevisionsVersionsAndLeases() throws {
    var database = EtcdDatabase()
    database.grantLease(0x694D_8A5B_0C3E_1F07, seconds: 90)
    database.put("b", at: 2, byteCount: 500)
    database.put("gone", at: 3, byteCount: 500, lease: 4)
    database.put("a", at: 4, lease: 0x694D_8A5B_0C3E_1F07)
    database.put("b", at: 8, history: (created: 2, version: 5), byteCount: 9000)
    database.delete("gone", at: 9)
    let content = try BackupContent.load(database.file)
    #expect(content.kind == .etcdSnapshot)
    #expect(!content.warnings.joined().contains("without a lease"))
    var state = try content.seed().reloadedState()
    let entries = try state.entries()
    #expect(state.revision == Revision(9) && entries.map(\.key) == [[97], [98]])
    #expect(
      entries.map(\.created.rawValue) == [4, 2] && entries.map(\.modified.rawValue) == [4, 8]
    )
    #expect(
      entries.map(\.version) == [1, 5] && entries.map(\.lease) == [0x694D_8A5B_0C3E_1F07, 0]
    )
    #expect(entries.map(\.value) == [[4], [UInt8](repeating: 8, count: 9000)])
    #expect(try state.leaseTTLs() == [0x694D_8A5B_0C3E_1F07: 90_000])
    #expect(state.nextDeadline == ClusterTime(90_000_000_000))
    try state.execute(.revokeLease(0x694D_8A5B_0C3E_1F07))
    #expect(state.revision == Revision(10) && state.status.keys == 1)
  }

  @Test(arguments: ["finishedCompactRev", "scheduledCompactRev", "etcdutl bump"])
  func preservesRevisionThatNoKeyHas(source: String) throws {
    var database = EtcdDatabase()
    database.put("a", at: 2)
    if source.hasSuffix("Rev") {
      database.set("meta", Array(source.utf8), EtcdDatabase.revisionKey(70))
    } else {
      database.set("key", EtcdDatabase.revisionKey(70))
    }
    let state = try BackupContent.load(database.pages, salvages: true).state
    #expect(state.revision == Revision(70) && state.status.keys == 1)
  }

  @Test func importsEmptyStoreAtInitialRevision() throws {
    var state = try BackupContent.load(EtcdDatabase().pages, salvages: true).seed().reloadedState()
    #expect(state.revision == .initial)
    let request = WatchRequest(watch: 1, range: .all, start: .initial)
    #expect(try state.query(.changes(request, offset: 0)).errorCode == nil)
    #expect(try state.execute(.compactOnce(.initial)) == .done)
  }

  @Test(arguments: [0, 1000] as [UInt64])
  func reportsEarlierRevisionsAsCompacted(bump: UInt64) throws {
    var database = EtcdDatabase()
    database.put("a", at: 5)
    database.put("b", at: 11)
    let seed = try BackupContent.load(database.pages, salvages: true).seed(revisionBump: bump)
    let state = try seed.reloadedState()
    let latest = 11 + bump
    #expect(state.revision == Revision(latest))
    #expect(try state.entries().map(\.modified.rawValue) == [5, 11])
    for (revision, code) in [(latest - 1, .compacted), (latest, nil)] as [(UInt64, ErrorCode?)] {
      #expect(try state.query(.get(Get(key: [97], revision: Revision(revision)))).errorCode == code)
      var watches = WatchTable(state: state)
      var watchCode: ErrorCode?
      let request = WatchRequest(watch: 1, range: .all, start: Revision(revision))
      do throws(Failure) {
        _ = try watches.start(request, as: WatcherID(connection: 1, watch: 1), by: .none, on: state)
      } catch { watchCode = error.code }
      #expect(watchCode == code)
    }
  }

  @Test func raisesFencingTokensAndKeepsCountersBelow2To53() throws {
    var database = EtcdDatabase()
    database.put("a", at: 5)
    let state = try BackupContent.load(database.pages, salvages: true).seed().reloadedState()
    #expect(
      state.locks.lastToken.rawValue == ReplicatedState.counter(at: ReplicatedState.testWallClock)
    )
    database.put("b", at: 99_999_999_999_990)
    let content = try BackupContent.load(database.pages, salvages: true)
    #expect(try content.seed().summary.unusableClock != nil)
    #expect(throws: ClusterSeed.SeedError.self) { try content.seed(revisionBump: 20) }
  }

  @Test(arguments: [false, true])
  func watchFromRestoredRevisionGetsItsChanges(wasCompacted: Bool) throws {
    var database = EtcdDatabase()
    if !wasCompacted { database.put("a", at: 2) }
    database.put("a", at: 7, history: (created: 2, version: 4))
    var state = try BackupContent.load(database.pages, salvages: true).seed().reloadedState()
    var request = WatchRequest(watch: 1, range: .all, start: Revision(7))
    request.wantsPrevious = true
    guard case .inspection(.changes(_, let changes)) = try state.query(.changes(request, offset: 0))
    else { throw CancellationError() }
    #expect(changes.map(\.entry) == (try state.entries()) && changes.map(\.entry.version) == [4])
    #expect(changes.map(\.previous?.value) == [wasCompacted ? nil : [2]])

    state.beginNewEpoch(at: ReplicatedState.testWallClock)
    request = WatchRequest(watch: 1, range: .all, start: state.revision)
    var watches = WatchTable(state: state)
    _ = try watches.start(request, as: WatcherID(connection: 1, watch: 1), by: .none, on: state)
    #expect(
      try state.query(.changes(request, offset: 0)) == .inspection(.changes(nextOffset: 0, []))
    )
  }

  @Test func watchFromRestoredRevisionFailsIfItWouldMissDeletion() throws {
    var database = EtcdDatabase()
    database.put("a", at: 2)
    database.delete("compacted", at: 7)
    let state = try BackupContent.load(database.pages, salvages: true).seed().reloadedState()
    let request = WatchRequest(watch: 1, range: .all, start: state.revision)
    #expect(try state.query(.changes(request, offset: 0)).errorCode == .compacted)
  }

  @Test(arguments: [false, true])
  func importsUsersWithoutWideningPermissions(isAuthEnabled: Bool) throws {
    var database = EtcdDatabase()
    database.set("auth", Array("authEnabled".utf8), [isAuthEnabled ? 1 : 0])
    database.addRole("app", [(2, "a/", "a0"), (0, "a/b", ""), (0, "r/", "r0"), (1, "w/", "w0")])
    database.addRole("odd", [(2, "key", ""), (0, "m", "p"), (0, "x", "\0"), (1, "r/w/", "r/w0")])
    database.addRole("none", [(2, "", "\0")])
    database.addRole("all", [(0, "\0", "\0")])
    database.addRole("many", (100..<170).map { (0, "\($0)/", "\($0)0") })
    for (name, roles) in [
      "app": ["app", "odd", "none"], "reader": ["all"], "boss": ["root"], "root": [],
      "wide": ["many"],
    ] {
      database.addUser(name, roles: roles)
    }
    let content = try BackupContent.load(database.pages, salvages: true)
    let state = try content.seed().reloadedState()
    guard case .inspection(.users(_, let users)) = try state.query(.users(after: [], limit: 10))
    else { throw CancellationError() }
    #expect(state.isAuthEnabled == isAuthEnabled)
    #expect(
      users.map { $0.rules.map { "\($0)" } } == [
        ["write a/", "write r/w/", "read r/"], ["admin"], ["read"], [],
        (100..<164).map { "read \($0)/" },
      ]
    )
    let omitted = content.warnings.filter { $0.contains("these permissions") }
    #expect(
      omitted.map { $0.components(separatedBy: "prefixes: ").last } == [
        #"read keys from "m" to "p", read keys from "x", readwrite key "key", "#
          + #"readwrite keys from "", write prefix "w/""#,
        (164..<170).map { #"read prefix "\#($0)/""# }.joined(separator: ", "),
      ]
    )
    for (name, isAllowed) in [("app", true), ("odd", !isAuthEnabled), ("admin", !isAuthEnabled)] {
      let certificate = Credential(commonName: Array(name.utf8).span)
      let reply = try state.query(.get(Get(key: Array("a/1".utf8))), by: certificate)
      #expect((reply.errorCode == nil) == isAllowed, "\(name)")
    }
  }

  @Test func warnsAboutEverythingThatIsNotImported() throws {
    var database = EtcdDatabase()
    database.put("orphan", at: 2, lease: 9)
    database.grantLease(5, seconds: 9_000_000_000)
    database.set("auth", Array("authEnabled".utf8), [1])
    database.addUser("x", roles: [], hasPassword: true)
    database.addUser(String(repeating: "n", count: 257), roles: [])
    database.addRole("x", [(0, "a", "b")])
    for bucket in ["alarm", "plugin"] { database.set(bucket, [120]) }
    let content = try BackupContent.load(database.pages, salvages: true)
    for text in [
      #"logs in with one: "x""#, #"no user has: "x""#, "its name", "1 etcd alarm",
      "1 etcd member", "history", #"unknown bucket "plugin""#, "1 lease to 366 days",
      #"1 key without a lease, such as "orphan""#, "no checksum",
    ] {
      #expect(content.warnings.count { $0.contains(text) } == 1, "\(text)")
    }
    #expect(try content.state.entries().map(\.lease) == [0])
  }

  @Test(arguments: [false, true])
  func rejectsOnlyLiveKeysOverLimit(isValue: Bool) throws {
    func database(excess: Int) -> (EtcdDatabase, key: String) {
      let key = String(repeating: "k", count: isValue ? 1 : CommandLimits.keyByteCount + excess)
      var database = EtcdDatabase()
      database.put(key, at: 2, byteCount: isValue ? CommandLimits.valueByteCount + excess : 1)
      return (database, key)
    }
    #expect(loadError(database(excess: 0).0.pages) == "loaded")
    let (original, key) = database(excess: 1)
    var oversized = original
    let limit = isValue ? CommandLimits.valueByteCount : CommandLimits.keyByteCount
    #expect(loadError(oversized.pages).contains("\(limit + 1) bytes exceeds the limit of \(limit)"))
    oversized.delete(key, at: 3)
    #expect(loadError(oversized.pages) == "loaded")
  }

  /// The import stops after about 100 KB, and estimates the rest from the size of the file.
  @Test func importThatDoesNotFitFailsWithMemoryNeeded() {
    var database = EtcdDatabase()
    for revision in 2..<32 as Range<UInt64> {
      database.put("k\(revision)", at: revision, byteCount: 50_000)
    }
    let file = InMemoryFile(database.pages)
    let options = RestoreOptions(budget: MemoryBudget(processByteCount: 256 << 10), salvages: true)
    let error = #expect(throws: EtcdSnapshotError.self) {
      try BackupContent.load(etcdSnapshot: "db", in: file, options: options)
    }
    let message = """
      not enough memory: about 2 MiB of data and history need a node with 12 MiB, but this process \
      may use 0 MiB
      """
    #expect(error == .unsupported(message))
  }

  @Test(arguments: [0, 3 * 4096]) func failedReadIsNotReportedAsDamage(offset: Int) throws {
    var file = InMemoryFile(twoLevelPages)
    file.badOffset = offset
    let error = #expect(throws: EtcdSnapshotError.self) {
      try BackupContent.load(etcdSnapshot: "db", in: file, options: RestoreOptions(salvages: true))
    }
    #expect("\(try #require(error))".hasPrefix("readFailed"))
  }

  @Test func rejectsTruncatedOrCorruptFile() {
    var database = EtcdDatabase()
    database.put("a", at: 2)
    let file = database.file
    for count in [20, 4096, 8192 + 32, file.count - 4096, file.count - 32, file.count - 1] {
      #expect(loadError(Array(file[..<count]), salvages: false).contains("truncated"), "\(count)")
    }
    #expect(loadError(file + [0]).contains("followed by other data"))
    for offset in [5000, 3 * 4096 + 50, file.count - 1] {
      var flipped = file
      flipped[offset] ^= 1
      #expect(loadError(flipped).contains("checksum mismatch"), "\(offset)")
    }
  }

  /// A database whose `key` bucket has leaves in pages 3 and 4, and a branch in page 5.
  private var twoLevelPages: [UInt8] {
    var database = EtcdDatabase()
    for revision in 2...5 as ClosedRange<UInt64> {
      database.put("k\(revision)", at: revision, byteCount: 1500)
    }
    return database.pages
  }

  @Test(
    arguments: [
      (5 * 4096 + 24, 5, "page 5 is referenced more than once"),
      (5 * 4096 + 40, 3, "page 3 is referenced more than once"),
      (5 * 4096 + 24, 1, "page 1 is out of range"),
      (5 * 4096 + 31, 255, "is out of range"),
      (5 * 4096 + 10, 0, "invalid element count"),
      (3 * 4096, 9, "page 3 has an invalid header"),
      (3 * 4096 + 15, 255, "page 3 has an invalid header"),
      (3 * 4096 + 8, 16, "invalid type"),
      (3 * 4096 + 11, 255, "invalid element count"),
      (3 * 4096 + 31, 255, "invalid element"),
      (3 * 4096 + 37, 0, "invalid element"),
      (4 * 4096 + 55, 1, "invalid key order"),
      (56, 0, "invalid meta page"),
    ] as [(Int, UInt8, String)]
  )
  func rejectsHostilePages(offset: Int, byte: UInt8, message: String) {
    var pages = twoLevelPages
    pages[offset] = byte
    let error = loadError(pages)
    #expect(error.contains(message), "\(error)")
  }

  @Test func survivesAnyDamageToPageStructure() throws {
    let pages = twoLevelPages
    var rejectedCount = 0
    for page in 3..<pages.count / 4096 {
      for offset in page * 4096..<page * 4096 + 130 {
        var damaged = pages
        damaged[offset] ^= offset % 2 == 0 ? 0xFF : 0x04
        if loadError(damaged) != "loaded" { rejectedCount += 1 }
      }
    }
    #expect(rejectedCount > 150)
  }

  @Test func membersWithDifferentLeasesHaveDifferentStates() throws {
    let hashes = try [10, 10, 11].map { (seconds: UInt64) in
      var database = EtcdDatabase()
      database.grantLease(1, seconds: seconds)
      return try BackupContent.load(database.pages, salvages: true).seed().state.stateHash
    }
    #expect(hashes[0] == hashes[1] && hashes[0] != hashes[2])
  }
}
