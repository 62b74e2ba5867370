import RoostBase
import RoostClientCore
public import RoostValues
package import RoostWire

// Byte-level key operations that expose every protocol option, used by `kvctl` and `Keyspace`.

/// Options for writing or deleting a key.
package struct PutOptions: Sendable, Hashable {
  /// The condition that the key must satisfy, or `nil` to write unconditionally.
  package var condition: Condition?
  package var expiration = Expiration.unbounded
  /// A grant that must still be held when the write is applied.
  package var guardedBy: Grant?
  /// Whether to return the previous value.
  package var wantsPrevious = false

  package init(
    if condition: Condition? = nil,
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

/// The result of a write.
public struct WriteResult: Sendable, Equatable {
  /// The store revision that the write produced.
  package let revision: StoreRevision
  /// The number of times the key has been written since it was created.
  public let version: UInt64
  /// The new value after an add, min, or max operation, or the new length after an append.
  public let number: Int64?
  /// The previous entry, or `nil` if it wasn't requested or the key didn't exist.
  package let previous: Entry<[UInt8]>?

  init(_ written: WriteReply) {
    revision = StoreRevision(written.revision.rawValue)
    version = written.version
    number = written.number
    previous = written.previous.map { Entry($0) }
  }
}

/// The result of removing one or more keys.
public struct RemovalResult: Sendable, Equatable {
  /// The store revision after the removal.
  package let revision: StoreRevision
  /// The number of keys removed.
  public let count: Int
  /// Whether keys remain in the range because the limit was reached.
  package let hasMore: Bool
  /// The removed entries, if they were requested.
  package let previous: [Entry<[UInt8]>]

  init(_ deleted: DeleteReply) {
    revision = StoreRevision(deleted.revision.rawValue)
    count = Int(clamping: deleted.count)
    hasMore = deleted.hasMore
    previous = deleted.previous.map { Entry($0) }
  }
}

/// The result of a range read.
public struct KeyPage: Sendable, Equatable {
  /// The store revision at which the page was read.
  package let revision: StoreRevision
  /// The entries in the page.
  public let values: [Entry<[UInt8]>]
  /// The number of keys in the page, or in the entire range for a count-only query.
  package let count: Int
  /// The cursor for the next page, or `nil` if this is the last page.
  ///
  /// To continue, read at the same revision with this key as the start of the range, or as its end
  /// when reading in reverse.
  package let next: Key?

  init(_ page: Page, below prefix: Key? = nil) {
    revision = StoreRevision(page.revision.rawValue)
    values = page.entries.map { Entry($0, below: prefix) }
    count = Int(clamping: page.count)
    next = page.next.map { Key(bytes: $0) }
  }

  init(revision: UInt64, values: [Entry<[UInt8]>], next: Key?) {
    self.revision = StoreRevision(revision)
    self.values = values
    count = values.count
    self.next = next
  }
}

/// Options for a range read.
package struct PageQuery: Sendable, Hashable {
  /// The maximum number of keys to return, or 0 for no limit.
  package var limit = 0
  /// The revision to read at, or 0 for the latest.
  package var revision: UInt64 = 0
  /// Whether to return keys in descending order.
  package var isReverse = false
  /// Whether to omit values.
  package var keysOnly = false
  /// Whether each omitted value is replaced with its size, as a 4-byte integer.
  package var includesValueSizes = false
  /// Whether to count the keys instead of returning them.
  var countOnly = false
  package var consistency = ReadConsistency.linearizable

  package init() {}
}

// MARK: Writes

extension ClusterClient {
  /// Sets the value of a key and returns the new store revision.
  @discardableResult
  package func put(_ key: [UInt8], _ value: [UInt8]) async throws -> StoreRevision {
    try await put(key, value, PutOptions()).revision
  }

  /// Sets the value of a key with an optional condition, expiration, and fencing token.
  @discardableResult
  package func put(
    _ key: [UInt8],
    _ value: [UInt8],
    _ options: PutOptions
  ) async throws -> WriteResult {
    try validate(key: key)
    try validate(value: value)
    return try await write(key, options) { .put(Put(key: key, value: value, options: $0)) }
  }

  /// Atomically modifies a value on the server.
  func update(
    _ key: [UInt8],
    _ change: Update.Change,
    _ options: PutOptions
  ) async throws -> WriteResult {
    try validate(key: key)
    return try await write(key, options) { .update(Update(key: key, change, options: $0)) }
  }

  private func write(
    _ key: [UInt8],
    _ options: PutOptions,
    _ operation: (WriteOptions) -> Operation
  ) async throws -> WriteResult {
    guard options.expiration != .client || Self.deadline != nil else {
      // Opening the session takes a request of its own.
      return try await withDeadline { try await write(key, options, operation) }
    }
    while true {
      let session = options.expiration == .client ? try await openSession() : 0
      let wire = try options.wire(session: session)
      grantKeys.beginWrite(key, options.expiration)
      do {
        let reply = try await run(.operation(operation(wire)))
        guard case .written(let written) = reply else { throw RoostError.unexpectedReply }
        grantKeys.didWrite(key, options.expiration, revision: written.revision.rawValue)
        grantKeys.endWrite(key, options.expiration)
        return WriteResult(written)
      } catch {
        grantKeys.failWrite(key, options.expiration, error: error)
        // If the session expired after its ID was read, nothing was written, so retry with a new
        // session.
        let isExpired = (error as? RoostError)?.code == .leaseNotFound
        guard isExpired, options.expiration == .client else { throw error }
      }
    }
  }

  func validate(key: [UInt8]) throws(RoostError) {
    guard !key.isEmpty else { throw RoostError(.invalid, "key must not be empty") }
    guard key.count <= CommandLimits.keyByteCount else {
      let message = "key size of \(key.count) bytes exceeds the limit of 8 KiB"
      throw RoostError(.tooLarge, message)
    }
  }

  func validate(value: [UInt8]) throws(RoostError) {
    guard value.count <= CommandLimits.valueByteCount else {
      let message = "value size of \(value.count) bytes exceeds the limit of 1.5 MiB"
      throw RoostError(.tooLarge, message)
    }
  }

  // MARK: Removals

  /// Deletes a key with an optional condition and fencing token, ignoring `options.expiration`.
  @discardableResult
  package func delete(
    _ key: [UInt8],
    _ options: PutOptions = PutOptions()
  ) async throws -> RemovalResult {
    try validate(key: key)
    var options = options
    options.expiration = .unbounded
    return try await remove(.delete(Delete(key: key, options: try options.wire(session: 0))))
  }

  /// Atomically deletes the keys in a range, up to an optional limit.
  ///
  /// The range can be any size, with one exception. While any prefix is bound to a lock, a request
  /// without a grant or previous values fails if the range has more than 262,144 keys.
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
    guard wantsPrevious || grant != nil else { return try await remove(.deleteRange(delete)) }
    var transaction = TransactionOperation(then: [.deleteRange(delete)])
    transaction.mode = .complete
    let reply = try await readDeferredResults(of: transaction, transact(transaction))
    guard case .deleted(let deleted)? = reply.results.first else {
      throw RoostError.unexpectedReply
    }
    return RemovalResult(deleted)
  }

  private func remove(_ operation: Operation) async throws -> RemovalResult {
    let reply = try await run(.operation(operation))
    guard case .deleted(let deleted) = reply else { throw RoostError.unexpectedReply }
    return RemovalResult(deleted)
  }
}

extension PutOptions {
  /// Returns the wire representation of the options.
  ///
  /// If the expiration is `.client`, the write attaches the key to `session`.
  func wire(session: UInt64) throws(RoostError) -> WriteOptions {
    var fence = guardedBy?.fence
    let lifetime: KeyLifetime
    switch expiration {
    case .unbounded: lifetime = .unbounded
    case .kept: lifetime = .keepExisting
    case .time(let time): lifetime = .milliseconds(time.wholeMilliseconds)
    case .lease(let id): lifetime = .lease(id.rawValue)
    case .client: lifetime = .lease(session)
    case .grant(let grant):
      guard let session = grant.session else {
        throw RoostError(.invalid, "Expiration.grant requires a grant acquired by this client")
      }
      guard guardedBy == nil || guardedBy == grant else {
        let message = "a key that expires with one grant cannot be fenced by a different grant"
        throw RoostError(.invalid, message)
      }
      lifetime = .lease(session)
      fence = grant.fence
    }
    return WriteOptions(
      wantsPrevious: wantsPrevious,
      lifetime: lifetime,
      fence: fence,
      condition: condition
    )
  }
}

// MARK: Reads

extension ClusterClient {
  /// Reads a key at `revision` (0 for the latest), returning `nil` if the key doesn't exist.
  package func get(
    _ key: [UInt8],
    _ consistency: ReadConsistency = .linearizable,
    at revision: UInt64 = 0
  ) async throws -> Entry<[UInt8]>? {
    try validate(key: key)
    let get = Get(key: key, revision: Revision(revision))
    let reply = try await read(.get(get), consistency)
    guard case .value(_, let keyValue) = reply else { throw RoostError.unexpectedReply }
    return keyValue.map { Entry($0) }
  }

  /// Reads one page of a range, bounded by the maximum reply size and the query's limit.
  package func page(_ keys: Keys, _ query: PageQuery = PageQuery()) async throws -> KeyPage {
    var range = RangeQuery(keys.range)
    range.revision = Revision(query.revision)
    range.limit = UInt32(clamping: query.limit)
    range.isReverse = query.isReverse
    range.keysOnly = query.keysOnly
    range.countOnly = query.countOnly
    range.includesValueSizes = query.includesValueSizes
    let reply = try await read(.range(range), query.consistency)
    guard case .page(let page) = reply else { throw RoostError.unexpectedReply }
    return KeyPage(page)
  }

  /// Reads all pages of a range at a single revision and concatenates them.
  package func list(_ keys: Keys, _ query: PageQuery = PageQuery()) async throws -> KeyPage {
    var pages = PageReader(self, keys, query)
    var values: [Entry<[UInt8]>] = []
    while let page = try await pages.next() { values += page }
    return KeyPage(revision: pages.revision, values: values, next: pages.nextKey)
  }

  /// Counts the keys in a range at a revision, or at the latest revision if `revision` is 0.
  package func count(
    _ keys: Keys,
    _ consistency: ReadConsistency,
    at revision: UInt64
  ) async throws -> Int {
    var query = PageQuery()
    query.countOnly = true
    query.revision = revision
    query.consistency = consistency
    var remaining = keys
    var count = 0
    // Counting at a past revision scans the range, which can take several requests.
    while true {
      let page = try await page(remaining, query)
      count += page.count
      guard let next = page.next else { return count }
      remaining = .range(from: next, to: keys.range.end.map { Key(bytes: $0) })
    }
  }

  /// Returns the current store revision.
  package func revision() async throws -> UInt64 {
    let reply = try await send(.query(.linearizable, .status))
    guard case .inspection(.status(let status)) = reply else { throw RoostError.unexpectedReply }
    return status.revision
  }
}

extension Duration {
  /// The duration in milliseconds, rounded up so that a TTL is never shorter than requested.
  var wholeMilliseconds: UInt64 {
    let (milliseconds, remainder) = wholeNanoseconds.quotientAndRemainder(dividingBy: 1_000_000)
    return remainder == 0 ? milliseconds : milliseconds + 1
  }
}
