package import RoostBase
import Synchronization

/// The thresholds that control the eviction of values from memory.
package struct MemoryLimits: Equatable, Sendable {
  /// The number of bytes that keys and values may use before values are evicted to snapshot files.
  package var byteCount = Int.max
  /// The minimum size in bytes of a value that can be evicted.
  ///
  /// Evicting a smaller value would save too little memory.
  package var minValueSize = Footprint.minEvictableSize
  /// The space amplification at which the next snapshot is written in full instead of
  /// incrementally.
  ///
  /// Space amplification is the size of the snapshot files divided by the size of the data that is
  /// still referenced in them.
  package var spaceAmplification = 2
  /// The minimum headroom, in bytes.
  ///
  /// Headroom is how much memory usage may grow during an eviction before writes are throttled.
  package var minHeadroom = 16 << 20
  /// The most headroom that the process has memory for, in bytes.
  package var maxHeadroom = Int.max
  /// The backlog of committed but unapplied bytes at which replication to this node pauses.
  ///
  /// A backlog can build up while a snapshot loads, for example. Replication resumes at half this
  /// size.
  package var maxUnappliedByteCount = 256 << 20

  /// The size of the state above which no entries are applied until values have been evicted.
  ///
  /// Throttling alone isn't enough, because a short request can copy a large evicted value.
  package var maxByteCount = Int.max

  /// The headroom in bytes.
  package var headroom: Int { max(min(byteCount / 2, maxHeadroom), minHeadroom) }

  package init() {}
}

/// A handle for reading values from a snapshot file by their offsets in the snapshot stream.
///
/// The file remains readable for the lifetime of the handle, even after it's unlinked.
package struct ValueFile: Sendable {
  /// A function that reads a byte range, returning `nil` on failure or if a nonblocking read would
  /// block.
  package typealias Read =
    @Sendable (_ offset: UInt64, _ byteCount: Int, _ isBlocking: Bool) -> [UInt8]?

  /// The size of the file.
  let byteCount: Int
  let read: Read

  package init(byteCount: Int, read: @escaping Read) {
    self.byteCount = byteCount
    self.read = read
  }
}

/// The on-disk location of an evicted value.
struct ValueLocation: Equatable {
  /// The last log index of the snapshot that contains the value.
  let snapshot: UInt64
  /// The offset of the value in the snapshot stream.
  let offset: UInt64
}

/// A linked list of the evicted values that couldn't be read without blocking.
///
/// The list is append-only, so it doesn't need a lock.
package final class MissingValues: Sendable {
  /// A closure that performs the blocking read, or `nil` for the sentinel head node.
  private let read: (@Sendable () -> Void)?
  private let next = AtomicLazyReference<MissingValues>()

  fileprivate init(_ read: (@Sendable () -> Void)? = nil) { self.read = read }

  fileprivate var isEmpty: Bool { next.load() == nil }

  fileprivate func add(_ file: ValueFile, _ offset: UInt64, _ byteCount: Int) {
    var last = self
    while let next = last.next.load() { last = next }
    _ = last.next.storeIfNil(MissingValues { _ = file.read(offset, byteCount, true) })
  }

  /// Reads every value in the list to load it into the page cache.
  ///
  /// This method blocks, so call it from a background thread.
  package func fetch() {
    var cursor = next.load()
    while let node = cursor {
      node.read?()
      cursor = node.next.load()
    }
  }
}

/// The snapshot files that hold a store's evicted values.
///
/// Each copy of the store keeps the files that it references open.
struct EvictedValues: Sendable {
  private struct FileEntry {
    let snapshot: UInt64
    let file: ValueFile
    /// The number of records whose values are in the file.
    var count = 0
    /// The total size of those values.
    var byteCount: UInt64 = 0
  }

  /// The referenced files, oldest first.
  ///
  /// There are few enough that a linear search is faster than hashing.
  private var files: [FileEntry] = []
  /// The total size of the evicted values.
  private(set) var byteCount: UInt64 = 0
  private(set) var count = 0
  /// Whether reads may block on disk I/O.
  private var isBlocking = true
  private var missingValues = MissingValues()
  /// The values that failed verification or couldn't be read.
  var corruptValues = CorruptValueSet()
  /// The verified values by change position, or `nil` if reads aren't cached.
  ///
  /// A cached value can be read again without any risk of failure.
  var cache: InsertOnlyMap<[UInt8]>?

