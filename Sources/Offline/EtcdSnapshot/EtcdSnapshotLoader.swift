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
  /// The latest revision seen so far, in etcd's numbering.
  private var revision: UInt64 = 1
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
    }
    try readKeys(checksLeases: !isFromRoost)
    // The latest revision has no entry if it was a deletion that has been compacted.
    try reader.forEachEntry(in: buckets["meta"]) { (key, value) throws(EtcdSnapshotError) in
      guard EtcdSnapshotFormat.compactionKeys.contains(key) else { return }
      revision = max(revision, try Self.revision(in: try read(value), at: value.lowerBound))
    }
    if !isFromRoost { try reportOmissions() }
    let source = isFromRoost ? origin : nil
    return BackupContent(
      state: importer.finish(at: Revision(revision - 1)),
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

  private static func revision(in key: [UInt8], at offset: Int) throws(EtcdSnapshotError) -> UInt64
  {
    guard key.count == EtcdSnapshotFormat.revisionKeyByteCount,
      case let revision = BoltFormat.integer(in: key, at: 0).byteSwapped, revision <= maxCounter
    else { throw .corrupt("invalid revision at byte \(offset)") }
    return revision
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
      state.revision.rawValue < Self.maxCounter
    else { throw .corrupt("the roost bucket is inconsistent") }
    revision = state.revision.rawValue + 1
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
      let (id, seconds) = (record.integers[1], Int64(bitPattern: record.integers[2]))
      guard id != 0, key == EtcdSnapshotFormat.bigEndian(id) else {
        throw .corrupt("invalid lease at byte \(value.lowerBound)")
      }
      if seconds > maxSeconds { shortenedCount += 1 }
      let ttl = UInt64(min(max(seconds, 1), maxSeconds)) * 1000
      guard importer.addLease(id, ttlMilliseconds: ttl) else {
        throw .unsupported("it has more leases than a cluster can hold")
      }
    }
    guard shortenedCount > 0 else { return }
    warnings.append(
      "reducing the TTL of \(Self.count(shortenedCount, "lease")) to \(maxSeconds / 86_400) days"
    )
  }

  private func readKeys(checksLeases: Bool) throws(EtcdSnapshotError) {
    let activity = "reading \(file.name)"
    try reader.forEachEntry(in: buckets["key"]) { (key, value) throws(EtcdSnapshotError) in
      try applyChange(key, value, checksLeases: checksLeases)
      options.progress(RestoreProgress(activity, reader.visitedByteCount, of: reader.byteCount))
      let byteCount = importer.footprint
      guard !options.budget.fits(byteCount) else { return }
      // Assume that the rest of the file is like the part that has been read.
      let estimate = Double(byteCount) * Double(reader.byteCount) / Double(reader.visitedByteCount)
      if let reason = options.budget.shortage(for: UInt64(estimate)) { throw .unsupported(reason) }
    }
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
    let unmarkedKey = isDeletion ? Array(revisionKey.dropLast()) : revisionKey
    let modified = try Self.revision(in: unmarkedKey, at: offset)
    revision = max(revision, modified)
    // `etcdutl snapshot restore --bump-revision` records the new revision as an empty entry.
    guard !location.isEmpty else { return }
    let record = try readRecord(location)
    let (bytes, keyRange, valueRange) = (record.bytes, record.ranges[1], record.ranges[5])
    let (created, version) = (record.integers[2], record.integers[4])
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
    if checksLeases, lease != 0, !importer.hasLease(lease) {
      detachedKeys.insert(key)
      lease = 0
    }
    let metadata = StateImporter.Version(
      created: Revision(created - 1),
      modified: Revision(modified - 1),
      number: version,
      lease: lease
    )
    importer.put(key.span, bytes.span.extracting(valueRange), metadata)
  }

  // MARK: Warnings

  /// Adds a warning for each kind of data that isn't imported from a snapshot that etcd wrote.
  private func reportOmissions() throws(EtcdSnapshotError) {
    try reader.forEachEntry(in: buckets["auth"]) { (key, value) throws(EtcdSnapshotError) in
      guard key == EtcdSnapshotFormat.authEnabledKey, try read(value) == [1] else { return }
      warnings.append(
        """
        etcd had authentication enabled, but AUTHENTICATION IS OFF in the new cluster; create the \
        users and run 'kvctl auth on' before allowing clients to connect. After that, only admins \
        can renew or use the imported leases
        """
      )
    }
    for (bucket, noun, advice) in [
      ("authUsers", "user", "recreate users with 'kvctl user'"),
      ("authRoles", "role", "recreate roles with 'kvctl user'"),
      ("alarm", "alarm", "the new cluster starts without alarms"),
      ("members", "member", "the new cluster has only its configured peers"),
    ] {
      var (count, names) = (0, [String]())
      try reader.forEachEntry(in: buckets[bucket]) { (key, _) throws(EtcdSnapshotError) in
        count += 1
        if bucket.hasPrefix("auth"), count <= 10 { names.append(Self.quoted(key[...])) }
      }
      guard count > 0 else { continue }
      let list = (count > names.count ? names + ["..."] : names).joined(separator: ", ")
      let subject = Self.count(count, "etcd " + noun) + (names.isEmpty ? "" : " (\(list))")
      warnings.append("not importing \(subject); \(advice)")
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
    guard revision > 1 else { return }
    warnings.append(
      """
      not importing history; reads before revision \(revision) and watches that start at or before \
      it fail as compacted
      """
    )
  }

  private static func count(_ count: Int, _ noun: String) -> String {
    "\(count) \(noun)\(count == 1 ? "" : "s")"
  }

  private static func quoted(_ name: ArraySlice<UInt8>) -> String {
    let maxByteCount = 80
    return String(decoding: name.prefix(maxByteCount), as: UTF8.self).debugDescription
      + (name.count > maxByteCount ? "..." : "")
  }
}
