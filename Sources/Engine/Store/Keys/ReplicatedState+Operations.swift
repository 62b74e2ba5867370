import RoostBase
import RoostWire

/// What the operations of one command share.
struct ExecutionContext {
  let session: SessionID
  /// Operations and compares that may still be done, and keys changed.
  var stepsLeft: Int
  /// Keys that its ranges and deletions may still look at.
  var scanBudget: ScanBudget
  /// Leases made for keys with a time to live.
  var createdLeases: [UInt64] = []

  /// Counts something that takes time, and refuses when it is too much for one command.
  mutating func count(_ steps: Int = 1) throws(Failure) {
    guard steps <= stepsLeft else { throw Failure(.tooManyOperations) }
    stepsLeft -= steps
  }

  /// Counts the copying of a value that the request did not bring along.
  mutating func countCopy(of byteCount: Int) throws(Failure) { try count(byteCount / 4096) }
}

/// Commands on keys: each happens as a whole, in one revision, or not at all.
extension ReplicatedState {
  mutating func execute(
    _ operation: Operation,
    by caller: Caller,
    into output: inout [UInt8]
  ) throws(Failure) {
    var execution = ExecutionContext(
      session: caller.session,
      stepsLeft: limits.operations,
      scanBudget: ScanBudget(limits)
    )
    keyspace.begin(at: time.rawValue)
    if case .deleteRange(let delete) = operation, isUnbounded(delete) {
      return deletion = RangeDeletion(range: delete.range, next: delete.range.start)
    }
    let start = output.count
    do throws(Failure) {
      try run(operation, &execution, into: &output)
      guard output.count - start <= limits.replyBytes else {
        throw Failure(.replyTooLarge, detail: UInt64(limits.replyBytes))
      }
      commit()
      removeUnusedLeases(execution.createdLeases)
    } catch {
      keyspace.rollBack()
      removeUnusedLeases(execution.createdLeases)
      throw error
    }
  }

  private mutating func run(
    _ operation: Operation,
    _ execution: inout ExecutionContext,
    into output: inout [UInt8]
  ) throws(Failure) {
    switch operation {
    case .put(let put): try run(put, &execution, into: &output)
    case .delete(let delete): try run(delete, &execution, into: &output)
    case .deleteRange(let delete): try run(delete, &execution, into: &output)
    case .update(let update): try run(update, &execution, into: &output)
    case .get(let get):
      try execution.count()
      try read(get, into: &output)
    case .range(let range):
      try execution.count()
      guard !execution.scanBudget.isExhausted else { throw Failure(.tooManyOperations) }
      try read(range, &execution.scanBudget, into: &output)
    case .transaction(let transaction): try run(transaction, &execution, into: &output)
    }
  }

  /// The revision that a reply within the running command names.
  var visibleRevision: UInt64 {
    keyspace.hasChanges ? keyspace.pendingRevision : keyspace.revision
  }

  private mutating func run(
    _ put: Put,
    _ execution: inout ExecutionContext,
    into output: inout [UInt8]
  ) throws(Failure) {
    try execution.count()
    let lease = try admit(put.key, put.options, &execution)
    let previous = put.options.wantsPrevious ? keyspace.find(put.key.span) : nil
    let made = keyspace.put(put.key.span, put.value.span, lease: lease)
    made.encode(previous: previous, from: keyspace.values, into: &output)
  }

  /// Checks all that a write to one key depends on; answers what the key will live as long as.
  private mutating func admit(
    _ key: [UInt8],
    _ options: WriteOptions,
    _ execution: inout ExecutionContext
  ) throws(Failure) -> UInt64 {
    try checkFence(options.fence, of: key, &execution)
    if let condition = options.condition { try check(condition, of: key) }
    switch options.lifetime {
    case .unbounded: return 0
    case .kept: return keyspace.find(key.span)?.lease ?? 0
    case .lease(let id):
      let lives =
        liveSession(SessionID(id)) != nil || (liveLease(id) != nil && !isImplicitLease(id))
      guard lives else { throw Failure(.leaseNotFound, detail: id) }
      return id
    case .milliseconds(let ttl):
      let id = try makeLease(ttl: ttl, owner: execution.session, isImplicit: true)
      execution.createdLeases.append(id)
      return id
    }
  }

