import RoostBase
import RoostClientCore
public import RoostValues
import RoostWire

/// What ``Keyspace/atomically(_:)`` reads and writes.
///
/// All reads show the store as it was at one revision, with the writes of this transaction on top. Writes take effect when the body has
/// returned, and only if nothing that it read has changed.
public struct Transaction: Sendable {
  /// What this transaction will have made of a key.
  private enum Pending {
    case value([UInt8])
    case removed
    /// The value that is there, and so much more.
    case added(Int)
  }

  private let cluster: Cluster
  private let prefix: Key
  /// The revision that is read; nil before the first read.
  private var revision: UInt64?
  /// The revisions of the keys that were read; 0 if there was none.
  private var readSet: [Key: Entry<[UInt8]>?] = [:]
  private var pending: [Key: Pending] = [:]
  private(set) var request = TransactionRequest()
  private(set) var grants: [Grant] = []
  /// A value that can't be stored.
  private(set) var fault: (any Error)?

  init(_ cluster: Cluster, below prefix: Key) {
    self.cluster = cluster
    self.prefix = prefix
  }

  private func path(_ key: Key) -> Key { Key(bytes: prefix.bytes + key.bytes) }

  // MARK: Reading

  /// The value of a key; nil if there is none.
  public mutating func get<Value: Storable>(
    _ key: Key,
    as type: Value.Type = Value.self
  ) async throws -> Value? {
    guard let bytes = try await bytes(of: key) else { return nil }
    return try decode(bytes, of: key)
  }

  private func decode<Value: Storable>(_ bytes: [UInt8], of key: Key) throws -> Value {
    do { return try Value(decoding: bytes) } catch {
      let text = "the value of '\(path(key))' can't be read as \(Value.self): \(error)"
      throw ClientError(.unreadable, text)
    }
  }

  private mutating func bytes(of key: Key) async throws -> [UInt8]? {
    switch pending[key] {
    case .value(let bytes): return bytes
    case .removed: return nil
    case .added(let number):
      let old: Int = try await stored(key).map { try decode($0, of: key) } ?? 0
      return try (old + number).encoded()
    case nil: return try await stored(key)
    }
  }

  /// What the cluster has, which must not change until the end.
  private mutating func stored(_ key: Key) async throws -> [UInt8]? {
    if let known = readSet[key] { return known?.value }
    // The first read finds out the revision that all others are of.
    let keys = Keys.key(path(key))
    let found = try await page(keys, limit: 1).values.first
    recordRead(key, found)
    return found?.value
  }

  private mutating func page(
    _ keys: Keys,
    limit: Int,
    reversed: Bool = false
  ) async throws -> KeyPage {
    var query = PageQuery()
    query.revision = revision ?? 0
    query.limit = limit
    query.isReverse = reversed
    let page = try await cluster.page(keys, query)
    revision = page.revision
    return page
  }

  private mutating func recordRead(_ key: Key, _ entry: Entry<[UInt8]>?) {
    guard readSet.updateValue(entry, forKey: key) == nil else { return }
    request.require(.modified(key, .equal, entry?.modified ?? 0))
  }

  /// The keys of a range with their values, in order; others may not add to the range or take from it until the end.
  public mutating func entries<Value: Storable>(
    _ keys: Keys = .all,
    as type: Value.Type = Value.self
  ) async throws -> [(key: Key, value: Value)] {
    var found: [Key: [UInt8]] = [:]
    var rest = keys.within(prefix)
    var count = 0
    while true {
      let page = try await page(rest, limit: 0)
      for entry in page.values {
        let key = entry.path.dropping(prefix) ?? entry.path
        recordRead(key, entry)
        found[key] = entry.value
        count += 1
      }
      guard let next = page.next else { break }
      rest = .range(from: next, to: rest.range.end.map { Key(bytes: $0) })
    }
    request.require(.count(keys, .equal, count))
    for key in pending.keys where keys.contains(key) { found[key] = try await bytes(of: key) }
    return try found.sorted { $0.key < $1.key }.map { ($0.key, try decode($0.value, of: $0.key)) }
  }

  /// The first key of a range with its value; others may not put one before it until the end.
  ///
  /// Keys that this transaction has written itself are passed over.
  public mutating func first<Value: Storable>(
    _ keys: Keys = .all,
    as type: Value.Type = Value.self
  ) async throws -> (key: Key, value: Value)? {
    let range = keys.within(prefix).range
    var start = Key(bytes: range.start)
    let end = range.end.map { Key(bytes: $0) }
    while true {
      let page = try await page(.range(from: start, to: end), limit: 1)
      guard let entry = page.values.first else {
        request.require(.count(keys, .equal, skippedCount(keys)))
        return nil
      }
      let key = entry.path.dropping(prefix) ?? entry.path
      recordRead(key, entry)
      if pending[key] == nil {
        let before = Keys.range(from: Key(bytes: range.start).dropping(prefix) ?? "", to: key)
        request.require(.count(before, .equal, skippedCount(before)))
        return (key, try decode(entry.value, of: key))
      }
      start = Key(bytes: entry.path.bytes + [0])
    }
  }