  var isEmpty: Bool { count == 0 }

  /// The indices of the snapshots that hold evicted values.
  var snapshots: Set<UInt64> { Set(files.map(\.snapshot)) }

  /// Returns the total size of the values that are evicted to a snapshot's file.
  func byteCount(in snapshot: UInt64) -> UInt64 {
    files.first { $0.snapshot == snapshot }?.byteCount ?? 0
  }

  /// The total size of the referenced snapshot files.
  var fileByteCount: Int { files.reduce(0) { $0 + $1.file.byteCount } }

  /// Registers a record whose value is evicted to `file`.
  mutating func add(_ record: KeyRecord, in file: ValueFile) {
    if add(record) { return }
    files.append(FileEntry(snapshot: record.valueLocation.snapshot, file: file))
    _ = add(record)
  }

  /// Registers an evicted record, or returns `false` if its file isn't tracked yet.
  @inline(__always)
  mutating func add(_ record: KeyRecord) -> Bool {
    let index = fileIndex(of: record.valueLocation.snapshot)
    guard index >= 0 else { return false }
    files[index].count += 1
    files[index].byteCount += UInt64(record.valueByteCount)
    count += 1
    byteCount += UInt64(record.valueByteCount)
    return true
  }

  /// Unregisters an evicted record, releasing its file if no other records reference it.
  mutating func remove(_ record: KeyRecord) {
    count -= 1
    byteCount -= UInt64(record.valueByteCount)
    let index = fileIndex(of: record.valueLocation.snapshot)
    files[index].count -= 1
    files[index].byteCount -= UInt64(record.valueByteCount)
    if files[index].count == 0 { files.remove(at: index) }
  }

  /// Returns the index of the snapshot in `files`, or -1 if it isn't tracked.
  @inline(__always)
  private func fileIndex(of snapshot: UInt64) -> Int {
    var index = files.count - 1
    while index >= 0, files[index].snapshot != snapshot { index -= 1 }
    return index
  }

  private func file(of snapshot: UInt64) -> ValueFile {
    let index = fileIndex(of: snapshot)
    precondition(index >= 0, "snapshot file of an evicted value is not open")
    return files[index].file
  }

  /// Reads an evicted value, returning zeros if the read fails.
  ///
  /// The caller must discard anything computed from the zeros. Corruption is reported by
  /// ``takeCorruptValues()``, and reads that would have blocked by ``endNonblockingReads()``.
  func read(_ record: KeyRecord) -> [UInt8] {
    verifiedValue(of: record) ?? [UInt8](repeating: 0, count: record.valueByteCount)
  }

  /// Reads an evicted value, or reports the failure and returns `nil`.
  func verifiedValue(of record: KeyRecord) -> [UInt8]? {
    if let value = cache?[record.position] { return value }
    let (location, byteCount) = (record.valueLocation, record.valueByteCount)
    let file = file(of: location.snapshot)
    let value = file.read(location.offset, byteCount, isBlocking)
    if let value, record.matchesValue(value) {
      cache?.insert(value, for: record.position)
      return value
    }
    if value == nil, !isBlocking {
      missingValues.add(file, location.offset, byteCount)
    } else {
      corruptValues.insert(record)
    }
    return nil
  }

  /// Removes and returns the corrupt values found since the last call, starting with the earliest.
  mutating func takeCorruptValues() -> [ValueID] {
    guard !corruptValues.isEmpty else { return [] }
    defer { corruptValues = CorruptValueSet() }
    return corruptValues.values
  }

  /// Makes reads nonblocking until ``endNonblockingReads()`` is called.
  mutating func beginNonblockingReads() {
    guard !isEmpty else { return }
    isBlocking = false
    if !missingValues.isEmpty { missingValues = MissingValues() }
  }

  /// Restores blocking reads and returns any values that couldn't be read without blocking.
  mutating func endNonblockingReads() -> MissingValues? {
    defer { isBlocking = true }
    return isBlocking || missingValues.isEmpty ? nil : missingValues
  }
}

extension KeyRecord {
  /// Calls `body` with the bytes of the value, reading them from disk if the value is evicted.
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

  /// Returns whether `value` matches the record's length and checksum.
  func matchesValue(_ value: [UInt8]) -> Bool {
    var crc = withKey { CRC32C(of: $0) }
    crc.update(with: value.span)
    return value.count == valueByteCount && crc.value == checksum
  }
}

