import RoostBase
import RoostWire

/// The replies to one-shot requests, kept until they expire so that a retry doesn't execute twice.
struct ReplyCache: Sendable {
  /// The replies by ``OneShotKey/bytes``.
  ///
  /// Snapshots store only this map.
  var replies = RecordTree()
  /// An index from ``OneShotKey/indexBytes`` to the expiry under which the reply is stored.
  ///
  /// Only standalone IDs are indexed. A standalone ID identifies a request by itself, even if a
  /// retry has a different expiry.
  private var expiries = RecordTree()

  var count: Int { replies.count }

  /// Whether the cache has no replies or index entries.
  var isEmpty: Bool { replies.count == 0 && expiries.count == 0 }

  /// Calls `body` with the user ID and the size of each reply.
  func forEachReply(_ body: (UserID, Int) -> Void) {
    let start: [UInt8] = []
    replies.visit(from: start.span, to: nil) { record in
      body(record.withKey { Self.user(inKey: $0) }, record.valueByteCount)
      return true
    }
  }

  private static func user(inKey key: borrowing Span<UInt8>) -> UserID {
    guard key.count == OneShotKey.baseByteCount + 8 else { return .zero }
    return UserID(key.load(at: OneShotKey.baseByteCount))
  }

  private static func expiry(inKey key: borrowing Span<UInt8>) -> ClusterTime {
    ClusterTime(key.load(at: 0, as: UInt64.self).byteSwapped)
  }

  /// Adds the next reply from a snapshot.
  mutating func restore(decoding item: inout Span<UInt8>) throws(WireError) {
    let record = try replies.restore(decoding: &item)
    record.withKey { key in indexExpiry(ofKey: key) }
  }

  mutating func insert(_ reply: borrowing Span<UInt8>, for key: OneShotKey) {
    insert(reply, at: key.bytes, fingerprint: key.id.fingerprint)
  }

  private mutating func insert(
    _ reply: borrowing Span<UInt8>,
    at bytes: [UInt8],
    fingerprint: UInt64
  ) {
    replies.set(bytes.span, reply, KeyRecord.Metadata(payload: fingerprint))
    indexExpiry(ofKey: bytes.span)
  }

  /// Returns the reply to an earlier attempt by the same user, or `nil` if there is none.
  ///
  /// A standalone ID also matches an attempt with a different expiry. The reply is then kept until
  /// the later of the two expiries, because a copy of either attempt may still be in flight.
  mutating func reply(for key: OneShotKey, at time: ClusterTime) -> KeyRecord? {
    if let record = replies.find(key.bytes.span) { return record }
    guard key.id.isStandalone, let indexedExpiry = expiries.find(key.indexBytes.span)?.expiry,
      indexedExpiry >= time
    else { return nil }
    var earlierKey = key
    earlierKey.expiry = indexedExpiry
    guard let record = replies.find(earlierKey.bytes.span) else { return nil }
    guard key.expiry > earlierKey.expiry else { return record }
    let fingerprint = record.requestFingerprint
    record.withValue { reply in insert(reply, at: key.bytes, fingerprint: fingerprint) }
    remove(earlierKey.bytes)
    return replies.find(key.bytes.span)
  }

  /// Returns the reply to an earlier request with the same ID from another user, and that user.
  ///
  /// The two requests may be attempts by one client whose credential changed in between, for
  /// example because auth was turned on. Applications choose their standalone IDs, so two users
  /// may both use one. Such an ID matches only if one of the requests had no user.
  mutating func ambiguousReply(
    for key: OneShotKey,
    at time: ClusterTime
  ) -> (reply: KeyRecord, user: UserID)? {
    var otherKey = key
    otherKey.user = .zero
    let isIndexed = key.id.isStandalone
    if key.user != .zero {
      if let record = reply(for: otherKey, at: time) { return (record, .zero) }
      if isIndexed { return nil }
    }
    let prefix = isIndexed ? otherKey.indexBytes : otherKey.bytes
    let end = KeyRange(prefix: prefix).end
    (isIndexed ? expiries : replies).visit(from: prefix.span, to: end) { record in
      let isExpired = isIndexed && record.expiry < time
      guard !isExpired, record.keyByteCount == prefix.count + 8 else { return true }
      otherKey.user = UserID(record.key.load(at: prefix.count))
      return false
    }
    return otherKey.user == .zero ? nil : reply(for: otherKey, at: time).map { ($0, otherKey.user) }
  }

