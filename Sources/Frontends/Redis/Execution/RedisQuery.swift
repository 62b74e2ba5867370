import RoostBase
import RoostCodec
import RoostWire

/// A request that the node must answer before a command can produce its reply.
enum RedisQuery: Hashable, Sendable {
  case key(RedisKey)
  /// The remaining TTL of a key's lease.
  case remainingTTL(lease: UInt64)
  case count(KeyRange)
  /// Whether the keys haven't changed since they were read, which is `false` if compaction makes
  /// it impossible to tell.
  case unchanged([TransactionBuffer.Read])
  indirect case names(KeyListing)
  /// A request to start watching a channel for messages.
  indirect case subscribe(RedisChannel)
  /// Whether this node can reach a leader that has a quorum.
  case quorum
  /// The user that a credential belongs to; `nil` stands for the connection's own credential.
  case user(Credential?)
  /// The stored script whose key is a user's script prefix and a SHA-1 digest.
  case script(RedisKey)
  /// An idempotent write that stores a script outside the client's transaction.
  indirect case storeScript(RedisKey, source: HashedBytes)
  /// The position of the SCAN cursor whose key is a user's cursor prefix and a number.
  case cursor(RedisKey)
  /// An idempotent write that stores a SCAN cursor outside the client's transaction.
  indirect case storeCursor(RedisKey, position: HashedBytes)

  /// The maximum total weight of a batch's concurrent queries.
  ///
  /// This is low because replies can be large.
  static let maxWeight = 32

  /// The share of ``maxWeight`` that the query uses, which is higher if its reply takes more work.
  var weight: Int {
    switch self {
    case .names: Self.maxWeight
    case .script: Self.maxWeight / 4
    default: 1
    }
  }

  /// Whether the query is cheap to repeat, and a commit fails if its result was stale.
  var allowsSpeculation: Bool {
    switch self {
    case .key, .user: true
    default: false
    }
  }

  /// The size of the query's keys, name, pattern, or source.
  var byteCount: Int {
    switch self {
    case .key(let key), .script(let key), .cursor(let key): key.byteCount
    case .unchanged(let reads): reads.reduce(0) { $0 + $1.key.byteCount + 16 }
    case .names(let listing): 2 * listing.range.start.count + listing.pattern.byteCount
    case .count(let range): 2 * range.start.count
    case .subscribe(let channel): channel.name.bytes.count
    case .storeScript(let key, let value), .storeCursor(let key, let value):
      key.byteCount + value.bytes.count
    case .remainingTTL, .quorum, .user: 0
    }
  }
}

/// The node's response to a `RedisQuery`.
enum RedisQueryResult: Sendable {
  case key(Revision, KeyValue?)
  /// A lease's remaining TTL, which is at most `RedisTTL.maxMilliseconds`.
  case milliseconds(UInt64)
  case watchID(UInt64)
  case hasQuorum(Bool)
  indirect case range(RangeRead)
  /// Whether auth is enabled, and the credential's user, if any.
  case user(isAuthEnabled: Bool, RedisUser?)
  /// The script's text, or `nil` if it is missing, doesn't match its digest, or couldn't be stored.
  case script([UInt8]?)
  /// The cursor's position, or `nil` if it is missing or couldn't be stored.
  case cursor([UInt8]?)
  case isUnchanged(Bool)

  var byteCount: Int {
    switch self {
    case .key(_, let entry): 64 + (entry?.value.count ?? 0)
    case .range(let read): 256 + read.names.byteCount + (read.next?.count ?? 0)
    case .script(let bytes), .cursor(let bytes): 64 + (bytes?.count ?? 0)
    default: 64
    }
  }
}

/// The parameters of a KEYS or SCAN listing, which may span several pages.
struct KeyListing: Hashable, Sendable {
  private static let maxPageBytes: UInt32 = 256 << 10

  var range: KeyRange
  /// The length of the database prefix to strip from each key.
  let prefixByteCount: Int
  let pattern: Glob
  /// The maximum number of keys to examine, or `nil` for no limit.
  let limit: Int?
  /// The value type to filter by, or `nil` for all types.
  var type: String?

  /// Returns the query for the next page, given that `count` keys have been examined.
  func query(from start: [UInt8], after count: Int) -> RangeQuery {
    var query = RangeQuery(KeyRange(from: start, to: range.end))
    query.keysOnly = type == nil
    query.byteLimit = Self.maxPageBytes
    if let limit { query.limit = UInt32(clamping: limit - count) }
    return query
  }

