import RoostBase
@testable import RoostStore
import RoostWire

/// Key operations, which look up versions by scanning the change log backward.
extension Model {
  func current(_ key: [UInt8]) -> Version? { lookUp(key, .max) }

  func lookUp(_ key: [UInt8], _ revision: UInt64) -> Version? {
    log.last { $0.key == key && $0.revision <= revision }?.new
  }

  /// Returns the keys in `range` that exist at `revision`, in ascending order.
  func keys(in range: KeyRange, at revision: UInt64 = .max) -> [Version] {
    Set(log.map { $0.key }).filter { $0.isContained(in: range) }
      .sorted { $0.lexicographicallyPrecedes($1) }
      .compactMap { lookUp($0, revision) }
  }

  private mutating func set(_ key: [UInt8], _ new: Version?) {
    // Multiple writes to a key in one transaction collapse into a single change.
    if let index = log.lastIndex(where: { $0.key == key }), log[index].revision == revision + 1 {
      log[index].new = new
    } else {
      log.append(
        Change(revision: revision + 1, time: time, key: key, new: new, old: current(key))
      )
    }
  }

  private mutating func put(_ key: [UInt8], _ value: [UInt8], lease: UInt64) -> Version {
    let old = current(key)
    let isRewrite = old?.modified == revision + 1
    let new = Version(
      key: key,
      value: value,
      created: old?.created ?? revision + 1,
      modified: revision + 1,
      version: old.map { $0.version + (isRewrite ? 0 : 1) } ?? 1,
      lease: lease
    )
    set(key, new)
    return new
  }

  private var visibleRevision: UInt64 {
    log.last?.revision == revision + 1 ? revision + 1 : revision
  }

  /// State shared by all operations of a command.
  struct CommandContext {
    var session: UInt64
    var remainingSteps: Int
    /// The remaining scan budget, where a key costs 8, or 1 if a historical read omits it.
    var scanBudget: Int
    var createdLeases: [UInt64] = []
    var unlocks: [(fence: Fence, request: ModelLockRequest)] = []

    mutating func charge(_ steps: Int = 1) throws(Failure) {
      guard steps <= remainingSteps else { throw Failure(.tooManyOperations) }
      remainingSteps -= steps
    }
  }

  mutating func execute(_ operation: Operation, _ session: UInt64) throws(Failure) -> Reply {
    if case .deleteRange(let delete) = operation, delete.limit == nil, !delete.wantsPrevious,
      delete.fence == nil, bindings.isEmpty
    {
      let matches = keys(in: delete.range)
      for version in matches { set(version.key, nil) }
      let revision = Revision(visibleRevision)
      commit()
      return .deleted(DeleteReply(revision: revision, count: UInt64(matches.count)))
    }
    var context = CommandContext(
      session: session,
      remainingSteps: limits.transactionKeys,
      scanBudget: 8 * limits.transactionKeys
    )
    let checkpoint = self
    do throws(Failure) {
      let reply = try run(operation, &context)
      for (fence, request) in context.unlocks where request.session != session {
        throw Failure(.lockNotHeld, bytes: fence.lock)
      }
      guard reply.encoded().count <= limits.replyBytes else {
        throw Failure(.replyTooLarge, detail: UInt64(limits.replyBytes))
      }
      if needsSmallReply, reply.encoded().count > 256 { throw Failure(.overloaded) }
      commit()
      for id in context.createdLeases
      where !log.contains(where: { isCurrent($0) && $0.new?.lease == id }) {
        removeLease(id)
      }
      for (_, request) in context.unlocks { removeLockRequest(request.id, appliesDelay: false) }
      return reply
    } catch {
      self = checkpoint
      // A failed command still consumes the lease IDs that it allocated.
      for _ in context.createdLeases { _ = leaseIDs.next(at: time) }
      for id in context.createdLeases { leaseIDs.release(id) }
      throw error
    }
  }

  private func isCurrent(_ change: Change) -> Bool {
    change.new?.modified == current(change.key)?.modified
  }

  private mutating func commit() {
    guard visibleRevision > revision else { return }
    for change in log where change.revision == revision + 1 {
      guard let old = change.old, old.lease != 0, old.lease != change.new?.lease ?? 0 else {
        continue
      }
      removeLeaseIfUnused(old.lease)
    }
    revision += 1
  }

