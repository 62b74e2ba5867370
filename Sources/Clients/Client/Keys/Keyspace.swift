public import RoostValues
import RoostWire

/// A scope for key and lock operations, either an entire ``ClusterClient`` or a ``Namespace``.
///
///     try await cluster.put("greeting", "hello")
///     let mail = cluster.namespace("mail")
///     try await mail.put("greeting", "good day")  // Writes "mail/greeting".
///
/// Code that accepts a keyspace works the same way with both.
///
/// Each write takes effect at most once. A failed call throws a ``RoostError`` that indicates
/// whether it may have taken effect. A canceled call throws `CancellationError` and may also have
/// taken effect. To shield a write from cancellation, run it in an unstructured task.
public protocol Keyspace: Sendable {
  /// The cluster that stores the keys.
  var cluster: ClusterClient { get }
  /// The prefix prepended to every key and lock name.
  var prefix: Key { get }
}

extension ClusterClient: Keyspace {
  /// This cluster.
  public var cluster: ClusterClient { self }
  /// The empty prefix.
  public var prefix: Key { "" }
}

/// A keyspace whose keys and lock names share a prefix.
public struct Namespace: Keyspace {
  /// The cluster that stores the keys.
  public let cluster: ClusterClient
  /// The prefix prepended to every key and lock name, including its trailing slash.
  public let prefix: Key
}

extension Keyspace {
  /// Returns a namespace nested in this keyspace.
  ///
  /// - Parameter name: The name of the namespace.
  /// - Returns: A keyspace that prepends `name/` to every key and lock name.
  public func namespace(_ name: Key) -> Namespace {
    Namespace(cluster: cluster, prefix: path(name) / "")
  }

  /// Returns the full key, including the keyspace's prefix.
  func path(_ key: Key) -> Key { prefix.bytes.isEmpty ? key : Key(bytes: prefix.bytes + key.bytes) }
}

// MARK: Writing

extension Keyspace {
  /// Sets the value of a key.
  ///
  /// - Parameters:
  ///   - key: The key to write.
  ///   - value: The value to store.
  ///   - expiration: The key's expiration policy.
  ///   - grant: A grant that must still be held when the write is applied, or `nil` for no fencing.
  /// - Returns: The new store revision.
  /// - Throws: ``RoostError`` if the request fails. The code is `fenced` if `grant` is no longer
  ///   held.
  @discardableResult
  public func put(
    _ key: Key,
    _ value: some Storable,
    expiration: Expiration = .unbounded,
    under grant: Grant? = nil
  ) async throws -> StoreRevision {
    let options = PutOptions(expiration: expiration, guardedBy: grant)
    return try await cluster.put(path(key).bytes, encode(value), options).revision
  }

  /// Creates a key if it doesn't already exist.
  ///
  /// - Parameters:
  ///   - key: The key to create.
  ///   - value: The value to store.
  ///   - expiration: The key's expiration policy.
  ///   - grant: A grant that must still be held when the write is applied, or `nil` for no fencing.
  /// - Returns: `true` if the key was created, or `false` if it already exists.
  /// - Throws: ``RoostError`` if the request fails.
  public func create(
    _ key: Key,
    _ value: some Storable,
    expiration: Expiration = .unbounded,
    under grant: Grant? = nil
  ) async throws -> Bool {
    let options = PutOptions(if: .absent, expiration: expiration, guardedBy: grant)
    return try await conditionalWrite {
      try await cluster.put(path(key).bytes, encode(value), options)
    } != nil
  }

  /// Writes an entry's value if the key hasn't changed since it was read.
  ///
  /// The key keeps its existing expiration.
  ///
  ///     guard var job = try await jobs.get("17", as: Job.self) else { return }
  ///     job.value.attempts += 1
  ///     let didClaim = try await jobs.replace(job) != nil
  ///
  /// - Parameters:
  ///   - entry: A previously read entry that contains the new value.
  ///   - grant: A grant that must still be held when the write is applied, or `nil` for no fencing.
  /// - Returns: The updated entry, which you can modify and write again, or `nil` on a conflict.
  /// - Throws: ``RoostError`` if the request fails.
  @discardableResult
  public func replace<Value: Storable>(
    _ entry: Entry<Value>,
    under grant: Grant? = nil
  ) async throws -> Entry<Value>? {
    let revision = Revision(entry.modified.rawValue)
    let options = PutOptions(if: .modified(revision), expiration: .kept, guardedBy: grant)
    let result = try await conditionalWrite {
      try await cluster.put(entry.path.bytes, encode(entry.value), options)
    }
    return result.map {
      Entry(
        key: entry.key,
        value: entry.value,
        created: entry.created,
        modified: $0.revision,
        version: $0.version,
        lease: entry.lease,
        path: entry.path
      )
    }
  }