  /// Refuses a write whose grant is gone, or that needs one and brings none.
  private func checkFence(
    _ lockGuard: Fence?,
    of key: [UInt8],
    _ execution: inout ExecutionContext
  ) throws(Failure) {
    if let lockGuard, !holds(lockGuard) { throw Failure(.fenced, bytes: lockGuard.lock) }
    let (lock, looks) = binding(of: key)
    // Where prefixes are bound as usual, two or three looks find the one that counts.
    try execution.count(max(looks - 4, 0))
    guard let lock else { return }
    guard lockGuard?.lock == lock else { throw Failure(.fencingTokenRequired, bytes: lock) }
  }

  private func check(_ condition: Condition, of key: [UInt8]) throws(Failure) {
    let record = keyspace.find(key.span)
    let holds =
      switch condition {
      case .absent: record == nil
      case .present: record != nil
      case .version(let version): record?.version ?? 0 == version
      case .modified(let revision): record?.modified ?? 0 == revision.rawValue
      case .value(let value): record?.hasValue(value, from: keyspace.values) ?? false
      }
    guard holds else {
      throw Failure(.conditionFailed, detail: record?.modified ?? 0)
    }
  }

  private mutating func run(
    _ delete: Delete,
    _ execution: inout ExecutionContext,
    into output: inout [UInt8]
  ) throws(Failure) {
    try execution.count()
    _ = try admit(delete.key, delete.options, &execution)
    let removed = keyspace.remove(delete.key.span).map { [$0] } ?? []
    append(removed, count: removed.count, delete.options.wantsPrevious, more: false, to: &output)
  }

  /// Appends the reply to a deletion.
  private func append(
    _ removed: [KeyRecord],
    count: Int,
    _ wantsPrevious: Bool,
    more: Bool,
    to output: inout [UInt8]
  ) {
    output.append(littleEndian: UInt16(0))
    output.append(2)
    output.append(littleEndian: visibleRevision)
    output.append(littleEndian: UInt64(count))
    output.append(more ? 1 : 0)
    output.append(littleEndian: UInt32(wantsPrevious ? removed.count : 0))
    if wantsPrevious {
      for record in removed { record.encode(into: &output, from: keyspace.values) }
    }
  }

  private mutating func run(
    _ delete: DeleteRange,
    _ execution: inout ExecutionContext,
    into output: inout [UInt8]
  ) throws(Failure) {
    let range = delete.range
    let count = keyspace.map.liveCount(from: range.start.span, to: range.end)
    let taken = delete.limit.map { min(count, Int($0), execution.stepsLeft) } ?? count
    guard taken <= execution.stepsLeft else {
      throw Failure(.tooManyOperations, detail: UInt64(count))
    }
    try execution.count(max(taken, 1))
    let (removed, byteCount) = firstRecords(in: range, taken, &execution.scanBudget)
    guard removed.count == taken || (delete.limit != nil && !removed.isEmpty) else {
      throw Failure(.tooManyOperations, detail: UInt64(count))
    }
    if delete.wantsPrevious, byteCount > limits.replyBytes {
      throw Failure(.replyTooLarge, detail: UInt64(limits.replyBytes))
    }
    if locks.bindings.count > 0 || delete.fence != nil {
      for record in removed { try checkFence(delete.fence, of: record.key, &execution) }
    }
    for record in removed { record.withKey { key in _ = keyspace.remove(key) } }
    append(
      removed,
      count: removed.count,
      delete.wantsPrevious,
      more: removed.count < count,
      to: &output
    )
  }

  /// The first `count` records of a range, or fewer if that would take too many looks; and their bytes.
  private func firstRecords(
    in range: KeyRange,
    _ count: Int,
    _ looks: inout ScanBudget
  ) -> (records: [KeyRecord], byteCount: Int) {
    var records: [KeyRecord] = []
    var byteCount = 0
    keyspace.map.visit(from: range.start.span, to: range.end, liveOnly: true) { record in
      guard records.count < count, !looks.isExhausted else { return false }
      looks.count(isLive: !record.isTombstone)
      guard !record.isTombstone else { return true }
      records.append(record)
      byteCount += record.encodedByteCount(withValue: true)
      return true
    }
    return (records, byteCount)
  }