  mutating func removeKeys(of owner: UInt64) {
    for version in keys(in: .all) where version.lease == owner { set(version.key, nil) }
    commit()
  }

  private mutating func run(
    _ operation: Operation,
    _ context: inout CommandContext
  ) throws(Failure) -> Reply {
    switch operation {
    case .put(let put):
      try context.charge()
      let old = current(put.key)
      let lease = try validateWrite(put.key, put.options, &context)
      let new = self.put(put.key, put.value, lease: lease)
      return writeReply(new, nil, put.options.wantsPrevious ? old : nil)
    case .update(let update):
      try context.charge()
      let old = current(update.key)
      let lease = try validateWrite(update.key, update.options, &context)
      let (value, number) = try updatedValue(old?.value, update.change)
      let new = put(update.key, value, lease: lease)
      return writeReply(new, number, update.options.wantsPrevious ? old : nil)
    case .delete(let delete):
      try context.charge()
      _ = try validateWrite(delete.key, delete.options, &context)
      let old = current(delete.key)
      if old != nil { set(delete.key, nil) }
      let previous = delete.options.wantsPrevious ? [old].compactMap { $0?.keyValue } : []
      return .deleted(
        DeleteReply(
          revision: Revision(visibleRevision),
          count: old == nil ? 0 : 1,
          previous: previous
        )
      )
    case .deleteRange(let delete): return try run(delete, &context)
    case .get(let get):
      try context.charge()
      return try read(get)
    case .range(let range):
      try context.charge()
      guard context.scanBudget > 0 else { throw Failure(.tooManyOperations) }
      let reserved = max(context.scanBudget - 8 * limits.scanKeys, 0)
      context.scanBudget -= reserved
      defer { context.scanBudget += reserved }
      return try read(range, &context.scanBudget)
    case .transaction(let transaction): return try run(transaction, &context)
    case .enqueue(let enqueue):
      let index = UInt16(log.count { $0.revision == revision + 1 })
      let dueTime = time + enqueue.delay * 1_000_000
      let stamp = KeyStamp.bytes(dueTime: dueTime, revision: revision + 1, index: index)
      let key = enqueue.prefix + stamp + enqueue.suffix
      let options = WriteOptions(fence: enqueue.fence)
      return try run(.put(Put(key: key, value: enqueue.value, options: options)), &context)
    case .unlock(let fence):
      guard isFenceValid(fence),
        let request = lockRequests.first(where: { $0.token == fence.token })
      else { throw Failure(.fenced, bytes: fence.lock) }
      try context.charge(request.targets.count)
      context.unlocks.append((fence, request))
      return .released
    }
  }

  private func writeReply(_ new: Version, _ number: Int64?, _ old: Version?) -> Reply {
    .written(
      WriteReply(
        revision: Revision(new.modified),
        version: new.version,
        number: number,
        previous: old?.keyValue
      )
    )
  }

  private func updatedValue(
    _ old: [UInt8]?,
    _ change: Update.Change
  ) throws(Failure) -> ([UInt8], Int64) {
    if case .append(let bytes) = change {
      return ((old ?? []) + bytes, Int64((old ?? []).count + bytes.count))
    }
    var number: Int64?
    if let old {
      let text = String(decoding: old, as: UTF8.self)
      guard text.utf8.elementsEqual(old), !text.hasPrefix("+"), text.utf8.count <= 20,
        text.drop(while: { $0 == "-" }).count <= 19, let value = Int64(text)
      else { throw Failure(.notANumber) }
      number = value
    }
    let new: Int64
    switch change {
    case .add(let delta):
      let (sum, overflow) = (number ?? 0).addingReportingOverflow(delta)
      guard !overflow else { throw Failure(.numberOverflow) }
      new = sum
    case .min(let bound): new = min(number ?? bound, bound)
    case .max(let bound): new = max(number ?? bound, bound)
    case .reserve(let cost, let limit):
      let now = Int128(time / 1000)
      let end = max(Int128(number ?? 0), now) + Int128(cost)
      guard let result = Int64(exactly: end) else { throw Failure(.numberOverflow) }
      let excess = end - now - Int128(limit)
      guard excess <= 0 else { throw Failure(.conditionFailed, detail: UInt64(excess)) }
      new = result
    case .append: new = 0
    }
    return (Array("\(new)".utf8), new)
  }

