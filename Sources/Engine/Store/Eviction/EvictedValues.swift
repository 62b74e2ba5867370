package import RoostBase
import Synchronization

/// When the values of a state leave memory, and which of them.
package struct MemoryLimits: Equatable, Sendable {
  /// Above so many bytes of keys and values in memory, values are left to the files of snapshots.
  package var byteCount = Int.max
  /// Shorter values stay: to say where they lie takes as much.
  package var shortestValue = 128
  /// Once the files are so many times as long as what is in use of them, the next snapshot leans on none.
  package var spaceAmplification = 2
  /// While values leave memory at least so much more is taken before writes slow down.
  package var leastGrowth = 16 << 20

  package init() {}
}

/// Tells that a value is not on the disk any more as it was when the node started.
///
/// Whoever reads values notices it, on any thread. What the state then says is wrong: its owner must not let anything out any more, and
/// end.
package final class ValueFault: Sendable {
  /// The snapshot whose file is damaged; 0: none.
  private let snapshot = Atomic<UInt64>(0)

  package init() {}

  func note(_ snapshot: UInt64) { self.snapshot.store(snapshot, ordering: .releasing) }

  /// What is wrong, if anything is.
  package var reason: String? {
    let snapshot = snapshot.load(ordering: .acquiring)
    guard snapshot > 0 else { return nil }
    return "a value in the snapshot through \(snapshot) can't be read as it was written"
  }
}

/// The file of a snapshot, by the bytes of the state in it.
///
/// It stays readable for as long as somebody has this, also when the file has no name any more.
package struct ValueFile: Sendable {
  /// Bytes from an offset on; nil if they can't be had, or not without waiting for the disk and `waits` is false.
  package typealias Read =
    @Sendable (_ offset: UInt64, _ byteCount: Int, _ waits: Bool) -> [UInt8]?

  /// How long the file is.
  let byteCount: Int
  let read: Read
  let fault: ValueFault

  package init(byteCount: Int, fault: ValueFault, read: @escaping Read) {
    self.byteCount = byteCount
    self.fault = fault
    self.read = read
  }
}

/// Where a value lies that is not in memory.
struct ValueLocation: Equatable {
  /// The snapshot, by the last entry in it.
  let snapshot: UInt64
  /// Where the value begins among the bytes of the state there.
  let offset: UInt64
}

/// A value that somebody wanted who must not wait for a disk, and what was wanted after it.
///
/// The list only grows, so nobody needs a lock.
package final class MissingValues: Sendable {
  /// Nil for the front of the list.
  private let read: (@Sendable () -> Void)?
  private let next = AtomicLazyReference<MissingValues>()

  fileprivate init(_ read: (@Sendable () -> Void)? = nil) { self.read = read }

  fileprivate var isEmpty: Bool { next.load() == nil }

  fileprivate func add(_ file: ValueFile, _ offset: UInt64, _ byteCount: Int) {
    var last = self
    while let next = last.next.load() { last = next }
    _ = last.next.storeIfNil(MissingValues { _ = file.read(offset, byteCount, true) })
  }

  /// Reads all of them, so that the system has them at hand; for another thread.
  package func fetch() {
    var place = next.load()
    while let value = place {
      value.read?()
      place = value.next.load()
    }
  }
}

/// The files that have the values which a keyspace does not hold in memory.
///
/// Copies of the keyspace keep the files that they need.
struct EvictedValues: Sendable {
  private struct Use {
    let snapshot: UInt64
    let file: ValueFile
    /// Versions whose values lie there.
    var count = 0
  }

  /// Few, so that a look at all of them takes less than a hash; the newest last.
  private var uses: [Use] = []
  /// The bytes of all values that lie in files.
  private(set) var byteCount: UInt64 = 0
  private(set) var count = 0
  /// Whether whoever reads a value waits for the disk, and what was asked for in vain by those who did not.
  private var waits = true
  private var missing = MissingValues()

