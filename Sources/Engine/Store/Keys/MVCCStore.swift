import RoostBase

/// The keys, with as much of their past as is kept.
///
/// One tree holds the newest version of every key, and tombstones of keys that were removed within the
/// retained past. ``ChangeLog`` holds what was before. Every mutating command, however many operations it
/// has, makes one revision between ``begin(at:)`` and ``commit()``, or none after ``rollBack()``.
struct MVCCStore: Sendable {
  var map = RecordTree()
  var changes = ChangeLog()
  /// Where the values are that memory does not hold.
  var values = EvictedValues()
  /// The newest revision; each that changed something raised it by one.
  private(set) var revision: UInt64 = 0
  /// The lowest revision that can still be read.
  private(set) var oldest: UInt64 = 0
  /// The revision that clients have compacted to, which can still be read; what came before can't, though it may be there.
  private(set) var compacted: UInt64 = 0
  /// The sum of the live records' hashes, in no order.
  private(set) var hash: UInt64 = 0
  /// Keys and values that are live, in bytes.
  private(set) var liveBytes: UInt64 = 0
  /// What a change costs besides the key and value that it keeps, about.
  static let changeByteCount: UInt64 = 128
  /// What history costs: so much a change, and the keys and values that it alone holds.
  private(set) var historyBytes: UInt64 = 0
  /// Keys by the lease or session that they live as long as: the owner's id, most significant byte
  /// first, and the key.
  private(set) var attachments = RecordTree()

  /// Bytes of all versions that were ever made, to compare two moments of one entry.
  private(set) var totalWrittenBytes: UInt64 = 0

  private var transactionStart: UInt64 = 0
  private var time: UInt64 = 0
  /// Versions that the running command made and replaced itself: its reply may still show them.
  private var replaced: [KeyRecord] = []

  init() {}

  /// Starts the changes of one command.
  mutating func begin(at time: UInt64) {
    self.time = time
    transactionStart = changes.next
  }

  /// Whether the command has changed anything so far.
  var hasChanges: Bool { changes.next != transactionStart }

  /// The revision that the running command makes if it changes anything.
  var pendingRevision: UInt64 { revision + 1 }

  /// Makes the command's changes the newest revision.
  mutating func commit() {
    if hasChanges { revision += 1 }
    transactionStart = changes.next
    if !replaced.isEmpty { freeReplaced() }
  }

  private mutating func freeReplaced() {
    let memory = map.uniqueAllocator()
    for record in replaced { memory.deallocate(record) }
    replaced = []
  }

  /// Takes back every change of the command.
  mutating func rollBack() {
    while hasChanges {
      let change = changes.removeLast()
      account(for: change.record, after: change.previous, isAdded: false)
      if let previous = change.previous {
        change.record.withKey { key in map.update(key) { _ in previous } }
      } else {
        change.record.withKey { key in _ = map.take(key) }
      }
      reattach(from: change.record, to: change.previous)
      replaced.append(change.record)
    }
    if !replaced.isEmpty { freeReplaced() }
  }

  /// The positions of the changes that the running command has made so far.
  var transactionChanges: Range<UInt64> { transactionStart..<changes.next }

  /// The newest version of a key, or nil if it is not there.
  func find(_ key: borrowing Span<UInt8>) -> KeyRecord? {
    guard let record = map.find(key), !record.isTombstone else { return nil }
    return record
  }

  /// What a write made of a key.
  struct PutResult {
    let modified: UInt64
    let version: UInt64
    /// What the key lived as long as before; 0: none.
    let previousLease: UInt64
  }

  /// Gives a key a value; answers what was made.
  @discardableResult
  mutating func put(
    _ key: borrowing Span<UInt8>,
    _ value: borrowing Span<UInt8>,
    lease: UInt64
  ) -> PutResult {
    replace(key, value, lease: lease) ?? putSlowPath(key, value, lease: lease)
  }

