import RoostBase
import RoostWire

/// Key-value operations, each of which executes atomically in a single revision.
extension ReplicatedState {
  /// Runs an operation, or as much of it as fits in one step.
  ///
  /// A transaction only pushes a frame, and an unfinished range deletion leaves a cursor.
  mutating func run(
    _ operation: Operation,
    _ context: inout ExecutionContext,
    into output: inout [UInt8]
  ) throws(Failure) {
    switch operation {
    case .put(let put): try run(put, &context, into: &output)
    case .delete(let delete): try run(delete, &context, into: &output)
    case .deleteRange(let delete): try run(delete, &context, into: &output)
    case .update(let update): try run(update, &context, into: &output)
    case .get, .range:
      try context.charge()
      do throws(Failure) {
        if case .get(let get) = operation { try run(get, &context, into: &output) }
        if case .range(let range) = operation { try run(range, &context, into: &output) }
      } catch {
        guard context.etcd != nil else { throw error }
        if context.etcd?.readFailure == nil { context.etcd?.readFailure = error }
      }
    case .transaction(let transaction): context.begin(transaction, replyingTo: &output)
    case .enqueue(let enqueue): try run(.put(try put(for: enqueue)), &context, into: &output)
    case .unlock(let fence): try prepareToUnlock(fence, &context, into: &output)
    }
  }

  /// The revision to report in replies, including the current command's uncommitted changes.
  var visibleRevision: Revision {
    keyspace.hasChanges ? keyspace.pendingRevision : keyspace.revision
  }

  private mutating func run(
    _ put: Put,
    _ context: inout ExecutionContext,
    into output: inout [UInt8]
  ) throws(Failure) {
    try context.charge()
    let lease = try validateWrite(put.key, put.options, &context)
    let previous =
      put.options.wantsPrevious ? inlineEntry(keyspace.find(put.key.span), &context, &output) : nil
    let result = keyspace.put(put.key.span, put.value.span, lease: lease)
    result.encode(previous: previous, into: &output)
  }

  /// Validates the fence, condition, and lease of a write, and returns the key's lease ID or 0 for
  /// none.
  private mutating func validateWrite(
    _ key: [UInt8],
    _ options: WriteOptions,
    _ context: inout ExecutionContext
  ) throws(Failure) -> LeaseNumber {
    try checkFence(options.fence, of: key, &context)
    if let condition = options.condition { try check(condition, of: key) }
    switch options.lifetime {
    case .unbounded: return .zero
    case .keepExisting: return keyspace.find(key.span)?.lease ?? .zero
    case .lease(let rawID):
      let id = LeaseNumber(rawID)
      let isLive =
        liveSession(id.asSession) != nil || (liveLease(id) != nil && !isImplicitLease(id))
      guard isLive else { throw Failure(.leaseNotFound, detail: id) }
      return id
    case .milliseconds(let ttl):
      let lifetime = try TimeToLive(milliseconds: ttl, limit: CommandLimits.maxKeyTTL)
      let id = try makeImplicitLease(ttl: lifetime, for: key, by: context.caller)
      context.createdLeases.append(id)
      return id
    }
  }

  /// Rejects a write whose fencing token is stale, or is required but missing.
  private func checkFence(
    _ fence: Fence?,
    of key: [UInt8],
    _ context: inout ExecutionContext
  ) throws(Failure) {
    if let fence, !isFenceValid(fence) { throw Failure(.fenced, bytes: fence.lock) }
    let (lock, probeCount) = binding(of: key)
    // Finding the lock bound to a key's prefix typically takes two or three tree lookups, so charge
    // only for unusually long searches.
    try context.charge(max(probeCount - 4, 0))
    guard let lock, lock != fence?.lock else { return }
    // The fence may name another lock of the same grant.
    guard let fence, isFenceValid(Fence(lock: lock, token: fence.token)) else {
      throw Failure(.fencingTokenRequired, bytes: lock)
    }
  }

  private func check(_ condition: Condition, of key: [UInt8]) throws(Failure) {
    let record = keyspace.find(key.span)
    let isSatisfied =
      switch condition {
      case .absent: record == nil
      case .present: record != nil
      case .version(let version): record?.version ?? 0 == version
      case .modified(let revision): record?.modified ?? .zero == revision
      case .value(let value): record?.hasValue(value) ?? false
      }
    guard isSatisfied else {
      throw Failure(.conditionFailed, detail: record?.modified ?? .zero)
    }
  }

