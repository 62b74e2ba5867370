public import RoostValues
import RoostWire

/// Keys and locks: those of a whole ``Cluster``, or those of a ``Namespace`` in it.
///
///     try await cluster.put("greeting", "hello")
///     let mail = cluster.namespace("mail")
///     try await mail.put("greeting", "good day")  // the cluster's "mail/greeting"
///
/// Whatever takes a keyspace works in both, and need not know in which.
///
/// A call that changes something takes effect at most once. If it fails, it throws a ``ClientError`` that says whether it may have
/// happened; if its task is cancelled, a `CancellationError`. A cancelled change may have happened: where that matters, let a task of
/// its own make it.
public protocol Keyspace: Sendable {
  /// The cluster that has the keys.
  var cluster: Cluster { get }
  /// What stands before each key and each lock's name.
  var prefix: Key { get }
}

extension Cluster: Keyspace {
  /// This cluster.
  public var cluster: Cluster { self }
  /// Nothing.
  public var prefix: Key { "" }
}

/// The keys and locks below a prefix.
public struct Namespace: Keyspace, Hashable {
  /// The cluster that has the keys.
  public let cluster: Cluster
  /// What stands before each key and each lock's name: it ends with a slash.
  public let prefix: Key

  /// Compares what the spaces contain.
  public static func == (left: Namespace, right: Namespace) -> Bool {
    left.cluster === right.cluster && left.prefix == right.prefix
  }

  /// Hashes the prefix.
  public func hash(into hasher: inout Hasher) { hasher.combine(prefix) }
}

extension Keyspace {
  /// The keys and locks below `name/`.
  public func namespace(_ name: Key) -> Namespace {
    Namespace(cluster: cluster, prefix: path(name) / "")
  }

  /// A key as the cluster knows it.
  func path(_ key: Key) -> Key { prefix.bytes.isEmpty ? key : Key(bytes: prefix.bytes + key.bytes) }
}

// MARK: Writing

extension Keyspace {
  /// Gives a key a value.
  ///
  /// - Parameters:
  ///   - key: The key.
  ///   - value: Its new value.
  ///   - expiration: How long the key lives.
  ///   - grant: The write is refused with the code `fenced` unless this grant still holds when it is executed.
  /// - Returns: The store's new revision.
  /// - Throws: ``ClientError``.
  @discardableResult
  public func put(
    _ key: Key,
    _ value: some Storable,
    expiration: Expiration = .unbounded,
    under grant: Grant? = nil
  ) async throws -> UInt64 {
    let options = PutOptions(expiration: expiration, guardedBy: grant)
    return try await cluster.put(path(key).bytes, encode(value), options).revision
  }

  /// Gives a key a value if it has none; answers whether it did.
  public func create(
    _ key: Key,
    _ value: some Storable,
    expiration: Expiration = .unbounded,
    under grant: Grant? = nil
  ) async throws -> Bool {
    let options = PutOptions(if: .absent, expiration: expiration, guardedBy: grant)
    return try await unlessChanged {
      try await cluster.put(path(key).bytes, encode(value), options)
    } != nil
  }

