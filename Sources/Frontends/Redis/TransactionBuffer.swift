import RoostBase
import RoostWire

/// The value and lifetime of a key, including any buffered writes.
struct RedisEntry: Sendable {
  /// A key's expiration policy.
  enum Lifetime: Hashable, Sendable {
    case unbounded
    /// The key expires with an existing lease.
    case lease(UInt64)
    /// The key expires this many milliseconds after the commit.
    case milliseconds(UInt64)
  }

  /// The value in its ``StoredValue`` encoding.
  var value: [UInt8]
  var lifetime: Lifetime
}

/// The read set and buffered writes of an optimistic transaction.
///
/// Commands run against the buffer in isolation. The commit includes the read set, so the cluster
/// rejects it if another client has modified any of those keys.
struct TransactionBuffer: Sendable {
  private enum BufferedWrite: Sendable {
    case absent
    case present(RedisEntry)
    /// The key exists, but its value is unknown because it was incremented without being read.
    case incremented
  }

  private let queryResults: [RedisQuery: RedisQueryResult]
  /// The error that every store access throws, if an earlier attempt failed.
  private let failure: RedisError?
  /// Whether increments and deletes can skip reading the key and defer their reply to the commit.
  ///
  /// Deferring saves a round trip and avoids conflicts between clients that share a counter.
  /// Scripts can't defer, because they may inspect the reply.
  var canDefer: Bool
  private(set) var pendingQueries: [RedisQuery] = []
  private var pendingQuerySet: Set<RedisQuery> = []
  /// The committed state of each key that was read, in order of first access.
  private(set) var readSet: [(key: [UInt8], revision: Revision, entry: KeyValue?)] = []
  private(set) var operations: [Operation] = []
  private var readKeys: Set<[UInt8]> = []
  private var bufferedWrites: [[UInt8]: BufferedWrite] = [:]
  /// The previous `bufferedWrites` entry for each write, used to roll back to a savepoint.
  private var undoLog: [(key: [UInt8], previous: BufferedWrite?)] = []
  /// Whether the buffer holds a range deletion, which can't be combined with other operations.
  private var isSealed = false
  /// The total size of the values in `operations`.
  private var writtenByteCount = 0

  init(queryResults: [RedisQuery: RedisQueryResult], failure: RedisError?, canDefer: Bool) {
    self.queryResults = queryResults
    self.failure = failure
    self.canDefer = canDefer
  }

  // MARK: Savepoints

  /// A position in the buffered writes to roll back to if a command fails.
  struct Savepoint: Sendable {
    fileprivate let operationCount: Int
    fileprivate let undoLogCount: Int
    fileprivate let writtenByteCount: Int
    fileprivate let isSealed: Bool
  }

  var savepoint: Savepoint {
    Savepoint(
      operationCount: operations.count,
      undoLogCount: undoLog.count,
      writtenByteCount: writtenByteCount,
      isSealed: isSealed
    )
  }

  /// Discards the writes made since `savepoint`, but keeps the read set.
  mutating func rollBack(to savepoint: Savepoint) {
    operations.removeLast(operations.count - savepoint.operationCount)
    writtenByteCount = savepoint.writtenByteCount
    isSealed = savepoint.isSealed
    while undoLog.count > savepoint.undoLogCount, let (key, previous) = undoLog.popLast() {
      bufferedWrites[key] = previous
    }
  }

  private mutating func bufferWrite(_ key: [UInt8], as write: BufferedWrite) {
    undoLog.append((key, bufferedWrites.updateValue(write, forKey: key)))
  }

  // MARK: Queries

  func throwIfFailed() throws(CommandInterruption) { if let failure { throw .failure(failure) } }

  mutating func result(of query: RedisQuery) throws(CommandInterruption) -> RedisQueryResult {
    try throwIfFailed()
    guard !isSealed else { throw .needsOwnBatch }
    if let cachedResult = queryResults[query] { return cachedResult }
    enqueue(query)
    throw .needsQuery
  }

