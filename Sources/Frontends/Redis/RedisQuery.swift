import RoostBase
import RoostCodec
import RoostWire

/// What commands must know from the node before they can answer.
enum RedisQuery: Hashable, Sendable {
  case key([UInt8])
  /// What is left of a key's time to live.
  case remaining(lease: UInt64)
  case count(KeyRange)
  case names(KeyListing)
  /// To be told of messages from now on.
  case messages(RedisChannel)
  /// How many members vote.
  case voters
  /// The user that a credential belongs to; `nil` stands for the connection's own credential.
  case user(Credential?)
  /// The stored script with this SHA-1 digest.
  case script(name: [UInt8])
  /// An idempotent write that stores a script outside the client's transaction.
  case storeScript(name: [UInt8], text: [UInt8])
}

/// What the node has said.
enum RedisQueryResult: Sendable {
  case key(Revision, KeyValue?)
  case milliseconds(UInt64)
  case count(UInt64)
  /// The names without the prefix of the database, and the key with which the rest begins.
  case names([[UInt8]], next: [UInt8]?)
  /// Whether auth is enabled, and the credential's user, if any.
  case user(areChecked: Bool, UserInfo?)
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

/// A search for names, which may take several pages.
struct KeyListing: Hashable, Sendable {
  var range: KeyRange
  /// How long the prefix is that the names go without.
  let prefixByteCount: Int
  let pattern: Glob
  /// How many keys are looked at; nil: all.
  let limit: Int?
  /// Keys of another type are left out.
  var type: String?

  /// The next page to ask for, after so many keys were looked at.
  func query(from start: [UInt8], after count: Int) -> RangeQuery {
    var query = RangeQuery(KeyRange(from: start, to: range.end))
    query.keysOnly = type == nil
    if let limit { query.limit = UInt32(clamping: limit - count) }
    return query
  }
}

/// A question while it is being answered.
struct PendingRedisQuery: Sendable {
  enum Progress: Sendable {
    case answered(RedisQueryResult)
    /// There is more to ask.
    case unfinished
    /// What was read before is not so any more.
    case outdated
  }

  let question: RedisQuery
  /// The revision at which a key is read; 0: the newest.
  var revision = Revision.zero
  /// The request identity, which only `storeScript` needs.
  var identity: RequestIdentity?
  // Of a search for names:
  private var names: [[UInt8]] = []
  private var byteCount = 0
  private var scannedCount = 0
  private var start: [UInt8] = []

  init(_ question: RedisQuery, at revision: Revision = .zero) {
    self.question = question
    self.revision = revision
    if case .names(let listing) = question { start = listing.range.start }
  }

  func submit(as correlation: UInt64, retryTimeout: Duration, _ output: inout CodecOutput) {
    let clientCredential = output.credential
    defer { output.credential = clientCredential }
    let query: Query
    switch question {
    case .key(let key): query = .get(Get(key: key, revision: revision))
    case .remaining(let lease): query = .lease(lease, limit: 0)
    case .count(let range):
      var count = RangeQuery(range)
      count.countOnly = true
      query = .range(count)
    case .names(let listing): query = .range(listing.query(from: start, after: scannedCount))
    case .user(let credential):
      output.credential = credential
      query = .me
    case .script(let name):
      output.credential = .owner
      query = .get(Get(key: RedisKeys.scripts + name))
    case .storeScript(let name, let text):
      guard let identity else { preconditionFailure("storeScript has no request identity") }
      let put = Put(key: RedisKeys.scripts + name, value: text)
      return output.appendRequest(
        .request,
        correlationID: correlation,
        retryTimeout: retryTimeout,
        runsAsOwner: true
      ) {
        Request(identity, .operation(.put(put))).encode(into: &$0)
      }
    case .voters: return output.appendRequest(.clusterStatus, correlationID: correlation) { _ in }
    case .messages(let channel):
      var watch = WatchRequest(watch: correlation, range: channel.range)
      watch.withoutRemovals = true
      return output.appendRequest(.watch, correlationID: correlation, retryTimeout: retryTimeout) {
        watch.encode(into: &$0)
      }
    }
    // A lease is that of a key which this node has shown, so its own state is new enough.
    var level = ReadLevel.linearizable
    if case .remaining = question { level = .serializable }
    output.appendRequest(.query, correlationID: correlation, retryTimeout: retryTimeout) { bytes in
      bytes.append(level.rawValue)
      query.encode(into: &bytes)
    }
  }

  /// Takes a reply.
  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to correlation: UInt64
  ) throws(RedisError) -> Progress {
    if case .voters = question {
      let members = (try? ClusterStatus(decodingAll: reply))?.members ?? []
      return .answered(.count(UInt64(members.count { $0.isVoter })))
    }
    switch (question, try? Reply(decodingAll: reply)) {
    case (.remaining, .failure(let failure)?) where failure.code == .permissionDenied:
      // The key that made the lease's TTL readable was detached after it was read.
      return .outdated
    case (_, .failure(let failure)?):
      // A lease that has ended was that of a key which is gone, or has another by now.
      let isOutdated = [.leaseNotFound, .compacted, .futureRevision].contains(failure.code)
      guard isOutdated else { throw RedisError(failure) }
      return .outdated
    case (.key, .value(let revision, let entry)?): return .answered(.key(revision, entry))
    case (.remaining, .inspection(.lease(let lease, _))?):
      return .answered(.milliseconds(lease.remaining))
    case (.script(let name), .value(_, let entry)?):
      // Other protocols can write this key, so verify its content.
      guard let text = entry?.value, text.count <= RedisLimits.scriptByteCount,
        SHA1.hexDigest(of: text) == name
      else { return .answered(.script(nil)) }
      return .answered(.script(text))
    case (.storeScript(_, let text), .written?): return .answered(.script(text))
    case (.messages, .watching?): return .answered(.count(correlation))
    case (.user, .inspection(.users(let areChecked, let users))?):
      return .answered(.user(areChecked: areChecked, users.first))
    case (.count, .page(let page)?): return .answered(.count(page.count))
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
    guard byteCount <= RedisLimits.readByteCount else { throw .readLimitExceeded }
    scannedCount += Int(page.count)
    guard let next = page.next, scannedCount < listing.limit ?? .max else {
      return .answered(.names(names, next: page.next))
    }
    start = next
    return .unfinished
  }
}