  var isEmpty: Bool { count == 0 }

  /// The snapshots in whose files values lie.
  var snapshots: Set<UInt64> { Set(uses.map(\.snapshot)) }

  /// How long these files are together.
  var fileByteCount: Int { uses.reduce(0) { $0 + $1.file.byteCount } }

  /// What is wrong with one of the files, if anything was noticed.
  var fault: String? { uses.first?.file.fault.reason }

  /// Notes that a version's value lies in a file.
  mutating func add(_ record: KeyRecord, in file: ValueFile) {
    if add(record) { return }
    uses.append(Use(snapshot: record.valueLocation.snapshot, file: file))
    _ = add(record)
  }

  /// The same if another value lies in that file; false if not.
  @inline(__always)
  mutating func add(_ record: KeyRecord) -> Bool {
    let place = use(of: record.valueLocation.snapshot)
    guard place >= 0 else { return false }
    uses[place].count += 1
    count += 1
    byteCount += UInt64(record.valueByteCount)
    return true
  }

  /// Notes that a version is forgotten whose value lies in a file.
  mutating func remove(_ record: KeyRecord) {
    count -= 1
    byteCount -= UInt64(record.valueByteCount)
    let place = use(of: record.valueLocation.snapshot)
    uses[place].count -= 1
    if uses[place].count == 0 { uses.remove(at: place) }
  }

  /// Where a snapshot stands in the list; -1: nowhere.
  @inline(__always)
  private func use(of snapshot: UInt64) -> Int {
    var place = uses.count - 1
    while place >= 0, uses[place].snapshot != snapshot { place -= 1 }
    return place
  }

  private func file(of snapshot: UInt64) -> ValueFile {
    let place = use(of: snapshot)
    precondition(place >= 0, "a value's file is kept as long as the value")
    return uses[place].file
  }

  /// Reads the value of a version that lies in a file.
  ///
  /// What can't be had is zeros, and is told: by ``ValueFault`` if it is damaged, by ``endNonblockingReads()`` if the disk would have to be
  /// waited for.
  func read(_ record: KeyRecord) -> [UInt8] {
    let (place, byteCount) = (record.valueLocation, record.valueByteCount)
    let file = file(of: place.snapshot)
    let value = file.read(place.offset, byteCount, waits)
    if let value, record.isValue(value) { return value }
    if value == nil, !waits {
      missing.add(file, place.offset, byteCount)
    } else {
      file.fault.note(place.snapshot)
    }
    return [UInt8](repeating: 0, count: byteCount)
  }

  /// Tells that a value in a file is not what it was.
  func reportFault(of record: KeyRecord) {
    file(of: record.valueLocation.snapshot).fault.note(record.valueLocation.snapshot)
  }

  /// Lets nobody wait for the disk from now on; nobody does anyhow while no value lies in a file.
  mutating func beginNonblockingReads() {
    guard !isEmpty else { return }
    waits = false
    if !missing.isEmpty { missing = MissingValues() }
  }

  /// Lets everybody wait again; answers what was asked for in vain meanwhile, if anything was.
  mutating func endNonblockingReads() -> MissingValues? {
    defer { waits = true }
    return waits || missing.isEmpty ? nil : missing
  }
}

extension KeyRecord {
  /// Lends the value's bytes, wherever they lie.
  @inline(__always)
  func withValue<Result>(
    from values: borrowing EvictedValues,
    _ body: (borrowing Span<UInt8>) -> Result
  ) -> Result {
    guard isEvicted else { return withValue(body) }
    let value = values.read(self)
    return body(value.span)
  }

  func value(from values: borrowing EvictedValues) -> [UInt8] {
    withValue(from: values) { $0.copied() }
  }

  /// Whether these bytes are the value, as far as the checksum tells.
  func isValue(_ value: [UInt8]) -> Bool {
    var sum = withKey { CRC32C(of: $0) }
    sum.update(with: value.span)
    return value.count == valueByteCount && sum.value == checksum
  }
}