  private mutating func enqueue(_ query: RedisQuery) {
    if pendingQuerySet.insert(query).inserted { pendingQueries.append(query) }
  }

  /// Adds a query to the next round trip without interrupting the command.
  mutating func prefetch(_ query: RedisQuery) {
    if failure == nil, queryResults[query] == nil { enqueue(query) }
  }

  /// Adds the keys that haven't been fetched to the next round trip.
  ///
  /// If this adds any query, the command is interrupted with `needsQuery`.
  mutating func fetch(_ keys: some Sequence<[UInt8]>) throws(CommandInterruption) {
    try throwIfFailed()
    let count = pendingQueries.count
    for key in keys where bufferedWrites[key] == nil && queryResults[.key(key)] == nil {
      enqueue(.key(key))
    }
    if pendingQueries.count > count { throw .needsQuery }
  }

  /// Throws `needsOwnBatch` if there are buffered writes, which range queries wouldn't see.
  func requireNoWrites() throws(CommandInterruption) {
    guard operations.isEmpty else { throw .needsOwnBatch }
  }

  // MARK: Reads

  mutating func entry(at key: [UInt8]) throws(CommandInterruption) -> RedisEntry? {
    switch bufferedWrites[key] {
    case .absent?: return nil
    case .present(let entry)?: return entry
    case .incremented?:
      enqueue(.key(key))
      throw .needsQuery
    case nil:
      return try committedValue(of: key).map { entry in
        RedisEntry(
          value: entry.value,
          lifetime: entry.lease == 0 ? .unbounded : .lease(entry.lease)
        )
      }
    }
  }

  /// Returns the committed entry for `key`, ignoring buffered writes, and adds it to the read set.
  mutating func committedValue(of key: [UInt8]) throws(CommandInterruption) -> KeyValue? {
    guard case .key(let revision, let entry) = try result(of: .key(key)) else { return nil }
    if readKeys.insert(key).inserted { readSet.append((key, revision, entry)) }
    return entry
  }

  mutating func exists(_ key: [UInt8]) throws(CommandInterruption) -> Bool {
    if case .incremented? = bufferedWrites[key] { return true }
    return try entry(at: key) != nil
  }

  /// Returns the remaining TTL in milliseconds, or `nil` if the key doesn't expire.
  mutating func remainingTTL(of entry: RedisEntry) throws(CommandInterruption) -> UInt64? {
    switch entry.lifetime {
    case .unbounded: return nil
    case .milliseconds(let ttl): return ttl
    case .lease(let id):
      guard case .milliseconds(let ttl) = try result(of: .remainingTTL(lease: id)) else {
        return nil
      }
      return ttl
    }
  }

  // MARK: Writes

  private mutating func add(_ operation: Operation) throws(CommandInterruption) {
    try throwIfFailed()
    guard !isSealed else { throw .needsOwnBatch }
    guard stepCount < CommandLimits.maxStepsPerTransaction / 2 else { throw .failure(.tooManyKeys) }
    operations.append(operation)
  }

  /// Stores a value at `key`, keeping the current TTL if `lifetime` is `nil`.
  mutating func put(
    _ value: [UInt8],
    at key: [UInt8],
    _ lifetime: RedisEntry.Lifetime?
  ) throws(CommandInterruption) {
    guard value.count <= CommandLimits.valueByteCount,
      writtenByteCount + value.count <= RedisLimits.maxCommandBytes
    else { throw .failure(.tooLarge) }
    let currentLifetime = lifetime == nil ? try entry(at: key)?.lifetime : nil
    let options = WriteOptions(lifetime: KeyLifetime(lifetime))
    try add(.put(Put(key: key, value: value, options: options)))
    writtenByteCount += value.count
    let entry = RedisEntry(value: value, lifetime: lifetime ?? currentLifetime ?? .unbounded)
    bufferWrite(key, as: .present(entry))
  }

