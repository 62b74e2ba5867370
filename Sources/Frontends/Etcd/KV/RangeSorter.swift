import RoostBase
import RoostCodec
import RoostWire

/// An incremental sorter for ranges that aren't ordered by key.
///
/// The sorter works on one window at a time: the next entries in sort order that fit in memory.
///
/// 1. Add all entries in key order, and repeat that until ``finishMeasuringPass()`` returns `true`.
/// 2. If ``needsScan`` is `true`, call ``beginNextWindow()`` and add all entries again.
/// 3. Call ``sortSome(_:)`` until ``isSorted`` is `true`, and then read a batch.
/// 4. Continue at step 2 until ``isEmpty`` is `true`.
///
/// The sorter keeps only as many entries as the request's limit. Beyond the first two megabytes, it
/// drops their values and fetches them again for output.
struct RangeSorter: Sendable {
  /// The maximum total size of a window's keys, sort fields, and per-entry overhead.
  static let maxWindowByteCount = 32 << 20
  /// The size that a window may reach even if the node has no spare memory.
  private static let minWindowByteCount = 256 << 10
  private static let entryOverhead = 96
  /// The size up to which entries keep their values, which covers any single page.
  private static let valueRetentionLimit = 2 << 20
  /// The number of entries that one step returns, which is a full page.
  private static let stepEntryCount = 512
  private static let maxFetchesPerBatch = 64

  private struct Candidate: Comparable, Sendable {
    let entry: KeyValue
    /// The numeric sort field, inverted for descending order.
    let rank: UInt64
    /// The entry's position in key order, which breaks ties.
    let ordinal: UInt32
    /// The size of the entry in the response.
    let encodedByteCount: UInt32
    /// The direction in which values are compared, or 0 if they aren't.
    let valueOrder: Int8
    let needsFetch: Bool

    var byteCount: Int { entry.key.count + entry.value.count + RangeSorter.entryOverhead }

    /// Orders candidates from last to first, so that the heap's first element is the one to evict.
    static func < (left: Candidate, right: Candidate) -> Bool {
      guard left.rank == right.rank else { return left.rank > right.rank }
      if left.valueOrder != 0 {
        let order = left.entry.value.compare(to: right.entry.value) * Int(left.valueOrder)
        guard order == 0 else { return order > 0 }
      }
      return left.ordinal > right.ordinal
    }

    static func == (left: Candidate, right: Candidate) -> Bool { left.ordinal == right.ordinal }
  }

  /// An array that grows without copying its elements.
  private struct Candidates: HeapStorage, Sendable {
    private var chunks: [[Candidate]] = []
    private(set) var count = 0

    subscript(index: Int) -> Candidate {
      get { chunks[index >> 10][index & 1023] }
      set { chunks[index >> 10][index & 1023] = newValue }
    }

    mutating func append(_ element: Candidate) {
      if count & 1023 == 0 { chunks.append([]) }
      chunks[count >> 10].append(element)
      count += 1
    }

    mutating func removeLast() -> Candidate {
      count -= 1
      let element = chunks[count >> 10].removeLast()
      if count & 1023 == 0 { chunks.removeLast() }
      return element
    }
  }

  /// The result of one pass over the range.
  private struct Window: Sendable {
    var unsorted = Heap<Candidates>()
    /// The sorted candidates, from last to first.
    var sorted = Candidates()
    /// The number of entries in the window, including those that have been read.
    var count = 0
    var heldByteCount = 0
    var encodedByteCount = 0
    /// The first entry in sort order that didn't fit in memory, or `nil` if all of them did.
    var overflow: Candidate?
    var scannedCount = 0
    var scannedEncodedByteCount = 0
  }

