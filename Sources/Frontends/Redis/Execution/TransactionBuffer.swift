import RoostBase
import RoostWire

/// The value and lifetime of a key, including any buffered writes.
struct RedisEntry: Sendable {
  /// A key's expiration policy.
  enum Lifetime: Hashable, Sendable {
    case unbounded
    /// The key expires with an existing lease.
    case lease(UInt64)
    /// The key expires this long after the commit.
    case expiring(RedisTTL)
  }

  /// The value in its ``StoredValue`` encoding.
  var value: [UInt8]
  var lifetime: Lifetime
  /// The index of the buffered operation that stores `value`, or `nil` if it is committed.
  fileprivate var putIndex: Int?
}

/// The read set and buffered writes of an optimistic transaction.
///
/// Commands run against the buffer in isolation. The commit includes the read set, so the cluster
/// rejects it if another client has modified any of those keys or ranges. Every access is charged
/// to the buffer's meter.
struct TransactionBuffer: Sendable {
  /// A key that was read, with the revision of the read and the key's modification revision.
  struct Read: Hashable, Sendable {
    let key: RedisKey
    let revision: Revision
    let modified: Revision

    /// The comparison that fails if the key changed after the read, even if it is missing again.
    var unchangedCompare: Compare {
      Compare(.changed(key: key.bytes, revision.rawValue), .lessOrEqual)
    }
  }

  private enum BufferedWrite: Sendable {
    case absent
    case present(RedisEntry)
    /// The key exists, but its value is unknown because it was incremented without being read.
    case incremented
  }

  /// The maximum size of the keys and values to write, which exceeds the store's own limit.
  private static let maxWrittenBytes = 4 << 20
  /// The number of listed names that a commit may check individually.
  private static let maxComparedNames = 512

  var meter = WorkMeter()
  var queryResults: [RedisQuery: RedisQueryResult] = [:]
  /// The error that every store access throws, if an earlier attempt failed.
  private(set) var failure: RedisError?
  /// Whether increments and deletes can skip reading the key and defer their reply to the commit.
  ///
  /// Deferring saves a round trip and avoids conflicts between clients that share a counter.
  /// Scripts can't defer, because they may inspect the reply.
  var canDefer: Bool
  /// Whether a script needs the result of a deferred increment, which takes another attempt.
  private(set) var needsDeferredValue = false
  /// Whether a command depends on something that must not be read speculatively.
  private(set) var needsCurrentState = false
  /// Whether a command has asked for a range, which makes it the last one in its batch.
  private(set) var isListing = false
  private(set) var pendingQueries: [RedisQuery] = []
  private var pendingQuerySet: Set<RedisQuery> = []
  /// The keys that were read, in order of first access.
  private var readSet: [Read] = []
  /// The ranges in the read set, each with its position in the order of first access.
  private var ranges: [RedisQuery: (index: Int, read: RangeRead)] = [:]
  /// The earliest read of each watched key that was missing and must not have been created since.
  private var missingWatches: [RedisKey: Read] = [:]
  /// The total size of the keys in `readSet` and of the bounds in `ranges`.
  private var readByteCount = 0
  /// The total size of `pendingQueries`.
  private var queryByteCount = 0
  private(set) var operations: [Operation] = []
  private var readKeys: Set<RedisKey> = []
  private var bufferedWrites: [RedisKey: BufferedWrite] = [:]
  /// The previous `bufferedWrites` entry for each write, used to roll back to a savepoint.
  private var undoLog: [(key: RedisKey, previous: BufferedWrite?)] = []
  /// The total size of the values in `undoLog` and of their keys.
  private var undoByteCount = 0
  /// Whether the buffer holds a range deletion, which can't be combined with other operations.
  private var isSealed = false
  /// The user whose scripts the range deletion removes, in which case it needs no permission.
  private(set) var flushedUser: RedisUser?
  /// The total size of the keys and values in `operations`.
  private var writtenByteCount = 0
  private let addressOnlyMarker = AddressOnlyMarker()

