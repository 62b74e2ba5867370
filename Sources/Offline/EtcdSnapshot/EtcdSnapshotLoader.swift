import RoostBase
package import RoostJournal
import RoostRaft
package import RoostRestore
package import RoostStore
import RoostWire

extension BackupContent {
  /// Reads and verifies a file in the ``EtcdSnapshotFormat`` that etcd or Roost wrote.
  ///
  /// The only damage that a salvage accepts is a missing checksum.
  package static func load(
    etcdSnapshot name: String,
    in files: any ReadableFiles,
    machine: any ReplicatedMachine = OpaqueMachine(),
    options: RestoreOptions = RestoreOptions()
  ) throws(EtcdSnapshotError) -> BackupContent {
    try EtcdSnapshotLoader(BoltFile(name, in: files), options).load(machine: machine)
  }
}

/// Builds a state from an etcd snapshot.
private final class EtcdSnapshotLoader {
  /// The size of the largest entry to read, which exceeds any request size that etcd recommends.
  private static let maxEntryByteCount = 16 << 20
  /// An upper bound on revisions and versions that leaves room to increment them.
  private static let maxCounter: UInt64 = 1 << 62
  private static let hashByteCount = 32
  private static let knownBuckets: Set<String> = [
    "alarm", "auth", "authRoles", "authUsers", "cluster", "key", "lease", "members",
    "members_removed", "meta", "roost",
  ]

  private let file: BoltFile
  private let options: RestoreOptions
  private let reader: BoltReader
  private var buckets: [String: Range<Int>] = [:]
  private var importer: StateImporter
  private var warnings: [String] = []
  /// The latest revision seen so far.
  private var revision = Revision.initial.rawValue
  /// The live keys that exceed a limit, which a later change may still delete or shrink.
  private var oversizedKeys: [[UInt8]: String] = [:]
  /// The live keys whose lease doesn't exist.
  private var detachedKeys: Set<[UInt8]> = []

  init(_ file: BoltFile, _ options: RestoreOptions) throws(EtcdSnapshotError) {
    self.file = file
    self.options = options
    importer = StateImporter(into: ReplicatedState(), omitsValues: options.omitsValues)
    reader = try BoltReader(file)
  }

  func load(machine: any ReplicatedMachine) throws(EtcdSnapshotError) -> BackupContent {
    try verifyChecksum()
    buckets = try reader.readBuckets()
    guard buckets["key"] != nil, buckets["meta"] != nil else {
      throw .unsupported("it is a bbolt database, but it lacks etcd's key and meta buckets")
    }
    let isFromRoost = buckets["roost"] != nil && buckets["members"] == nil
    let origin = try readRoostBucket(machine: isFromRoost ? machine : nil)
    if !isFromRoost {
      guard var state = ReplicatedState.forImport(after: origin?.epoch) else {
        throw .unsupported("\(ClusterSeed.SeedError.restoreLimitReached)")
      }
      state.machine = machine
      importer = StateImporter(into: state, omitsValues: options.omitsValues)
      try readLeases()
      try readUsers()
    }
    // The latest revision has no entry if it was a deletion that has been compacted.
    try reader.forEachEntry(in: buckets["meta"]) { (key, value) throws(EtcdSnapshotError) in
      guard EtcdSnapshotFormat.compactionKeys.contains(key) else { return }
      revision = max(revision, try Self.revision(in: try read(value), at: value.lowerBound))
    }
    try readKeys(checksLeases: !isFromRoost)
    if !isFromRoost { try reportOmissions() }
    let source = isFromRoost ? origin : nil
    return BackupContent(
      state: importer.finish(),
      at: source?.position ?? LogPosition(term: Term(1), index: LogIndex(1)),
      of: source?.cluster,
      byteCount: file.byteCount,
      warnings: warnings
    )
  }

  private func verifyChecksum() throws(EtcdSnapshotError) {
    // etcd also detects the hash by the file's size.
    guard file.byteCount % 512 == Self.hashByteCount else {
      guard file.byteCount % 512 == 0 else {
        throw .corrupt("its checksum is truncated or followed by other data")
      }
      guard options.salvages else {
        throw .corrupt(
          """
          it has no checksum, so it was truncated or copied from etcd's data directory. Use \
          'etcdctl snapshot save', or pass --salvage to restore it unverified
          """
        )
      }
      return warnings.append("the file has no checksum, so damaged keys or values go undetected")
    }
    let end = file.byteCount - Self.hashByteCount
    var hasher = SHA256()
    for offset in stride(from: 0, to: end, by: 1 << 20) {
      options.progress(RestoreProgress("verifying \(file.name)", offset, of: end))
      let bytes = try reader.bytes(in: offset..<min(offset + 1 << 20, end))
      hasher.update(with: bytes.span)
    }
    guard try hasher.value == reader.bytes(in: end..<file.byteCount) else {
      throw .corrupt("SHA-256 checksum mismatch")
    }
  }