  private let request: RangeRequest
  private var window = Window()
  /// The last entry that has been read or measured, which later windows start after.
  private var lastConsumed: Candidate?
  /// The number of entries in earlier windows.
  private var consumedCount = 0
  /// Whether the first window was discarded and must be collected again.
  private var isRewound = false
  /// The batch whose values are being fetched.
  private var batch: [KeyValue] = []
  private var batchByteCount = 0
  private var missingValueCount = 0
  /// Whether new entries may keep their values, up to the retention limit.
  var keepsValues = true
  /// The size of the result's entries in the response, which is final after measuring.
  private(set) var encodedByteCount = 0
  /// Whether the request's limit excluded any entries, which is known after measuring.
  private(set) var hasMore = false

  init(_ request: RangeRequest) { self.request = request }

  var heldByteCount: Int {
    window.heldByteCount + batchByteCount + (window.overflow?.byteCount ?? 0)
      + (lastConsumed?.byteCount ?? 0)
  }
  var isSorted: Bool { window.unsorted.isEmpty }
  var isEmpty: Bool { isWindowDrained && isLastWindow }
  var needsScan: Bool { isWindowDrained && !isLastWindow }

  private var isWindowDrained: Bool { isSorted && window.sorted.count == 0 && batch.isEmpty }
  private var isLastWindow: Bool { !isRewound && (window.overflow == nil || isAtLimit) }
  private var isAtLimit: Bool { request.limit > 0 && consumedCount + window.count == request.limit }

  /// Returns the size limit for the current window, which leaves half of the spare memory free.
  func windowByteLimit(spareByteCount: Int) -> Int {
    let byteCount = (spareByteCount + window.heldByteCount) / 2
    return min(max(byteCount, Self.minWindowByteCount), Self.maxWindowByteCount)
  }

  /// Adds the next entries of a pass, and stops the window from growing beyond `byteLimit`.
  mutating func add(_ entries: [KeyValue], byteLimit: Int, _ budget: inout WorkBudget) {
    // Shrinking a window would take time that isn't proportional to the number of new entries.
    let byteLimit = max(byteLimit, window.heldByteCount)
    budget.charge(requests: entries.count)
    for entry in entries {
      let candidate = makeCandidate(entry)
      window.scannedCount += 1
      window.scannedEncodedByteCount += Int(candidate.encodedByteCount)
      if candidate.valueOrder != 0 { chargeForHeapUpdate(candidate, &budget) }
      if let lastConsumed, !(candidate < lastConsumed) { continue }
      if let overflow = window.overflow, candidate < overflow { continue }
      if isAtLimit, let last = window.unsorted.first {
        guard last < candidate else { continue }
        window.unsorted.replaceFirst(with: candidate)
        account(for: last, count: -1)
      } else {
        window.unsorted.insert(candidate)
      }
      account(for: candidate, count: 1)
      while window.heldByteCount > byteLimit, window.count > 1,
        let last = window.unsorted.popFirst()
      {
        window.overflow = last
        account(for: last, count: -1)
        chargeForHeapUpdate(last, &budget)
      }
    }
  }

  private mutating func account(for candidate: Candidate, count: Int) {
    window.count += count
    window.heldByteCount += count * candidate.byteCount
    window.encodedByteCount += count * Int(candidate.encodedByteCount)
  }

  /// Ends a pass over the range, and returns whether ``encodedByteCount`` is now final.
  ///
  /// One pass is enough unless the limit falls beyond the first window.
  mutating func finishMeasuringPass() -> Bool {
    hasMore = request.limit > 0 && window.scannedCount > request.limit
    encodedByteCount += hasMore ? window.encodedByteCount : window.scannedEncodedByteCount
    guard !hasMore || isLastWindow else {
      lastConsumed = window.unsorted.first
      beginNextWindow()
      return false
    }
    if consumedCount > 0 { rewind() }
    return true
  }

  /// Frees the entries of a sorter that has been measured but not read.
  mutating func rewind() {
    window = Window()
    lastConsumed = nil
    consumedCount = 0
    isRewound = true
  }

  mutating func beginNextWindow() {
    consumedCount += window.count
    window = Window()
    isRewound = false
  }

