import RoostBase
import RoostClientCore
public import RoostValues
import RoostWire

// What the protocol can say of keys, in bytes and with every option: `kvctl` speaks it, and ``Keyspace`` is built on it.

/// The state that a key must be in for a write to happen.
package enum WriteCondition: Sendable, Hashable {
  case absent
  case present
  /// It has been written so often since its creation.
  case version(UInt64)
  /// That revision of the store was the last to change it.
  case modified(UInt64)
  case value([UInt8])

  var condition: Condition {
    switch self {
    case .absent: .absent
    case .present: .present
    case .version(let version): .version(version)
    case .modified(let revision): .modified(Revision(revision))
    case .value(let value): .value(value)
    }
  }
}

/// What goes with a write.
package struct PutOptions: Sendable, Hashable {
  /// Refused unless the key is so.
  package var condition: WriteCondition?
  package var expiration = Expiration.unbounded
  /// Refused unless this grant still holds when the write is executed.
  package var guardedBy: Grant?
  /// Whether the value that is replaced is wanted.
  package var wantsPrevious = false

  package init(
    if condition: WriteCondition? = nil,
    expiration: Expiration = .unbounded,
    guardedBy grant: Grant? = nil,
    wantsPrevious: Bool = false
  ) {
    self.condition = condition
    self.expiration = expiration
    guardedBy = grant
    self.wantsPrevious = wantsPrevious
  }
}

/// What a write did.
public struct WriteResult: Sendable, Equatable {
  /// The store's revision that it made.
  public let revision: UInt64
  /// How often the key has been written since its creation.
  public let version: UInt64
  /// The new number of an add, min or max; the new length of an append.
  public let number: Int64?
  /// What was there before, if it was wanted and there.
  public let previous: Entry<[UInt8]>?

  init(_ written: Written) {
    revision = written.revision.rawValue
    version = written.version
    number = written.number
    previous = written.previous.map { Entry($0) }
  }
}

/// What a removal did.
public struct RemovalResult: Sendable, Equatable {
  /// The store's revision afterwards.
  public let revision: UInt64
  /// How many keys went.
  public let count: Int
  /// Whether the limit was reached and keys are left.
  public let hasMore: Bool
  /// What was there before, if it was wanted.
  public let previous: [Entry<[UInt8]>]

  init(_ deleted: Deleted) {
    revision = deleted.revision.rawValue
    count = Int(clamping: deleted.count)
    hasMore = deleted.more
    previous = deleted.previous.map { Entry($0) }
  }
}

/// Some keys of a range, in order.
public struct KeyPage: Sendable, Equatable {
  /// The store's revision that was read.
  public let revision: UInt64
  /// The keys with their values.
  public let values: [Entry<[UInt8]>]
  /// How many keys the page has, or the range if only that was asked for.
  public let count: Int
  /// Where to go on, at the same revision: from this key, or in reverse up to it; nil at the end.
  public let next: Key?

  init(_ page: Page) {
    revision = page.revision.rawValue
    values = page.entries.map { Entry($0) }
    count = Int(clamping: page.count)
    next = page.next.map { Key(bytes: $0) }
  }

  init(revision: UInt64, values: [Entry<[UInt8]>], next: Key?) {
    self.revision = revision
    self.values = values
    count = values.count
    self.next = next
  }
}

/// How a range is read.
package struct PageQuery: Sendable, Hashable {
  /// The most keys that are wanted; 0: as many as there are.
  package var limit = 0
  /// The revision to read; 0: the newest.
  package var revision: UInt64 = 0
  /// Whether the last key comes first.
  package var isReverse = false
  /// Whether values are left out.
  package var keysOnly = false
  package var consistency = ReadConsistency.linearizable

  package init() {}
}

extension ReadConsistency {
  func call(_ query: Query) -> CallKind {
    switch self {
    case .linearizable: .query(.linearizable, query)
    case .local: .query(.serializable, query)
    case .recent(let age): .recent(query, age: max(1, age.wholeNanoseconds))
    }
  }
}

// MARK: Writes

