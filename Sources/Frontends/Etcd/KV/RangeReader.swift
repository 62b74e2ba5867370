import RoostBase
import RoostCodec
import RoostWire

/// Assembles the response to a `RangeRequest` from paginated native reads.
///
/// Native reads return pages in key order. The first page pins the revision for the remaining
/// pages. The reader then applies etcd's sort order and limit.
struct RangeReader: Sendable {
  /// The maximum response size in bytes.
  static let byteLimit = 32 << 20

  let request: RangeRequest
  private let keys: EtcdKeys
  private(set) var revision: Revision
  private(set) var entries: [KeyValue] = []
  private(set) var byteCount = 0
  /// The key range that remains to be read.
  private var unreadRange: KeyRange?
  /// The number of keys in the entire range, or `nil` if it isn't known yet.
  private var totalCount: UInt64?
  /// The key range that remains to be counted.
  private var uncountedRange: KeyRange?
  private var partialCount: UInt64 = 0
  private var isRevisionPinned = false

  init(_ request: RangeRequest) throws(EtcdError) {
    guard !request.hasInvalidSortOption else { throw .invalidSortOption }
    self.request = request
    keys = try request.keys
    revision = Revision(etcdRevision: request.revision)
    unreadRange = request.countOnly ? nil : keys.range
    if unreadRange == nil { uncountedRange = keys.range }
    if keys == .none || isAtEmptyRevision || request.hasEmptyFilter { unreadRange = nil }
    if keys == .none { totalCount = 0 }
  }

  /// Whether the request reads etcd revision 1, at which the store was empty.
  ///
  /// A query is still needed to find out whether that revision has been compacted.
  private var isAtEmptyRevision: Bool { request.revision == 1 }

  /// Whether the store can apply the request's limit, which is possible only when sorting by key.
  private var canPushDownLimit: Bool { request.limit > 0 && request.sortTarget == .key }

  /// The next read to perform, or `nil` if the result is complete.
  var nextOperation: Operation? {
    if let unreadRange {
      if !isRevisionPinned, case .single(let key) = keys {
        return .get(Get(key: key, revision: revision))
      }
      var query = RangeQuery(unreadRange)
      query.revision = revision
      query.isReverse = canPushDownLimit && request.isDescending
      query.keysOnly = request.keysOnly && request.sortTarget != .value
      query.filter = request.filter
      if canPushDownLimit { query.limit = UInt32(clamping: request.limit + 1 - entries.count) }
      return .range(query)
    }
    guard totalCount == nil else { return nil }
    guard let range = uncountedRange ?? keys.range else { return nil }
    var query = RangeQuery(range)
    query.revision = revision
    query.countOnly = true
    return .range(query)
  }

  /// Submits the next read, or returns `false` if the result is complete.
  func requestNextPage(_ turn: inout EtcdTurn, step: Int = 0) -> Bool {
    guard let nextOperation else { return false }
    // Later pages can be read locally, because this node has already served the pinned revision.
    let level: ReadLevel =
      isRevisionPinned
      ? .serializable : request.isSerializable ? turn.localReadLevel : .linearizable
    switch nextOperation {
    case .get(let get): turn.submit(.get(get), level, step: step)
    case .range(let range): turn.submit(.range(range), level, step: step)
    default: preconditionFailure("expected a get or range operation")
    }
    return true
  }

  mutating func handle(_ reply: borrowing Span<UInt8>) throws(EtcdError) {
    do throws(EtcdError) {
      try handle(try Reply(reply))
    } catch {
      // An empty store is at etcd revision 1, so that isn't a future revision.
      guard isAtEmptyRevision, error == .futureRevision else { throw error }
      setEmptyResult()
    }
  }

  private mutating func setEmptyResult() {
    totalCount = 0
    revision = .zero
  }