  private mutating func validateWrite(
    _ key: [UInt8],
    _ options: WriteOptions,
    _ context: inout CommandContext
  ) throws(Failure) -> UInt64 {
    try checkFence(options.fence, key)
    let old = current(key)
    let isSatisfied =
      switch options.condition {
      case nil: true
      case .absent: old == nil
      case .present: old != nil
      case .version(let version): old?.version ?? 0 == version
      case .modified(let revision): old?.modified ?? 0 == revision.rawValue
      case .value(let value): old?.value == value
      }
    guard isSatisfied else { throw Failure(.conditionFailed, detail: old?.modified ?? 0) }
    switch options.lifetime {
    case .unbounded: return 0
    case .keepExisting: return old?.lease ?? 0
    case .lease(let id):
      let isLease = lease(id).map { !leases[$0].isImplicit } ?? false
      guard isLease || session(id) != nil else { throw Failure(.leaseNotFound, detail: id) }
      return id
    case .milliseconds(let ttl):
      let id = try makeLease(ttl, owner: context.session, isImplicit: true, replacing: old?.lease)
      context.createdLeases.append(id)
      return id
    }
  }

  private func checkFence(_ fence: Fence?, _ key: [UInt8]) throws(Failure) {
    if let fence, !isFenceValid(fence) { throw Failure(.fenced, bytes: fence.lock) }
    let binding = bindings.filter { key.starts(with: $0.prefix) }
      .max { $0.prefix.count < $1.prefix.count }
    guard let binding else { return }
    guard let fence, isFenceValid(Fence(lock: binding.lock, token: fence.token)) else {
      throw Failure(.fencingTokenRequired, bytes: binding.lock)
    }
  }

  private mutating func run(
    _ delete: DeleteRange,
    _ context: inout CommandContext
  ) throws(Failure) -> Reply {
    let matches = keys(in: delete.range)
    let deleteCount =
      delete.limit.map { min(matches.count, Int($0), context.remainingSteps) } ?? matches.count
    guard deleteCount <= context.remainingSteps else {
      throw Failure(.tooManyOperations, detail: UInt64(matches.count))
    }
    try context.charge(max(deleteCount, 1))
    var removed: [Version] = []
    for version in matches where removed.count < deleteCount && context.scanBudget > 0 {
      context.scanBudget -= 8
      removed.append(version)
    }
    guard removed.count == deleteCount || (delete.limit != nil && !removed.isEmpty) else {
      throw Failure(.tooManyOperations, detail: UInt64(matches.count))
    }
    let previous = delete.wantsPrevious ? removed.map { $0.keyValue } : []
    guard previous.reduce(0, { $0 + $1.encoded().count }) <= limits.replyBytes else {
      throw Failure(.replyTooLarge, detail: UInt64(limits.replyBytes))
    }
    for version in removed { try checkFence(delete.fence, version.key) }
    for version in removed { set(version.key, nil) }
    return .deleted(
      DeleteReply(
        revision: Revision(visibleRevision),
        count: UInt64(removed.count),
        hasMore: removed.count < matches.count,
        previous: previous
      )
    )
  }

  private mutating func run(
    _ transaction: TransactionOperation,
    _ context: inout CommandContext
  ) throws(Failure) -> Reply {
    var succeeded = true
    for compare in transaction.compares where succeeded {
      try context.charge()
      succeeded = try evaluate(compare, &context)
    }
    var results: [Reply] = []
    for operation in succeeded ? transaction.then : transaction.otherwise {
      results.append(try run(operation, &context))
      let partialReply = Reply.transaction(
        TransactionReply(revision: .zero, succeeded: true, results: results)
      )
      guard partialReply.encoded().count <= limits.replyBytes else {
        throw Failure(.replyTooLarge, detail: UInt64(limits.replyBytes))
      }
    }
    return .transaction(
      TransactionReply(revision: Revision(visibleRevision), succeeded: succeeded, results: results)
    )
  }