  private mutating func run(
    _ update: Update,
    _ execution: inout ExecutionContext,
    into output: inout [UInt8]
  ) throws(Failure) {
    try execution.count()
    let lease = try admit(update.key, update.options, &execution)
    let old = keyspace.find(update.key.span)
    try execution.countCopy(of: old?.valueByteCount ?? 0)
    let current = old?.value(from: keyspace.values)
    let (value, number) = try Self.value(of: current, changedBy: update.change)
    let made = keyspace.put(update.key.span, value.span, lease: lease)
    made.encode(
      number: number,
      previous: update.options.wantsPrevious ? old : nil,
      from: keyspace.values,
      into: &output
    )
  }

  private static func value(
    of old: [UInt8]?,
    changedBy change: Update.Change
  ) throws(Failure) -> (value: [UInt8], number: Int64) {
    if case .append(let bytes) = change {
      let value = (old ?? []) + bytes
      guard value.count <= CommandLimits.valueByteCount else { throw Failure(.tooLarge) }
      return (value, Int64(value.count))
    }
    let number = try number(of: old, changedBy: change)
    return (Array(String(number).utf8), number)
  }

  private static func number(
    of old: [UInt8]?,
    changedBy change: Update.Change
  ) throws(Failure) -> Int64 {
    var current: Int64?
    if let old {
      guard let number = Int64(decimal: old) else { throw Failure(.notANumber) }
      current = number
    }
    switch change {
    case .add(let summand):
      let (sum, overflow) = (current ?? 0).addingReportingOverflow(summand)
      guard !overflow else { throw Failure(.numberOverflow) }
      return sum
    case .min(let bound): return min(current ?? bound, bound)
    case .max(let bound): return max(current ?? bound, bound)
    case .append: throw Failure(.notANumber)
    }
  }
}

/// Transactions: questions, then one of two lists of operations.
extension ReplicatedState {
  private mutating func run(
    _ transaction: TransactionOperation,
    _ execution: inout ExecutionContext,
    into output: inout [UInt8]
  ) throws(Failure) {
    var holds = true
    for compare in transaction.compares {
      try execution.count()
      guard try self.holds(compare, &execution) else {
        holds = false
        break
      }
    }
    let operations = holds ? transaction.then : transaction.otherwise
    let start = output.count
    output.append(littleEndian: UInt16(0))
    output.append(5)
    output.append(littleEndian: UInt64(0))
    output.append(holds ? 1 : 0)
    output.append(littleEndian: UInt16(operations.count))
    for (place, operation) in operations.enumerated() {
      if place % RecordTree.prefetchWidth == 0 { prefetch(in: operations[place...]) }
      let resultStart = output.count
      output.append(littleEndian: UInt32(0))
      try run(operation, &execution, into: &output)
      output.overwrite(
        at: resultStart,
        littleEndian: UInt32(output.count - resultStart - 4)
      )
      guard output.count - start <= limits.replyBytes else {
        throw Failure(.replyTooLarge, detail: UInt64(limits.replyBytes))
      }
    }
    output.overwrite(at: start + 3, littleEndian: visibleRevision)
  }

  func holds(
    _ compare: Compare,
    _ execution: inout ExecutionContext
  ) throws(Failure) -> Bool {
    let relation = compare.relation
    switch compare.subject {
    case .created(let key, let number):
      return relation.holds(keyspace.find(key.span)?.created ?? 0, number)
    case .modified(let key, let number):
      return relation.holds(keyspace.find(key.span)?.modified ?? 0, number)
    case .version(let key, let number):
      return relation.holds(keyspace.find(key.span)?.version ?? 0, number)
    case .lease(let key, let number):
      return relation.holds(keyspace.find(key.span)?.lease ?? 0, number)
    case .value(let key, let value):
      let order = keyspace.find(key.span).map {
        $0.compareValue(to: value, from: keyspace.values)
      }
      return relation.holds(order ?? (value.isEmpty ? 0 : -1), 0)
    case .exists(let key, let exists):
      return relation.holds(keyspace.find(key.span) == nil ? 0 : 1, exists ? 1 : 0)
    case .count(let range, let number):
      let count = keyspace.map.liveCount(from: range.start.span, to: range.end)
      return relation.holds(UInt64(count), number)
    case .lockHeld(let lockGuard):
      return relation.holds(holds(lockGuard) ? 1 : 0, 1)
    case .every(let range, let trait):
      return try holds(relation, trait, forAllOf: range, &execution.scanBudget)
    }
  }