  /// How many keys of a range the cluster had that this transaction writes itself.
  private func skippedCount(_ keys: Keys) -> Int {
    pending.keys.count { key in keys.contains(key) && readSet[key].flatMap { $0 } != nil }
  }

  /// How many keys there are; others may not change the number until the end.
  public mutating func count(_ keys: Keys = .all) async throws -> Int {
    var range = RangeQuery(keys.within(prefix).range)
    range.countOnly = true
    range.revision = Revision(revision ?? 0)
    let reply = try await cluster.send(.query(.linearizable, .range(range)))
    guard case .page(let page) = reply else { throw ClientError.unexpectedReply }
    revision = page.revision.rawValue
    var count = Int(clamping: page.count)
    request.require(.count(keys, .equal, count))
    for key in pending.keys where keys.contains(key) {
      let was = try await stored(key) != nil
      let isThere = try await bytes(of: key) != nil
      count += (isThere ? 1 : 0) - (was ? 1 : 0)
    }
    return count
  }

  // MARK: Writing

  /// Gives a key a value.
  public mutating func put(_ key: Key, _ value: some Storable, expiration: Expiration = .unbounded)
  {
    do {
      pending[key] = .value(try value.encoded())
      request.put(key, value, expiration: expiration)
    } catch {
      fault = fault ?? ClientError(.invalid, "the value can't be stored: \(error)")
    }
  }

  /// Removes a key.
  public mutating func remove(_ key: Key) {
    pending[key] = .removed
    request.remove(key)
  }

  /// Adds to a number without reading it: transactions that do no more with it do not disturb each other.
  public mutating func add(_ number: Int, to key: Key) {
    switch pending[key] {
    case .added(let more): pending[key] = .added(more + number)
    case .removed: pending[key] = .value(Array("\(number)".utf8))
    case .value(let bytes):
      let sum = Int(String(decoding: bytes, as: UTF8.self)).map { $0 + number }
      if let sum { pending[key] = .value(Array("\(sum)".utf8)) }
    case nil: pending[key] = .added(number)
    }
    request.add(number, to: key)
  }

  /// Lets the transaction take effect only while a grant holds; else it throws a ``ClientError`` with the code `fenced`.
  public mutating func requireHeld(_ grant: Grant) { grants.append(grant) }
}

extension Keyspace {
  /// Reads, decides and writes as if nobody else were there.
  ///
  ///     let isPaid = try await bank.atomically { t in
  ///       let balance = try await t.get("ann", as: Int.self) ?? 0
  ///       guard balance >= 5 else { return false }
  ///       t.put("ann", balance - 5)
  ///       t.add(5, to: "bob")
  ///       return true
  ///     }
  ///
  /// If something that `body` has read was changed before its writes took effect, nothing of them did, and `body` runs again. So it
  /// should do nothing but read, decide and write here. It runs on its caller's actor.
  ///
  /// - Returns: What `body` returned when its writes took effect.
  /// - Throws: What `body` threw, and then nothing was written; or ``ClientError``.
  public func atomically<Result>(
    _ body: (inout Transaction) async throws -> Result
  ) async throws -> Result {
    var attempt = 0
    while true {
      var transaction = Transaction(cluster, below: prefix)
      let result = try await body(&transaction)
      if let fault = transaction.fault { throw fault }
      if try await commit(transaction) { return result }
      attempt += 1
      // Those that stand in each other's way get on one by one, if they do not come back all at once.
      let rest = UInt64.random(in: 0...(1 << UInt64(min(attempt, 8))))
      try await Task.sleep(for: .microseconds(Int64(rest) * 250))
    }
  }

  /// Whether the writes took effect.
  private func commit(_ transaction: Transaction) async throws -> Bool {
    // What was only read was read at one revision.
    guard transaction.request.writes || !transaction.grants.isEmpty else { return true }
    var request = TransactionRequest()
    for grant in transaction.grants { request.require(.held(grant)) }
    request.perform(transaction.request)
    let result = try await perform(request)
    guard result.succeeded else { throw ClientError.fenced }
    guard case .transaction(let inner) = result.steps.first else {
      throw ClientError.unexpectedReply
    }
    return inner.succeeded
  }
}