  /// Changes the lifetime of an existing key.
  mutating func setLifetime(
    of key: [UInt8],
    _ lifetime: RedisEntry.Lifetime
  ) throws(CommandInterruption) {
    let options = WriteOptions(lifetime: KeyLifetime(lifetime))
    // An empty append changes the lifetime without resending the value.
    try add(.update(Update(key: key, .append([]), options: options)))
    guard case .incremented? = bufferedWrites[key] else {
      guard var entry = try entry(at: key) else { return }
      entry.lifetime = lifetime
      return bufferWrite(key, as: .present(entry))
    }
  }

  /// Deletes the keys and returns a reply with the number that existed.
  mutating func remove(_ keys: some Sequence<[UInt8]>) throws(CommandInterruption) -> RedisReply {
    var count: Int64 = 0
    var deferredIndices: [Int] = []
    for key in keys {
      let isDeferred = canDefer && bufferedWrites[key] == nil && queryResults[.key(key)] == nil
      if isDeferred {
        deferredIndices.append(operations.count)
      } else {
        guard try exists(key) else { continue }
        count += 1
      }
      try add(.delete(Delete(key: key)))
      bufferWrite(key, as: .absent)
    }
    return deferredIndices.isEmpty
      ? .integer(count) : .deferredInteger(operations: deferredIndices, base: count)
  }

  /// Buffers an increment without reading the key and returns the operation's index.
  ///
  /// Returns `nil` if the reply can't be deferred until the commit. The caller must then compute
  /// the new value itself.
  mutating func addWithoutReading(
    _ delta: Int64,
    to key: [UInt8]
  ) throws(CommandInterruption) -> Int? {
    switch bufferedWrites[key] {
    case .absent?, .present?: return nil
    case .incremented?, nil: guard canDefer, queryResults[.key(key)] == nil else { return nil }
    }
    try add(.update(Update(key: key, .add(delta), options: WriteOptions(lifetime: .keepExisting))))
    bufferWrite(key, as: .incremented)
    return operations.count - 1
  }

  /// Deletes every key in `range`.
  ///
  /// A range deletion must be the only operation in its commit.
  mutating func removeAll(in range: KeyRange) throws(CommandInterruption) {
    guard operations.isEmpty, readSet.isEmpty, pendingQueries.isEmpty else { throw .needsOwnBatch }
    try add(.deleteRange(DeleteRange(range)))
    isSealed = true
  }

  // MARK: Commit

  /// The highest revision in the read set, or `nil` if all keys were read at the same revision.
  ///
  /// To get a consistent snapshot, a read-only batch takes the keys that it read at earlier
  /// revisions and reads them again at this one.
  var rereadRevision: Revision? {
    guard let newest = readSet.map(\.revision).max() else { return nil }
    return readSet.contains { $0.revision < newest } ? newest : nil
  }

  /// The command that applies the writes if the read set is unchanged, or `nil` if there are no
  /// writes.
  var commitCommand: Command? {
    guard let first = operations.first else { return nil }
    if operations.count == 1, readSet.isEmpty { return .operation(first) }
    let compares = readSet.map { read in
      Compare(.modified(key: read.key, read.entry?.modified.rawValue ?? 0))
    }
    return .operation(.transaction(TransactionOperation(compares: compares, then: operations)))
  }

  private var stepCount: Int { readSet.count + operations.count }

  /// Whether the next command should start a new transaction to stay within the size limits.
  var isFull: Bool { stepCount >= 256 || writtenByteCount > CommandLimits.valueByteCount }

  /// Whether the commit would have more compares and operations than the wire format allows.
  var exceedsTransactionLimit: Bool {
    !operations.isEmpty && stepCount > CommandLimits.maxStepsPerTransaction
  }
}

extension KeyLifetime {
  fileprivate init(_ lifetime: RedisEntry.Lifetime?) {
    self =
      switch lifetime {
      case nil, .lease?: .keepExisting
      case .unbounded?: .unbounded
      case .milliseconds(let ttl)?: .milliseconds(ttl)
      }
  }
}