/// A batch of values located by scanning a snapshot file, to be evicted or reloaded.
package struct ScannedValues: Sendable {
  struct Location {
    /// The range of the key in ``keys``.
    let key: Range<Int>
    /// The record's change log position, which identifies its version.
    let position: UInt64
    let offset: UInt64
    /// The range of the value in ``values``.
    let value: Range<Int>
  }

  /// Whether the batch includes the values' bytes in addition to their locations.
  let hasValues: Bool
  private(set) var values: [UInt8] = []
  private(set) var keys: [UInt8] = []
  private(set) var locations: [Location] = []

  init(withValues hasValues: Bool = false) { self.hasValues = hasValues }

  /// Decodes a snapshot record and adds it to the batch if it has an inline value of at least
  /// `minSize` bytes.
  ///
  /// `end` is the offset in the snapshot stream at which `item` ends.
  mutating func add(
    _ item: inout Span<UInt8>,
    endingAt end: UInt64,
    minSize: Int
  ) throws(WireError) {
    let start = item.extracting(...)
    let record = try RecordImage(decoding: &item)
    guard record.reference == nil, record.valueByteCount >= minSize else { return }
    let key = start.extracting(record.key)
    let valueStart = values.count
    if hasValues { values.append(contentsOf: start.extracting(record.value)) }
    locations.append(
      Location(
        key: keys.count..<keys.count + key.count,
        position: record.metadata.position,
        offset: end - UInt64(item.count) - UInt64(record.valueByteCount),
        value: valueStart..<values.count
      )
    )
    keys.append(contentsOf: key)
  }
}

extension MVCCStore {
  /// Evicts a batch of values to a snapshot file.
  ///
  /// Values that are already evicted are redirected to the new file. Resident values stay in memory
  /// if `all` is `false` or if they have been superseded.
  mutating func evict(
    _ batch: ScannedValues,
    to file: ValueFile,
    of snapshot: UInt64,
    all: Bool
  ) {
    forEachPrefetched(in: batch) { $0.evict($1, of: batch, to: file, snapshot, all) }
  }

  /// Reloads a batch of evicted values into memory, skipping keys modified since the snapshot.
  mutating func reload(_ batch: ScannedValues, from snapshot: UInt64) {
    forEachPrefetched(in: batch) { $0.reload($1, of: batch, from: snapshot) }
  }

  /// Calls `body` with each location in the batch, prefetching the records in groups.
  private mutating func forEachPrefetched(
    in batch: ScannedValues,
    _ body: (inout MVCCStore, ScannedValues.Location) -> Void
  ) {
    var next = 0
    while next < batch.locations.count {
      let group = batch.locations[
        next..<min(next + RecordTree.prefetchWidth, batch.locations.count)
      ]
      var keys = InlineArray<16, Range<Int>>(repeating: 0..<0)
      for (index, location) in group.enumerated() { keys[index] = location.key }
      tree.prefetch(keys, count: group.count, in: batch.keys)
      for location in group { body(&self, location) }
      next += group.count
    }
  }

  private mutating func evict(
    _ location: ScannedValues.Location,
    of batch: ScannedValues,
    to file: ValueFile,
    _ snapshot: UInt64,
    _ includesResident: Bool
  ) {
    let key = batch.keys.span.extracting(location.key)
    guard let slot = unsafe tree.pointerToLiveRecord(key), case let old = unsafe slot.pointee,
      old.position == location.position
    else {
      let destination = ValueLocation(snapshot: snapshot, offset: location.offset)
      return relocateSuperseded(key, at: location.position, to: destination, in: file)
    }
    guard includesResident || old.isEvicted else { return }
    let allocator = tree.uniqueAllocator()
    let new = allocator.make(
      evicting: old,
      to: ValueLocation(snapshot: snapshot, offset: location.offset)
    )
    // SAFETY: The tree hasn't been modified since it returned the pointer.
    unsafe slot.pointee = new
    if new.position >= changes.firstPosition { changes.replaceRecord(at: new.position, with: new) }
    evictedValues.add(new, in: file)
    if old.isEvicted { evictedValues.remove(old) }
    allocator.deallocate(old)
  }
}