  /// Encodes a record of the cache without any stored values, which may have been deleted since.
  ///
  /// If the reply has any, a retry is told that its outcome is unknown. It still doesn't execute.
  static func encodeWithoutValues(_ record: KeyRecord, into output: inout [UInt8]) {
    guard record.withValue({ try? Reply(decodingAll: $0) })?.containsValues == true else {
      return record.encodeForSnapshot(into: &output)
    }
    var cache = ReplyCache()
    let key = record.key
    let reply = Failure(.alreadyAcknowledged).encoded()
    cache.insert(reply.span, at: key, fingerprint: record.requestFingerprint)
    withExtendedLifetime(cache) { $0.replies.find(key.span)?.encodeForSnapshot(into: &output) }
  }

  /// Adds a key to the expiry index if its ID is standalone.
  private mutating func indexExpiry(ofKey key: borrowing Span<UInt8>) {
    guard key.count >= OneShotKey.baseByteCount, key[15] >> 7 == 1 else { return }
    let expiry = Self.expiry(inKey: key)
    let indexKey = key.extracting(droppingFirst: 8)
    let emptyValue: [UInt8] = []
    guard (expiries.find(indexKey)?.expiry ?? .zero) <= expiry else { return }
    expiries.set(indexKey, emptyValue.span, KeyRecord.Metadata(payload: expiry.rawValue))
  }

  /// Removes a reply and returns its size.
  @discardableResult
  private mutating func remove(_ key: [UInt8]) -> Int {
    let byteCount = (replies.remove(key.span) ?? key.count) - key.count
    guard key[15] >> 7 == 1 else { return byteCount }
    let indexKey = Array(key[8...])
    let expiry = Self.expiry(inKey: key.span)
    if expiries.find(indexKey.span)?.expiry == expiry { expiries.remove(indexKey.span) }
    return byteCount
  }

  /// The earliest time at which a reply can be removed, or `nil` if the cache is empty.
  var nextDeadline: ClusterTime? { oldestExpiry?.adding(nanoseconds: 1) }

  private var oldestExpiry: ClusterTime? {
    withOldestKey { Self.expiry(inKey: $0) }
  }

  private func withOldestKey<Result>(_ body: (borrowing Span<UInt8>) -> Result) -> Result? {
    guard replies.count > 0 else { return nil }
    var result: Result?
    let start: [UInt8] = []
    replies.visit(from: start.span, to: nil) { record in
      result = record.withKey(body)
      return false
    }
    return result
  }

  /// Removes up to `limit` replies that expired before `time`, oldest first.
  mutating func removeExpired(at time: ClusterTime, limit: Int, quotas: inout QuotaLedger) {
    for _ in 0..<limit {
      guard oldestExpiry ?? .never < time, let key = withOldestKey({ $0.copied() }) else {
        return
      }
      quotas.chargeOneShot(-1, byteCount: remove(key), to: Self.user(inKey: key.span))
    }
  }
}

extension KeyRecord {
  /// The ``OneShotID/fingerprint`` of the request that a record in the reply cache belongs to.
  var requestFingerprint: UInt64 { payload }

  /// The expiry that a record in the reply cache's expiry index stores.
  fileprivate var expiry: ClusterTime { ClusterTime(payload) }
}

extension Reply {
  /// Whether the reply to a command contains the value of a key, or refers to one in the history.
  fileprivate var containsValues: Bool {
    switch self {
    case .written(let reply): reply.previous != nil
    case .deleted(let reply): !reply.previous.isEmpty
    case .value(_, let entry): entry != nil
    case .page, .deferred: true
    case .transaction(let reply):
      !reply.superseded.isEmpty || reply.results.contains(where: \.containsValues)
    default: false
    }
  }
}