  private func evaluate(_ compare: Compare, _ context: inout CommandContext) throws(Failure) -> Bool
  {
    func test<Value: Comparable>(_ lhs: Value, _ rhs: Value) -> Bool {
      switch compare.relation {
      case .equal: lhs == rhs
      case .notEqual: lhs != rhs
      case .less: lhs < rhs
      case .lessOrEqual: lhs <= rhs
      case .greater: lhs > rhs
      case .greaterOrEqual: lhs >= rhs
      }
    }
    switch compare.subject {
    case .created(let key, let operand): return test(current(key)?.created ?? 0, operand)
    case .modified(let key, let operand): return test(current(key)?.modified ?? 0, operand)
    case .changed(let key, let operand):
      let deleted = log.last { $0.key == key }?.revision ?? 0
      let bound = max(deleted, oldestRevision, compactedRevision)
      return test(current(key)?.modified ?? bound, operand)
    case .version(let key, let operand): return test(current(key)?.version ?? 0, operand)
    case .lease(let key, let operand): return test(current(key)?.lease ?? 0, operand)
    case .value(let key, let value):
      let actual = current(key)?.value ?? []
      let order = actual == value ? 0 : (actual.lexicographicallyPrecedes(value) ? -1 : 1)
      return test(order, 0)
    case .exists(let key, let exists): return test(current(key) == nil ? 0 : 1, exists ? 1 : 0)
    case .count(let range, let operand): return test(UInt64(keys(in: range).count), operand)
    case .lockHeld(let fence): return test(isFenceValid(fence) ? 1 : 0, 1)
    case .allKeys(let range, let attribute):
      func matches(_ version: Version?) -> Bool {
        switch attribute {
        case .created(let operand): return test(version?.created ?? 0, operand)
        case .modified(let operand): return test(version?.modified ?? 0, operand)
        case .version(let operand): return test(version?.version ?? 0, operand)
        case .lease(let operand): return test(version?.lease ?? 0, operand)
        case .value(let value):
          guard let actual = version?.value else { return false }
          return test(actual == value ? 0 : (actual.lexicographicallyPrecedes(value) ? -1 : 1), 0)
        }
      }
      var isEmpty = true
      for version in keys(in: range) {
        guard context.scanBudget > 0 else { throw Failure(.tooManyOperations) }
        context.scanBudget -= 8
        isEmpty = false
        guard matches(version) else { return false }
      }
      return isEmpty ? matches(nil) : true
    }
  }

  // MARK: Reading

  private func resolveRevision(_ requested: Revision) throws(Failure) -> UInt64 {
    guard requested > .zero else { return visibleRevision }
    let minRevision = max(oldestRevision, compactedRevision)
    guard requested.rawValue >= minRevision else { throw Failure(.compacted, detail: minRevision) }
    guard requested.rawValue <= revision else { throw Failure(.futureRevision, detail: revision) }
    return requested.rawValue
  }

  func read(_ get: Get) throws(Failure) -> Reply {
    let revision = try resolveRevision(get.revision)
    return .value(revision: Revision(revision), lookUp(get.key, revision)?.keyValue)
  }

  /// Returns the keys that a scan of the real store's tree would visit, with their versions at
  /// `revision`.
  ///
  /// This includes deleted keys whose tombstones haven't been compacted yet.
  private func treeEntries(
    in range: KeyRange,
    at revision: UInt64
  ) -> [(key: [UInt8], version: Version?)] {
    var seen: [[UInt8]] = []
    for change in log where !seen.contains(change.key) && change.key.isContained(in: range) {
      seen.append(change.key)
    }
    return seen.filter { key in
      current(key) != nil || log.lastIndex { $0.key == key } ?? -1 >= discardedCount
    }.sorted { $0.lexicographicallyPrecedes($1) }.map { ($0, lookUp($0, revision)) }
  }

  func read(_ query: RangeQuery) throws(Failure) -> Reply {
    // Outside a command, counting at a recent revision doesn't scan, so it has no scan budget.
    let isPinnedCount = query.countOnly && query.filter == nil && query.revision > .zero
    var scanBudget = isPinnedCount ? .max : 8 * limits.scanKeys
    return try read(query, &scanBudget)
  }

  private func matchesFilter(_ version: Version, _ query: RangeQuery) -> Bool {
    guard let filter = query.filter else { return true }
    return filter.modified.contains(Revision(version.modified))
      && filter.created.contains(Revision(version.created))
  }

