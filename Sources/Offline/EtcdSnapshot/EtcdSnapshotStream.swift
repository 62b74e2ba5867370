package import RoostBase
package import RoostRaft
package import RoostReplica
package import RoostStorage
package import RoostStore
import RoostWire

/// A stream that encodes a copy of the state in the ``EtcdSnapshotFormat``.
///
/// The first bytes of the stream aren't part of the file: they are the size of the database, as a
/// little-endian 8-byte integer. The database follows, and then its hash. No part spans two of
/// these three.
///
/// A database starts with its layout, so the stream generates it twice. The first pass only
/// measures, and doesn't read any values.
package struct EtcdSnapshotStream: BackupSource {
  private static let partByteCount = 64 << 10
  /// The work that is charged for hashing one byte.
  private static let hashCost = 8

  /// The number of bytes emitted so far.
  package private(set) var byteCount = 0
  package private(set) var isFinished = false
  /// The reason the stream ended early, in which case its output isn't a valid snapshot.
  package private(set) var failure: SnapshotFailure?

  private var pass: EtcdDatabaseEncoder
  /// The pass that produces the output, until the first pass has finished.
  private var secondPass: EtcdDatabaseEncoder?
  /// The start of the file according to the first pass.
  private var reservedPages: [UInt8] = []
  private var unsent: ArraySlice<UInt8> = []
  private var hasher = SHA256()

  /// Creates a stream for the state as of `position`.
  ///
  /// Sorting takes 24 bytes for each key in a batch, which holds at least `minBatchSize` keys.
  package init(
    of state: ReplicatedState,
    at position: LogPosition,
    in cluster: ClusterID,
    minBatchSize: Int = 1 << 18
  ) {
    let exporter = StateExporter(of: state, minBatchSize: minBatchSize)
    let origin = EtcdSnapshotFormat.Origin(
      cluster: cluster,
      position: position,
      epoch: exporter.epoch
    )
    pass = EtcdDatabaseEncoder(exporter, origin, isMeasuring: true)
    secondPass = EtcdDatabaseEncoder(exporter, origin, isMeasuring: false)
  }

  /// Returns a stream of a state copy, for use as a server's exporter.
  @Sendable package static func make(
    _ copy: SnapshotToSave,
    _ cluster: ClusterID
  ) -> any BackupSource {
    EtcdSnapshotStream(of: copy.state, at: copy.mark.position, in: cluster)
  }

  /// Returns the next part, which is empty if the budget ran out first.
  package mutating func next(_ budget: inout WorkBudget) -> [UInt8] {
    let part = isFinished ? [] : makePart(&budget)
    byteCount += part.count
    return part
  }

  private mutating func makePart(_ budget: inout WorkBudget) -> [UInt8] {
    while unsent.isEmpty, !pass.isFinished {
      guard pass.step(&budget) else {
        failure = pass.failure
        isFinished = failure != nil
        return []
      }
      if pass.isFinished || pass.writer.outputByteCount >= Self.partByteCount {
        unsent = pass.writer.takeOutput()[...]
      }
    }
    guard unsent.isEmpty else {
      let part = Array(unsent.prefix(Self.partByteCount))
      unsent = part.count == unsent.count ? [] : unsent.dropFirst(part.count)
      hasher.update(with: part.span)
      budget.charge(bytes: Self.hashCost * part.count)
      return part
    }
    if let next = secondPass.take() {
      var size: [UInt8] = []
      size.append(littleEndian: UInt64(pass.writer.byteCount))
      reservedPages = pass.writer.reservedPages
      unsent = reservedPages[...]
      pass = next
      return size
    }
    isFinished = true
    guard pass.writer.reservedPages == reservedPages else {
      failure = .other("the encoding of the application's state machine isn't deterministic")
      return []
    }
    return hasher.value
  }
}

/// One pass over the contents of an etcd database.
private struct EtcdDatabaseEncoder: Sendable {
  private static let stateEntryByteCount = 64_000

  var writer: BoltWriter
  private(set) var isFinished = false
  private var exporter: StateExporter
  private let origin: EtcdSnapshotFormat.Origin
  private var lastChange: (revision: Revision, index: UInt64) = (.initial, 0)
  /// The state that doesn't fill an entry yet.
  ///
  /// Entries of a fixed size keep the layout independent of the order of a machine's parts.
  private var pendingState: [UInt8] = []
  private var stateEntryCount: UInt64 = 0

  init(_ exporter: StateExporter, _ origin: EtcdSnapshotFormat.Origin, isMeasuring: Bool) {
    self.exporter = exporter
    self.exporter.includesValues = !isMeasuring
    self.origin = origin
    writer = BoltWriter(isMeasuring: isMeasuring)
  }