  private func read(_ value: Range<Int>) throws(EtcdSnapshotError) -> [UInt8] {
    guard value.count <= Self.maxEntryByteCount else {
      throw .unsupported(
        """
        the entry at byte \(value.lowerBound) has \(value.count) bytes, but values are limited to \
        \(CommandLimits.valueByteCount). Delete it, compact etcd, and save another snapshot
        """
      )
    }
    return try reader.bytes(in: value)
  }

  private func readRecord(_ value: Range<Int>) throws(EtcdSnapshotError) -> EtcdRecord {
    guard let record = EtcdRecord(decoding: try read(value)) else {
      throw .corrupt("invalid protobuf message at byte \(value.lowerBound)")
    }
    return record
  }

  private func readElements(
    ofField number: Int,
    in value: Range<Int>
  ) throws(EtcdSnapshotError) -> [[UInt8]] {
    let bytes = try readRecord(value).bytes
    var elements: [[UInt8]] = []
    _ = EtcdRecord(decoding: bytes) { if $0 == number { elements.append(Array(bytes[$1])) } }
    return elements
  }

  private static func revision(in key: [UInt8], at offset: Int) throws(EtcdSnapshotError) -> UInt64
  {
    guard key.count == EtcdSnapshotFormat.revisionKeyByteCount,
      case let revision = BoltFormat.integer(in: key, at: 0).byteSwapped, revision <= maxCounter
    else { throw .corrupt("invalid revision at byte \(offset)") }
    return revision
  }

  /// Returns the revision in a key of the `key` bucket, which may have a deletion marker.
  private static func revision(
    ofChange key: [UInt8],
    at offset: Int
  ) throws(EtcdSnapshotError) -> UInt64 {
    let isDeletion = key.count > EtcdSnapshotFormat.revisionKeyByteCount
    return try revision(in: isDeletion ? Array(key.dropLast()) : key, at: offset)
  }

  // MARK: Buckets

  /// Returns the origin of any `roost` bucket, and imports its state if there is a `machine`.
  private func readRoostBucket(
    machine: (any ReplicatedMachine)?
  ) throws(EtcdSnapshotError) -> EtcdSnapshotFormat.Origin? {
    guard let bucket = buckets["roost"] else { return nil }
    var origin: EtcdSnapshotFormat.Origin?
    var decoder = StateDecoder(machine: machine)
    try reader.forEachEntry(in: bucket) { (key, value) throws(EtcdSnapshotError) in
      if key == EtcdSnapshotFormat.Origin.key {
        origin = EtcdSnapshotFormat.Origin(decoding: try read(value))
      } else if machine != nil {
        let chunk = try read(value)
        do throws(WireError) { try decoder.add(chunk) } catch { throw Self.error(for: error) }
      }
    }
    guard let origin else { throw .corrupt("the roost bucket has no valid origin") }
    guard machine != nil else { return origin }
    let state: ReplicatedState
    do throws(WireError) { state = try decoder.finish() } catch { throw Self.error(for: error) }
    guard state.status.keys + state.status.changes == 0,
      state.appliedIndex <= origin.position.index,
      state.revision >= .initial, state.revision.rawValue <= Self.maxCounter
    else { throw .corrupt("the roost bucket is inconsistent") }
    revision = state.revision.rawValue
    importer = StateImporter(into: state, omitsValues: options.omitsValues)
    return origin
  }

  private static func error(for error: WireError) -> EtcdSnapshotError {
    if case .incompatible(let reason) = error { return .unsupported(reason) }
    return .corrupt("the roost bucket can't be decoded: \(error)")
  }

  private func readLeases() throws(EtcdSnapshotError) {
    let maxSeconds = Int64(StateLimits.maxTTL / 1000)
    var shortenedCount = 0
    try reader.forEachEntry(in: buckets["lease"]) { (key, value) throws(EtcdSnapshotError) in
      let record = try readRecord(value)
      let id = record.integers[1]
      let seconds = Int64(bitPattern: record.integers[2])
      guard id != 0, key == EtcdSnapshotFormat.bigEndian(id) else {
        throw .corrupt("invalid lease at byte \(value.lowerBound)")
      }
      if seconds > maxSeconds { shortenedCount += 1 }
      let ttl = UInt64(min(max(seconds, 1), maxSeconds)) * 1000
      guard importer.addLease(LeaseNumber(id), ttlMilliseconds: ttl) else {
        throw .unsupported("it has more leases than a cluster can hold")
      }
    }
    guard shortenedCount > 0 else { return }
    warnings.append(
      "reducing the TTL of \(Self.count(shortenedCount, "lease")) to \(maxSeconds / 86_400) days"
    )
  }