  /// Puts another version in the place of one that an earlier command made, or answers nil.
  ///
  /// This is the way of most writes: one path down, and no allocation.
  private mutating func replace(
    _ key: borrowing Span<UInt8>,
    _ value: borrowing Span<UInt8>,
    lease: UInt64
  ) -> PutResult? {
    let revision = pendingRevision
    guard let place = unsafe map.pointerToLiveRecord(key), case let old = unsafe place.pointee,
      old.modified != revision
    else { return nil }
    let record = map.make(
      key,
      value,
      KeyRecord.Metadata(
        modified: revision,
        created: old.created,
        version: old.version + 1,
        lease: lease,
        position: changes.next
      )
    )
    // SAFETY: the map has not been changed since it told the place.
    unsafe place.pointee = record
    let written = PutResult(
      modified: revision,
      version: record.version,
      previousLease: old.lease
    )
    totalWrittenBytes &+= UInt64(record.byteCount)
    account(for: record, after: old, isAdded: true)
    if written.previousLease != lease { reattach(from: old, to: record) }
    changes.append(KeyChange(time: time, record: record, previous: old))
    return written
  }

  /// Gives a value to a key that is not there, or that the running command has written before.
  private mutating func putSlowPath(
    _ key: borrowing Span<UInt8>,
    _ value: borrowing Span<UInt8>,
    lease: UInt64
  ) -> PutResult {
    let revision = pendingRevision
    let next = changes.next
    let memory = map.uniqueAllocator()
    var result: KeyRecord?
    var found: KeyRecord?
    map.update(key) { old in
      found = copy old
      let live = old?.isTombstone == false ? copy old : nil
      let isMerged = old?.modified == revision
      // A second write of one command to a key is not a version of its own.
      let version = live.map { isMerged ? $0.version : $0.version + 1 } ?? 1
      let record = memory.make(
        key,
        value,
        KeyRecord.Metadata(
          modified: revision,
          created: live?.created ?? revision,
          version: version,
          lease: lease,
          position: isMerged ? (old?.position ?? next) : next
        )
      )
      result = record
      return record
    }
    guard let result else { preconditionFailure("an update shows the record once") }
    totalWrittenBytes &+= UInt64(result.byteCount)
    let previousLease = found?.lease ?? 0
    didReplace(found, by: result)
    return PutResult(modified: revision, version: result.version, previousLease: previousLease)
  }

  /// Removes a key that is there; answers the version that it had.
  @discardableResult
  mutating func remove(_ key: borrowing Span<UInt8>) -> KeyRecord? {
    let revision = pendingRevision
    let next = changes.next
    let memory = map.uniqueAllocator()
    var result: (old: KeyRecord, tombstone: KeyRecord)?
    map.update(key) { old in
      guard let old = copy old, !old.isTombstone else { return nil }
      let position = old.modified == revision ? old.position : next
      let tombstone = memory.makeTombstone(for: old, revision: revision, position: position)
      result = (old, tombstone)
      return tombstone
    }
    guard let result else { return nil }
    didReplace(result.old, by: result.tombstone)
    return result.old
  }

  /// Notes a change in history, or mends the one that the running command made before.
  private mutating func didReplace(_ old: KeyRecord?, by new: KeyRecord) {
    if let old, new.position < changes.next {
      account(for: old, after: changes[old.position].previous, isAdded: false)
      changes.replaceRecord(at: new.position, with: new)
      account(for: new, after: changes[new.position].previous, isAdded: true)
      replaced.append(old)
    } else {
      changes.append(KeyChange(time: time, record: new, previous: old))
      account(for: new, after: old, isAdded: true)
    }
    reattach(from: old, to: new)
  }

  /// Adds what the change from `previous` to `record` does to the sums, or takes it back.
  private mutating func account(for record: KeyRecord, after previous: KeyRecord?, isAdded: Bool) {
    var hash: UInt64 = 0
    var live: UInt64 = 0
    var history = Self.changeByteCount
    if !record.isTombstone {
      hash &+= record.hash
      live &+= UInt64(record.byteCount)
    }
    if let previous, !previous.isTombstone {
      hash &-= previous.hash
      live &-= UInt64(previous.byteCount)
      history &+= UInt64(previous.byteCount)
    }
    self.hash = isAdded ? self.hash &+ hash : self.hash &- hash
    liveBytes = isAdded ? liveBytes &+ live : liveBytes &- live
    historyBytes = isAdded ? historyBytes &+ history : historyBytes &- history
  }

  /// Notes that a key lives as long as another owner now, or as none.
  private mutating func reattach(from old: KeyRecord?, to new: KeyRecord?) {
    let (before, after) = (old?.lease ?? 0, new?.lease ?? 0)
    guard before != after else { return }
    if before != 0, let old {
      let key = Self.attachmentKey(before, old.key)
      attachments.remove(key.span)
    }
    if after != 0, let new {
      let key = Self.attachmentKey(after, new.key)
      let nothing: [UInt8] = []
      let numbers = KeyRecord.Metadata(modified: 0, created: 0, version: 1, lease: 0, position: 0)
      attachments.set(key.span, nothing.span, numbers)
    }
  }

