import RoostBase
import RoostCodec
import RoostWire

/// An incremental sorter for ranges that aren't ordered by key.
///
/// Add the entries in key order, call ``sortSome(_:)`` until ``isSorted`` is `true`, and then read
/// batches until ``isEmpty`` is `true`. The sorter keeps only as many entries as the request's
/// limit. Beyond the first megabyte, it drops their values and fetches them again for output.
struct RangeSorter: Sendable {
  /// The maximum total size of the keys, sort fields, and per-entry overhead.
  static let byteLimit = 48 << 20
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

  private let request: RangeRequest
  private var unsorted = Heap<Candidates>()
  /// The sorted candidates, from last to first.
  private var sorted = Candidates()
  private var addedCount = 0
  /// The batch whose values are being fetched.
  private var batch: [KeyValue] = []
  private var missingValueCount = 0
  /// Whether new entries may keep their values, up to the retention limit.
  var keepsValues = true
  private(set) var heldByteCount = 0
  /// The size of the retained entries in the response.
  private(set) var encodedByteCount = 0

  init(_ request: RangeRequest) { self.request = request }

  var isSorted: Bool { unsorted.isEmpty }
  var isEmpty: Bool { isSorted && sorted.count == 0 && batch.isEmpty }
  /// Whether the request's limit excluded any entries.
  var hasMore: Bool { request.limit > 0 && addedCount > request.limit }

  mutating func add(_ entries: [KeyValue], _ budget: inout WorkBudget) throws(EtcdError) {
    budget.charge(requests: entries.count)
    for entry in entries {
      let candidate = makeCandidate(entry)
      addedCount += 1
      if candidate.valueOrder != 0 { chargeForHeapUpdate(candidate, &budget) }
      if request.limit > 0, unsorted.count == request.limit, let last = unsorted.first {
        guard last < candidate else { continue }
        unsorted.replaceFirst(with: candidate)
        heldByteCount -= last.byteCount
        encodedByteCount -= Int(last.encodedByteCount)
      } else {
        unsorted.insert(candidate)
      }
      heldByteCount += candidate.byteCount
      encodedByteCount += Int(candidate.encodedByteCount)
    }
    guard heldByteCount <= Self.byteLimit else { throw .sortTooLarge }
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
      && (!keepsValues || heldByteCount >= Self.valueRetentionLimit)
    let revisions = (created: entry.created, modified: entry.modified)
    return Candidate(
      entry: dropsValue
        ? KeyValue(key: entry.key, value: [], revisions: revisions, version: entry.version) : entry,
      rank: request.isDescending ? ~rank : rank,
      ordinal: UInt32(truncatingIfNeeded: addedCount),
      encodedByteCount: UInt32(
        ProtobufSize.ofBytes(entry.etcdByteCount(withValue: !request.keysOnly))
      ),
      valueOrder: comparesValues ? (request.isDescending ? -1 : 1) : 0,
      needsFetch: dropsValue
    )
  }

  /// Sorts at least one entry, and more while the budget lasts.
  mutating func sortSome(_ budget: inout WorkBudget) {
    while let candidate = unsorted.popFirst() {
      sorted.append(candidate)
      chargeForHeapUpdate(candidate, &budget)
      if budget.isExhausted { return }
    }
  }

  /// Charges for up to two comparisons per level of the heap, each of which may read a whole value.
  private func chargeForHeapUpdate(_ candidate: Candidate, _ budget: inout WorkBudget) {
    let comparisonCount = 2 * (Int.bitWidth - unsorted.count.leadingZeroBitCount)
    budget.charge(keys: comparisonCount)
    if candidate.valueOrder != 0 {
      budget.charge(bytes: comparisonCount * candidate.entry.value.count / 4)
    }
  }

  /// Returns the next entries in order, or `nil` after submitting queries for their values.
  mutating func nextBatch(
    at revision: Revision,
    changeCount: UInt64? = nil,
    _ turn: inout EtcdTurn
  ) -> [KeyValue]? {
    var byteCount = 0
    while sorted.count > 0, batch.count < Self.stepEntryCount,
      byteCount < RangeScan.pageByteLimit, missingValueCount < Self.maxFetchesPerBatch
    {
      let candidate = sorted.removeLast()
      if candidate.needsFetch {
        let query = Self.query(for: candidate.entry.key, at: revision, changeCount: changeCount)
        turn.submit(query, .serializable, step: batch.count)
        turn.context.budget.charge(requests: 1)
        missingValueCount += 1
      }
      batch.append(candidate.entry)
      byteCount += Int(candidate.encodedByteCount)
      heldByteCount -= candidate.byteCount
    }
    turn.context.budget.charge(keys: batch.count)
    return takeBatchIfComplete()
  }

  private static func query(for key: [UInt8], at revision: Revision, changeCount: UInt64?) -> Query
  {
    guard changeCount != nil else { return .get(Get(key: key, revision: revision)) }
    var query = RangeQuery(KeyRange(from: key, to: key + [0]))
    (query.revision, query.changeCount) = (revision, changeCount)
    return .range(query)
  }

  /// Handles the reply to a query for a value, and returns the batch once it is complete.
  mutating func handleFetch(_ reply: Reply, step: Int) throws(EtcdError) -> [KeyValue]? {
    let entry: KeyValue? =
      switch reply {
      case .value(_, let entry): entry
      case .page(let page): page.entries.first
      default: nil
      }
    guard let entry, step < batch.count else { throw .unexpectedReply }
    batch[step] = entry
    missingValueCount -= 1
    return takeBatchIfComplete()
  }

  private mutating func takeBatchIfComplete() -> [KeyValue]? {
    guard missingValueCount == 0 else { return nil }
    defer { batch = [] }
    return batch
  }
}
