import RoostBase
import RoostWire

/// A multi-version key-value store.
///
/// A ``RecordTree`` holds the newest version of every key, plus tombstones for deletions that
/// haven't been compacted. A ``ChangeLog`` holds the older versions. All changes between
/// ``begin(at:)`` and ``commit()`` share one revision, and ``rollBack(_:)`` discards them
/// without creating one.
struct MVCCStore: Sendable {
  var tree = RecordTree()
  var changes = ChangeLog()
  /// The current revision, incremented by each transaction that changes a key.
  private(set) var revision = Revision.initial
  /// The oldest revision whose history is retained.
  private(set) var oldestRevision = Revision.zero
  /// The revision that clients have compacted to.
  ///
  /// Earlier revisions can't be read, even if their history hasn't been discarded yet.
  private(set) var compactedRevision = Revision.zero
  /// The history that compaction must leave for deferred results.
  var holds = HistoryHolds()
  /// The wrapping sum of the live records' hashes, which is independent of their order.
  private(set) var hash: UInt64 = 0
  /// The total size of the live keys and values.
  private(set) var liveBytes: UInt64 = 0
  /// The memory that the live keys count as using toward the storage quota.
  private(set) var footprint: UInt64 = 0
  /// The approximate overhead of a change, excluding the key and value that it retains.
  static let changeByteCount: UInt64 = 128
  /// The size of the history: an overhead per change, the superseded versions, and the tombstones.
  private(set) var historyBytes: UInt64 = 0
  /// An index of the keys attached to each lease or session.
  ///
  /// Each index key is the big-endian lease or session ID followed by the attached key.
  var attachments = RecordTree()

  /// A running total of key and value bytes written, used to measure the work done within a log
  /// entry.
  private(set) var totalWrittenBytes: UInt64 = 0
  /// A running total of the keys attached to leases and sessions, which isn't replicated.
  private(set) var totalAttachedCount = 0

  private var transactionStart: UInt64 = 0
  private var time = ClusterTime.zero
  /// The records that the current transaction created and then replaced or rolled back.
  ///
  /// They aren't freed until the transaction ends, because its reply may include them.
  private(set) var replacedRecords: [KeyRecord] = []

  init() {}

  /// Begins a transaction at the given cluster time.
  mutating func begin(at time: ClusterTime) {
    self.time = time
    transactionStart = changes.nextPosition
  }

  /// Whether the current transaction has changed any keys.
  var hasChanges: Bool { changes.nextPosition != transactionStart }

  /// The revision that the current transaction will commit if it changes a key.
  var pendingRevision: Revision { revision.next }

  /// Commits the current transaction, incrementing the revision if it changed any keys.
  mutating func commit() {
    if hasChanges { revision = revision.next }
    transactionStart = changes.nextPosition
    if !replacedRecords.isEmpty { freeReplaced() }
  }

  private mutating func freeReplaced() {
    let allocator = tree.uniqueAllocator()
    for record in replacedRecords { allocator.deallocate(record) }
    replacedRecords = []
  }

  /// Undoes the last `count` changes of the current transaction, or all of them by default.
  mutating func rollBack(_ count: Int = .max) {
    for _ in transactionChanges.prefix(count) {
      let change = changes.removeLast()
      updateTotals(for: change.record, after: change.previous, isAdded: false)
      if let previous = change.previous {
        change.record.withKey { key in tree.update(key) { _ in previous } }
      } else {
        change.record.withKey { key in _ = tree.take(key) }
      }
      reattach(from: change.record, to: change.previous)
      replacedRecords.append(change.record)
    }
    if !replacedRecords.isEmpty { freeReplaced() }
  }

  /// The change log positions written by the current transaction.
  var transactionChanges: Range<UInt64> { transactionStart..<changes.nextPosition }

  /// Returns the newest version of a key, or `nil` if the key doesn't exist.
  func find(_ key: borrowing Span<UInt8>) -> KeyRecord? {
    guard let record = tree.find(key), !record.isTombstone else { return nil }
    return record
  }

  /// Returns the revision of a key's last change, or an upper bound if that may be compacted.
  ///
  /// The result doesn't depend on whether compacted tombstones have been freed yet.
  func lastChange(of key: borrowing Span<UInt8>) -> Revision {
    guard let record = tree.find(key) else { return minReadableRevision }
    return record.isTombstone ? max(record.modified, minReadableRevision) : record.modified
  }