  func read(_ query: RangeQuery, _ scanBudget: inout Int) throws(Failure) -> Reply {
    let revision = try resolveRevision(query.revision)
    var count: UInt64 = 0
    var nextKey: [UInt8]?
    if query.countOnly, query.revision == .zero, query.filter == nil {
      count = UInt64(keys(in: query.range).count)
      return .page(Page(revision: Revision(revision), count: count, next: nil, entries: []))
    }
    let isPinned = query.revision > .zero
    var candidates = treeEntries(in: query.range, at: isPinned ? revision : .max)
    if !isPinned { candidates.removeAll { $0.version == nil } }
    if query.isReverse { candidates.reverse() }
    let keyLimit = min(query.limit == 0 ? .max : Int(query.limit), limits.pageKeys)
    let byteLimit = min(query.byteLimit == 0 ? .max : Int(query.byteLimit), limits.pageBytes)
    var entries: [KeyValue] = []
    var byteCount = 0
    for (key, version) in candidates {
      nextKey = query.isReverse ? key + [0] : key
      guard scanBudget > 0 else { break }
      scanBudget -= version == nil ? 1 : 8
      nextKey = nil
      guard let version, matchesFilter(version, query) else { continue }
      count += 1
      if query.countOnly { continue }
      let entry = query.keysOnly ? version.keyValue.withoutValue : version.keyValue
      let size = entry.encoded().count
      if entries.count >= keyLimit || (!entries.isEmpty && byteCount + size > byteLimit) {
        nextKey = query.isReverse ? key + [0] : key
        count -= 1
        break
      }
      byteCount += size
      entries.append(entry)
    }
    return .page(
      Page(revision: Revision(revision), count: count, next: nextKey, entries: entries)
    )
  }

  // MARK: History and hash

  /// Discards history that exceeds the retention limits.
  ///
  /// `end` is the index of the current entry's first change. Only earlier changes are discarded.
  mutating func compactHistory(before end: Int) {
    while discardedCount < end {
      let change = log[discardedCount]
      let isNeeded =
        change.revision > oldestRevision && !isHistoryOverLimit
        && (revision - change.revision < limits.historyRevisions
          || time - min(time, change.time) <= limits.historyAge)
      guard !isNeeded else { return }
      discardedCount += 1
      oldestRevision = max(oldestRevision, change.revision)
    }
  }

  var isHistoryOverLimit: Bool { historyBytes > limits.historyBytes }

  /// The time at which an idle cluster compacts its history, or `nil` if it can keep all of it.
  var historyDeadline: UInt64? {
    guard !isHistoryOverLimit else { return time }
    guard let oldest = log[discardedCount...].first else { return nil }
    guard oldest.revision > oldestRevision else { return time + 10_000_000 }
    guard revision - oldest.revision >= limits.historyRevisions else { return nil }
    return oldest.time + limits.historyAge + max(limits.historyAge / 16, 1_000_000_000)
  }

  private var historyBytes: UInt64 {
    log[discardedCount...].reduce(0) { sum, change in
      let replaced = change.old.map { $0.key.count + $0.value.count } ?? 0
      let tombstone = change.new == nil ? max(change.key.count - 32, 0) : 0
      return sum + UInt64(128 + replaced + tombstone)
    }
  }

  var stateHash: UInt64 {
    var sum: UInt64 = 0
    let allocator = RecordAllocator()
    for version in keys(in: .all) {
      let record = allocator.make(
        version.key.span,
        version.value.span,
        KeyRecord.Metadata(
          modified: Revision(version.modified),
          created: Revision(version.created),
          version: version.version,
          lease: LeaseNumber(version.lease),
          position: 0
        )
      )
      sum &+= withExtendedLifetime(allocator) { record.hash }
    }
    var hash = StateHash.mix(sum ^ StateHash.mix(outputHash))
    for field in [revision, oldestRevision, time, index] { hash = StateHash.mix(hash ^ field) }
    if compactedRevision > 0 { hash = StateHash.mix(hash ^ compactedRevision) }
    return hash
  }
}

extension Model.Version {
  var keyValue: KeyValue {
    KeyValue(
      key: key,
      value: value,
      revisions: (Revision(created), Revision(modified)),
      version: version,
      lease: lease
    )
  }
}

extension KeyValue {
  var withoutValue: KeyValue {
    KeyValue(key: key, value: [], revisions: (created, modified), version: version, lease: lease)
  }
}

extension [UInt8] {
  func isContained(in range: KeyRange) -> Bool {
    !lexicographicallyPrecedes(range.start)
      && range.end.map { lexicographicallyPrecedes($0) } ?? true
  }
}