extension MVCCStore {
  private mutating func reload(
    _ location: ScannedValues.Location,
    of batch: ScannedValues,
    from snapshot: UInt64
  ) {
    let key = batch.keys.span.extracting(location.key)
    guard let slot = unsafe tree.pointerToLiveRecord(key), case let old = unsafe slot.pointee,
      old.isEvicted, old.valueLocation == ValueLocation(snapshot: snapshot, offset: location.offset)
    else { return }
    let allocator = tree.uniqueAllocator()
    let new = allocator.make(key, batch.values.span.extracting(location.value), old.metadata)
    guard new.checksum == old.checksum else {
      evictedValues.corruptValues.insert(old)
      return allocator.deallocate(new)
    }
    // SAFETY: The tree hasn't been modified since it returned the pointer.
    unsafe slot.pointee = new
    if new.position >= changes.firstPosition { changes.replaceRecord(at: new.position, with: new) }
    evictedValues.remove(old)
    allocator.deallocate(old)
  }

  /// Moves superseded records out of retired segments, processing up to `steps` changes.
  ///
  /// Returns the position to resume from, or `nil` if no changes remain.
  mutating func defragmentHistory(from position: UInt64, steps: Int) -> UInt64? {
    let start = max(position, changes.firstPosition)
    guard start < changes.nextPosition else { return nil }
    let end = min(start + UInt64(steps), changes.nextPosition)
    for position in start..<end {
      guard let old = changes[position].previous, !old.isEvicted else { continue }
      let allocator = tree.uniqueAllocator()
      guard allocator.isInRetiredSegment(old) else { continue }
      let new = allocator.make(copyOf: old)
      changes.replacePrevious(at: position, with: new)
      allocator.deallocate(old)
    }
    return end
  }
}

/// The eviction interface used by the replica.
extension ReplicatedState {
  /// The memory used by keys, values, and their history.
  package var memoryByteCount: Int { keyspace.tree.allocator?.byteCount ?? 0 }

  /// The total size of the keys and values written to this state, for measuring differences.
  package var writtenByteCount: UInt64 { keyspace.totalWrittenBytes }
  /// The total size of the values that are stored only on disk.
  package var evictedByteCount: UInt64 { keyspace.evictedValues.byteCount }

  /// The indices of the snapshots that hold evicted values.
  package var snapshotsInUse: Set<UInt64> { keyspace.evictedValues.snapshots }

  /// Returns the total size of the values that are evicted to a snapshot's file.
  package func evictedByteCount(in snapshot: LogIndex) -> UInt64 {
    keyspace.evictedValues.byteCount(in: snapshot.rawValue)
  }

  /// The total size of the referenced snapshot files divided by the size of their still-used data.
  package var spaceAmplification: Int {
    // The approximate number of bytes that a snapshot stores alongside each value.
    let overhead = 80
    let usedByteCount =
      Int(keyspace.evictedValues.byteCount) + overhead * keyspace.evictedValues.count
    return keyspace.evictedValues.fileByteCount / max(usedByteCount, 1)
  }

  /// Makes reads nonblocking until ``endNonblockingReads()`` is called.
  package mutating func beginNonblockingReads() { keyspace.evictedValues.beginNonblockingReads() }

  /// Restores blocking reads and returns any values that couldn't be read without blocking.
  ///
  /// If the result isn't `nil`, discard the results of all reads since ``beginNonblockingReads()``.
  package mutating func endNonblockingReads() -> MissingValues? {
    keyspace.evictedValues.endNonblockingReads()
  }

  /// Directs new records to fresh segments so that eviction can free the existing segments
  /// entirely.
  package mutating func prepareForEviction() { keyspace.tree.uniqueAllocator().retireSegments() }

  /// Defragments part of the history after an eviction, and returns whether defragmentation is
  /// complete.
  package mutating func defragmentHistory(from position: inout UInt64, steps: Int) -> Bool {
    guard let next = keyspace.defragmentHistory(from: position, steps: steps) else {
      return true
    }
    position = next
    return false
  }

  /// Reloads a batch of evicted values into memory.
  package mutating func reload(_ batch: ScannedValues, from snapshot: LogIndex) {
    keyspace.reload(batch, from: snapshot.rawValue)
  }

  /// Evicts a batch of values to the snapshot file that contains them.
  ///
  /// If `all` is `false`, resident values stay in memory, and only values that are already evicted
  /// are redirected to the new file.
  package mutating func evict(
    _ batch: ScannedValues,
    to file: ValueFile,
    of snapshot: LogIndex,
    all: Bool
  ) {
    keyspace.evict(batch, to: file, of: snapshot.rawValue, all: all)
  }
}
