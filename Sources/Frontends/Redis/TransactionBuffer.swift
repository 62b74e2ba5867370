import RoostBase
import RoostWire

/// A key as commands see it.
struct RedisEntry: Sendable {
  /// How long a key lives.
  enum Lifetime: Hashable, Sendable {
    case unbounded
    /// Until a lease ends, which the cluster knows.
    case lease(UInt64)
    /// So many milliseconds from the commit on.
    case milliseconds(UInt64)
  }

  /// As it is stored, see ``StoredValue``.
  var value: [UInt8]
  var lifetime: Lifetime
}

/// What commands have read, and what they want to change.
///
/// Commands run on it as if nobody else were there. What they have read goes with what they change: the cluster refuses
/// the change if another client was faster.
struct TransactionBuffer: Sendable {
  private enum BufferedWrite: Sendable {
    case absent
    case present(RedisEntry)
    /// It is there, but what its value is only the cluster knows.
    case changed
  }

  private let answers: [RedisQuery: RedisQueryResult]
  /// Why the node can't be asked or told anything.
  private let failure: RedisError?
  /// Whether a number may be changed without being read.
  ///
  /// That saves time, and clients who count the same thing don't get into each other's way. Scripts may compare what they get.
  var canDefer: Bool
  private(set) var pendingQueries: [RedisQuery] = []
  private var pendingQuerySet: Set<RedisQuery> = []
  /// The keys that were read, in their order, as they were.
  private(set) var readSet: [(key: [UInt8], revision: Revision, entry: KeyValue?)] = []
  private(set) var operations: [Operation] = []
  private var known: Set<[UInt8]> = []
  private var bufferedWrites: [[UInt8]: BufferedWrite] = [:]
  /// What each change of a draft has replaced.
  private var undoLog: [(key: [UInt8], draft: BufferedWrite?)] = []
  /// A change was made that no other can go together with.
  private var isSealed = false
  /// The total size of the values in `operations`.
  private var writtenByteCount = 0

  init(answers: [RedisQuery: RedisQueryResult], failure: RedisError?, canDefer: Bool) {
    self.answers = answers
    self.failure = failure
    self.canDefer = canDefer
  }

  // MARK: Commands that fail

  /// How far the changes have got.
  struct Savepoint: Sendable {
    fileprivate let operationCount: Int
    fileprivate let changeCount: Int
    fileprivate let writtenByteCount: Int
    fileprivate let isSealed: Bool
  }

  var savepoint: Savepoint {
    Savepoint(
      operationCount: operations.count,
      changeCount: undoLog.count,
      writtenByteCount: writtenByteCount,
      isSealed: isSealed
    )
  }

  /// Takes back what was changed since then; what was read still counts.
  mutating func restore(to mark: Savepoint) {
    operations.removeLast(operations.count - mark.operationCount)
    writtenByteCount = mark.writtenByteCount
    isSealed = mark.isSealed
    while undoLog.count > mark.changeCount, let (key, draft) = undoLog.popLast() {
      bufferedWrites[key] = draft
    }
  }

  private mutating func change(_ key: [UInt8], to draft: BufferedWrite) {
    undoLog.append((key, bufferedWrites.updateValue(draft, forKey: key)))
  }

  // MARK: Questions

  /// Fails at once if the node can't be asked.
  func check() throws(CommandInterruption) { if let failure { throw .failure(failure) } }

  mutating func result(of question: RedisQuery) throws(CommandInterruption) -> RedisQueryResult {
    try check()
    guard !isSealed else { throw .needsOwnBatch }
    if let answer = answers[question] { return answer }
    enqueue(question)
    throw .needsQuery
  }

  private mutating func enqueue(_ question: RedisQuery) {
    if pendingQuerySet.insert(question).inserted { pendingQueries.append(question) }
  }

  /// Adds a question to the next round trip without interrupting the command.
  mutating func prefetch(_ question: RedisQuery) {
    if failure == nil, answers[question] == nil { enqueue(question) }
  }

  /// Asks for all keys at once that will be read one after another.
  mutating func prepare(_ keys: some Sequence<[UInt8]>) throws(CommandInterruption) {
    try check()
    let count = pendingQueries.count
    for key in keys where bufferedWrites[key] == nil && answers[.key(key)] == nil {
      enqueue(.key(key))
    }
    if pendingQueries.count > count { throw .needsQuery }
  }

  /// Answers about many keys show what is committed, so they can't follow changes that are not.
  func requireNoChanges() throws(CommandInterruption) {
    guard operations.isEmpty else { throw .needsOwnBatch }
  }

  // MARK: Keys