  init(failure: RedisError?, canDefer: Bool) {
    self.failure = failure
    self.canDefer = canDefer
  }

  /// The memory that outlasts the buffer, including replaced values that replies may be slices of.
  var heldByteCount: Int {
    queryByteCount + writtenByteCount + undoByteCount + 160 * operations.count
  }
  /// The approximate size of the read set and the undo log.
  var indexByteCount: Int { 384 * (readSet.count + ranges.count + undoLog.count) + readByteCount }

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
    if !isSealed { flushedUser = nil }
    while undoLog.count > savepoint.undoLogCount, let (key, previous) = undoLog.popLast() {
      bufferedWrites[key] = previous
      if case .present(let entry)? = previous { undoByteCount -= key.byteCount + entry.value.count }
      if case .present(let entry)? = previous, let index = entry.putIndex, index < operations.count
      {
        replaceValue(ofPutAt: index, with: entry.value)
      }
    }
    // The discarded writes are no longer charged, but a later script can keep the buffer alive.
    operations.releaseSpareCapacity()
    undoLog.releaseSpareCapacity()
    if bufferedWrites.capacity > 4 * bufferedWrites.count {
      bufferedWrites = Dictionary(uniqueKeysWithValues: bufferedWrites.map { ($0.key, $0.value) })
    }
  }

  /// Gives up `savepoint`, and drops the versions that only a rollback to it would need.
  ///
  /// `loggedKeys` are keys that are known to have a version in the log since the enclosing
  /// savepoint. A rollback to that savepoint ends with the earliest version of each.
  mutating func release(_ savepoint: Savepoint, loggedKeys: inout Set<RedisKey>) {
    var count = savepoint.undoLogCount
    for index in count..<undoLog.count {
      let (key, previous) = undoLog[index]
      if case .present(let entry)? = previous, !loggedKeys.insert(key).inserted {
        undoByteCount -= key.byteCount + entry.value.count
      } else {
        undoLog.swapAt(count, index)
        count += 1
      }
    }
    undoLog.removeLast(undoLog.count - count)
  }

  private mutating func bufferWrite(_ key: RedisKey, as write: BufferedWrite) {
    let previous = bufferedWrites.updateValue(write, forKey: key)
    if case .present(let entry)? = previous { undoByteCount += key.byteCount + entry.value.count }
    undoLog.append((key, previous))
  }

  // MARK: Queries

  func throwIfFailed() throws(CommandInterruption) { if let failure { throw .failure(failure) } }

  mutating func result(of query: RedisQuery) throws(CommandInterruption) -> RedisQueryResult {
    try throwIfFailed()
    guard !isSealed else { throw .needsOwnBatch }
    try meter.charge(steps: 1)
    if !query.allowsSpeculation { needsCurrentState = true }
    if let cachedResult = queryResults[query] { return cachedResult }
    try enqueue(query)
    throw .needsQuery
  }

  private mutating func enqueue(_ query: RedisQuery) throws(CommandInterruption) {
    try meter.charge(steps: 2)
    guard pendingQuerySet.insert(query).inserted else { return }
    pendingQueries.append(query)
    queryByteCount += 64 + query.byteCount
  }

  mutating func takePendingQueries() -> [RedisQuery] {
    defer {
      pendingQueries = []
      pendingQuerySet = []
      queryByteCount = 0
    }
    return pendingQueries
  }

  /// Adds a query to the next round trip without waiting for its result.
  mutating func prefetch(_ query: RedisQuery) throws(CommandInterruption) {
    try meter.charge(steps: 1)
    if !query.allowsSpeculation { needsCurrentState = true }
    if failure == nil, queryResults[query] == nil { try enqueue(query) }
  }

  /// Adds the keys that haven't been fetched to the next round trip.
  ///
  /// If this adds any query, the command is interrupted with `needsQuery`.
  mutating func fetch(_ keys: some Sequence<RedisKey>) throws(CommandInterruption) {
    try throwIfFailed()
    let count = pendingQueries.count
    for key in keys where bufferedWrites[key] == nil { try prefetch(.key(key)) }
    if pendingQueries.count > count { throw .needsQuery }
  }

  /// Throws `needsOwnBatch` if there are buffered writes, which range queries wouldn't see.
  func requireNoWrites() throws(CommandInterruption) {
    guard operations.isEmpty else { throw .needsOwnBatch }
  }

  // MARK: Reads

  mutating func entry(at key: RedisKey) throws(CommandInterruption) -> RedisEntry? {
    if !bufferedWrites.isEmpty { try meter.charge(steps: 1) }
    switch bufferedWrites[key] {
    case .absent?: return nil
    case .present(let entry)?: return entry
    case .incremented?:
      if !canDefer { needsDeferredValue = true }
      try enqueue(.key(key))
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
  mutating func committedValue(of key: RedisKey) throws(CommandInterruption) -> KeyValue? {
    guard case .key(let revision, let entry) = try result(of: .key(key)) else { return nil }
    try meter.charge(steps: 1)
    if readKeys.insert(key).inserted {
      readSet.append(Read(key: key, revision: revision, modified: entry?.modified ?? .zero))
      readByteCount += key.byteCount
    }
    return entry
  }

  /// Adds `key` to the read set and returns its committed state.
  mutating func read(_ key: RedisKey) throws(CommandInterruption) -> Read {
    // The caller keeps the revision of the read, which must not precede the command.
    needsCurrentState = true
    let modified = try committedValue(of: key)?.modified ?? .zero
    guard case .key(let revision, _)? = queryResults[.key(key)] else {
      throw .failure(.unexpectedReply)
    }
    return Read(key: key, revision: revision, modified: modified)
  }

  /// Lists or counts keys, and adds their range to the read set.
  mutating func readRange(_ query: RedisQuery) throws(CommandInterruption) -> RangeRead {
    try requireNoWrites()
    isListing = failure == nil
    guard case .range(let read) = try result(of: query) else { throw .failure(.unexpectedReply) }
    try meter.charge(keys: 4, bytes: 16 * query.byteCount)
    if ranges[query] == nil {
      ranges[query] = (ranges.count, read)
      readByteCount += 2 * (read.range.start.count + (read.range.end?.count ?? 0))
    }
    return read
  }

  private var rangeReads: [RangeRead] {
    ranges.isEmpty ? [] : ranges.values.sorted { $0.index < $1.index }.map(\.read)
  }

  /// Returns whether keys that are missing were never created since the earlier `reads`.
  ///
  /// If so, the commit requires the same. The keys must be in the read set.
  mutating func requireNeverCreated(since reads: [Read]) throws(CommandInterruption) -> Bool {
    guard !reads.isEmpty else { return true }
    try meter.charge(steps: reads.count)
    guard case .isUnchanged(true) = try result(of: .unchanged(reads)) else { return false }
    for read in reads where missingWatches[read.key]?.revision ?? read.revision >= read.revision {
      missingWatches[read.key] = read
    }
    return true
  }

  mutating func exists(_ key: RedisKey) throws(CommandInterruption) -> Bool {
    if case .incremented? = bufferedWrites[key] { return true }
    return try entry(at: key) != nil
  }

  /// Returns the remaining TTL in milliseconds, or `nil` if the key doesn't expire.
  mutating func remainingTTL(of entry: RedisEntry) throws(CommandInterruption) -> UInt64? {
    switch entry.lifetime {
    case .unbounded: return nil
    case .expiring(let ttl): return ttl.milliseconds
    case .lease(let id):
      guard case .milliseconds(let ttl) = try result(of: .remainingTTL(lease: id)) else {
        return nil
      }
      return ttl
    }
  }

  // MARK: Writes

  /// Buffers an operation whose key and value have `byteCount` bytes.
  private mutating func add(_ operation: Operation, byteCount: Int) throws(CommandInterruption) {
    try throwIfFailed()
    guard !isSealed else { throw .needsOwnBatch }
    guard operations.count < CommandLimits.maxTransactionSize else { throw .failure(.tooManyKeys) }
    guard writtenByteCount + byteCount <= Self.maxWrittenBytes else { throw .failure(.tooLarge) }
    meter.allow(writeCount: operations.count + 1)
    try meter.charge(keys: 3, bytes: byteCount)
    operations.append(operation)
    writtenByteCount += byteCount
  }

  /// Stores a value at `key`, keeping the current TTL if `lifetime` is `nil`.
  mutating func put(
    _ value: [UInt8],
    at key: RedisKey,
    _ lifetime: RedisEntry.Lifetime?
  ) throws(CommandInterruption) {
    guard value.count <= CommandLimits.valueByteCount else { throw .failure(.tooLarge) }
    let currentLifetime = lifetime == nil ? try entry(at: key)?.lifetime : nil
    let options = WriteOptions(lifetime: KeyLifetime(lifetime))
    let put = Put(key: key.bytes, value: value, options: options)
    try add(.put(put), byteCount: key.byteCount + value.count)
    var entry = RedisEntry(value: value, lifetime: lifetime ?? currentLifetime ?? .unbounded)
    entry.putIndex = operations.count - 1
    bufferWrite(key, as: .present(entry))
  }

  /// Stores a value and keeps the TTL, reusing the key's buffered put if there is one.
  ///
  /// Otherwise, a batch that changes a key repeatedly would commit a copy for each change.
  mutating func putCoalescing(_ value: [UInt8], at key: RedisKey) throws(CommandInterruption) {
    guard case .present(var entry)? = bufferedWrites[key], let index = entry.putIndex else {
      return try put(value, at: key, nil)
    }
    let byteCount = writtenByteCount + value.count - entry.value.count
    guard value.count <= CommandLimits.valueByteCount, byteCount <= Self.maxWrittenBytes else {
      throw .failure(.tooLarge)
    }
    try meter.charge(keys: 1)
    writtenByteCount = byteCount
    replaceValue(ofPutAt: index, with: value)
    entry.value = value
    bufferWrite(key, as: .present(entry))
  }

  private mutating func replaceValue(ofPutAt index: Int, with value: [UInt8]) {
    guard case .put(let put) = operations[index] else { preconditionFailure("expected a put") }
    operations[index] = .put(Put(key: put.key, value: value, options: put.options))
  }

  /// Changes the lifetime of an existing key.
  mutating func setLifetime(
    of key: RedisKey,
    _ lifetime: RedisEntry.Lifetime
  ) throws(CommandInterruption) {
    let options = WriteOptions(lifetime: KeyLifetime(lifetime), condition: .present)
    // An empty append changes the lifetime without resending the value. The condition shows the
    // leader that it can't create a key, so it is accepted even if memory or disk space is short.
    try add(
      .update(Update(key: key.bytes, .append([]), options: options)),
      byteCount: key.byteCount
    )
    guard case .incremented? = bufferedWrites[key] else {
      guard var entry = try entry(at: key) else { return }
      entry.lifetime = lifetime
      return bufferWrite(key, as: .present(entry))
    }
  }

  /// Deletes the keys and returns a reply with the number that existed.
  mutating func remove(_ keys: some Sequence<RedisKey>) throws(CommandInterruption) -> RedisReply {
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
      try add(.delete(Delete(key: key.bytes)), byteCount: key.byteCount)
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
    to key: RedisKey
  ) throws(CommandInterruption) -> Int? {
    guard canDefer, queryResults[.key(key)] == nil else { return nil }
    guard case .incremented = bufferedWrites[key] ?? .incremented else { return nil }
    let update = Update(key: key.bytes, .add(delta), options: WriteOptions(lifetime: .keepExisting))
    try add(.update(update), byteCount: key.byteCount)
    bufferWrite(key, as: .incremented)
    return operations.count - 1
  }

  /// Deletes every key in `range`.
  ///
  /// A range deletion must be the only operation in its commit.
  mutating func removeAll(in range: KeyRange) throws(CommandInterruption) {
    guard operations.isEmpty, readSet.isEmpty, pendingQueries.isEmpty else { throw .needsOwnBatch }
    try add(.deleteRange(DeleteRange(range)), byteCount: 2 * range.start.count)
    isSealed = true
  }

  /// Deletes the user's stored scripts.
  mutating func removeScripts(of user: RedisUser) throws(CommandInterruption) {
    try removeAll(in: KeyRange(prefix: user.scriptPrefix))
    flushedUser = user
    needsCurrentState = true
  }

  // MARK: Commit

  /// The highest revision in the read set and the reads that precede it, or `nil` if all keys were
  /// read at the same revision.
  ///
  /// To get a consistent snapshot, a read-only batch repeats those reads at that revision.
  var rereads: (revision: Revision, queries: [RedisQuery])? {
    guard readSet.count + ranges.count > 1 else { return nil }
    var newest = readSet.reduce(Revision.zero) { max($0, $1.revision) }
    for (_, read) in ranges.values { newest = max(newest, read.revision) }
    var queries = readSet.compactMap { $0.revision < newest ? RedisQuery.key($0.key) : nil }
    for read in rangeReads where read.revision < newest { queries.append(read.query) }
    return queries.isEmpty ? nil : (newest, queries)
  }

  /// The command that applies the writes if the read set is unchanged, or `nil` if there are no
  /// writes.
  var commitCommand: Command? {
    guard let first = operations.first else { return nil }
    if operations.count == 1, readSet.isEmpty, ranges.isEmpty { return .operation(first) }
    var compares = readSet.map { read in
      missingWatches[read.key]?.unchangedCompare
        ?? Compare(.modified(key: read.key.bytes, read.modified.rawValue))
    }
    let spareCount = min(CommandLimits.maxTransactionSize - compareCount, Self.maxComparedNames)
    var scans: Set<Compare.Subject> = []
    for read in rangeReads.sorted(by: { $0.revision < $1.revision }) {
      compares += read.compares(maxNameCount: spareCount / ranges.count, skipping: &scans)
    }
    var transaction = TransactionOperation(compares: compares, then: operations)
    // Only this mode can compare or delete a range of any size.
    if !ranges.isEmpty { transaction.mode = .complete }
    return .operation(.transaction(transaction))
  }

  var isReadyToCommit: Bool { pendingQueries.isEmpty && !operations.isEmpty }

  var firstWildcard: RedisKey? { rangeReads.first?.wildcard }
  var firstReads: [Read] { Array(readSet.prefix(KeyReservation.maxKeyCount)) }

  /// The first few distinct keys that were read, requested, or written, after any wildcards.
  var firstKeys: [RedisKey] {
    var keys = firstReads.map(\.key)
    for case .key(let key) in pendingQueries.prefix(KeyReservation.maxKeyCount - keys.count) {
      keys.append(key)
    }
    for (key, previous) in undoLog.prefix(KeyReservation.maxKeyCount - keys.count)
    where previous == nil && !readKeys.contains(key) {
      keys.append(key)
    }
    guard !ranges.isEmpty else { return keys }
    return rangeReads.prefix(KeyReservation.maxWildcardCount).map(\.wildcard) + keys
  }

  private var compareCount: Int { readSet.count + 2 * ranges.count }
  private var stepCount: Int { compareCount + operations.count }

  /// Whether the next command should start a new transaction to stay within the size limits.
  var isFull: Bool { stepCount >= 256 || writtenByteCount > CommandLimits.valueByteCount }

  /// The error for a commit whose compares and operations don't fit in a request, if any.
  var commitError: RedisError? {
    guard !operations.isEmpty else { return nil }
    guard compareCount <= CommandLimits.maxTransactionSize else { return .tooManyKeys }
    return readByteCount + writtenByteCount > Self.maxWrittenBytes ? .tooLarge : nil
  }
}

extension KeyLifetime {
  fileprivate init(_ lifetime: RedisEntry.Lifetime?) {
    self =
      switch lifetime {
      case nil, .lease?: .keepExisting
      case .unbounded?: .unbounded
      case .expiring(let ttl)?: .milliseconds(ttl.milliseconds)
      }
  }
}