/// Values of a snapshot that its file has as well as memory, by their keys.
package struct FoundValues: Sendable {
  struct Location {
    /// Where the key lies in ``keys``.
    let key: Range<Int>
    /// Of the change that made the version.
    let position: UInt64
    let offset: UInt64
    /// Where the value lies in ``values``.
    let value: Range<Int>
  }

  /// Whether values are wanted, and not only where they lie.
  let hasValues: Bool
  private(set) var values: [UInt8] = []
  private(set) var keys: [UInt8] = []
  private(set) var places: [Location] = []

  init(withValues hasValues: Bool = false) { self.hasValues = hasValues }

  /// Takes note of a record, as a snapshot carries it, if its value stands there and is no shorter than `shortest`.
  ///
  /// The item ends at `end` among the bytes of the state.
  mutating func add(
    _ item: inout Span<UInt8>,
    endingAt end: UInt64,
    shortest: Int
  ) throws(WireError) {
    let start = item.extracting(...)
    let record = try RecordImage(decoding: &item)
    guard record.reference == nil, record.valueByteCount >= shortest else { return }
    let key = start.extracting(record.key)
    let valueStart = values.count
    if hasValues { values.append(contentsOf: start.extracting(record.value)) }
    places.append(
      Location(
        key: keys.count..<keys.count + key.count,
        position: record.numbers.position,
        offset: end - UInt64(item.count) - UInt64(record.valueByteCount),
        value: valueStart..<values.count
      )
    )
    keys.append(contentsOf: key)
  }
}

extension MVCCStore {
  /// Leaves values to the file that has them; those that have changed meanwhile stay.
  ///
  /// If it is not for `all`, memory gives up none: only those are named anew that lie in files already.
  mutating func evict(
    _ found: FoundValues,
    to file: ValueFile,
    of snapshot: UInt64,
    all: Bool
  ) {
    forEachPrefetched(up: found) { $0.evict($1, of: found, to: file, snapshot, all) }
  }

  /// Takes values back into memory from the file of a snapshot; those that have changed meanwhile stay.
  mutating func reload(_ found: FoundValues, from snapshot: UInt64) {
    forEachPrefetched(up: found) { $0.reload($1, of: found, from: snapshot) }
  }

  /// Goes through what was found, and brings near where it lies in memory.
  private mutating func forEachPrefetched(
    up found: FoundValues,
    _ body: (inout MVCCStore, FoundValues.Location) -> Void
  ) {
    var next = 0
    while next < found.places.count {
      let group = found.places[next..<min(next + RecordTree.prefetchWidth, found.places.count)]
      var keys = InlineArray<16, Range<Int>>(repeating: 0..<0)
      for (index, place) in group.enumerated() { keys[index] = place.key }
      map.prefetch(keys, count: group.count, in: found.keys)
      for place in group { body(&self, place) }
      next += group.count
    }
  }

  private mutating func evict(
    _ found: FoundValues.Location,
    of all: FoundValues,
    to file: ValueFile,
    _ snapshot: UInt64,
    _ movesAll: Bool
  ) {
    let key = all.keys.span.extracting(found.key)
    guard let place = unsafe map.pointerToLiveRecord(key), case let old = unsafe place.pointee,
      old.position == found.position, movesAll || old.isEvicted
    else { return }
    let memory = map.uniqueAllocator()
    let new = memory.make(
      storing: old,
      at: ValueLocation(snapshot: snapshot, offset: found.offset)
    )
    // SAFETY: the map has not been changed since it told the place.
    unsafe place.pointee = new
    if new.position >= changes.first { changes.replaceRecord(at: new.position, with: new) }
    values.add(new, in: file)
    if old.isEvicted { values.remove(old) }
    memory.deallocate(old)
  }
}