  /// Returns the entry's name without the database prefix, or `nil` if it doesn't match.
  func name(of entry: KeyValue, _ budget: inout WorkBudget) -> ArraySlice<UInt8>? {
    budget.charge(keys: 1)
    let name = entry.key.dropFirst(prefixByteCount)
    guard pattern.matches(name, &budget) else { return nil }
    guard let type else { return name }
    let (value, cost) = StoredValue.decode(entry.value)
    budget.charge(bytes: cost)
    return value.typeName == type ? name : nil
  }
}

/// The state of an in-flight query.
struct PendingRedisQuery: Sendable {
  enum Progress: Sendable {
    case completed(RedisQueryResult)
    /// A page has arrived, and ``filterPage(_:)`` must be called.
    case needsFiltering
    /// The query must be resubmitted to fetch the next page.
    case needsNextPage
    /// An earlier read is stale, so the batch must restart.
    case stale
    case failed(RedisError)
  }

  /// The time to wait for an election before a Sentinel client is sent to another node.
  private static let quorumTimeout = Duration.seconds(2)

  let query: RedisQuery
  /// The revision at which to read keys, or 0 for the latest, which the first page replaces.
  private var revision: Revision
  private let isLocal: Bool
  // Pagination state for key listings.
  private var names: [RedisReply] = []
  private var unfilteredEntries: ArraySlice<KeyValue> = []
  private var scannedCount = 0
  /// The first key of the next page, or `nil` if there are no more pages.
  private var nextKey: [UInt8]?
  /// The memory used by `names`.
  private(set) var heldByteCount = 0
  /// The memory of the latest page.
  private(set) var pageByteCount = 0

  init(_ query: RedisQuery, at revision: Revision, isLocal: Bool) {
    self.query = query
    self.revision = revision
    self.isLocal = isLocal
  }

  func submit(as correlationID: UInt64, retryTimeout: Duration, _ output: inout CodecOutput) {
    let clientCredential = output.credential
    defer { output.credential = clientCredential }
    let storeQuery: Query
    switch query {
    case .key(let key): storeQuery = .get(Get(key: key.bytes, revision: revision))
    case .remainingTTL(let lease): storeQuery = .lease(lease, limit: 0)
    case .count(let range):
      var countQuery = RangeQuery(KeyRange(from: nextKey ?? range.start, to: range.end))
      countQuery.countOnly = true
      countQuery.revision = revision
      storeQuery = .range(countQuery)
    case .names(let listing):
      var pageQuery = listing.query(from: nextKey ?? listing.range.start, after: scannedCount)
      pageQuery.revision = revision
      storeQuery = .range(pageQuery)
    case .user(let credential):
      output.credential = credential
      storeQuery = .currentUser
    case .unchanged(let reads):
      let compares = reads.map(\.unchangedCompare)
      storeQuery = .transaction(TransactionOperation(compares: compares, then: []))
    case .script(let key), .cursor(let key):
      output.credential = .owner
      storeQuery = .get(Get(key: key.bytes))
    case .storeScript(let key, let value), .storeCursor(let key, let value):
      return output.appendWrite(
        storeCommand(key, value.bytes),
        correlationID: correlationID,
        retryTimeout: retryTimeout,
        isDelegated: true
      )
    case .quorum:
      // Any linearizable read proves that there is a quorum, and this one needs no permission.
      return output.appendQuery(
        .currentUser,
        .linearizable,
        correlationID: correlationID,
        retryTimeout: Self.quorumTimeout
      )
    case .subscribe(let channel):
      var watch = WatchRequest(watch: correlationID, range: channel.range)
      watch.excludesDeletes = true
      return output.appendRequest(.watch, correlationID: correlationID, retryTimeout: retryTimeout)
      {
        watch.encode(into: &$0)
      }
    }
    // A lease's TTL can be read locally. This node just returned a key attached to that lease, so
    // its state is recent enough. So can keys at a revision that this node has returned.
    let level: ReadLevel =
      switch query {
      case .remainingTTL: .serializable
      case .key, .count, .names: isLocal || revision != .zero ? .serializable : .linearizable
      default: isLocal ? .serializable : .linearizable
      }
    output.appendQuery(storeQuery, level, correlationID: correlationID, retryTimeout: retryTimeout)
  }

  /// Returns the command that stores a script or cursor unless its user has reached the limit.
  private func storeCommand(_ key: RedisKey, _ value: [UInt8]) -> Command {
    var limit = RedisLimits.maxStoredScriptsPerUser
    var lifetime = KeyLifetime.unbounded
    if case .storeCursor = query {
      limit = RedisLimits.maxStoredCursorsPerUser
      lifetime = .milliseconds(RedisLimits.cursorTTLMilliseconds)
    }
    let hasCapacity = Compare(.count(KeyRange(prefix: key.prefix), UInt64(limit)), .less)
    let options = WriteOptions(lifetime: lifetime)
    let put = Operation.put(Put(key: key.bytes, value: value, options: options))
    return .operation(.transaction(TransactionOperation(compares: [hasCapacity], then: [put])))
  }