  struct PutResult {
    let modified: Revision
    let version: UInt64
    /// The ID of the key's lease before the write, or 0 if it had none.
    let previousLease: LeaseNumber
  }

  /// Sets the value of a key and returns its new revision and version.
  @discardableResult
  mutating func put(
    _ key: borrowing Span<UInt8>,
    _ value: borrowing Span<UInt8>,
    lease: LeaseNumber
  ) -> PutResult {
    putFastPath(key, value, lease: lease) ?? putSlowPath(key, value, lease: lease)
  }

  /// Overwrites a live key written by an earlier transaction, or returns `nil` if there is no such
  /// key.
  ///
  /// This is the fast path for most writes, with one tree descent and no heap allocation.
  private mutating func putFastPath(
    _ key: borrowing Span<UInt8>,
    _ value: borrowing Span<UInt8>,
    lease: LeaseNumber
  ) -> PutResult? {
    let revision = pendingRevision
    guard let slot = unsafe tree.pointerToLiveRecord(key), case let old = unsafe slot.pointee,
      old.modified != revision
    else { return nil }
    let record = tree.make(
      key,
      value,
      KeyRecord.Metadata(
        modified: revision,
        created: old.created,
        version: old.version + 1,
        lease: lease,
        position: changes.nextPosition
      )
    )
    // SAFETY: The tree hasn't been modified since it returned the pointer.
    unsafe slot.pointee = record
    let result = PutResult(
      modified: revision,
      version: record.version,
      previousLease: old.lease
    )
    totalWrittenBytes &+= UInt64(record.byteCount)
    updateTotals(for: record, after: old, isAdded: true)
    if result.previousLease != lease { reattach(from: old, to: record) }
    changes.append(KeyChange(time: time, record: record, previous: old))
    return result
  }

  /// Writes a key that doesn't exist or that the current transaction has already written.
  ///
  /// An import may write any key. It passes the creation revision and version number in `imported`,
  /// instead of having them derived from the key's previous version.
  mutating func putSlowPath(
    _ key: borrowing Span<UInt8>,
    _ value: borrowing Span<UInt8>,
    lease: LeaseNumber,
    imported: StateImporter.Version? = nil
  ) -> PutResult {
    let revision = pendingRevision
    let nextPosition = changes.nextPosition
    let allocator = tree.uniqueAllocator()
    var result: KeyRecord?
    var previous: KeyRecord?
    tree.update(key) { old in
      previous = copy old
      let liveRecord = old?.isTombstone == false ? copy old : nil
      let isRewrite = old?.modified == revision
      // Repeated writes to a key within one transaction count as a single version.
      let version = liveRecord.map { isRewrite ? $0.version : $0.version + 1 } ?? 1
      let record = allocator.make(
        key,
        value,
        KeyRecord.Metadata(
          modified: revision,
          created: imported?.created ?? liveRecord?.created ?? revision,
          version: imported?.number ?? version,
          lease: lease,
          position: isRewrite ? (old?.position ?? nextPosition) : nextPosition
        )
      )
      result = record
      return record
    }
    guard let result else { preconditionFailure("update did not call its closure") }
    totalWrittenBytes &+= UInt64(result.byteCount)
    let previousLease = previous?.lease ?? .zero
    didReplace(previous, with: result)
    return PutResult(modified: revision, version: result.version, previousLease: previousLease)
  }

  /// Deletes a key and returns its last version, or `nil` if the key doesn't exist.
  @discardableResult
  mutating func remove(_ key: borrowing Span<UInt8>) -> KeyRecord? {
    let revision = pendingRevision
    let nextPosition = changes.nextPosition
    let allocator = tree.uniqueAllocator()
    var result: (old: KeyRecord, tombstone: KeyRecord)?
    tree.update(key) { old in
      guard let old = copy old, !old.isTombstone else { return nil }
      let position = old.modified == revision ? old.position : nextPosition
      let tombstone = allocator.makeTombstone(for: old, revision: revision, position: position)
      result = (old, tombstone)
      return tombstone
    }
    guard let result else { return nil }
    didReplace(result.old, with: result.tombstone)
    return result.old
  }

