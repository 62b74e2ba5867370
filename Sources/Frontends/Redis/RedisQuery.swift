import RoostBase
import RoostCodec
import RoostWire

/// A request that the node must answer before a command can produce its reply.
enum RedisQuery: Hashable, Sendable {
  case key([UInt8])
  /// The remaining TTL of a key's lease.
  case remainingTTL(lease: UInt64)
  case count(KeyRange)
  case names(KeyListing)
  /// A request to start watching a channel for messages.
  case subscribe(RedisChannel)
  /// The number of voting members.
  case voterCount
  /// The user that a credential belongs to; `nil` stands for the connection's own credential.
  case user(Credential?)
  /// The stored script with this SHA-1 digest.
  case script(digest: [UInt8])
  /// An idempotent write that stores a script outside the client's transaction.
  case storeScript(digest: [UInt8], source: [UInt8])
}

/// The node's response to a `RedisQuery`.
enum RedisQueryResult: Sendable {
  case key(Revision, KeyValue?)
  case milliseconds(UInt64)
  case count(UInt64)
  /// The matching names without the database prefix, and the key at which to resume, if any.
  case names([[UInt8]], next: [UInt8]?)
  /// Whether auth is enabled, and the credential's user, if any.
  case user(isAuthEnabled: Bool, UserInfo?)
  /// The script's text, or `nil` if it is missing or doesn't match its digest.
  case script([UInt8]?)

  var byteCount: Int {
    switch self {
    case .key(_, let entry): 64 + (entry.map { $0.key.count + $0.value.count } ?? 0)
    case .names(let names, _): names.reduce(64) { $0 + $1.count + 32 }
    case .script(let text): 64 + (text?.count ?? 0)
    default: 64
    }
  }
}

/// The parameters of a KEYS or SCAN listing, which may span several pages.
struct KeyListing: Hashable, Sendable {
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
    if let limit { query.limit = UInt32(clamping: limit - count) }
    return query
  }
}

/// The state of a queued or in-flight query.
struct PendingRedisQuery: Sendable {
  enum Progress: Sendable {
    case completed(RedisQueryResult)
    /// The query must be resubmitted to fetch the next page.
    case needsNextPage
    /// An earlier read is stale, so the batch must restart.
    case stale
  }

  let query: RedisQuery
  /// The revision at which to read the key, or 0 for the latest.
  var revision = Revision.zero
  // Pagination state for key listings.
  private var names: [[UInt8]] = []
  private var byteCount = 0
  private var scannedCount = 0
  private var start: [UInt8] = []

  init(_ query: RedisQuery, at revision: Revision = .zero) {
    self.query = query
    self.revision = revision
    if case .names(let listing) = query { start = listing.range.start }
  }

  func submit(as correlationID: UInt64, retryTimeout: Duration, _ output: inout CodecOutput) {
    let clientCredential = output.credential
    defer { output.credential = clientCredential }
    let storeQuery: Query
    switch query {
    case .key(let key): storeQuery = .get(Get(key: key, revision: revision))
    case .remainingTTL(let lease): storeQuery = .lease(lease, limit: 0)
    case .count(let range):
      var countQuery = RangeQuery(range)
      countQuery.countOnly = true
      storeQuery = .range(countQuery)
    case .names(let listing): storeQuery = .range(listing.query(from: start, after: scannedCount))
    case .user(let credential):
      output.credential = credential
      storeQuery = .currentUser
    case .script(let digest):
      output.credential = .owner
      storeQuery = .get(Get(key: RedisKeys.scriptPrefix + digest))
    case .storeScript(let digest, let text):
      return output.appendWrite(
        .operation(.put(Put(key: RedisKeys.scriptPrefix + digest, value: text))),
        correlationID: correlationID,
        retryTimeout: retryTimeout,
        runsAsOwner: true
      )
    case .voterCount:
      return output.appendRequest(.clusterStatus, correlationID: correlationID) { _ in }
    case .subscribe(let channel):
      var watch = WatchRequest(watch: correlationID, range: channel.range)
      watch.excludesDeletes = true
      return output.appendRequest(.watch, correlationID: correlationID, retryTimeout: retryTimeout)
      {
        watch.encode(into: &$0)
      }
    }
    // A lease's TTL can be read locally. This node just returned a key attached to that lease, so
    // its state is recent enough.
    var level = ReadLevel.linearizable
    if case .remainingTTL = query { level = .serializable }
    output.appendRequest(.query, correlationID: correlationID, retryTimeout: retryTimeout) {
      bytes in
      bytes.append(level.rawValue)
      storeQuery.encode(into: &bytes)
    }
  }

  /// Decodes the node's reply and returns the query's progress.
  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to correlationID: UInt64
  ) throws(RedisError) -> Progress {
    if case .voterCount = query {
      let members = (try? ClusterStatus(decodingAll: reply))?.members ?? []
      return .completed(.count(UInt64(members.count { $0.isVoter })))
    }
    switch (query, try? Reply(decodingAll: reply)) {
    case (.remainingTTL, .failure(let failure)?) where failure.code == .permissionDenied:
      // The user could read the lease's TTL only because a readable key was attached to it. That
      // key has been detached since it was read.
      return .stale
    case (_, .failure(let failure)?):
      // A missing lease means that the key was deleted or attached to another lease after the read.
      let isStale = [.leaseNotFound, .compacted, .futureRevision].contains(failure.code)
      guard isStale else { throw RedisError(failure) }
      return .stale
    case (.key, .value(let revision, let entry)?): return .completed(.key(revision, entry))
    case (.remainingTTL, .inspection(.lease(let lease, _))?):
      return .completed(.milliseconds(lease.remaining))
    case (.script(let digest), .value(_, let entry)?):
      // Verify the script's digest, because clients of other protocols can overwrite this key.
      guard let text = entry?.value, text.count <= RedisLimits.maxScriptBytes,
        SHA1.hexDigest(of: text) == digest
      else { return .completed(.script(nil)) }
      return .completed(.script(text))
    case (.storeScript(_, let text), .written?): return .completed(.script(text))
    case (.subscribe, .watching?): return .completed(.count(correlationID))
    case (.user, .inspection(.users(let isAuthEnabled, let users))?):
      return .completed(.user(isAuthEnabled: isAuthEnabled, users.first))
    case (.count, .page(let page)?): return .completed(.count(page.count))
    case (.names(let listing), .page(let page)?): return try handlePage(page, listing)
    default: throw .unexpectedReply
    }
  }

  private mutating func handlePage(
    _ page: Page,
    _ listing: KeyListing
  ) throws(RedisError) -> Progress {
    for entry in page.entries {
      let name = entry.key[listing.prefixByteCount...]
      guard listing.pattern.matches(name),
        listing.type == nil || listing.type == StoredValue(entry.value).typeName
      else { continue }
      names.append(Array(name))
      byteCount += name.count + 32
    }
    guard byteCount <= RedisLimits.maxReadBytes else { throw .readLimitExceeded }
    scannedCount += Int(page.count)
    guard let next = page.next, scannedCount < listing.limit ?? .max else {
      return .completed(.names(names, next: page.next))
    }
    start = next
    return .needsNextPage
  }
}