  private mutating func run(
    _ delete: Delete,
    _ context: inout ExecutionContext,
    into output: inout [UInt8]
  ) throws(Failure) {
    try context.charge()
    _ = try validateWrite(delete.key, delete.options, &context)
    var previous: [UInt8] = []
    if delete.options.wantsPrevious {
      let entry = inlineEntry(keyspace.find(delete.key.span), &context, &output)
      entry?.encode(into: &previous)
    }
    let removed = keyspace.remove(delete.key.span)
    appendDeleteReply(count: removed == nil ? 0 : 1, previous, hasMore: false, to: &output)
  }

  /// Appends a reply in which `previous` is empty or holds the encodings of all removed records.
  private func appendDeleteReply(
    count: Int,
    _ previous: [UInt8],
    hasMore: Bool,
    to output: inout [UInt8]
  ) {
    ReplyWriter.beginDeleted(revision: visibleRevision, in: &output)
    output.append(littleEndian: UInt64(count))
    output.append(hasMore ? 1 : 0)
    output.append(littleEndian: UInt32(previous.isEmpty ? 0 : count))
    output += previous
  }

  private mutating func run(
    _ delete: DeleteRange,
    _ context: inout ExecutionContext,
    into output: inout [UInt8]
  ) throws(Failure) {
    var cursor =
      if let cursor = context.cursor.take() { cursor } else {
        try beginDeletion(delete, &context, &output)
      }
    let batchCount = min(cursor.deleteCount - cursor.count, keysPerStep)
    let remainder = KeyRange(from: cursor.nextKey, to: delete.range.end)
    let (removed, byteCount) = firstRecords(in: remainder, batchCount, &context.allowance)
    cursor.count += removed.count
    guard removed.count == batchCount || (delete.limit != nil && cursor.count > 0) else {
      throw Failure(.tooManyOperations, detail: UInt64(cursor.liveCount))
    }
    if cursor.keepsPrevious {
      guard cursor.previous.count + byteCount <= limits.replyBytes else {
        throw Failure(.replyTooLarge, detail: UInt64(limits.replyBytes))
      }
      for record in removed { record.encode(into: &cursor.previous) }
    }
    if locks.bindings.count > 0 || delete.fence != nil {
      for record in removed { try checkFence(delete.fence, of: record.key, &context) }
    }
    for record in removed { record.withKey { key in _ = keyspace.remove(key) } }
    // Deleting a key takes a scan, a lookup, a tombstone, and a change log entry.
    context.work.charge(keys: 4 * removed.count + 1)
    if cursor.count < cursor.deleteCount, removed.count == batchCount, let last = removed.last {
      cursor.nextKey = last.key + [0]
      context.cursor = cursor
      return
    }
    let hasMore = cursor.count < cursor.liveCount
    appendDeleteReply(count: cursor.count, cursor.previous, hasMore: hasMore, to: &output)
  }

  /// Reserves the steps for a range deletion and returns a cursor at its start.
  private func beginDeletion(
    _ delete: DeleteRange,
    _ context: inout ExecutionContext,
    _ output: inout [UInt8]
  ) throws(Failure) -> RangeCursor {
    let count = keyspace.tree.liveCount(from: delete.range.start.span, to: delete.range.end)
    let maxCount = context.allowance.operationCount
    let deleteCount = delete.limit.map { min(count, Int($0), maxCount) } ?? count
    guard max(deleteCount, 1) <= maxCount else {
      throw Failure(.tooManyOperations, detail: UInt64(count))
    }
    try context.allowance.spend(operations: max(deleteCount, 1))
    var cursor = RangeCursor(
      nextKey: delete.range.start,
      liveCount: count,
      deleteCount: deleteCount
    )
    cursor.keepsPrevious = delete.wantsPrevious
    guard context.results != nil, deleteCount > 0 else { return cursor }
    // After a deletion of more than a page of keys, defer every result that has entries, starting
    // with this one. This rule determines the reply, so it is part of the replicated behavior.
    if deleteCount > limits.pageKeys { context.results?.inlineByteLimit = 0 }
    guard delete.wantsPrevious else { return cursor }
    let capacity = context.inlineCapacity(of: output)
    if capacity > 0 {
      var allowance = Allowance(keys: 2 * limits.scanKeys)
      let (records, byteCount) = firstRecords(in: delete.range, deleteCount, &allowance)
      context.work.charge(keys: records.count)
      if records.count == deleteCount, byteCount <= capacity { return cursor }
    }
    beginDeferredReply(at: nil, &context, &output)
    cursor.keepsPrevious = false
    return cursor
  }

