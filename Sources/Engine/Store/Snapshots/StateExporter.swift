package import RoostBase
package import RoostWire

/// An incremental iterator over a copy of the state, in the order that etcd stores its data.
///
/// It returns the keys by revision, then the leases by ID, and then everything but the keys as a
/// snapshot stream. A copy of the exporter returns the same items again.
package struct StateExporter: Sendable {
  package enum Item: Sendable {
    /// A live key, or a deletion at the latest revision, which has a version of 0.
    case key(KeyValue, valueByteCount: Int)
    case endOfKeys
    /// A lease, or a session that has keys, with its TTL in nanoseconds or 0 if it has ended.
    case lease(id: LeaseNumber, ttl: UInt64)
    case endOfLeases
    /// A chunk that ``StateDecoder`` accepts.
    case stateChunk([UInt8])
    case end
  }

  private enum Section { case keys, leases, otherState }

  /// Whether keys include their values, which aren't needed to measure the output.
  package var includesValues = true
  /// The reason that the export failed, or `nil` if it hasn't failed.
  package private(set) var failure: SnapshotFailure?

  /// The state without its keys.
  private let otherState: ReplicatedState
  private let allRecords: RecordStream
  private let attachments: RecordTree
  private var encoder: StateEncoder
  private var section = Section.keys
  private var sorter: BatchSorter
  private var unscannedRecords: RecordStream
  /// The next slot to scan, counting the session slots after the lease slots.
  private var nextSlot = 0
  /// The sum of the hashes of the live records that haven't been returned.
  private var remainingHash: UInt64

  /// Creates an exporter that sorts at least `minBatchSize` items at a time.
  package init(of state: ReplicatedState, minBatchSize: Int) {
    var keyspace = state.keyspace
    // Each batch needs a scan, so limiting their number keeps the total work linear.
    let itemCount = max(keyspace.tree.count, state.leases.count)
    sorter = BatchSorter(capacity: max(minBatchSize, itemCount / 16))
    remainingHash = keyspace.hash
    attachments = keyspace.attachments
    allRecords = keyspace.takeRecords()
    unscannedRecords = allRecords
    var otherState = state
    let revision = keyspace.revision
    otherState.keyspace = MVCCStore(revision: revision, oldestRevision: revision, firstChange: 0)
    self.otherState = otherState
    encoder = StateEncoder(backupOf: otherState)
  }

  package var revision: Revision { otherState.revision }
  package var epoch: UInt64 { otherState.epoch }
  package var isAuthEnabled: Bool { otherState.users.isAuthEnabled }

  /// Returns the next item, or `nil` if the budget ran out or there was a ``failure``.
  package mutating func next(_ budget: inout WorkBudget) -> Item? {
    while !budget.isExhausted, failure == nil {
      guard section != .otherState else { return nextStateChunk(&budget) }
      if sorter.isCollecting {
        sorter.isCollecting = section == .keys ? scanRecord(&budget) : scanSlot(&budget)
      } else if sorter.sortOne(&budget) {
        continue
      } else if let entry = sorter.takeFirst() {
        guard let record = entry.record else {
          return .lease(id: LeaseNumber(entry.major), ttl: entry.minor)
        }
        return item(for: record, &budget)
      } else if sorter.hasMoreBatches {
        sorter.beginNextBatch()
        unscannedRecords = allRecords
        nextSlot = 0
      } else {
        return finishSection()
      }
    }
    return nil
  }

  private mutating func finishSection() -> Item? {
    guard remainingHash == 0 else {
      failure = .memoryCorruption("the keys do not match the state hash")
      return nil
    }
    sorter = BatchSorter(capacity: sorter.capacity)
    section = section == .keys ? .leases : .otherState
    return section == .leases ? .endOfKeys : .endOfLeases
  }

  /// Offers the next record to the sorter, or returns `false` if there are no more.
  private mutating func scanRecord(_ budget: inout WorkBudget) -> Bool {
    var found: KeyRecord?
    _ = unscannedRecords.next { record in found = copy record }
    guard let record = found else { return false }
    budget.charge(keys: 1)
    if !record.isTombstone || record.modified == otherState.keyspace.revision {
      sorter.add(
        .init(major: record.modified.rawValue, minor: record.position, record: record),
        &budget
      )
    }
    return true
  }

  /// Offers the next lease or session to the sorter, or returns `false` if there are no more.
  private mutating func scanSlot(_ budget: inout WorkBudget) -> Bool {
    let slot = nextSlot
    let leaseSlotCount = otherState.leases.slots.slotCount
    guard slot < leaseSlotCount + otherState.sessions.slotCount else { return false }
    nextSlot += 1
    budget.charge(keys: 1)
    if slot < leaseSlotCount {
      guard let lease = otherState.leases[UInt32(slot)] else { return true }
      let ttl = otherState.liveLease(lease.id) == nil ? 0 : lease.ttl
      sorter.add(.init(major: lease.id.rawValue, minor: ttl, record: nil), &budget)
    } else if let session = otherState.sessions[UInt32(slot - leaseSlotCount)] {
      let start = MVCCStore.attachmentKey(session.id.asLease)
      budget.charge(keys: 4)
      if attachments.liveCount(from: start.span, to: KeyRange(prefix: start).end) > 0 {
        let ttl = session.isTerminating ? 0 : session.ttl
        sorter.add(.init(major: session.id.rawValue, minor: ttl, record: nil), &budget)
      }
    }
    return true
  }

  private mutating func item(for record: KeyRecord, _ budget: inout WorkBudget) -> Item? {
    if !record.isTombstone { remainingHash &-= record.hash }
    if includesValues { failure = record.corruption }
    guard failure == nil else { return nil }
    let value = includesValues ? record.value : []
    budget.charge(bytes: record.keyByteCount + value.count)
    let entry = KeyValue(
      key: record.key,
      value: value,
      revisions: (record.created, record.modified),
      version: record.version,
      lease: record.lease.rawValue
    )
    return .key(entry, valueByteCount: record.valueByteCount)
  }

  private mutating func nextStateChunk(_ budget: inout WorkBudget) -> Item? {
    guard let chunk = encoder.nextChunk() else {
      failure = encoder.failure
      return failure == nil ? .end : nil
    }
    budget.charge(bytes: 4 * chunk.count)
    return .stateChunk(chunk)
  }
}