  /// Writes an entry's value, if nobody has changed the key since it was read; nil if somebody has.
  ///
  ///     guard var job = try await jobs.get("17", as: Job.self) else { return }
  ///     job.value.attempts += 1
  ///     let isMine = try await jobs.replace(job) != nil
  ///
  /// - Returns: The entry as it is now, which may be changed and written again. The key lives as long as before.
  @discardableResult
  public func replace<Value: Storable>(
    _ entry: Entry<Value>,
    under grant: Grant? = nil
  ) async throws -> Entry<Value>? {
    let options = PutOptions(if: .modified(entry.modified), expiration: .kept, guardedBy: grant)
    let written = try await unlessChanged {
      try await cluster.put(entry.path.bytes, encode(entry.value), options)
    }
    return written.map {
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

  /// Removes a key; answers whether it was there.
  @discardableResult
  public func remove(_ key: Key, under grant: Grant? = nil) async throws -> Bool {
    try await cluster.delete(path(key).bytes, PutOptions(guardedBy: grant)).count > 0
  }

  /// Removes a key, if nobody has changed it since it was read; answers whether it did.
  @discardableResult
  public func remove<Value>(_ entry: Entry<Value>, under grant: Grant? = nil) async throws -> Bool {
    let options = PutOptions(if: .modified(entry.modified), guardedBy: grant)
    let removed = try await unlessChanged { try await cluster.delete(entry.path.bytes, options) }
    return removed.map { $0.count > 0 } ?? false
  }

  /// Lets a key live so long from now on, and leaves its value as it is; answers false if the key isn't there.
  @discardableResult
  public func renew(
    _ key: Key,
    expiration: Expiration,
    under grant: Grant? = nil
  ) async throws -> Bool {
    let options = PutOptions(if: .present, expiration: expiration, guardedBy: grant)
    return try await unlessChanged {
      try await cluster.update(path(key).bytes, .append([]), options)
    } != nil
  }

  /// Removes many keys, and answers how many.
  ///
  /// All go in one revision, however many they are. Under a grant they go in several, 512 at a time.
  @discardableResult
  public func removeAll(_ keys: Keys, under grant: Grant? = nil) async throws -> Int {
    let keys = keys.within(prefix)
    guard grant != nil else { return try await cluster.deleteRange(keys).count }
    var count = 0
    while true {
      let removed = try await cluster.deleteRange(keys, limit: 1000, guardedBy: grant)
      count += removed.count
      if !removed.hasMore { return count }
    }
  }

  private func encode(_ value: some Storable) throws -> [UInt8] {
    do { return try value.encoded() } catch {
      throw ClientError(.invalid, "the value can't be stored: \(error)")
    }
  }

  /// Runs a conditional write; nil if its condition does not hold.
  private func unlessChanged<Result>(_ write: () async throws -> Result) async throws -> Result? {
    do { return try await write() } catch let error as ClientError {
      guard error.code == .conditionFailed else { throw error }
      return nil
    }
  }
}

// MARK: Numbers and texts

extension Keyspace {
  /// Adds to a number; a key without a value counts as 0.
  ///
  /// - Parameters:
  ///   - number: What is added; it may be negative.
  ///   - key: The key. Its value is decimal text, as every stored `Int` is.
  ///   - expiration: How long the key lives if this call creates it; a key that is there keeps its life.
  ///   - grant: The write is refused unless this grant still holds.
  /// - Returns: The sum.
  /// - Throws: ``ClientError``, with the code `notANumber` if the value is none.
  @discardableResult
  public func add(
    _ number: Int,
    to key: Key,
    expiration: Expiration = .unbounded,
    under grant: Grant? = nil
  ) async throws -> Int {
    let kept = PutOptions(expiration: .kept, guardedBy: grant)
    guard expiration != .unbounded, expiration != .kept else {
      let written = try await cluster.update(path(key).bytes, .add(Int64(number)), kept)
      return Int(written.number ?? 0)
    }
    var sum = TransactionRequest()
    sum.require(.exists(key))
    sum.add(number, to: key, expiration: .kept, under: grant)
    sum.otherwise { $0.add(number, to: key, expiration: expiration, under: grant) }
    guard case .written(let written) = try await perform(sum).steps.first else {
      throw ClientError.unexpectedReply
    }
    return Int(written.number ?? 0)
  }

  /// Raises a number to another one if that is greater, and answers what it is then; without a value the key gets that number.
  @discardableResult
  public func raise(_ key: Key, to number: Int, under grant: Grant? = nil) async throws -> Int {
    let options = PutOptions(expiration: .kept, guardedBy: grant)
    let written = try await cluster.update(path(key).bytes, .max(Int64(number)), options)
    return Int(written.number ?? 0)
  }

  /// Lowers a number to another one if that is smaller, and answers what it is then; without a value the key gets that number.
  @discardableResult
  public func lower(_ key: Key, to number: Int, under grant: Grant? = nil) async throws -> Int {
    let options = PutOptions(expiration: .kept, guardedBy: grant)
    let written = try await cluster.update(path(key).bytes, .min(Int64(number)), options)
    return Int(written.number ?? 0)
  }

  /// Appends bytes or text to a value, and answers its new length in bytes.
  @discardableResult
  public func append(
    _ value: some Storable,
    to key: Key,
    under grant: Grant? = nil
  ) async throws -> Int {
    let options = PutOptions(expiration: .kept, guardedBy: grant)
    let bytes = try encode(value)
    return Int(try await cluster.update(path(key).bytes, .append(bytes), options).number ?? 0)
  }
}

// MARK: Reading

extension Keyspace {
  /// Reads a key.
  ///
  /// - Parameters:
  ///   - key: The key.
  ///   - type: What the value is read as.
  ///   - consistency: How new the answer must be.
  ///   - revision: A revision of the store to read as it was then; nil: the newest.
  /// - Returns: The key with its value; nil if there is none.
  /// - Throws: ``ClientError``, with the code `unreadable` if the value is of another type.
  public func get<Value: Storable>(
    _ key: Key,
    as type: Value.Type = Value.self,
    _ consistency: ReadConsistency = .linearizable,
    at revision: UInt64? = nil
  ) async throws -> Entry<Value>? {
    let found = try await cluster.get(path(key).bytes, consistency, at: revision ?? 0)
    return try found?.decoded(as: type, below: prefix)
  }

  /// What some node has of a key, and how old that is: it is answered without a leader.
  ///
  /// Nodes that heard no leader for longer than `age` do not answer; nil: however long ago.
  public func getLocal<Value: Storable>(
    _ key: Key,
    as type: Value.Type = Value.self,
    within age: Duration? = nil
  ) async throws -> LocalRead<Value> {
    let read = try await cluster.observe(path(key).bytes, within: age)
    return LocalRead(
      entry: try read.entry?.decoded(as: type, below: prefix),
      revision: read.revision,
      age: read.age
    )
  }

  /// The keys of a range with their values, in order, as they are when the first one is read.
  ///
  ///     for try await job in cluster.entries(.prefix("jobs/"), as: Job.self) { print(job.key, job.value) }
  public func entries<Value: Storable>(
    _ keys: Keys = .all,
    as type: Value.Type = Value.self,
    reversed: Bool = false,
    at revision: UInt64? = nil,
    _ consistency: ReadConsistency = .linearizable
  ) -> Entries<Value> {
    var query = PageQuery()
    query.isReverse = reversed
    query.revision = revision ?? 0
    query.consistency = consistency
    return Entries(cluster, below: prefix, keys.within(prefix), query)
  }

  /// How many keys there are.
  public func count(
    _ keys: Keys = .all,
    _ consistency: ReadConsistency = .linearizable
  ) async throws -> Int {
    try await cluster.count(keys.within(prefix), consistency)
  }
}