  /// Returns the first `count` live records in a range and their encoded size.
  ///
  /// Returns fewer records if the allowance runs out.
  private func firstRecords(
    in range: KeyRange,
    _ count: Int,
    _ allowance: inout Allowance
  ) -> (records: [KeyRecord], byteCount: Int) {
    var records: [KeyRecord] = []
    var byteCount = 0
    keyspace.tree.visit(from: range.start.span, to: range.end, liveOnly: true) { record in
      guard records.count < count, allowance.spend(scanning: record) else { return false }
      records.append(record)
      byteCount += record.encodedByteCount(withValue: true)
      return true
    }
    return (records, byteCount)
  }

  private mutating func run(
    _ update: Update,
    _ context: inout ExecutionContext,
    into output: inout [UInt8]
  ) throws(Failure) {
    try context.charge()
    let lease = try validateWrite(update.key, update.options, &context)
    let old = keyspace.find(update.key.span)
    try context.allowance.spend(copying: old)
    context.work.charge(bytes: old?.valueByteCount ?? 0)
    let current = old?.value
    let (value, number) = try updatedValue(of: current, applying: update.change)
    let previous = update.options.wantsPrevious ? inlineEntry(old, &context, &output) : nil
    let result = keyspace.put(update.key.span, value.span, lease: lease)
    result.encode(number: number, previous: previous, into: &output)
  }

  private func updatedValue(
    of old: [UInt8]?,
    applying change: Update.Change
  ) throws(Failure) -> (value: [UInt8], number: Int64) {
    if case .append(let bytes) = change {
      let value = (old ?? []) + bytes
      guard value.count <= CommandLimits.valueByteCount else { throw Failure(.tooLarge) }
      return (value, Int64(value.count))
    }
    let number = try updatedNumber(of: old, applying: change)
    return (Array(String(number).utf8), number)
  }

  private func updatedNumber(
    of old: [UInt8]?,
    applying change: Update.Change
  ) throws(Failure) -> Int64 {
    var current: Int64?
    if let old {
      guard let number = Int64(decimal: old) else { throw Failure(.notANumber) }
      current = number
    }
    switch change {
    case .add(let delta):
      let (sum, overflow) = (current ?? 0).addingReportingOverflow(delta)
      guard !overflow else { throw Failure(.numberOverflow) }
      return sum
    case .min(let bound): return min(current ?? bound, bound)
    case .max(let bound): return max(current ?? bound, bound)
    case .reserve(let cost, let limit):
      let now = Int64(time.rawValue / 1000)
      let (end, overflow) = max(current ?? now, now).addingReportingOverflow(cost)
      guard !overflow else { throw Failure(.numberOverflow) }
      guard end - now <= limit else {
        throw Failure(.conditionFailed, detail: UInt64(end - now - limit))
      }
      return end
    case .append: throw Failure(.notANumber)
    }
  }
}

/// The comparisons of a transaction.
extension ReplicatedState {
  func evaluate(
    _ compare: Compare,
    _ context: inout ExecutionContext
  ) throws(Failure) -> Bool {
    let relation = compare.relation
    switch compare.subject {
    case .created(let key, let operand):
      return relation.evaluate(keyspace.find(key.span)?.created ?? .zero, Revision(operand))
    case .modified(let key, let operand):
      return relation.evaluate(keyspace.find(key.span)?.modified ?? .zero, Revision(operand))
    case .changed(let key, let operand):
      return relation.evaluate(keyspace.lastChange(of: key.span), Revision(operand))
    case .version(let key, let operand):
      return relation.evaluate(keyspace.find(key.span)?.version ?? 0, operand)
    case .lease(let key, let operand):
      return relation.evaluate(keyspace.find(key.span)?.lease ?? .zero, LeaseNumber(operand))
    case .value(let key, let value):
      let record = keyspace.find(key.span)
      guard context.allowance.spend(comparing: record) else { throw Failure(.tooManyOperations) }
      let order = record?.compareValue(to: value)
      return relation.evaluate(order ?? (value.isEmpty ? 0 : -1), 0)
    case .exists(let key, let exists):
      return relation.evaluate(keyspace.find(key.span) == nil ? 0 : 1, exists ? 1 : 0)
    case .count(let range, let operand):
      let count = keyspace.tree.liveCount(from: range.start.span, to: range.end)
      return relation.evaluate(UInt64(count), operand)
    case .lockHeld(let fence):
      return relation.evaluate(isFenceValid(fence) ? 1 : 0, 1)
    case .allKeys(let range, let target):
      return try evaluate(relation, target, forAllOf: range, &context)
    }
  }

