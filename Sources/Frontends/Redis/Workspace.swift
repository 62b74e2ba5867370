import RoostBase
import RoostWire

/// A key as commands see it.
struct Entry: Sendable {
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
struct Workspace: Sendable {
  private enum Draft: Sendable {
    case absent
    case present(Entry)
    /// It is there, but what its value is only the cluster knows.
    case changed
  }

  private let answers: [Question: Answer]
  /// Why the node can't be asked or told anything.
  private let failure: RedisFailure?
  /// Whether a number may be changed without being read.
  ///
  /// That saves time, and clients who count the same thing don't get into each other's way. Scripts may compare what they get.
  var mayDefer: Bool
  private(set) var unanswered: [Question] = []
  private var unansweredSet: Set<Question> = []
  /// The keys that were read, in their order, as they were.
  private(set) var readings: [(key: [UInt8], revision: Revision, entry: KeyValue?)] = []
  private(set) var operations: [Operation] = []
  private var known: Set<[UInt8]> = []
  private var drafts: [[UInt8]: Draft] = [:]
  /// What each change of a draft has replaced.
  private var earlier: [(key: [UInt8], draft: Draft?)] = []
  /// A change was made that no other can go together with.
  private var isSealed = false
  /// The total size of the values in `operations`.
  private var writtenByteCount = 0

  init(answers: [Question: Answer], failure: RedisFailure?, mayDefer: Bool) {
    self.answers = answers
    self.failure = failure
    self.mayDefer = mayDefer
  }

  // MARK: Commands that fail

  /// How far the changes have got.
  struct Mark: Sendable {
    fileprivate let operationCount: Int
    fileprivate let changeCount: Int
    fileprivate let writtenByteCount: Int
    fileprivate let isSealed: Bool
  }

  var mark: Mark {
    Mark(
      operationCount: operations.count,
      changeCount: earlier.count,
      writtenByteCount: writtenByteCount,
      isSealed: isSealed
    )
  }

  /// Takes back what was changed since then; what was read still counts.
  mutating func restore(to mark: Mark) {
    operations.removeLast(operations.count - mark.operationCount)
    writtenByteCount = mark.writtenByteCount
    isSealed = mark.isSealed
    while earlier.count > mark.changeCount, let (key, draft) = earlier.popLast() {
      drafts[key] = draft
    }
  }

  private mutating func change(_ key: [UInt8], to draft: Draft) {
    earlier.append((key, drafts.updateValue(draft, forKey: key)))
  }

  // MARK: Questions

  /// Fails at once if the node can't be asked.
  func check() throws(Interruption) { if let failure { throw .failure(failure) } }

  mutating func answer(to question: Question) throws(Interruption) -> Answer {
    try check()
    guard !isSealed else { throw .mustStandAlone }
    if let answer = answers[question] { return answer }
    note(question)
    throw .unanswered
  }

  private mutating func note(_ question: Question) {
    if unansweredSet.insert(question).inserted { unanswered.append(question) }
  }

  /// Adds a question to the next round trip without interrupting the command.
  mutating func prefetch(_ question: Question) {
    if failure == nil, answers[question] == nil { note(question) }
  }

  /// Asks for all keys at once that will be read one after another.
  mutating func prepare(_ keys: some Sequence<[UInt8]>) throws(Interruption) {
    try check()
    let count = unanswered.count
    for key in keys where drafts[key] == nil && answers[.key(key)] == nil { note(.key(key)) }
    if unanswered.count > count { throw .unanswered }
  }

  /// Answers about many keys show what is committed, so they can't follow changes that are not.
  func requireNoChanges() throws(Interruption) {
    guard operations.isEmpty else { throw .mustStandAlone }
  }

  // MARK: Keys

  mutating func entry(at key: [UInt8]) throws(Interruption) -> Entry? {
    switch drafts[key] {
    case .absent?: return nil
    case .present(let entry)?: return entry
    case .changed?:
      note(.key(key))
      throw .unanswered
    case nil:
      return try reading(of: key).map { entry in
        Entry(value: entry.value, lifetime: entry.lease == 0 ? .unbounded : .lease(entry.lease))
      }
    }
  }

  /// The key as the cluster has it, whatever was changed here.
  mutating func reading(of key: [UInt8]) throws(Interruption) -> KeyValue? {
    guard case .key(let revision, let entry) = try answer(to: .key(key)) else { return nil }
    if known.insert(key).inserted { readings.append((key, revision, entry)) }
    return entry
  }

  mutating func exists(_ key: [UInt8]) throws(Interruption) -> Bool {
    if case .changed? = drafts[key] { return true }
    return try entry(at: key) != nil
  }