  private func makeCandidate(_ entry: KeyValue) -> Candidate {
    let rank: UInt64 =
      switch request.sortTarget {
      case .version: entry.version
      case .created: entry.created.rawValue
      case .modified: entry.modified.rawValue
      case .key, .value: 0
      }
    let comparesValues = request.sortTarget == .value
    let dropsValue =
      !comparesValues && !entry.value.isEmpty
      && (!keepsValues || window.heldByteCount >= Self.valueRetentionLimit)
    let revisions = (created: entry.created, modified: entry.modified)
    return Candidate(
      entry: dropsValue
        ? KeyValue(key: entry.key, value: [], revisions: revisions, version: entry.version) : entry,
      rank: request.isDescending ? ~rank : rank,
      ordinal: UInt32(truncatingIfNeeded: window.scannedCount),
      encodedByteCount: UInt32(
        ProtobufSize.ofBytes(entry.etcdByteCount(withValue: !request.keysOnly))
      ),
      valueOrder: comparesValues ? (request.isDescending ? -1 : 1) : 0,
      needsFetch: dropsValue
    )
  }

  /// Sorts at least one entry, and more while the budget lasts.
  mutating func sortSome(_ budget: inout WorkBudget) {
    while let candidate = window.unsorted.popFirst() {
      window.sorted.append(candidate)
      chargeForHeapUpdate(candidate, &budget)
      if budget.isExhausted { return }
    }
  }

  /// Charges for up to two comparisons per level of the heap, each of which may read a whole value.
  private func chargeForHeapUpdate(_ candidate: Candidate, _ budget: inout WorkBudget) {
    let comparisonCount = 2 * (Int.bitWidth - window.unsorted.count.leadingZeroBitCount)
    budget.charge(keys: comparisonCount)
    if candidate.valueOrder != 0 {
      budget.charge(bytes: comparisonCount * candidate.entry.value.count / 4)
    }
  }

  /// Returns the next entries in order, or `nil` after submitting queries for their values.
  mutating func nextBatch(
    at revision: Revision,
    changeCount: UInt64? = nil,
    _ scope: inout EtcdScope
  ) -> [KeyValue]? {
    while window.sorted.count > 0, batch.count < Self.stepEntryCount,
      batchByteCount < RangeScan.pageByteLimit, missingValueCount < Self.maxFetchesPerBatch
    {
      let candidate = window.sorted.removeLast()
      lastConsumed = candidate
      if candidate.needsFetch {
        let query = Self.query(for: candidate.entry.key, at: revision, changeCount: changeCount)
        scope.submit(query, .serializable, step: batch.count)
        scope.context.budget.charge(requests: 1)
        missingValueCount += 1
      }
      batch.append(candidate.entry)
      batchByteCount += Int(candidate.encodedByteCount)
      window.heldByteCount -= candidate.byteCount
    }
    scope.context.budget.charge(keys: batch.count)
    return takeBatchIfComplete()
  }

  private static func query(for key: [UInt8], at revision: Revision, changeCount: UInt64?) -> Query
  {
    guard changeCount != nil else { return .get(Get(key: key, revision: revision)) }
    var query = RangeQuery(KeyRange(from: key, to: key + [0]))
    query.revision = revision
    query.changeCount = changeCount
    return .range(query)
  }

  /// Stores an entry whose value was fetched, and returns the batch once it is complete.
  mutating func handleFetch(_ entry: KeyValue, step: Int) throws(EtcdError) -> [KeyValue]? {
    guard step < batch.count else { throw .unexpectedReply }
    batch[step] = entry
    missingValueCount -= 1
    return takeBatchIfComplete()
  }

  private mutating func takeBatchIfComplete() -> [KeyValue]? {
    guard missingValueCount == 0 else { return nil }
    // A transaction keeps its finished sorters, and each of these entries can have a large value.
    if window.sorted.count == 0, isLastWindow {
      lastConsumed = nil
      window.overflow = nil
    }
    defer {
      batch = []
      batchByteCount = 0
    }
    return batch
  }
}