  /// Decodes the node's reply and returns the query's progress.
  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to correlationID: UInt64,
    _ budget: inout WorkBudget
  ) -> Progress {
    switch (query, try? Reply(decodingAll: reply)) {
    case (.quorum, .inspection?): return .completed(.hasQuorum(true))
    case (.quorum, _): return .completed(.hasQuorum(false))
    case (.remainingTTL, .failure(let failure)?) where failure.code == .permissionDenied:
      // The user could read the lease's TTL only because a readable key was attached to it. That
      // key has been detached since it was read.
      return .stale
    case (.storeCursor(_, let position), .transaction(let result)?) where result.succeeded:
      return .completed(.cursor(position.bytes))
    case (.storeCursor, _): return .completed(.cursor(nil))
    case (_, .failure(let failure)?):
      // A missing lease means that the key was deleted or attached to another lease after the read.
      let isStale = [.leaseNotFound, .compacted, .futureRevision].contains(failure.code)
      return isStale ? .stale : .failed(RedisError(failure))
    case (.key, .value(let revision, let entry)?): return .completed(.key(revision, entry))
    case (.remainingTTL, .inspection(.lease(let lease, _))?):
      return .completed(.milliseconds(min(lease.remaining, RedisTTL.maxMilliseconds)))
    case (.script(let key), .value(_, let entry)?):
      // Verify the script's digest, because clients of other protocols can overwrite this key.
      guard let text = entry?.value, text.count <= RedisLimits.maxScriptBytes else {
        return .completed(.script(nil))
      }
      budget.charge(bytes: Script.digestCost(of: text))
      return .completed(.script(SHA1.hexDigest(of: text) == key.name.bytes ? text : nil))
    case (.storeScript(_, let source), .transaction(let result)?):
      return .completed(.script(result.succeeded ? source.bytes : nil))
    case (.cursor, .value(_, let entry)?): return .completed(.cursor(entry?.value))
    case (.unchanged, .transaction(let result)?): return .completed(.isUnchanged(result.succeeded))
    case (.subscribe, .watching?): return .completed(.watchID(correlationID))
    case (.user, .inspection(.users(let isAuthEnabled, let users))?):
      return .completed(.user(isAuthEnabled: isAuthEnabled, users.first.map { RedisUser($0) }))
    case (.count(let range), .page(let page)?):
      // Counting at an earlier revision can take several pages.
      scannedCount += Int(page.count)
      revision = page.revision
      nextKey = page.next
      return nextKey == nil ? complete(range) : .needsNextPage
    case (.names, .page(let page)?):
      budget.charge(steps: 2 * page.entries.count)
      unfilteredEntries = page.entries[...]
      pageByteCount = reply.count + 128 * page.entries.count
      scannedCount += page.entries.count
      revision = page.revision
      nextKey = page.next
      return .needsFiltering
    default: return .failed(.unexpectedReply)
    }
  }

  /// Collects the matching names from the latest page until the budget is exhausted.
  mutating func filterPage(_ budget: inout WorkBudget) -> Progress {
    guard case .names(let listing) = query else { preconditionFailure("expected a listing") }
    // The names share one buffer, so that releasing a long listing doesn't free each of them.
    var buffer = [UInt8]()
    var ranges = [Range<Int>]()
    while !budget.isExhausted, let entry = unfilteredEntries.popFirst() {
      guard let name = listing.name(of: entry, &budget) else { continue }
      ranges.append(buffer.count..<(buffer.count + name.count))
      buffer += name
    }
    for range in ranges { names.append(.bytes(buffer[range])) }
    heldByteCount += buffer.count + 32 * ranges.count
    guard heldByteCount <= RedisLimits.maxReadBytes else { return .failed(.readLimitExceeded) }
    guard unfilteredEntries.isEmpty else { return .needsFiltering }
    unfilteredEntries = []
    if nextKey != nil, scannedCount < listing.limit ?? .max { return .needsNextPage }
    budget.charge(bytes: 16 * names.count)
    return complete(listing.range)
  }

  private func complete(_ range: KeyRange) -> Progress {
    let read = RangeRead(
      query: query,
      revision: revision,
      range: KeyRange(from: range.start, to: nextKey ?? range.end),
      count: UInt64(scannedCount),
      names: .array(names),
      next: nextKey
    )
    return .completed(.range(read))
  }
}