  /// Imports the users, each with the permissions of its roles, and the auth setting.
  ///
  /// Roles don't become users to inherit from, because a certificate could then log in as one.
  private func readUsers() throws(EtcdSnapshotError) {
    var roles: [[UInt8]: [EtcdPermission]] = [:]
    try reader.forEachEntry(in: buckets["authRoles"]) { (name, value) throws(EtcdSnapshotError) in
      for bytes in try readElements(ofField: 2, in: value) {
        guard let permission = EtcdPermission(decoding: bytes) else {
          throw .corrupt("invalid permission at byte \(value.lowerBound)")
        }
        roles[name, default: []].append(permission)
      }
    }
    var users: [(name: [UInt8], roles: [[UInt8]], hasPassword: Bool)] = []
    try reader.forEachEntry(in: buckets["authUsers"]) { (name, value) throws(EtcdSnapshotError) in
      let hasPassword = try !readRecord(value).ranges[2].isEmpty
      users.append((name, try readElements(ofField: 3, in: value), hasPassword))
    }
    var usersWithPasswords: [[UInt8]] = []
    // Admins go first, in case the user table fills up.
    for isAdmin in [true, false] {
      for user in users where user.roles.contains(EtcdSnapshotFormat.rootRole) == isAdmin {
        let permissions = isAdmin ? nil : user.roles.flatMap { roles[$0] ?? [] }
        if addUser(user.name, permissions), user.hasPassword {
          usersWithPasswords.append(user.name)
        }
      }
    }
    let usedRoles = Set(users.flatMap(\.roles))
    let unused = roles.keys.filter { !usedRoles.contains($0) }
    if !unused.isEmpty {
      warnings.append("not importing roles that no user has: \(Self.list(unused))")
    }
    if !usersWithPasswords.isEmpty {
      warnings.append(
        """
        not importing passwords; run 'kvctl user password NAME' through an admin socket for each \
        user that logs in with one: \(Self.list(usersWithPasswords))
        """
      )
    }
    try reader.forEachEntry(in: buckets["auth"]) { (key, value) throws(EtcdSnapshotError) in
      if key == EtcdSnapshotFormat.authEnabledKey, try read(value) == [1] { importer.enableAuth() }
    }
  }

  /// Adds a user, who is an admin if `permissions` is `nil`, and returns whether that succeeded.
  private func addUser(_ name: [UInt8], _ permissions: [EtcdPermission]?) -> Bool {
    let (rules, omitted) = permissions.map(EtcdPermission.rules) ?? ([.admin], [])
    let user = "user \(Self.quoted(name[...]))"
    guard (1...CommandLimits.labelByteCount).contains(name.count),
      importer.addUser(name, rules: rules)
    else {
      warnings.append("not importing \(user), because its name or the user table is too large")
      return false
    }
    guard !omitted.isEmpty else { return true }
    let list = Set(omitted).map { $0.description(quoting: Self.quoted) }.sorted()
    warnings.append(
      """
      not importing these permissions of \(user), because rules allow reading, or reading and \
      writing, at most \(CommandLimits.maxRulesPerUser) prefixes: \(list.joined(separator: ", "))
      """
    )
    return true
  }

  private func readKeys(checksLeases: Bool) throws(EtcdSnapshotError) {
    let activity = "reading \(file.name)"
    // Only the next entry shows whether a revision is the last one, so its changes wait until then.
    var waiting: [(revisionKey: [UInt8], location: Range<Int>)] = []
    func applyWaitingChanges() throws(EtcdSnapshotError) {
      for (key, location) in waiting {
        try applyChange(key, location, checksLeases: checksLeases)
        try checkMemory()
      }
      waiting.removeAll(keepingCapacity: true)
    }
    var waitingRevision: UInt64 = 0
    try reader.forEachEntry(in: buckets["key"]) { (key, value) throws(EtcdSnapshotError) in
      let modified = try Self.revision(ofChange: key, at: value.lowerBound)
      if modified != waitingRevision { try applyWaitingChanges() }
      waitingRevision = modified
      waiting.append((key, value))
      options.progress(RestoreProgress(activity, reader.visitedByteCount, of: reader.byteCount))
    }
    revision = max(revision, waitingRevision)
    if waitingRevision < revision { try applyWaitingChanges() }
    importer.beginLastRevision(Revision(revision))
    try applyWaitingChanges()
    try reportInvalidKeys()
  }

  private func checkMemory() throws(EtcdSnapshotError) {
    let byteCount = importer.footprint
    guard !options.budget.fits(byteCount) else { return }
    // Assume that the rest of the file is like the part that has been read.
    let estimate = Double(byteCount) * Double(reader.byteCount) / Double(reader.visitedByteCount)
    if let reason = options.budget.shortage(for: UInt64(estimate)) { throw .unsupported(reason) }
  }