extension MVCCStore {
  private mutating func reload(
    _ found: FoundValues.Location,
    of all: FoundValues,
    from snapshot: UInt64
  ) {
    let key = all.keys.span.extracting(found.key)
    guard let place = unsafe map.pointerToLiveRecord(key), case let old = unsafe place.pointee,
      old.isEvicted, old.valueLocation == ValueLocation(snapshot: snapshot, offset: found.offset)
    else { return }
    let memory = map.uniqueAllocator()
    let new = memory.make(key, all.values.span.extracting(found.value), old.metadata)
    guard new.checksum == old.checksum else {
      values.reportFault(of: old)
      return memory.deallocate(new)
    }
    // SAFETY: the map has not been changed since it told the place.
    unsafe place.pointee = new
    if new.position >= changes.first { changes.replaceRecord(at: new.position, with: new) }
    values.remove(old)
    memory.deallocate(old)
  }

  /// Moves what history alone has out of memory that is given up, from a change on; answers where to go on, or nil after the last.
  mutating func defragmentHistory(from position: UInt64, steps: Int) -> UInt64? {
    let start = max(position, changes.first)
    guard start < changes.next else { return nil }
    let end = min(start + UInt64(steps), changes.next)
    for position in start..<end {
      guard let old = changes[position].previous, !old.isEvicted else { continue }
      let memory = map.uniqueAllocator()
      guard memory.isInRetiredSegment(old) else { continue }
      let new = old.withKey { key in
        old.withValue { value in memory.make(key, value, old.metadata) }
      }
      changes.replacePrevious(at: position, with: new)
      memory.deallocate(old)
    }
    return end
  }
}

/// What whoever runs a state does with values in files.
extension ReplicatedState {
  /// What keys, values and their history take in memory.
  package var memoryByteCount: Int { keyspace.map.memory?.byteCount ?? 0 }

  /// How many bytes of values lie in files alone.
  package var evictedByteCount: UInt64 { keyspace.values.byteCount }

  /// The snapshots whose files have values that memory has not.
  package var snapshotsInUse: Set<UInt64> { keyspace.values.snapshots }

  /// How many times as long these files are as what is in use of them.
  package var spaceAmplification: Int {
    // What stands beside a value in the file of a snapshot, about.
    let overhead = 80
    let used = Int(keyspace.values.byteCount) + overhead * keyspace.values.count
    return keyspace.values.fileByteCount / max(used, 1)
  }

  /// Lets no read wait for the disk until ``endNonblockingReads()``.
  package mutating func beginNonblockingReads() { keyspace.values.beginNonblockingReads() }

  /// What the reads since ``beginNonblockingReads()`` would have had to wait for; unless it is nil, their answers are of no use.
  package mutating func endNonblockingReads() -> MissingValues? {
    keyspace.values.endNonblockingReads()
  }

  /// Sees to it that memory comes free as a whole once values leave it: what is written from now on lies elsewhere.
  package mutating func prepareForEviction() { keyspace.map.uniqueAllocator().retireSegments() }

  /// Moves history together after values have left memory, some of it at a time; answers whether it is done.
  package mutating func defragmentHistory(from position: inout UInt64, steps: Int) -> Bool {
    guard let next = keyspace.defragmentHistory(from: position, steps: steps) else {
      keyspace.map.uniqueAllocator().releaseIdleSegments()
      return true
    }
    position = next
    return false
  }

  /// Takes values back into memory from the file of a snapshot.
  package mutating func reload(_ found: FoundValues, from snapshot: LogIndex) {
    keyspace.reload(found, from: snapshot.rawValue)
  }

  /// Leaves values to the file of a snapshot that has them.
  ///
  /// If it is not for `all`, memory gives up none: only those are named anew that lie in files already.
  package mutating func evict(
    _ found: FoundValues,
    to file: ValueFile,
    of snapshot: LogIndex,
    all: Bool
  ) {
    keyspace.evict(found, to: file, of: snapshot.rawValue, all: all)
  }
}