  /// Whether every key of a range stands so to what is named; if there is none, whether an absent key does.
  private func holds(
    _ relation: Compare.Relation,
    _ trait: Compare.Trait,
    forAllOf range: KeyRange,
    _ looks: inout ScanBudget
  ) throws(Failure) -> Bool {
    var (isEmpty, holds, isWhole) = (true, true, true)
    keyspace.map.visit(from: range.start.span, to: range.end, liveOnly: true) { record in
      guard !looks.isExhausted else {
        isWhole = false
        return false
      }
      looks.count(isLive: !record.isTombstone)
      guard !record.isTombstone else { return true }
      isEmpty = false
      holds = relation.holds(trait, of: record, from: keyspace.values)
      return holds
    }
    guard isWhole else { throw Failure(.tooManyOperations) }
    return isEmpty ? relation.holds(trait, of: nil, from: keyspace.values) : holds
  }
}

extension Compare.Relation {
  /// Whether `left` stands to `right` in this relation.
  func holds<Value: Comparable>(_ left: Value, _ right: Value) -> Bool {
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
  /// Whether a key stands so to what is named.
  ///
  /// An absent one has the numbers 0, and no value that could be compared.
  func holds(
    _ trait: Compare.Trait,
    of record: KeyRecord?,
    from values: borrowing EvictedValues
  ) -> Bool {
    switch trait {
    case .created(let number): holds(record?.created ?? 0, number)
    case .modified(let number): holds(record?.modified ?? 0, number)
    case .version(let number): holds(record?.version ?? 0, number)
    case .lease(let number): holds(record?.lease ?? 0, number)
    case .value(let value):
      if let record { holds(record.compareValue(to: value, from: values), 0) } else { false }
    }
  }
}

extension KeyRecord {
  func hasValue(_ value: [UInt8], from values: borrowing EvictedValues) -> Bool {
    valueByteCount == value.count && compareValue(to: value, from: values) == 0
  }

  /// Below 0 if this record's value comes bytewise before `other`, 0 if it is the same, else above 0.
  func compareValue(to other: [UInt8], from values: borrowing EvictedValues) -> Int {
    withValue(from: values) { value in Self.compare(value, other.span) }
  }
}

extension Int64 {
  /// The number that decimal text says, and nothing but it: an optional minus and 1 to 19 digits.
  init?(decimal text: [UInt8]) {
    let isNegative = text.first == UInt8(ascii: "-")
    let digits = text.dropFirst(isNegative ? 1 : 0)
    guard !digits.isEmpty, digits.count <= 19 else { return nil }
    var number: Int64 = 0
    for digit in digits {
      guard (UInt8(ascii: "0")...UInt8(ascii: "9")).contains(digit) else { return nil }
      let (tenfold, overflow) = number.multipliedReportingOverflow(by: 10)
      let value = Int64(digit - UInt8(ascii: "0"))
      let (sum, carry) =
        isNegative
        ? tenfold.subtractingReportingOverflow(value) : tenfold.addingReportingOverflow(value)
      guard !overflow, !carry else { return nil }
      number = sum
    }
    self = number
  }
}

extension MVCCStore.PutResult {
  /// Appends the reply to a write.
  ///
  /// It is given the one part of the state that it needs: a method of the state would be given a copy of all.
  func encode(
    number: Int64? = nil,
    previous: KeyRecord? = nil,
    from values: borrowing EvictedValues,
    into output: inout [UInt8]
  ) {
    // Code 0, kind 1 and the flags, at once: this is what every put answers.
    let flags: UInt32 = (previous == nil ? 0 : 1) | (number == nil ? 0 : 2)
    output.append(littleEndian: 0x0001_0000 | flags << 24)
    output.append(littleEndian: modified)
    output.append(littleEndian: version)
    if let number { output.append(littleEndian: number) }
    previous?.encode(into: &output, from: values)
  }
}
