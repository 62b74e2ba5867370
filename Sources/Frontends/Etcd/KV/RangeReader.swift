import RoostBase
import RoostCodec
import RoostWire

/// Collects the answer to a `RangeRequest`.
///
/// Roost answers in pages and by key alone. The first page fixes the revision, and the others are read at it; then the entries
/// are sorted and cut as etcd does it.
struct RangeReader: Sendable {
  /// What one answer may hold.
  static let byteLimit = 32 << 20

  let request: RangeRequest
  private let keys: EtcdKeys
  private(set) var revision: Revision
  private(set) var entries: [KeyValue] = []
  private(set) var byteCount = 0
  /// What has not been read.
  private var rest: KeyRange?
  /// How many keys the whole range has, once that is known.
  private var total: UInt64?
  /// What has not been counted.
  private var uncounted: KeyRange?
  private var counted: UInt64 = 0
  private var hasBegun = false

  init(_ request: RangeRequest) throws(EtcdError) {
    guard !request.hasInvalidSortOption else { throw .invalidSortOption }
    self.request = request
    keys = try request.keys
    revision = Revision(inEtcd: request.revision)
    rest = request.countOnly ? nil : keys.range
    if rest == nil { uncounted = keys.range }
    if keys == .none || isAtEmptyRevision || request.hasEmptyFilter { rest = nil }
    if keys == .none { total = 0 }
  }

  /// At etcd's first revision there was nothing yet; whether it can still be read has to be asked all the same.
  private var isAtEmptyRevision: Bool { request.revision == 1 }

  /// Whether the limit can be left to the pages: the order is that of the keys.
  private var canPushDownLimit: Bool { request.limit > 0 && request.target == .key }

  /// The operation that reads what is missing next; nil once all is known.
  var nextOperation: Operation? {
    if let rest {
      if !hasBegun, case .one(let key) = keys { return .get(Get(key: key, revision: revision)) }
      var query = RangeQuery(rest)
      query.revision = revision
      query.isReverse = canPushDownLimit && request.isDescending
      query.keysOnly = request.keysOnly && request.target != .value
      query.filter = request.filter
      if canPushDownLimit { query.limit = UInt32(clamping: request.limit + 1 - entries.count) }
      return .range(query)
    }
    guard total == nil else { return nil }
    guard let range = uncounted ?? keys.range else { return nil }
    var query = RangeQuery(range)
    query.revision = revision
    query.countOnly = true
    return .range(query)
  }

  /// Asks for what is missing; answers false if that is nothing.
  func requestNextPage(_ turn: inout EtcdTurn, step: Int = 0) -> Bool {
    guard let nextOperation else { return false }
    // This node has answered at that revision before, so its own state is new enough.
    let level: ReadLevel =
      hasBegun ? .serializable : request.isSerializable ? turn.localLevel : .linearizable
    switch nextOperation {
    case .get(let get): turn.submit(.get(get), level, step: step)
    case .range(let range): turn.submit(.range(range), level, step: step)
    default: preconditionFailure("a range is read by reads")
    }
    return true
  }

  mutating func handle(_ reply: borrowing Span<UInt8>) throws(EtcdError) {
    do throws(EtcdError) {
      try handle(try Reply(reply))
    } catch {
      // An empty store is at that revision.
      guard isAtEmptyRevision, error == .futureRevision else { throw error }
      setEmptyResult()
    }
  }

  private mutating func setEmptyResult() {
    total = 0
    revision = .zero
  }

  mutating func handle(_ reply: Reply) throws(EtcdError) {
    switch reply {
    case .value(let revision, let entry):
      pinRevision(revision)
      rest = nil
      total = entry == nil ? 0 : 1
      if let entry, matchesFilter(entry) {
        entries = [entry]
        byteCount = entry.encodedByteCount
      }
    case .page(let page) where rest != nil: try handle(page)
    case .page where isAtEmptyRevision: setEmptyResult()
    case .page(let page):
      pinRevision(page.revision)
      counted += page.count
      uncounted = page.next.map { KeyRange(from: $0, to: keys.range?.end) }
      if uncounted == nil { total = counted }
    default: throw .unexpectedReply
    }
  }

  private mutating func pinRevision(_ revision: Revision) {
    hasBegun = true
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
    guard let next = page.next, let last = rest, !canPushDownLimit || entries.count <= request.limit
    else {
      // All were seen, so their number is known too.
      if page.next == nil, request.filter == nil { total = UInt64(entries.count) }
      return rest = nil
    }
    rest =
      canPushDownLimit && request.isDescending
      ? KeyRange(from: last.start, to: next) : KeyRange(from: next, to: last.end)
  }

  /// Appends the fields of a `RangeResponse` behind its header.
  func encode(into output: inout [UInt8]) {
    var entries = entries
    if request.target != .key || request.isDescending, !canPushDownLimit {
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
    output.append(field: 4, total ?? 0)
  }

  /// In the order that is wanted; what is equal stays in the order of the keys.
  private func sorted(_ entries: [KeyValue]) -> [KeyValue] {
    let places = entries.indices.sorted { left, right in
      let (first, second) = request.isDescending ? (right, left) : (left, right)
      if request.ordersBefore(entries[first], entries[second]) { return true }
      if request.ordersBefore(entries[second], entries[first]) { return false }
      return left < right
    }
    return places.map { entries[$0] }
  }
}

extension KeyValue {
  /// About how many bytes the key takes in an answer.
  fileprivate var encodedByteCount: Int { key.count + value.count + 64 }
}

/// `Range`.
struct RangeCall: EtcdCall {
  private var reader: RangeReader?

  var heldByteCount: Int { reader?.byteCount ?? 0 }

  mutating func handle(
    message: borrowing Span<UInt8>,
    _ turn: inout EtcdTurn
  ) throws(EtcdError) {
    let request = try EtcdError.reading(message) { (input) throws(WireError) in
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
    // Who asks for the past is told how far the store has got; who asks for the present may watch from there on.
    let showsPresent = reader.request.revision == 0 && reader.revision > .zero
    let header = turn.header(
      showsPresent ? reader.revision : max(reader.revision, turn.context.node.revision)
    )
    turn.respond(ofAbout: 64 + reader.byteCount) { output in
      header.encode(into: &output)
      reader.encode(into: &output)
    }
  }
}