  /// Appends a change to the log, or amends the current transaction's earlier change to the same
  /// key.
  private mutating func didReplace(_ old: KeyRecord?, with new: KeyRecord) {
    if let old, new.position < changes.nextPosition {
      updateTotals(for: old, after: changes[old.position].previous, isAdded: false)
      changes.replaceRecord(at: new.position, with: new)
      updateTotals(for: new, after: changes[new.position].previous, isAdded: true)
      replacedRecords.append(old)
    } else {
      changes.append(KeyChange(time: time, record: new, previous: old))
      updateTotals(for: new, after: old, isAdded: true)
    }
    reattach(from: old, to: new)
  }

  /// Applies a change to the hash and byte totals, or reverts it if `isAdded` is `false`.
  private mutating func updateTotals(
    for record: KeyRecord,
    after previous: KeyRecord?,
    isAdded: Bool
  ) {
    var hashDelta: UInt64 = 0
    var liveDelta: UInt64 = 0
    var footprintDelta: UInt64 = 0
    var historyDelta = Self.changeByteCount
    if record.isTombstone {
      historyDelta &+= UInt64(record.tombstoneByteCount)
    } else {
      hashDelta &+= record.hash
      liveDelta &+= UInt64(record.byteCount)
      footprintDelta &+= record.footprint
    }
    if let previous, !previous.isTombstone {
      hashDelta &-= previous.hash
      liveDelta &-= UInt64(previous.byteCount)
      footprintDelta &-= previous.footprint
      historyDelta &+= UInt64(previous.byteCount)
    }
    self.hash = isAdded ? self.hash &+ hashDelta : self.hash &- hashDelta
    liveBytes = isAdded ? liveBytes &+ liveDelta : liveBytes &- liveDelta
    footprint = isAdded ? footprint &+ footprintDelta : footprint &- footprintDelta
    historyBytes = isAdded ? historyBytes &+ historyDelta : historyBytes &- historyDelta
  }

  /// Updates ``attachments`` when a key's lease or session changes.
  private mutating func reattach(from old: KeyRecord?, to new: KeyRecord?) {
    let oldLease = old?.lease ?? .zero
    let newLease = new?.lease ?? .zero
    guard oldLease != newLease else { return }
    if oldLease != .zero, let old {
      let key = Self.attachmentKey(oldLease, old.key)
      attachments.remove(key.span)
    }
    if newLease != .zero, let new {
      let key = Self.attachmentKey(newLease, new.key)
      let emptyValue: [UInt8] = []
      attachments.set(key.span, emptyValue.span, KeyRecord.Metadata())
      totalAttachedCount &+= 1
    }
  }

  /// Returns the ``attachments`` index key for a key attached to `owner`.
  static func attachmentKey(_ owner: LeaseNumber, _ key: [UInt8] = []) -> [UInt8] {
    var bytes: [UInt8] = []
    bytes.reserveCapacity(8 + key.count)
    bytes.append(littleEndian: owner.rawValue.byteSwapped)
    bytes.append(contentsOf: key)
    return bytes
  }

  /// Makes the revisions before `revision` unreadable.
  mutating func compact(to revision: Revision) { oldestRevision = max(oldestRevision, revision) }

  /// Makes the revisions before `revision` unreadable, while still allowing a watch to start at
  /// `revision`.
  ///
  /// This matches the semantics of an etcd compaction request.
  mutating func compactOnce(to revision: Revision) {
    compactedRevision = revision
    compact(to: revision.previous)
  }

  /// The lowest revision that may be read.
  var minReadableRevision: Revision { max(oldestRevision, compactedRevision) }

  /// The lowest revision that a watch can start from.
  var minWatchableRevision: Revision { max(oldestRevision.next, compactedRevision) }

  /// Returns the key's version at `revision`, or `nil` if the key didn't exist.
  func version(of newest: KeyRecord, at revision: Revision, _ work: inout WorkBudget) -> KeyRecord?
  {
    let record = changes.version(of: newest, at: revision, &work)
    return record?.isTombstone == true ? nil : record
  }

