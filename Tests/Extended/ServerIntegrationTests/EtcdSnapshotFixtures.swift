import RoostBase
import RoostEtcdSnapshot
import RoostJournal
import RoostRaft
import RoostRestore
import RoostStorage
import RoostStore
import RoostWire
import Testing

/// A file in memory, which has every name.
struct InMemoryFile: ReadableFiles {
  private let bytes: [UInt8]
  /// The offset from which reads fail.
  var badOffset = Int.max

  init(_ bytes: [UInt8]) { self.bytes = bytes }

  func status(of name: String) -> FileStatus { FileStatus(byteCount: bytes.count, identity: nil) }

  func read(_ name: String, at offset: Int, byteCount: Int) throws(DiskError) -> [UInt8] {
    guard offset + byteCount <= badOffset else {
      throw DiskError(operation: "read", file: name, reason: .failed, code: 5)
    }
    return Array(bytes.dropFirst(offset).prefix(byteCount))
  }
}

/// A builder for the snapshots that etcd writes.
struct EtcdDatabase {
  private var buckets: [String: [[UInt8]: [UInt8]]] = [
    "key": [:], "meta": [:], "members": [[49]: []],
  ]

  static func bigEndian(_ value: UInt64) -> [UInt8] {
    (0..<8).map { UInt8(truncatingIfNeeded: value >> UInt64(56 - 8 * $0)) }
  }

  static func revisionKey(_ revision: UInt64) -> [UInt8] {
    bigEndian(revision) + [UInt8(ascii: "_")] + bigEndian(0)
  }

  mutating func set(_ bucket: String, _ key: [UInt8], _ value: [UInt8] = []) {
    buckets[bucket, default: [:]][key] = value
  }

  /// Adds a write whose value has `byteCount` bytes that equal the low byte of the revision.
  mutating func put(
    _ key: String,
    at revision: UInt64,
    history: (created: UInt64, version: UInt64)? = nil,
    byteCount: Int = 1,
    lease: UInt64 = 0
  ) {
    var record = EtcdRecord()
    record.append(1, Array(key.utf8))
    record.append(2, history?.created ?? revision)
    record.append(3, revision)
    record.append(4, history?.version ?? 1)
    record.append(5, [UInt8](repeating: UInt8(truncatingIfNeeded: revision), count: byteCount))
    record.append(6, lease)
    set("key", Self.revisionKey(revision), record.bytes)
  }

  mutating func delete(_ key: String, at revision: UInt64) {
    var record = EtcdRecord()
    record.append(1, Array(key.utf8))
    set("key", Self.revisionKey(revision) + [UInt8(ascii: "t")], record.bytes)
  }

  mutating func grantLease(_ id: UInt64, seconds: UInt64) {
    var record = EtcdRecord()
    record.append(1, id)
    record.append(2, seconds)
    set("lease", Self.bigEndian(id), record.bytes)
  }

  /// Adds a role with permissions of type 0 (read), 1 (write), or 2 (both).
  mutating func addRole(_ name: String, _ permissions: [(type: UInt64, key: String, end: String)]) {
    var role = EtcdRecord()
    for (type, key, end) in permissions {
      var permission = EtcdRecord()
      permission.append(1, type)
      permission.append(2, Array(key.utf8))
      permission.append(3, Array(end.utf8))
      role.append(2, permission.bytes)
    }
    set("authRoles", Array(name.utf8), role.bytes)
  }

  mutating func addUser(_ name: String, roles: [String], hasPassword: Bool = false) {
    var user = EtcdRecord()
    if hasPassword { user.append(2, Array("$2a$10$".utf8)) }
    for role in roles { user.append(3, Array(role.utf8)) }
    set("authUsers", Array(name.utf8), user.bytes)
  }

  /// The database without its hash, in which the `key` bucket starts at page 3.
  var pages: [UInt8] {
    var writer = BoltWriter()
    for name in ["key"] + buckets.keys.filter({ $0 != "key" }).sorted() {
      let entries = buckets[name, default: [:]].sorted { $0.key.lexicographicallyPrecedes($1.key) }
      for (key, value) in entries { writer.add(key: key, value: value) }
      writer.finishBucket(named: name)
    }
    writer.finish()
    return writer.reservedPages + writer.takeOutput()
  }

  var file: [UInt8] {
    let pages = self.pages
    return pages + SHA256.hash(pages[...])
  }
}

extension BackupContent {
  /// Loads an etcd snapshot.
  ///
  /// A salvage needs no hash, which is slow to compute in a debug build.
  static func load(_ bytes: [UInt8], salvages: Bool = false) throws(EtcdSnapshotError) -> Self {
    let options = RestoreOptions(salvages: salvages)
    return try load(etcdSnapshot: "db", in: InMemoryFile(bytes), options: options)
  }
}

extension ClusterSeed {
  /// Writes the seed to a journal's snapshot format and decodes it, as a starting node would.
  func reloadedState() throws -> ReplicatedState {
    var encoder = StateEncoder(of: state)
    var decoder = StateDecoder(machine: OpaqueMachine())
    while let chunk = encoder.nextChunk() { try decoder.add(chunk) }
    return try decoder.finish()
  }
}

extension ReplicatedState {
  func query(_ query: Query, by credential: Credential = .owner) throws -> Reply {
    var bytes: [UInt8] = []
    let encoded = query.encoded()
    _ = read(encoded.span, by: credential, into: &bytes)
    return try Reply(decodingAll: bytes)
  }

  /// Returns the first page of keys.
  func entries() throws -> [KeyValue] {
    guard case .page(let page) = try query(.range(RangeQuery(.all))) else { return [] }
    return page.entries
  }

  /// Returns the TTL in milliseconds of each lease in the first page.
  func leaseTTLs() throws -> [UInt64: UInt64] {
    guard case .inspection(.leases(let page)) = try query(.leases(after: 0, limit: 250)) else {
      return [:]
    }
    return Dictionary(uniqueKeysWithValues: page.map { ($0.id, $0.ttl) })
  }

  @discardableResult
  mutating func execute(_ command: Command, as identity: RequestIdentity? = nil) throws -> Reply {
    let index = LogIndex(appliedIndex.rawValue + 1)
    let expiry = ClusterTime(time.rawValue + 1_000_000_000)
    let id = identity ?? .oneShot(OneShotID(high: 3, low: index.rawValue), expiry: expiry)
    var payload = [UInt8]()
    var output = AppliedOutput()
    let request = Request(id, command).encoded()
    RequestBatch.append(request.span, of: .owner, to: &payload)
    apply(payload, at: index, time: time, into: &output)
    return try Reply(decodingAll: Array(output.replyBytes[output.replyRange(0)]))
  }

  /// Returns the state as an etcd snapshot, and checks the work of each step.
  func etcdSnapshot(minBatchSize: Int = 1000) throws -> [UInt8] {
    var stream = EtcdSnapshotStream(
      of: self,
      at: LogPosition(term: Term(1), index: LogIndex(appliedIndex.rawValue + 1)),
      in: ClusterID(7),
      minBatchSize: minBatchSize
    )
    var bytes: [UInt8] = []
    while !stream.isFinished {
      var budget = WorkBudget(limit: 20_000)
      bytes += stream.next(&budget)
      #expect(budget.spent < 1 << 20)
    }
    let failure = stream.failure
    try #require(failure == nil)
    return Array(bytes.dropFirst(8))
  }
}