  /// Removes a key.
  ///
  /// - Parameters:
  ///   - key: The key to remove.
  ///   - grant: A grant that must still be held when the write is applied, or `nil` for no fencing.
  /// - Returns: Whether the key existed.
  /// - Throws: ``RoostError`` if the request fails.
  @discardableResult
  public func remove(_ key: Key, under grant: Grant? = nil) async throws -> Bool {
    try await cluster.delete(path(key).bytes, PutOptions(guardedBy: grant)).count > 0
  }

  /// Removes a key if it hasn't changed since it was read.
  ///
  /// - Parameters:
  ///   - entry: A previously read entry.
  ///   - grant: A grant that must still be held when the write is applied, or `nil` for no fencing.
  /// - Returns: Whether the key was removed.
  /// - Throws: ``RoostError`` if the request fails.
  @discardableResult
  public func remove<Value>(_ entry: Entry<Value>, under grant: Grant? = nil) async throws -> Bool {
    let options = PutOptions(if: .modified(Revision(entry.modified.rawValue)), guardedBy: grant)
    let result = try await conditionalWrite { try await cluster.delete(entry.path.bytes, options) }
    return result.map { $0.count > 0 } ?? false
  }

  /// Resets a key's expiration without changing its value.
  ///
  /// - Parameters:
  ///   - key: The key to renew.
  ///   - expiration: The new expiration policy.
  ///   - grant: A grant that must still be held when the write is applied, or `nil` for no fencing.
  /// - Returns: `true` if the key was renewed, or `false` if it doesn't exist.
  /// - Throws: ``RoostError`` if the request fails.
  @discardableResult
  public func renew(
    _ key: Key,
    expiration: Expiration,
    under grant: Grant? = nil
  ) async throws -> Bool {
    let options = PutOptions(if: .present, expiration: expiration, guardedBy: grant)
    return try await conditionalWrite {
      try await cluster.update(path(key).bytes, .append([]), options)
    } != nil
  }

  /// Removes all keys in a range.
  ///
  /// Without a grant, any number of keys are removed atomically in one revision. With a grant, they
  /// are removed in batches of up to 10,000, each in its own revision.
  ///
  /// - Parameters:
  ///   - keys: The keys to remove.
  ///   - grant: A grant that must still be held when the write is applied, or `nil` for no fencing.
  /// - Returns: The number of keys removed.
  /// - Throws: ``RoostError`` if the request fails.
  @discardableResult
  public func removeAll(_ keys: Keys, under grant: Grant? = nil) async throws -> Int {
    let keys = keys.within(prefix)
    guard grant != nil else { return try await cluster.deleteRange(keys).count }
    var count = 0
    while true {
      let limit = CommandLimits.maxTransactionSize
      do {
        let result = try await cluster.deleteRange(keys, limit: limit, guardedBy: grant)
        count += result.count
        if !result.hasMore { return count }
      } catch let error as RoostError where count > 0 {
        let message = "removed \(count) keys, but removing the rest failed: \(error)"
        throw RoostError(error.code, message, mayHaveHappened: true, number: error.number)
      }
    }
  }

  private func encode(_ value: some Storable) throws -> [UInt8] {
    do { return try value.encoded() } catch {
      throw RoostError(.invalid, "cannot encode value: \(error)")
    }
  }

  /// Runs a conditional write, returning `nil` if the condition fails.
  func conditionalWrite<Result>(_ write: () async throws -> Result) async throws -> Result? {
    do { return try await write() } catch let error as RoostError {
      guard error.code == .conditionFailed else { throw error }
      return nil
    }
  }
}

// MARK: Atomic updates

extension Keyspace {
  /// Atomically adds to an integer value, treating a missing key as 0.
  ///
  /// - Parameters:
  ///   - amount: The amount to add, which may be negative.
  ///   - key: The key to update. Its value must be decimal text, which is how `Int` is stored.
  ///   - expiration: The expiration policy if the key is created. An existing key keeps its own.
  ///   - grant: A grant that must still be held when the write is applied, or `nil` for no fencing.
  /// - Returns: The new value.
  /// - Throws: ``RoostError`` if the request fails. The code is `notANumber` if the existing value
  ///   isn't an integer.
  @discardableResult
  public func add(
    _ amount: Int,
    to key: Key,
    expiration: Expiration = .unbounded,
    under grant: Grant? = nil
  ) async throws -> Int {
    guard expiration != .unbounded, expiration != .kept else {
      return try await update(key, .add(Int64(amount)), grant)
    }
    var request = TransactionRequest()
    request.add(amount, to: key, expiration: expiration, under: grant)
    guard case .written(let result) = try await perform(request).steps.first else {
      throw RoostError.unexpectedReply
    }
    return Int(result.number ?? 0)
  }