  private func reportInvalidKeys() throws(EtcdSnapshotError) {
    if let example = oversizedKeys.values.min() {
      throw .unsupported(
        """
        \(example) (\(Self.count(oversizedKeys.count, "key")) over a limit in total). Delete or \
        shrink such keys in etcd, and save another snapshot
        """
      )
    }
    guard let example = detachedKeys.lazy.map({ Self.quoted($0[...]) }).min() else { return }
    warnings.append(
      """
      importing \(Self.count(detachedKeys.count, "key")) without a lease, such as \(example), \
      because the lease isn't in the snapshot. etcd wouldn't expire such keys either
      """
    )
  }

  /// Applies an entry of the `key` bucket.
  private func applyChange(
    _ revisionKey: [UInt8],
    _ location: Range<Int>,
    checksLeases: Bool
  ) throws(EtcdSnapshotError) {
    let isDeletion = revisionKey.count > EtcdSnapshotFormat.revisionKeyByteCount
    let offset = location.lowerBound
    let modified = try Self.revision(ofChange: revisionKey, at: offset)
    // `etcdutl snapshot restore --bump-revision` records the new revision as an empty entry.
    guard !location.isEmpty else { return }
    let record = try readRecord(location)
    let bytes = record.bytes
    let keyRange = record.ranges[1]
    let valueRange = record.ranges[5]
    let created = record.integers[2]
    let version = record.integers[4]
    let isValid =
      isDeletion
      ? revisionKey.last == EtcdSnapshotFormat.deletionMarker
      : record.integers[3] == modified && created >= 2 && created <= modified
        && (1...Self.maxCounter).contains(version)
    guard isValid, !keyRange.isEmpty else { throw .corrupt("invalid key at byte \(offset)") }
    let key = Array(bytes[keyRange])
    // A hash stands in for a long key, so that remembering it takes little memory.
    let isKeyTooLong = key.count > CommandLimits.keyByteCount
    let identity = isKeyTooLong ? SHA256.hash(key[...]) : key
    if !oversizedKeys.isEmpty { oversizedKeys[identity] = nil }
    if !detachedKeys.isEmpty { detachedKeys.remove(key) }
    guard !isDeletion else { return importer.remove(key.span) }
    guard !isKeyTooLong, valueRange.count <= CommandLimits.valueByteCount else {
      let (subject, size, limit) =
        isKeyTooLong
        ? ("key", key.count, CommandLimits.keyByteCount)
        : ("the value of key", valueRange.count, CommandLimits.valueByteCount)
      oversizedKeys[identity] = """
        \(subject) \(Self.quoted(key[...])) is too large: \(size) bytes exceeds the limit of \
        \(limit)
        """
      return
    }
    var lease = record.integers[6]
    if checksLeases, lease != 0, !importer.hasLease(LeaseNumber(lease)) {
      detachedKeys.insert(key)
      lease = 0
    }
    let metadata = StateImporter.Version(
      created: Revision(created),
      modified: Revision(modified),
      number: version,
      lease: LeaseNumber(lease)
    )
    importer.put(key.span, bytes.span.extracting(valueRange), metadata)
  }

  // MARK: Warnings

  /// Adds a warning for each kind of data that isn't imported from a snapshot that etcd wrote.
  private func reportOmissions() throws(EtcdSnapshotError) {
    for (bucket, noun, advice) in [
      ("alarm", "alarm", "the new cluster starts without alarms"),
      ("members", "member", "the new cluster has only its configured peers"),
    ] {
      var count = 0
      try reader.forEachEntry(in: buckets[bucket]) { (_, _) throws(EtcdSnapshotError) in count += 1
      }
      if count > 0 {
        warnings.append("not importing \(Self.count(count, "etcd " + noun)); \(advice)")
      }
    }
    for name in buckets.keys.sorted() where !Self.knownBuckets.contains(name) {
      warnings.append("not importing the unknown bucket \(Self.quoted(Array(name.utf8)[...]))")
    }
    if buckets["roost"] != nil {
      warnings.append(
        """
        not importing the users, locks, settings, and application state from an earlier move from \
        Roost to etcd, because they are out of date
        """
      )
    }
    guard revision > Revision.initial.rawValue else { return }
    warnings.append(
      """
      not importing history; reads and watches before revision \(revision) fail as compacted
      """
    )
  }

  private static func count(_ count: Int, _ noun: String) -> String {
    "\(count) \(noun)\(count == 1 ? "" : "s")"
  }

  private static func list(_ names: [[UInt8]]) -> String {
    names.map { quoted($0[...]) }.sorted().joined(separator: ", ")
  }

  private static func quoted(_ name: ArraySlice<UInt8>) -> String {
    let maxByteCount = 80
    return "\"\(Escaping.field(Array(name.prefix(maxByteCount))))\""
      + (name.count > maxByteCount ? "..." : "")
  }
}