  /// Returns whether every key in a range satisfies the comparison.
  ///
  /// An empty range is evaluated as a single missing key. If the scan leaves a cursor in the
  /// context, the result covers only the keys so far.
  private func evaluate(
    _ relation: Compare.Relation,
    _ target: Compare.Attribute,
    forAllOf range: KeyRange,
    _ context: inout ExecutionContext
  ) throws(Failure) -> Bool {
    let cursor = context.cursor.take() ?? RangeCursor(nextKey: range.start)
    var count = cursor.count
    var allMatch = true
    var isComplete = true
    keyspace.tree.visit(from: cursor.nextKey.span, to: range.end, liveOnly: true) { record in
      guard count < cursor.count + keysPerStep else {
        context.cursor = RangeCursor(nextKey: record.key, count: count)
        return false
      }
      isComplete = context.allowance.spend(scanning: record)
      if isComplete, case .value = target {
        isComplete = context.allowance.spend(comparing: record)
      }
      guard isComplete else { return false }
      context.work.charge(keys: 1)
      count += 1
      allMatch = relation.evaluate(target, of: record)
      return allMatch
    }
    guard isComplete else { throw Failure(.tooManyOperations) }
    return count == 0 ? relation.evaluate(target, of: nil) : allMatch
  }
}

extension Compare.Relation {
  func evaluate<Value: Comparable>(_ left: Value, _ right: Value) -> Bool {
    switch self {
    case .equal: left == right
    case .notEqual: left != right
    case .less: left < right
    case .lessOrEqual: left <= right
    case .greater: left > right
    case .greaterOrEqual: left >= right
    }
  }
}

extension Compare.Relation {
  /// Returns whether a record satisfies the comparison.
  ///
  /// For a missing key, numeric fields compare as 0 and value comparisons always fail.
  func evaluate(
    _ target: Compare.Attribute,
    of record: KeyRecord?
  ) -> Bool {
    switch target {
    case .created(let operand): evaluate(record?.created ?? .zero, Revision(operand))
    case .modified(let operand): evaluate(record?.modified ?? .zero, Revision(operand))
    case .version(let operand): evaluate(record?.version ?? 0, operand)
    case .lease(let operand): evaluate(record?.lease ?? .zero, LeaseNumber(operand))
    case .value(let value):
      if let record { evaluate(record.compareValue(to: value), 0) } else { false }
    }
  }
}

extension KeyRecord {
  func hasValue(_ value: [UInt8]) -> Bool {
    valueByteCount == value.count && compareValue(to: value) == 0
  }

  /// Compares this record's value with `other`, returning a negative, zero, or positive result like
  /// `memcmp`.
  func compareValue(to other: [UInt8]) -> Int {
    withValue { value in Self.compare(value, other.span) }
  }
}

extension MVCCStore.PutResult {
  /// Appends the encoded reply to a write.
  ///
  /// This isn't a method of ``ReplicatedState`` because calling one would copy the entire state.
  func encode(
    number: Int64? = nil,
    previous: KeyRecord? = nil,
    into output: inout [UInt8]
  ) {
    // Every put takes this path, so write the status (0), reply kind (1), and flags as one word.
    let flags: UInt32 = (previous == nil ? 0 : 1) | (number == nil ? 0 : 2)
    output.append(littleEndian: 0x0001_0000 | flags << 24)
    output.append(littleEndian: modified.rawValue)
    output.append(littleEndian: version)
    if let number { output.append(littleEndian: number) }
    previous?.encode(into: &output)
  }
}