  /// Atomically sets a key to the greater of its current value and the given number.
  ///
  /// - Parameters:
  ///   - key: The key to update. If it doesn't exist, it is set to `number`.
  ///   - number: The lower bound for the value.
  ///   - grant: A grant that must still be held when the write is applied, or `nil` for no fencing.
  /// - Returns: The resulting value.
  /// - Throws: ``RoostError`` if the request fails.
  @discardableResult
  public func raise(_ key: Key, to number: Int, under grant: Grant? = nil) async throws -> Int {
    try await update(key, .max(Int64(number)), grant)
  }

  /// Atomically sets a key to the lesser of its current value and the given number.
  ///
  /// - Parameters:
  ///   - key: The key to update. If it doesn't exist, it is set to `number`.
  ///   - number: The upper bound for the value.
  ///   - grant: A grant that must still be held when the write is applied, or `nil` for no fencing.
  /// - Returns: The resulting value.
  /// - Throws: ``RoostError`` if the request fails.
  @discardableResult
  public func lower(_ key: Key, to number: Int, under grant: Grant? = nil) async throws -> Int {
    try await update(key, .min(Int64(number)), grant)
  }

  /// Atomically appends to a key's value.
  ///
  /// - Parameters:
  ///   - value: The bytes or text to append.
  ///   - key: The key to update.
  ///   - grant: A grant that must still be held when the write is applied, or `nil` for no fencing.
  /// - Returns: The new length of the value, in bytes.
  /// - Throws: ``RoostError`` if the request fails.
  @discardableResult
  public func append(
    _ value: some Storable,
    to key: Key,
    under grant: Grant? = nil
  ) async throws -> Int {
    try await update(key, .append(encode(value)), grant)
  }

  private func update(_ key: Key, _ change: Update.Change, _ grant: Grant?) async throws -> Int {
    let options = PutOptions(expiration: .kept, guardedBy: grant)
    return Int(try await cluster.update(path(key).bytes, change, options).number ?? 0)
  }
}

// MARK: Reading

extension Keyspace {
  /// Reads a key.
  ///
  /// - Parameters:
  ///   - key: The key to read.
  ///   - type: The type to decode values as.
  ///   - consistency: The consistency level of the read.
  ///   - revision: The revision to read at, or `nil` for the latest.
  /// - Returns: The entry, or `nil` if the key doesn't exist.
  /// - Throws: ``RoostError`` if the request fails. The code is `unreadable` if the value can't be
  ///   decoded.
  public func get<Value: Storable>(
    _ key: Key,
    as type: Value.Type,
    consistency: ReadConsistency = .linearizable,
    at revision: StoreRevision? = nil
  ) async throws -> Entry<Value>? {
    let entry = try await cluster.get(path(key).bytes, consistency, at: revision?.rawValue ?? 0)
    return try entry?.decoded(as: type, below: prefix)
  }

  /// Returns the entries in a range, sorted by key and read at a single revision.
  ///
  ///     for try await job in cluster.entries(.prefix("jobs/"), as: Job.self) {
  ///       print(job.key, job.value)
  ///     }
  ///
  /// - Parameters:
  ///   - keys: The keys to read.
  ///   - type: The type to decode values as.
  ///   - reversed: Whether to iterate in descending order.
  ///   - consistency: The consistency level of the read.
  ///   - revision: The revision to read at, or `nil` for the latest when iteration starts.
  /// - Returns: An asynchronous sequence that fetches entries on demand.
  public func entries<Value: Storable>(
    _ keys: Keys = .all,
    as type: Value.Type,
    reversed: Bool = false,
    consistency: ReadConsistency = .linearizable,
    at revision: StoreRevision? = nil
  ) -> Entries<Value> {
    var query = PageQuery()
    query.isReverse = reversed
    query.revision = revision?.rawValue ?? 0
    query.consistency = consistency
    return Entries(pages: PageReader(cluster, keys.within(prefix), query), prefix: prefix)
  }

  /// Counts the keys in a range.
  ///
  /// - Parameters:
  ///   - keys: The keys to count.
  ///   - consistency: The consistency level of the read.
  /// - Returns: The number of keys.
  /// - Throws: ``RoostError`` if the request fails.
  public func count(
    _ keys: Keys = .all,
    consistency: ReadConsistency = .linearizable
  ) async throws -> Int {
    try await cluster.count(keys.within(prefix), consistency, at: 0)
  }
}