  mutating func handle(_ reply: Reply) throws(EtcdError) {
    switch reply {
    case .value(let revision, let entry):
      pinRevision(revision)
      unreadRange = nil
      totalCount = entry == nil ? 0 : 1
      if let entry, matchesFilter(entry) {
        entries = [entry]
        byteCount = entry.encodedByteCount
      }
    case .page(let page) where unreadRange != nil: try handle(page)
    case .page where isAtEmptyRevision: setEmptyResult()
    case .page(let page):
      pinRevision(page.revision)
      partialCount += page.count
      uncountedRange = page.next.map { KeyRange(from: $0, to: keys.range?.end) }
      if uncountedRange == nil { totalCount = partialCount }
    default: throw .unexpectedReply
    }
  }

  private mutating func pinRevision(_ revision: Revision) {
    isRevisionPinned = true
    self.revision = revision
  }

  private func matchesFilter(_ entry: KeyValue) -> Bool {
    guard let filter = request.filter else { return true }
    return !request.hasEmptyFilter && filter.modified.contains(entry.modified)
      && filter.created.contains(entry.created)
  }

  private mutating func handle(_ page: Page) throws(EtcdError) {
    pinRevision(page.revision)
    entries += page.entries
    byteCount += page.entries.reduce(0) { $0 + $1.encodedByteCount }
    guard byteCount <= Self.byteLimit else { throw .responseTooLarge }
    guard let next = page.next, let previousRange = unreadRange,
      !canPushDownLimit || entries.count <= request.limit
    else {
      // An unfiltered scan that reached the end saw every key, so no count query is needed.
      if page.next == nil, request.filter == nil { totalCount = UInt64(entries.count) }
      return unreadRange = nil
    }
    unreadRange =
      canPushDownLimit && request.isDescending
      ? KeyRange(from: previousRange.start, to: next) : KeyRange(from: next, to: previousRange.end)
  }

  /// Appends the `RangeResponse` fields that follow the header.
  func encode(into output: inout [UInt8]) {
    var entries = entries
    if request.sortTarget != .key || request.isDescending, !canPushDownLimit {
      entries = sorted(entries)
    }
    let hasMore = request.limit > 0 && entries.count > request.limit
    if hasMore { entries.removeLast(entries.count - request.limit) }
    for entry in entries {
      output.append(message: 2) {
        entry.encodeForEtcd(withValue: !request.keysOnly, into: &$0)
      }
    }
    output.append(field: 3, hasMore)
    output.append(field: 4, totalCount ?? 0)
  }

  /// Returns the entries in the requested sort order, breaking ties by key.
  private func sorted(_ entries: [KeyValue]) -> [KeyValue] {
    let sortedIndices = entries.indices.sorted { left, right in
      let (first, second) = request.isDescending ? (right, left) : (left, right)
      if request.areInIncreasingOrder(entries[first], entries[second]) { return true }
      if request.areInIncreasingOrder(entries[second], entries[first]) { return false }
      return left < right
    }
    return sortedIndices.map { entries[$0] }
  }
}

extension KeyValue {
  /// The approximate size of this entry in a response.
  fileprivate var encodedByteCount: Int { key.count + value.count + 64 }
}

/// Implements the `Range` RPC.
struct RangeCall: EtcdCall {
  private var reader: RangeReader?

  var heldByteCount: Int { reader?.byteCount ?? 0 }

  mutating func handle(
    message: borrowing Span<UInt8>,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    let request = try EtcdError.decoding(message) { (input) throws(WireError) in
      try RangeRequest(decoding: &input)
    }
    let reader = try RangeReader(request)
    self.reader = reader
    if !reader.requestNextPage(&turn) { respond(reader, &turn) }
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    guard var reader = reader.take() else { throw .unexpectedReply }
    try reader.handle(reply)
    if !reader.requestNextPage(&turn) { respond(reader, &turn) }
    self.reader = reader
  }

  private func respond(_ reader: RangeReader, _ turn: inout EtcdTurn) {
    // A historical read reports the store's current revision. A read of the latest state reports
    // the revision it observed, so that the client can start a watch from there.
    let isLatestRead = reader.request.revision == 0 && reader.revision > .zero
    let header = turn.header(
      isLatestRead ? reader.revision : max(reader.revision, turn.context.node.revision)
    )
    turn.respond(sizeHint: 64 + reader.byteCount) { output in
      header.encode(into: &output)
      reader.encode(into: &output)
    }
  }
}