extension Cluster {
  /// Gives a key a value, and answers the store's new revision.
  @discardableResult
  package func put(_ key: [UInt8], _ value: [UInt8]) async throws -> UInt64 {
    try await put(key, value, PutOptions()).revision
  }

  /// Gives a key a value under conditions, for a time, or guarded by a lock.
  @discardableResult
  package func put(
    _ key: [UInt8],
    _ value: [UInt8],
    _ options: PutOptions
  ) async throws -> WriteResult {
    try check(key: key)
    try check(value: value)
    return try await write(key, options) { .put(Put(key: key, value: value, options: $0)) }
  }

  /// Changes a value where it is.
  func update(
    _ key: [UInt8],
    _ change: Update.Change,
    _ options: PutOptions
  ) async throws -> WriteResult {
    try check(key: key)
    return try await write(key, options) { .update(Update(key: key, change, options: $0)) }
  }

  private func write(
    _ key: [UInt8],
    _ options: PutOptions,
    _ operation: (WriteOptions) -> Operation
  ) async throws -> WriteResult {
    while true {
      let wire = try await wireOptions(options)
      do {
        let reply = try await grantKeys.trackWrite(options.expiration, key) {
          try await run(.operation(operation(wire)))
        } revision: { reply in
          if case .written(let written) = reply { written.revision.rawValue } else { nil }
        }
        guard case .written(let written) = reply else { throw ClientError.unexpectedReply }
        return WriteResult(written)
      } catch let error as ClientError
        where error.code == .leaseNotFound && options.expiration == .client
      {
        // The session ended after it was looked up: nothing was written, and there will be another.
        continue
      }
    }
  }

  /// A write's options as the protocol has them.
  func wireOptions(_ options: PutOptions) async throws -> WriteOptions {
    var session: UInt64 = 0
    if options.expiration == .client { session = try await openSession() }
    return try options.wire(session: session)
  }

  func check(key: [UInt8]) throws(ClientError) {
    guard !key.isEmpty else { throw ClientError(.invalid, "a key has at least one byte") }
    guard key.count <= CommandLimits.keyByteCount else {
      let text = "a key of \(key.count) bytes is over the limit of 8 KiB"
      throw ClientError(.tooLarge, text)
    }
  }

  func check(value: [UInt8]) throws(ClientError) {
    guard value.count <= CommandLimits.valueByteCount else {
      let text = "a value of \(value.count) bytes is over the limit of 1.5 MiB"
      throw ClientError(.tooLarge, text)
    }
  }

  // MARK: Removals

  /// Removes a key under conditions, or guarded by a lock; the options' life plays no part.
  @discardableResult
  package func delete(
    _ key: [UInt8],
    _ options: PutOptions = PutOptions()
  ) async throws -> RemovalResult {
    try check(key: key)
    var options = options
    options.expiration = .unbounded
    return try await remove(.delete(Delete(key: key, options: try options.wire(session: 0))))
  }

  /// Removes the keys of a range in one step; with a limit the first so many.
  ///
  /// Without one it removes all, however many. Under a grant, or if the previous values are wanted, it removes up to 512 or none.
  @discardableResult
  package func deleteRange(
    _ keys: Keys,
    limit: Int? = nil,
    guardedBy grant: Grant? = nil,
    wantsPrevious: Bool = false
  ) async throws -> RemovalResult {
    let delete = DeleteRange(
      keys.range,
      wantsPrevious: wantsPrevious,
      fence: grant?.fence,
      limit: limit.map { UInt32(clamping: $0) }
    )
    return try await remove(.deleteRange(delete))
  }

  private func remove(_ operation: Operation) async throws -> RemovalResult {
    let reply = try await run(.operation(operation))
    guard case .deleted(let deleted) = reply else { throw ClientError.unexpectedReply }
    return RemovalResult(deleted)
  }
}