  /// What is left of a key's life, in milliseconds; nil if it has no end.
  mutating func remaining(of entry: Entry) throws(Interruption) -> UInt64? {
    switch entry.lifetime {
    case .unbounded: return nil
    case .milliseconds(let time): return time
    case .lease(let id):
      guard case .milliseconds(let time) = try answer(to: .remaining(lease: id)) else { return nil }
      return time
    }
  }

  // MARK: Changes

  private mutating func add(_ operation: Operation) throws(Interruption) {
    try check()
    guard !isSealed else { throw .mustStandAlone }
    guard stepCount < CommandLimits.stepsATransaction / 2 else { throw .failure(.tooManyKeys) }
    operations.append(operation)
  }

  /// Gives a key a value; without a lifetime it keeps the one that it has.
  mutating func put(
    _ value: [UInt8],
    at key: [UInt8],
    _ lifetime: Entry.Lifetime?
  ) throws(Interruption) {
    guard value.count <= CommandLimits.valueByteCount,
      writtenByteCount + value.count <= RedisLimits.commandByteCount
    else { throw .failure(.tooLarge) }
    let present = lifetime == nil ? try entry(at: key)?.lifetime : nil
    let options = WriteOptions(lifetime: KeyLifetime(lifetime))
    try add(.put(Put(key: key, value: value, options: options)))
    writtenByteCount += value.count
    let entry = Entry(value: value, lifetime: lifetime ?? present ?? .unbounded)
    change(key, to: .present(entry))
  }

  /// Gives a key that is there another lifetime.
  mutating func setLifetime(of key: [UInt8], _ lifetime: Entry.Lifetime) throws(Interruption) {
    let options = WriteOptions(lifetime: KeyLifetime(lifetime))
    // A value to which nothing is appended stays, and need not be sent.
    try add(.update(Update(key: key, .append([]), options: options)))
    guard case .changed? = drafts[key] else {
      guard var entry = try entry(at: key) else { return }
      entry.lifetime = lifetime
      return change(key, to: .present(entry))
    }
  }

  /// Removes keys; answers how many were there.
  mutating func remove(_ keys: some Sequence<[UInt8]>) throws(Interruption) -> RedisReply {
    var count: Int64 = 0
    var deferred: [Int] = []
    for key in keys {
      let isDeferred = mayDefer && drafts[key] == nil && answers[.key(key)] == nil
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
  mutating func addUnread(_ summand: Int64, to key: [UInt8]) throws(Interruption) -> Int? {
    switch drafts[key] {
    case .absent?, .present?: return nil
    case .changed?, nil: guard mayDefer, answers[.key(key)] == nil else { return nil }
    }
    try add(.update(Update(key: key, .add(summand), options: WriteOptions(lifetime: .kept))))
    change(key, to: .changed)
    return operations.count - 1
  }

  /// Removes all keys of a range, however many, which can't be part of a transaction.
  mutating func removeAll(in range: KeyRange) throws(Interruption) {
    guard operations.isEmpty, readings.isEmpty, unanswered.isEmpty else { throw .mustStandAlone }
    try add(.deleteRange(DeleteRange(range)))
    isSealed = true
  }

  // MARK: The commit

  /// The highest revision that was read, if some of the keys were read at a lower one.
  ///
  /// Commands that change nothing must have seen all their keys at one moment.
  var revisionToReadAgain: Revision? {
    guard let newest = readings.map(\.revision).max() else { return nil }
    return readings.contains { $0.revision < newest } ? newest : nil
  }

  /// All changes, under the condition that what was read is still so; nil without changes.
  var commit: Command? {
    guard let first = operations.first else { return nil }
    if operations.count == 1, readings.isEmpty { return .operation(first) }
    let compares = readings.map { reading in
      Compare(.modified(key: reading.key, reading.entry?.modified.rawValue ?? 0))
    }
    return .operation(.transaction(Transaction(compares: compares, then: operations)))
  }

  private var stepCount: Int { readings.count + operations.count }

  /// Whether the next command shall begin another transaction: there are limits to what one may do.
  var isLong: Bool { stepCount >= 256 || writtenByteCount > CommandLimits.valueByteCount }

  /// Whether the commit would have more compares and operations than the wire format allows.
  var exceedsTransactionLimit: Bool {
    !operations.isEmpty && stepCount > CommandLimits.stepsATransaction
  }
}

extension KeyLifetime {
  fileprivate init(_ lifetime: Entry.Lifetime?) {
    self =
      switch lifetime {
      case nil, .lease?: .kept
      case .unbounded?: .unbounded
      case .milliseconds(let time)?: .milliseconds(time)
      }
  }
}