  var failure: SnapshotFailure? { exporter.failure }

  /// Encodes one item, or returns `false` if the budget ran out or there was a failure.
  mutating func step(_ budget: inout WorkBudget) -> Bool {
    guard let item = exporter.next(&budget) else { return false }
    let outputByteCount = writer.outputByteCount
    switch item {
    case .key(let entry, let valueByteCount): add(entry, valueByteCount: valueByteCount)
    case .endOfKeys: finishKeys()
    case .lease(let id, let ttl):
      var record = EtcdRecord()
      record.append(1, id.rawValue)
      record.append(2, (max(ttl, 1) - 1) / 1_000_000_000 + 1)
      writer.add(key: EtcdSnapshotFormat.bigEndian(id.rawValue), value: record.bytes)
    case .endOfLeases:
      writer.finishBucket(named: "lease")
      addMetadata()
      if exporter.isAuthEnabled { addAuth() }
      writer.add(key: EtcdSnapshotFormat.Origin.key, value: origin.encoded)
    case .stateChunk(let chunk):
      pendingState += chunk
      while pendingState.count > Self.stateEntryByteCount { addStateEntry() }
    case .end:
      addStateEntry()
      writer.finishBucket(named: "roost")
      writer.finish()
      isFinished = true
    }
    budget.charge(requests: 2)
    budget.charge(bytes: writer.outputByteCount - outputByteCount)
    return true
  }

  private mutating func add(_ entry: KeyValue, valueByteCount: Int) {
    lastChange = (entry.modified, entry.modified == lastChange.revision ? lastChange.index + 1 : 0)
    let key = EtcdSnapshotFormat.revisionKey(entry.modified.rawValue, index: lastChange.index)
    var record = EtcdRecord()
    record.append(1, entry.key)
    guard entry.version > 0 else {
      return writer.add(key: key + [EtcdSnapshotFormat.deletionMarker], value: record.bytes)
    }
    let omitted = valueByteCount - entry.value.count
    record.append(2, entry.created.rawValue)
    record.append(3, entry.modified.rawValue)
    record.append(4, entry.version)
    if valueByteCount > 0 { record.append(5, entry.value, omittedByteCount: omitted) }
    record.append(6, entry.lease)
    writer.add(key: key, value: record.bytes, omittedByteCount: omitted)
  }

  /// Ends the keys with the latest revision, which is the one that `etcdutl` reports and bumps.
  private mutating func finishKeys() {
    if lastChange.revision < exporter.revision {
      // No watch can match a deletion of the empty key.
      let key = EtcdSnapshotFormat.revisionKey(exporter.revision.rawValue, index: 0)
      writer.add(key: key + [EtcdSnapshotFormat.deletionMarker], value: [])
    }
    writer.finishBucket(named: "key")
  }

  /// Marks the history as compacted.
  private mutating func addMetadata() {
    writer.add(key: Array("consistent_index".utf8), value: EtcdSnapshotFormat.bigEndian(1))
    if exporter.revision > .initial {
      let revision = EtcdSnapshotFormat.revisionKey(exporter.revision.rawValue, index: 0)
      for key in EtcdSnapshotFormat.compactionKeys { writer.add(key: key, value: revision) }
    }
    writer.add(key: Array("term".utf8), value: EtcdSnapshotFormat.bigEndian(1))
    writer.finishBucket(named: "meta")
  }

  /// Enables etcd's auth with only a `root` user, so that restoring doesn't expose the data.
  ///
  /// No password matches the user's empty hash, so it needs a client certificate to log in.
  private mutating func addAuth() {
    writer.add(key: EtcdSnapshotFormat.authEnabledKey, value: [1])
    writer.add(key: Array("authRevision".utf8), value: EtcdSnapshotFormat.bigEndian(1))
    writer.finishBucket(named: "auth")
    let root = Array("root".utf8)
    var record = EtcdRecord()
    record.append(1, root)
    writer.add(key: root, value: record.bytes)
    writer.finishBucket(named: "authRoles")
    // A user has a name like a role, followed by its roles and its options.
    record.append(3, root)
    record.append(4, [UInt8]())
    writer.add(key: root, value: record.bytes)
    writer.finishBucket(named: "authUsers")
  }

  private mutating func addStateEntry() {
    let value = Array(pendingState.prefix(Self.stateEntryByteCount))
    pendingState.removeFirst(value.count)
    let key = Array("state".utf8) + EtcdSnapshotFormat.bigEndian(stateEntryCount)
    writer.add(key: key, value: value)
    stateEntryCount += 1
  }
}
