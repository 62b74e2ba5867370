import RoostBase
import RoostCodec
import RoostWire

/// A cursor that reads the entries of a `RangeRequest` one page at a time.
///
/// The first page pins the revision, so a copy of the scan reads the same entries again. Entries
/// come in key order. If the request sorts by key, the scan also applies its order and limit.
struct RangeScan: Sendable {
  /// The size of a page in bytes, unless it consists of a single larger entry.
  static let pageByteLimit = 256 << 10

  let request: RangeRequest
  let keys: EtcdKeys
  private(set) var revision: Revision
  /// The change count of the `ReadPoint` to read at, or `nil` to read a whole revision.
  private(set) var changeCount: UInt64?
  private(set) var isRevisionPinned = false
  /// The number of entries returned so far.
  private(set) var entryCount = 0
  /// The key of the last entry, if the limit cut the result short outside a transaction.
  private(set) var lastKey: [UInt8]?
  /// Whether the request's limit cut the result short.
  private(set) var hasMore = false
  /// The number of keys in the entire range, or `nil` if the scan didn't see all of them.
  private(set) var totalCount: UInt64?
  /// Whether the next pages have each value's size in place of the value.
  var readsValueSizes = false
  private var unreadRange: KeyRange?

  init(_ request: RangeRequest) throws(EtcdError) {
    guard !request.hasInvalidSortOption else { throw .invalidSortOption }
    self.request = request
    keys = try request.keys
    revision = Revision(UInt64(clamping: request.revision))
    let hasEntries = !request.countOnly && !request.hasEmptyFilter
    unreadRange = hasEntries ? keys.range : nil
    if keys == .none { totalCount = 0 }
  }

  var isFinished: Bool { unreadRange == nil }
  var keyByteCount: Int { request.key.count + request.end.count + (unreadRange?.start.count ?? 0) }

  private var isReverse: Bool { request.sortTarget == .key && request.isDescending }

  /// The number of entries left to return, or `nil` if the scan doesn't apply a limit.
  private var remainingLimit: Int? {
    request.limit > 0 && request.sortTarget == .key ? request.limit - entryCount : nil
  }

  /// The next read to perform, or `nil` if the scan is finished.
  var nextOperation: Operation? {
    guard let unreadRange else { return nil }
    if case .single(let key) = keys {
      return changeCount == nil
        ? .get(Get(key: key, revision: revision)) : .range(makeQuery(for: unreadRange))
    }
    var query = makeQuery(for: unreadRange)
    query.isReverse = isReverse
    query.keysOnly = readsValueSizes || request.keysOnly && request.sortTarget != .value
    query.includesValueSizes = readsValueSizes
    query.filter = request.filter
    query.limit = remainingLimit.map { UInt32(clamping: $0 + 1) } ?? 0
    return .range(query)
  }

  /// Returns a query for a range in the state that the scan reads.
  func makeQuery(for range: KeyRange) -> RangeQuery {
    var query = RangeQuery(range)
    query.revision = revision
    query.changeCount = changeCount
    return query
  }

  /// Submits the next read, or returns `false` if the scan is finished.
  @discardableResult
  func requestNextPage(_ scope: inout EtcdScope, step: Int = 0) -> Bool {
    guard let nextOperation else { return false }
    submit(nextOperation, &scope, step: step)
    return true
  }

  /// Submits a get or range operation with the request's consistency level.
  func submit(_ operation: Operation, _ scope: inout EtcdScope, step: Int = 0) {
    var level = request.isSerializable ? scope.localReadLevel : .linearizable
    if isRevisionPinned {
      // This node has served the pinned revision, unless it came from a reply of the leader.
      let needed = changeCount.map { revision.rawValue + min($0, 1) } ?? 0
      level = scope.context.node.revision.rawValue < needed ? .linearizable : .serializable
    }
    switch operation {
    case .get(let get): scope.submit(.get(get), level, step: step)
    case .range(var query):
      query.byteLimit = UInt32(Self.pageByteLimit)
      scope.submit(.range(query), level, step: step)
    default: preconditionFailure("expected a get or range operation")
    }
  }

  /// Returns a scan that reads the same entries again.
  func restarted() -> RangeScan {
    var scan = self
    scan.unreadRange = keys.range
    scan.entryCount = 0
    return scan
  }

  mutating func pin(_ revision: Revision) {
    isRevisionPinned = true
    self.revision = revision
  }

  /// Makes the scan read the state at one step of a transaction.
  mutating func pin(_ point: ReadPoint) {
    pin(point.revision)
    changeCount = point.changeCount
  }

  /// Advances past the reply to ``nextOperation`` and returns its entries, without copying them.
  mutating func handle(
    _ reply: borrowing Span<UInt8>,
    _ budget: inout WorkBudget
  ) throws(EtcdError) -> [EncodedPage.Entry] {
    var entries: [EncodedPage.Entry] = []
    let page = try EncodedPage(reply) { entries.append($0) }
    guard let range = unreadRange.take() else { throw .unexpectedReply }
    pin(page.revision)
    if case .single = keys {
      totalCount = UInt64(entries.count)
      entries = entries.filter(matchesFilter)
    } else {
      // An unfiltered scan that reached the end saw every key, so no count query is needed.
      if page.next == nil, request.filter == nil { totalCount = UInt64(entryCount + entries.count) }
      if let remainingLimit, entries.count > remainingLimit {
        entries.removeLast(entries.count - remainingLimit)
        hasMore = true
      } else if let next = page.next {
        unreadRange =
          isReverse ? KeyRange(from: range.start, to: next) : KeyRange(from: next, to: range.end)
      }
    }
    budget.charge(keys: 2 * entries.count)
    entryCount += entries.count
    if hasMore, changeCount == nil, let last = entries.last {
      lastKey = reply.extracting(last.key).copied()
    }
    return entries
  }

  private func matchesFilter(_ entry: EncodedPage.Entry) -> Bool {
    guard let filter = request.filter else { return true }
    return filter.modified.contains(entry.modified) && filter.created.contains(entry.created)
  }
}