extension PutOptions {
  /// The same as the protocol has it; a key that lives as long as the client belongs to that session.
  func wire(session: UInt64) throws(ClientError) -> WriteOptions {
    var lockGuard = guardedBy?.fence
    let lifetime: KeyLifetime
    switch expiration {
    case .unbounded: lifetime = .unbounded
    case .kept: lifetime = .kept
    case .time(let time): lifetime = .milliseconds(time.wholeMilliseconds)
    case .lease(let id): lifetime = .lease(id)
    case .client: lifetime = .lease(session)
    case .grant(let grant):
      guard let session = grant.session else {
        throw ClientError(.invalid, "a key lives as long as a grant that this client was given")
      }
      guard guardedBy == nil || guardedBy == grant else {
        let text = "a key that lives as long as a grant is written under that grant alone"
        throw ClientError(.invalid, text)
      }
      lifetime = .lease(session)
      lockGuard = grant.fence
    }
    return WriteOptions(
      wantsPrevious: wantsPrevious,
      lifetime: lifetime,
      fence: lockGuard,
      condition: condition?.condition
    )
  }
}

// MARK: Reads

extension Cluster {
  /// The value of a key, or nil if there is none; at a past revision if one is given.
  package func get(
    _ key: [UInt8],
    _ consistency: ReadConsistency = .linearizable,
    at revision: UInt64 = 0
  ) async throws -> Entry<[UInt8]>? {
    try check(key: key)
    let get = Get(key: key, revision: Revision(revision))
    let reply = try await send(consistency.call(.get(get)))
    guard case .value(_, let found) = reply else { throw ClientError.unexpectedReply }
    return found.map { Entry($0) }
  }

  /// The value of a key as some node has it, with how old that may be.
  package func observe(
    _ key: [UInt8],
    within age: Duration? = nil
  ) async throws -> LocalRead<[UInt8]> {
    try check(key: key)
    let consistency = age.map { ReadConsistency.recent(within: $0) } ?? .local
    let query = consistency.call(.get(Get(key: key)))
    let reply = try await call(query, within: configuration.timeout)
    guard case .observed(let age, .value(let revision, let found)) = reply else {
      throw ClientError.unexpectedReply
    }
    return LocalRead(
      entry: found.map { Entry($0) },
      revision: revision.rawValue,
      age: age == .max ? nil : .nanoseconds(Int64(clamping: age))
    )
  }

  /// One page of a range: as many keys as fit, or up to the query's limit.
  package func page(_ keys: Keys, _ query: PageQuery = PageQuery()) async throws -> KeyPage {
    var range = RangeQuery(keys.range)
    range.revision = Revision(query.revision)
    range.limit = UInt32(clamping: query.limit)
    range.isReverse = query.isReverse
    range.keysOnly = query.keysOnly
    let reply = try await send(query.consistency.call(.range(range)))
    guard case .page(let page) = reply else { throw ClientError.unexpectedReply }
    return KeyPage(page)
  }

  /// All keys of a range with their values, as they were at one revision, page after page.
  package func list(_ keys: Keys, _ query: PageQuery = PageQuery()) async throws -> KeyPage {
    var pages = PageReader(self, keys, query)
    var values: [Entry<[UInt8]>] = []
    while let page = try await pages.next() { values += page }
    return KeyPage(revision: pages.revision, values: values, next: pages.nextKey)
  }

  /// How many keys a range has.
  package func count(
    _ keys: Keys,
    _ consistency: ReadConsistency = .linearizable
  ) async throws -> Int {
    var range = RangeQuery(keys.range)
    range.countOnly = true
    let reply = try await send(consistency.call(.range(range)))
    guard case .page(let page) = reply else { throw ClientError.unexpectedReply }
    return Int(clamping: page.count)
  }

  /// The store's present revision.
  package func revision() async throws -> UInt64 {
    let reply = try await send(.query(.linearizable, .status))
    guard case .inspection(.status(let status)) = reply else { throw ClientError.unexpectedReply }
    return status.revision
  }
}

extension Duration {
  /// Rounded up, since a time to live must not be shorter than it was wanted.
  var wholeMilliseconds: UInt64 { (wholeNanoseconds &+ 999_999) / 1_000_000 }
}