  /// The key under which ``attachments`` holds a key of an owner.
  static func attachmentKey(_ owner: UInt64, _ key: [UInt8] = []) -> [UInt8] {
    var bytes: [UInt8] = []
    bytes.reserveCapacity(8 + key.count)
    bytes.append(littleEndian: owner.byteSwapped)
    bytes.append(contentsOf: key)
    return bytes
  }

  /// Declares everything before `revision` unreadable.
  mutating func compact(to revision: UInt64) { oldest = max(oldest, revision) }

  /// Declares everything before `revision` unreadable, at a client's wish; a watch may begin with the change that made it.
  mutating func compactOnce(to revision: UInt64) {
    compacted = revision
    compact(to: revision - 1)
  }

  /// The lowest revision that may be read.
  var lowestReadable: UInt64 { max(oldest, compacted) }

  /// The lowest revision that a watch can start from.
  var lowestWatchable: UInt64 { max(oldest + 1, compacted) }

  /// The version of a key that `newest` was at `revision`, or nil if it was not there; and how many versions were
  /// looked at.
  func version(of newest: KeyRecord, at revision: UInt64) -> (record: KeyRecord?, looks: Int) {
    let (record, looks) = changes.version(of: newest, at: revision)
    return (record?.isTombstone == true ? nil : record, looks)
  }

  /// Forgets the oldest change, and what it alone kept; answers the bytes of that.
  mutating func discardOldestChange() -> Int {
    let change = changes.removeFirst()
    let memory = map.uniqueAllocator()
    oldest = max(oldest, change.revision)
    historyBytes &-= Self.changeByteCount
    let byteCount = Int(change.previousByteCount)
    if change.replacesVersion { historyBytes &-= UInt64(byteCount) }
    if let previous = change.previous {
      if change.replacesEvicted {
        values.remove(previous)
        memory.deallocate(previous)
      } else {
        memory.deallocate(previous, byteCount: byteCount)
      }
    }
    guard change.isRemoval else { return byteCount }
    let tombstone = change.record
    let removed = tombstone.withKey { key -> KeyRecord? in
      guard let newest = map.find(key), newest.isSameVersion(as: tombstone) else { return nil }
      return map.take(key)
    }
    if let removed { memory.deallocate(removed) }
    return byteCount
  }
}

extension MVCCStore {
  /// A keyspace to be filled from a snapshot.
  init(revision: UInt64, oldest: UInt64, compacted: UInt64 = 0, firstChange: UInt64) {
    self.init()
    self.revision = revision
    self.oldest = oldest
    self.compacted = compacted
    changes = ChangeLog(startingAt: firstChange)
    transactionStart = firstChange
  }

  /// Adds what a key's newest version means for the sums.
  @inline(__always)
  mutating func account(forRestored record: KeyRecord) {
    if !record.isTombstone {
      hash &+= record.hash
      liveBytes &+= UInt64(record.byteCount)
    }
    if record.lease != 0 { reattach(from: nil, to: record) }
  }

  /// Adds a change whose version is in the map, or is its own.
  mutating func didRestore(_ change: KeyChange, isOfMap: Bool) {
    historyBytes &+= Self.changeByteCount
    if change.replacesVersion { historyBytes &+= UInt64(change.previousByteCount) }
    changes.append(change)
    if isOfMap { _ = changes.takeOwnership(ofRecordAt: changes.next - 1) }
    transactionStart = changes.next
  }
}

/// A copy that is written as a snapshot gives away what it holds.
extension MVCCStore {
  /// Gives the newest versions away, in the order of their keys; no key is found afterwards.
  mutating func takeRecords() -> RecordStream {
    attachments = RecordTree()
    return map.takeAll()
  }

  /// Lets go of all versions, once nobody asks for one any more.
  mutating func releaseRecords() {
    map = RecordTree()
    values = EvictedValues()
    changes = ChangeLog(startingAt: changes.next)
  }

  /// Lets go of changes that were read, a piece at a time.
  mutating func releaseChanges(before position: UInt64) { changes.releaseChunk(before: position) }
}