/// A sorter that holds a limited number of entries by reading its input once per batch.
///
/// Add every entry, clear ``isCollecting``, call ``sortOne(_:)`` until it returns `false`, and then
/// take the entries. Repeat this while ``hasMoreBatches`` is `true`. Ranks must be unique.
private struct BatchSorter: Sendable {
  struct Entry: Comparable, Sendable {
    let major: UInt64
    let minor: UInt64
    let record: KeyRecord?

    var rank: (UInt64, UInt64) { (major, minor) }

    /// Orders entries from last to first, so that the heap's first element is the one to drop.
    static func < (left: Entry, right: Entry) -> Bool { left.rank > right.rank }
    static func == (left: Entry, right: Entry) -> Bool { left.rank == right.rank }
  }

  private static let stepsPerHeapUpdate = 16

  let capacity: Int
  var isCollecting = true
  private(set) var hasMoreBatches = false
  private var unsorted = Heap<ChunkedArray<Entry>>()
  /// The sorted entries, from last to first.
  private var sorted = ChunkedArray<Entry>()
  private var lastTaken: Entry?

  init(capacity: Int) { self.capacity = capacity }

  mutating func beginNextBatch() {
    isCollecting = true
    hasMoreBatches = false
  }

  mutating func add(_ entry: Entry, _ budget: inout WorkBudget) {
    if let lastTaken, entry.rank <= lastTaken.rank { return }
    if unsorted.count < capacity {
      unsorted.insert(entry)
    } else {
      hasMoreBatches = true
      guard let last = unsorted.first, entry.rank < last.rank else { return }
      unsorted.replaceFirst(with: entry)
    }
    budget.charge(steps: Self.stepsPerHeapUpdate)
  }

  /// Sorts one more entry of the batch, or returns `false` if all of them are sorted.
  mutating func sortOne(_ budget: inout WorkBudget) -> Bool {
    guard let entry = unsorted.popFirst() else { return false }
    sorted.append(entry)
    budget.charge(steps: Self.stepsPerHeapUpdate)
    return true
  }

  mutating func takeFirst() -> Entry? {
    guard !sorted.isEmpty else { return nil }
    lastTaken = sorted.removeLast()
    return lastTaken
  }
}