  /// Discards the oldest change and frees any records that are no longer referenced.
  ///
  /// Returns the key and value size of the record that the change replaced.
  mutating func discardOldestChange() -> Int {
    let change = changes.removeFirst()
    let allocator = tree.uniqueAllocator()
    oldestRevision = max(oldestRevision, change.revision)
    if !holds.isEmpty { holds.release(before: change.revision) }
    historyBytes &-= Self.changeByteCount
    let byteCount = Int(change.previousByteCount)
    if change.replacesLiveRecord { historyBytes &-= UInt64(byteCount) }
    if let previous = change.previous {
      allocator.deallocate(previous, byteCount: Int(change.previousHeaderByteCount) + byteCount)
    }
    guard change.isRemoval else { return byteCount }
    let tombstone = change.record
    historyBytes &-= UInt64(tombstone.tombstoneByteCount)
    let removed = tombstone.withKey { key -> KeyRecord? in
      guard let newest = tree.find(key), newest.isSameVersion(as: tombstone) else { return nil }
      return tree.take(key)
    }
    if let removed { allocator.deallocate(removed) }
    return byteCount
  }
}

extension MVCCStore {
  /// Creates an empty store to restore a snapshot into.
  init(
    revision: Revision,
    oldestRevision: Revision,
    compactedRevision: Revision = .zero,
    firstChange: UInt64
  ) {
    self.init()
    self.revision = revision
    self.oldestRevision = oldestRevision
    self.compactedRevision = compactedRevision
    changes = ChangeLog(startingAt: firstChange)
    transactionStart = firstChange
  }

  /// Discards all history and continues at `revision`, leaving the live records in place.
  ///
  /// The next change gets at least `position`, which must exceed the position of every record.
  mutating func restartHistory(at revision: Revision, position: UInt64 = 0) {
    while changes.count > 0 { _ = discardOldestChange() }
    self.revision = revision
    oldestRevision = revision
    compactedRevision = .zero
    holds = HistoryHolds()
    changes = ChangeLog(startingAt: max(position, changes.nextPosition))
    transactionStart = changes.nextPosition
  }

  /// Commits the current transaction as `revision`, even if it is empty, and compacts the others.
  ///
  /// As after a compaction in etcd, a watch can still start at that revision.
  mutating func commitAsOnlyRevision(_ revision: Revision) {
    precondition(!hasChanges || revision == pendingRevision, "changes must have that revision")
    commit()
    self.revision = revision
    if revision > Revision.initial { compactOnce(to: revision) }
  }

  /// Discards all history and continues at a later revision, which has no changes.
  mutating func skip(to revision: Revision) {
    restartHistory(at: self.revision)
    commitAsOnlyRevision(revision)
  }

  /// Adds a restored record to the hash, the live byte total, and the lease index.
  @inline(__always)
  mutating func updateTotals(forRestored record: KeyRecord) {
    if !record.isTombstone {
      hash &+= record.hash
      liveBytes &+= UInt64(record.byteCount)
      footprint &+= record.footprint
    }
    if record.lease != .zero { reattach(from: nil, to: record) }
  }

  /// Appends a restored change, marking its record as owned by the tree if `isInTree` is set.
  mutating func didRestore(_ change: KeyChange, isInTree: Bool) {
    historyBytes &+= Self.changeByteCount
    if change.replacesLiveRecord { historyBytes &+= UInt64(change.previousByteCount) }
    if change.isRemoval { historyBytes &+= UInt64(change.record.tombstoneByteCount) }
    changes.append(change)
    if isInTree { _ = changes.takeOwnership(ofRecordAt: changes.nextPosition - 1) }
    transactionStart = changes.nextPosition
  }
}

/// Destructive operations that release memory incrementally as a copy of the store is snapshotted.
extension MVCCStore {
  /// Empties the tree and returns the newest version of each key, in key order.
  mutating func takeRecords() -> RecordStream {
    attachments = RecordTree()
    return tree.takeAll()
  }

  /// Releases all records, which must not be accessed afterward.
  mutating func releaseRecords() {
    tree = RecordTree()
    changes = ChangeLog(startingAt: changes.nextPosition)
  }

  /// Forgets the history in constant time, in a copy of the store that is about to be encoded.
  ///
  /// The tombstones stay in the tree, so the encoder must skip them.
  mutating func releaseHistory() {
    changes = ChangeLog(startingAt: changes.nextPosition)
    oldestRevision = revision
    compactedRevision = .zero
    historyBytes = 0
    holds = HistoryHolds()
  }

  /// Frees the change log chunk that ends just before `position`, if there is one.
  mutating func releaseChanges(before position: UInt64) { changes.releaseChunk(before: position) }
}
