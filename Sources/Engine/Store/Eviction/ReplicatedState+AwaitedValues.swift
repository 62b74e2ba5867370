import RoostBase
package import RoostWire

/// Preloading and verification of the evicted values that commands will read.
extension ReplicatedState {
  /// The number of bytes to preload by key before a trial run determines what is really needed.
  private static let preloadByteLimit = 4 << 20

  /// Returns the evicted values that the entry is expected to need and that can't be read without
  /// blocking, or `nil` if there are none.
  ///
  /// Ranges aren't scanned, so a range operation can still block on values that aren't in the page
  /// cache.
  package mutating func valuesToAwait(for payload: [UInt8]) -> MissingValues? {
    guard !keyspace.evictedValues.isEmpty else { return nil }
    keyspace.evictedValues.beginNonblockingReads()
    var offset = 0
    while let request = Self.nextRequest(in: payload, at: &offset) {
      for key in Self.operation(in: payload.span.extracting(request))?.keysRead ?? [] {
        if let record = keyspace.find(key.span), record.isEvicted {
          _ = keyspace.evictedValues.verifiedValue(of: record)
        }
      }
    }
    // Applying the entry reports the corrupt values that it actually needs.
    _ = takeCorruptValues()
    return keyspace.evictedValues.endNonblockingReads()
  }

  /// Returns the corrupt values that a request might read if it were proposed now.
  ///
  /// The result covers the keys in both branches of a transaction, because pending entries can
  /// change which branch runs. This method may block on disk I/O.
  package mutating func corruptValues(
    readBy request: borrowing Span<UInt8>,
    of credential: Credential
  ) -> [ValueID] {
    guard let operation = Self.operation(in: request) else { return [] }
    let caller = caller(with: Request.credential(in: request) ?? credential)
    guard isAuthorized(operation, caller) else { return [] }
    let isPreloaded = preload(operation.keysRead)
    if !isPreloaded || operation.readsUnnamedValues {
      rehearse(operation, caller, isPreloaded: isPreloaded)
    }
    return takeCorruptValues()
  }

  /// Verifies and caches the evicted values that a request will read, and returns the corrupt ones.
  ///
  /// If the result is empty, no read can fail until the caller clears the cache.
  mutating func cacheValues(readBy request: borrowing Span<UInt8>) -> [ValueID] {
    guard let operation = Self.operation(in: request) else { return [] }
    if keyspace.evictedValues.cache == nil { keyspace.evictedValues.cache = InsertOnlyMap() }
    let isPreloaded = preload(operation.keysRead)
    _ = takeCorruptValues()
    guard !isPreloaded || operation.readsUnnamedValues else { return [] }
    let caller = caller(with: Request.credential(in: request) ?? .none)
    if isAuthorized(operation, caller) { rehearse(operation, caller, isPreloaded: isPreloaded) }
    return takeCorruptValues()
  }

  /// Caches the evicted values that an entry needs, and returns whether replaying it can't fail.
  ///
  /// The result is also `false` if the entry reads ranges, or too many values to cache.
  package mutating func prepareToReplay(_ payload: [UInt8]) -> Bool {
    guard !keyspace.evictedValues.isEmpty else { return true }
    var keys: [[UInt8]] = []
    var offset = 0
    while let request = Self.nextRequest(in: payload, at: &offset) {
      guard let operation = Self.operation(in: payload.span.extracting(request)) else { continue }
      guard !operation.readsUnnamedValues else { return false }
      keys += operation.keysRead
    }
    guard !keys.isEmpty else { return true }
    keyspace.evictedValues.cache = InsertOnlyMap()
    guard !preload(keys) else { return true }
    keyspace.evictedValues.cache = nil
    return false
  }

  /// Reads the evicted values of the given keys.
  ///
  /// - Returns: `false` if a value is corrupt or the values exceed ``preloadByteLimit``.
  private func preload(_ keys: [[UInt8]]) -> Bool {
    var byteCount = 0
    for key in keys {
      guard let record = keyspace.find(key.span), record.isEvicted else { continue }
      byteCount += record.valueByteCount
      guard byteCount <= Self.preloadByteLimit,
        keyspace.evictedValues.verifiedValue(of: record) != nil
      else { return false }
    }
    return true
  }

  /// Runs an operation on a copy of the state, which shares the cache and the corrupt value set.
  private func rehearse(_ operation: Operation, _ caller: Caller, isPreloaded: Bool) {
    var copy = self
    copy.keyspace.makeDisposable()
    var reply: [UInt8] = []
    // Only the reads matter, and a failing operation makes the same reads when it is applied.
    var execution = copy.begin(operation, by: caller)
    let canStopEarly = isPreloaded && !operation.comparesRangeValues
    while !copy.advance(&execution, into: &reply), case .running = execution.phase {
      // Deferred results read no values, so there is no need to rehearse a large deletion.
      if canStopEarly, execution.context.results?.inlineByteLimit == 0 { return }
    }
  }

  private func caller(with credential: Credential) -> Caller {
    Caller(credential: credential, principal: users.principal(with: credential, at: time.rawValue))
  }

  private func isAuthorized(_ operation: Operation, _ caller: Caller) -> Bool {
    (try? authorize(Command.operation(operation), for: caller.principal)) != nil
  }

  /// Decodes a request's operation, or returns `nil` for a plain put or any other kind of command.
  private static func operation(in request: borrowing Span<UInt8>) -> Operation? {
    guard let offset = Request.commandOffset(in: request), request.count > offset + 1,
      // Most commands are plain puts, which don't read the old value, so skip decoding them.
      request[offset] != 1 || request[offset + 1] != 0,
      case .operation(let operation)? = try? Command(
        decodingAll: request.extracting(droppingFirst: offset)
      )
    else { return nil }
    return operation
  }
}

extension Operation {
  /// The keys whose values the operation returns, updates, or compares, excluding ranges.
  fileprivate var keysRead: [[UInt8]] {
    switch self {
    case .put(let put): put.options.readsValue ? [put.key] : []
    case .delete(let delete): delete.options.readsValue ? [delete.key] : []
    case .update(let update): [update.key]
    case .get(let get): [get.key]
    case .deleteRange, .range, .enqueue, .unlock: []
    case .transaction(let transaction):
      transaction.compares.compactMap { compare in
        if case .value(let key, _) = compare.subject { key } else { nil }
      } + (transaction.then + transaction.otherwise).flatMap(\.keysRead)
    }
  }

  /// Whether the operation may read values other than the newest ones of ``keysRead``.
  fileprivate var readsUnnamedValues: Bool {
    switch self {
    case .put, .delete, .update, .enqueue, .unlock: false
    case .get(let get): get.revision > .zero
    case .deleteRange(let delete): delete.wantsPrevious
    case .range(let range): !range.keysOnly && !range.countOnly
    case .transaction(let transaction):
      transaction.compares.contains(where: \.readsRangeValues)
        || (transaction.then + transaction.otherwise).contains(where: \.readsUnnamedValues)
    }
  }

  /// Whether the operation is a transaction that compares the values in a range, at any level.
  fileprivate var comparesRangeValues: Bool {
    guard case .transaction(let transaction) = self else { return false }
    return transaction.compares.contains(where: \.readsRangeValues)
      || (transaction.then + transaction.otherwise).contains(where: \.comparesRangeValues)
  }
}

extension Compare {
  fileprivate var readsRangeValues: Bool {
    if case .allKeys(_, .value) = subject { true } else { false }
  }
}

extension WriteOptions {
  fileprivate var readsValue: Bool {
    if case .value? = condition { return true }
    return wantsPrevious
  }
}