  mutating func entry(at key: [UInt8]) throws(CommandInterruption) -> RedisEntry? {
    switch bufferedWrites[key] {
    case .absent?: return nil
    case .present(let entry)?: return entry
    case .changed?:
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

  /// The key as the cluster has it, whatever was changed here.
  mutating func committedValue(of key: [UInt8]) throws(CommandInterruption) -> KeyValue? {
    guard case .key(let revision, let entry) = try result(of: .key(key)) else { return nil }
    if known.insert(key).inserted { readSet.append((key, revision, entry)) }
    return entry
  }

  mutating func exists(_ key: [UInt8]) throws(CommandInterruption) -> Bool {
    if case .changed? = bufferedWrites[key] { return true }
    return try entry(at: key) != nil
  }

  /// What is left of a key's life, in milliseconds; nil if it has no end.
  mutating func remaining(of entry: RedisEntry) throws(CommandInterruption) -> UInt64? {
    switch entry.lifetime {
    case .unbounded: return nil
    case .milliseconds(let time): return time
    case .lease(let id):
      guard case .milliseconds(let time) = try result(of: .remaining(lease: id)) else { return nil }
      return time
    }
  }

  // MARK: Changes

  private mutating func add(_ operation: Operation) throws(CommandInterruption) {
    try check()
    guard !isSealed else { throw .needsOwnBatch }
    guard stepCount < CommandLimits.maxStepsPerTransaction / 2 else { throw .failure(.tooManyKeys) }
    operations.append(operation)
  }

  /// Gives a key a value; without a lifetime it keeps the one that it has.
  mutating func put(
    _ value: [UInt8],
    at key: [UInt8],
    _ lifetime: RedisEntry.Lifetime?
  ) throws(CommandInterruption) {
    guard value.count <= CommandLimits.valueByteCount,
      writtenByteCount + value.count <= RedisLimits.commandByteCount
    else { throw .failure(.tooLarge) }
    let present = lifetime == nil ? try entry(at: key)?.lifetime : nil
    let options = WriteOptions(lifetime: KeyLifetime(lifetime))
    try add(.put(Put(key: key, value: value, options: options)))
    writtenByteCount += value.count
    let entry = RedisEntry(value: value, lifetime: lifetime ?? present ?? .unbounded)
    change(key, to: .present(entry))
  }

  /// Gives a key that is there another lifetime.
  mutating func setLifetime(
    of key: [UInt8],
    _ lifetime: RedisEntry.Lifetime
  ) throws(CommandInterruption) {
    let options = WriteOptions(lifetime: KeyLifetime(lifetime))
    // A value to which nothing is appended stays, and need not be sent.
    try add(.update(Update(key: key, .append([]), options: options)))
    guard case .changed? = bufferedWrites[key] else {
      guard var entry = try entry(at: key) else { return }
      entry.lifetime = lifetime
      return change(key, to: .present(entry))
    }
  }

  /// Removes keys; answers how many were there.
  mutating func remove(_ keys: some Sequence<[UInt8]>) throws(CommandInterruption) -> RedisReply {
    var count: Int64 = 0
    var deferred: [Int] = []
    for key in keys {
      let isDeferred = canDefer && bufferedWrites[key] == nil && answers[.key(key)] == nil
      if isDeferred {
        deferred.append(operations.count)
      } else {
        guard try exists(key) else { continue }
        count += 1
      }
      try add(.delete(Delete(key: key)))
      change(key, to: .absent)
    }
    return deferred.isEmpty ? .integer(count) : .outcome(of: deferred, and: count)
  }

  /// Adds to a number that was not read, if that may be done; answers the operation's place.
  mutating func addWithoutReading(
    _ summand: Int64,
    to key: [UInt8]
  ) throws(CommandInterruption) -> Int? {
    switch bufferedWrites[key] {
    case .absent?, .present?: return nil
    case .changed?, nil: guard canDefer, answers[.key(key)] == nil else { return nil }
    }
    try add(.update(Update(key: key, .add(summand), options: WriteOptions(lifetime: .kept))))
    change(key, to: .changed)
    return operations.count - 1
  }

  /// Removes all keys of a range, however many, which can't be part of a transaction.
  mutating func removeAll(in range: KeyRange) throws(CommandInterruption) {
    guard operations.isEmpty, readSet.isEmpty, pendingQueries.isEmpty else { throw .needsOwnBatch }
    try add(.deleteRange(DeleteRange(range)))
    isSealed = true
  }

  // MARK: The commit

  /// The highest revision that was read, if some of the keys were read at a lower one.
  ///
  /// Commands that change nothing must have seen all their keys at one moment.
  var revisionToReadAgain: Revision? {
    guard let newest = readSet.map(\.revision).max() else { return nil }
    return readSet.contains { $0.revision < newest } ? newest : nil
  }

  /// All changes, under the condition that what was read is still so; nil without changes.
  var commit: Command? {
    guard let first = operations.first else { return nil }
    if operations.count == 1, readSet.isEmpty { return .operation(first) }
    let compares = readSet.map { reading in
      Compare(.modified(key: reading.key, reading.entry?.modified.rawValue ?? 0))
    }
    return .operation(.transaction(TransactionOperation(compares: compares, then: operations)))
  }

  private var stepCount: Int { readSet.count + operations.count }

  /// Whether the next command shall begin another transaction: there are limits to what one may do.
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
      case nil, .lease?: .kept
      case .unbounded?: .unbounded
      case .milliseconds(let time)?: .milliseconds(time)
      }
  }
}
