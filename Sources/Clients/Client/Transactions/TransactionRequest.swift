import RoostBase
public import RoostValues
import RoostWire

/// A conditional batch of operations, applied atomically in one revision and one round trip.
///
///     var move = TransactionRequest()
///     move.require(.exists("a"))
///     move.put("b", value)
///     move.remove("a")
///     move.otherwise { $0.put("missing", "a") }
///     let result = try await cluster.perform(move)
///
/// A transaction can have 10,000 checks and 10,000 operations in each branch, and its encoding can
/// take 1,600 KiB. A range counts as one check or operation, and an `add` or `append` with an
/// expiration as a nested transaction of one check and two operations. A larger transaction fails
/// with the code `tooLarge` and has no effect.
///
/// For read-modify-write logic, ``Keyspace/atomically(timeout:_:)`` is simpler.
public struct TransactionRequest: Sendable {
  /// A comparison operator for a transaction check, with the stored value as its left operand.
  @nonexhaustive
  public enum Relation: Sendable, Hashable {
    /// The operator `==`.
    case equal
    /// The operator `!=`.
    case notEqual
    /// The operator `<`.
    case less
    /// The operator `<=`.
    case lessOrEqual
    /// The operator `>`.
    case greater
    /// The operator `>=`.
    case greaterOrEqual

    var relation: Compare.Relation {
      switch self {
      case .equal: .equal
      case .notEqual: .notEqual
      case .less: .less
      case .lessOrEqual: .lessOrEqual
      case .greater: .greater
      case .greaterOrEqual: .greaterOrEqual
      }
    }
  }

  /// A condition that determines which branch of a transaction runs.
  public struct Check: Sendable {
    let compare: @Sendable (_ prefix: Key) -> Compare

    /// Checks that a key exists.
    ///
    /// - Parameter key: The key to check.
    /// - Returns: A check to pass to ``TransactionRequest/require(_:)``.
    public static func exists(_ key: Key) -> Check { Check(key) { .exists(key: $0, true) } }
    /// Checks that a key doesn't exist.
    ///
    /// - Parameter key: The key to check.
    /// - Returns: A check to pass to ``TransactionRequest/require(_:)``.
    public static func absent(_ key: Key) -> Check { Check(key) { .exists(key: $0, false) } }
    /// Compares a key's value, treating a missing key as empty.
    ///
    /// - Parameters:
    ///   - key: The key to check.
    ///   - relation: The comparison operator.
    ///   - value: The bytes to compare against.
    /// - Returns: A check to pass to ``TransactionRequest/require(_:)``.
    public static func value(_ key: Key, _ relation: Relation, _ value: [UInt8]) -> Check {
      Check(key, relation) { .value(key: $0, value) }
    }
    /// Compares a key's version, which is the number of writes since the key was created.
    ///
    /// A missing key has version 0.
    ///
    /// - Parameters:
    ///   - key: The key to check.
    ///   - relation: The comparison operator.
    ///   - version: The version to compare against.
    /// - Returns: A check to pass to ``TransactionRequest/require(_:)``.
    public static func version(_ key: Key, _ relation: Relation, _ version: UInt64) -> Check {
      Check(key, relation) { .version(key: $0, version) }
    }
    /// Compares the revision at which a key was created.
    ///
    /// - Parameters:
    ///   - key: The key to check.
    ///   - relation: The comparison operator.
    ///   - revision: The revision to compare against.
    /// - Returns: A check to pass to ``TransactionRequest/require(_:)``.
    public static func created(_ key: Key, _ relation: Relation, _ revision: StoreRevision) -> Check
    {
      Check(key, relation) { .created(key: $0, revision.rawValue) }
    }
    /// Compares the revision at which a key was last modified, which is 0 for a missing key.
    ///
    /// - Parameters:
    ///   - key: The key to check.
    ///   - relation: The comparison operator.
    ///   - revision: The revision to compare against.
    /// - Returns: A check to pass to ``TransactionRequest/require(_:)``.
    public static func modified(
      _ key: Key,
      _ relation: Relation,
      _ revision: StoreRevision
    ) -> Check {
      Check(key, relation) { .modified(key: $0, revision.rawValue) }
    }
    /// Compares the ID of the lease or session that a key is attached to.
    ///
    /// The ID is 0 if the key isn't attached to either.
    ///
    /// - Parameters:
    ///   - key: The key to check.
    ///   - relation: The comparison operator.
    ///   - id: The ID to compare against.
    /// - Returns: A check to pass to ``TransactionRequest/require(_:)``.
    public static func lease(_ key: Key, _ relation: Relation, _ id: LeaseID) -> Check {
      Check(key, relation) { .lease(key: $0, id.rawValue) }
    }
    /// Compares the number of keys in a range.
    ///
    /// - Parameters:
    ///   - keys: The keys to count.
    ///   - relation: The comparison operator.
    ///   - count: The count to compare against.
    /// - Returns: A check to pass to ``TransactionRequest/require(_:)``.
    public static func count(_ keys: Keys, _ relation: Relation, _ count: Int) -> Check {
      Check { Compare(.count(keys.within($0).range, UInt64(max(0, count))), relation.relation) }
    }
    /// Checks that no key in a range was written after `revision`.
    static func unmodified(_ keys: Keys, since revision: StoreRevision) -> Check {
      Check { Compare(.allKeys(keys.within($0).range, .modified(revision.rawValue)), .lessOrEqual) }
    }
    /// Checks that a grant is still held.
    ///
    /// - Parameter grant: The grant to check.
    /// - Returns: A check to pass to ``TransactionRequest/require(_:)``.
    public static func held(_ grant: Grant) -> Check {
      Check { _ in Compare(.lockHeld(grant.fence)) }
    }

    private init(_ compare: @escaping @Sendable (_ prefix: Key) -> Compare) {
      self.compare = compare
    }

    private init(
      _ key: Key,
      _ relation: Relation = .equal,
      _ subject: @escaping @Sendable ([UInt8]) -> Compare.Subject
    ) {
      compare = { Compare(subject($0.bytes + key.bytes), relation.relation) }
    }
  }

  /// The namespace and session that a transaction runs in.
  struct Context: Sendable {
    let prefix: Key
    let session: UInt64

    func path(_ key: Key) -> [UInt8] { prefix.bytes + key.bytes }
  }

  private typealias Step = @Sendable (Context) throws -> Operation

  /// A step that can change the expiration of keys.
  private enum Write {
    case key(Key, Expiration)
    case nested(TransactionRequest, stepIndex: Int)
    case release(Grant)
  }

  /// Whether the transaction stands for one `add` or `append` with an expiration.
  private var isSingleUpdate = false
  private var checks: [Check] = []
  private var steps: [Step] = []
  private var elseSteps: [Step] = []
  private var writes: [Write] = []
  private var elseWrites: [Write] = []
  /// The keys that either branch writes or removes, with their expiration policies.
  private(set) var expirations: [(key: Key, expiration: Expiration)] = []

  /// Creates an empty transaction.
  public init() {}

  /// Whether the success branch has any operations.
  var hasOperations: Bool { !steps.isEmpty }

  /// Adds a condition to the transaction.
  ///
  /// The transaction's operations run if all checks pass. If any check fails, the ``otherwise(_:)``
  /// branch runs instead.
  ///
  /// - Parameter check: The condition to add.
  public mutating func require(_ check: Check) { checks.append(check) }

  /// Adds an operation that sets the value of a key.
  ///
  /// - Parameters:
  ///   - key: The key to write.
  ///   - value: The value to store.
  ///   - expiration: The key's expiration policy.
  ///   - grant: A grant that must still be held when the write is applied, or `nil` for no fencing.
  public mutating func put(
    _ key: Key,
    _ value: some Storable,
    expiration: Expiration = .unbounded,
    under grant: Grant? = nil
  ) {
    write(key, expiration, grant) { path, options in
      .put(Put(key: path, value: try value.encoded(), options: options))
    }
  }

  /// Adds an operation that removes a key.
  ///
  /// - Parameters:
  ///   - key: The key to remove.
  ///   - grant: A grant that must still be held when the write is applied, or `nil` for no fencing.
  public mutating func remove(_ key: Key, under grant: Grant? = nil) {
    expirations.append((key, .unbounded))
    writes.append(.key(key, .unbounded))
    let options = PutOptions(guardedBy: grant)
    steps.append { .delete(Delete(key: $0.path(key), options: try options.wire(session: 0))) }
  }

  /// Adds an operation that removes all keys in a range.
  ///
  /// - Parameter keys: The keys to remove.
  public mutating func removeAll(_ keys: Keys) {
    steps.append { .deleteRange(DeleteRange(keys.within($0.prefix).range)) }
  }

  /// Adds an operation that increments an integer value.
  ///
  /// - Parameters:
  ///   - amount: The amount to add, which may be negative.
  ///   - key: The key to update.
  ///   - expiration: The expiration policy if the key is created. An existing key keeps its own.
  ///   - grant: A grant that must still be held when the write is applied, or `nil` for no fencing.
  public mutating func add(
    _ amount: Int,
    to key: Key,
    expiration: Expiration = .unbounded,
    under grant: Grant? = nil
  ) {
    update(key, expiration, grant) { .add(Int64(amount)) }
  }

  /// Adds an operation that appends to a key's value.
  ///
  /// - Parameters:
  ///   - value: The bytes or text to append.
  ///   - key: The key to update.
  ///   - expiration: The expiration policy if the key is created. An existing key keeps its own.
  ///   - grant: A grant that must still be held when the write is applied, or `nil` for no fencing.
  public mutating func append(
    _ value: some Storable,
    to key: Key,
    expiration: Expiration = .unbounded,
    under grant: Grant? = nil
  ) {
    update(key, expiration, grant) { .append(try value.encoded()) }
  }

  /// Adds an update whose expiration applies only if it creates the key.
  private mutating func update(
    _ key: Key,
    _ expiration: Expiration,
    _ grant: Grant?,
    _ change: @escaping @Sendable () throws -> Update.Change
  ) {
    @Sendable func operation(_ path: [UInt8], _ options: WriteOptions) throws -> Operation {
      .update(Update(key: path, try change(), options: options))
    }
    guard expiration != .unbounded, expiration != .kept else {
      return write(key, .kept, grant, operation)
    }
    var choice = TransactionRequest()
    choice.isSingleUpdate = true
    choice.require(.exists(key))
    choice.write(key, .kept, grant, operation)
    choice.otherwise { $0.write(key, expiration, grant, operation) }
    perform(choice)
  }

  /// Replaces the result of each transaction that stands for one update with that update's result.
  fileprivate func unwrappingUpdates(in result: TransactionResult) -> TransactionResult {
    var result = result
    for case .nested(let inner, let index) in result.succeeded ? writes : elseWrites {
      guard case .transaction(let nested) = result.steps.dropFirst(index).first else { continue }
      let update = inner.isSingleUpdate ? nested.steps.first : nil
      result.steps[index] = update ?? .transaction(inner.unwrappingUpdates(in: nested))
    }
    return result
  }

  private mutating func write(
    _ key: Key,
    _ expiration: Expiration,
    _ grant: Grant?,
    _ operation: @escaping @Sendable ([UInt8], WriteOptions) throws -> Operation
  ) {
    expirations.append((key, expiration))
    writes.append(.key(key, expiration))
    let options = PutOptions(expiration: expiration, guardedBy: grant)
    steps.append { context in
      try operation(context.path(key), try options.wire(session: context.session))
    }
  }

  /// Adds an operation that creates a key from a prefix, a generated stamp, and a suffix.
  ///
  /// The prefix is a full key, because a queue may be outside the transaction's namespace.
  package mutating func enqueue(
    _ value: some Storable,
    prefix: Key,
    suffix: Key,
    after delay: Duration
  ) {
    steps.append { _ in
      .enqueue(
        Enqueue(
          prefix: prefix.bytes,
          suffix: suffix.bytes,
          value: try value.encoded(),
          delay: delay.wholeMilliseconds
        )
      )
    }
  }

  /// Adds an operation that releases a grant if the transaction commits.
  ///
  /// Its result is a removal of no keys. The keys that expire with the grant are deleted afterward.
  package mutating func release(_ grant: Grant) {
    writes.append(.release(grant))
    steps.append { _ in .unlock(grant.fence) }
  }

  /// Adds a read that sees the effects of the preceding operations.
  ///
  /// - Parameter key: The key to read.
  public mutating func get(_ key: Key) { steps.append { .get(Get(key: $0.path(key))) } }

  /// Adds a range read that sees the effects of the preceding operations.
  ///
  /// - Parameters:
  ///   - keys: The keys to read.
  ///   - limit: The maximum number of keys to return, or 0 for no limit.
  public mutating func list(_ keys: Keys, limit: Int = 0) {
    steps.append { context in
      var range = RangeQuery(keys.within(context.prefix).range)
      range.limit = UInt32(clamping: limit)
      return .range(range)
    }
  }

  /// Adds a nested transaction with its own checks.
  ///
  /// - Parameter inner: The transaction to nest.
  public mutating func perform(_ inner: TransactionRequest) {
    expirations += inner.expirations
    writes.append(.nested(inner, stepIndex: steps.count))
    steps.append { .transaction(try inner.transaction(at: $0)) }
  }

  /// Adds operations to run if any check fails.
  ///
  /// - Parameter build: A closure that adds the operations. It must not add checks, except inside a
  ///   nested transaction.
  public mutating func otherwise(_ build: (inout TransactionRequest) -> Void) {
    var elseBranch = TransactionRequest()
    build(&elseBranch)
    precondition(elseBranch.checks.isEmpty, "otherwise(_:) must not add checks; nest a transaction")
    expirations += elseBranch.expirations
    elseWrites += elseBranch.writes.map { write in
      guard case .nested(let inner, let index) = write else { return write }
      return .nested(inner, stepIndex: elseSteps.count + index)
    }
    elseSteps += elseBranch.steps
  }

  /// Calls `body` for each key written or removed by the branches that ran, in order.
  ///
  /// - Returns: The grants that those branches released.
  func forEachAppliedWrite(
    in result: TransactionResult,
    _ body: (Key, Expiration) -> Void
  ) -> [Grant] {
    var released: [Grant] = []
    for write in result.succeeded ? writes : elseWrites {
      switch write {
      case .key(let key, let expiration): body(key, expiration)
      case .nested(let inner, let index):
        guard case .transaction(let innerResult) = result.steps.dropFirst(index).first else {
          continue
        }
        released += inner.forEachAppliedWrite(in: innerResult, body)
      case .release(let grant): released.append(grant)
      }
    }
    return released
  }

  func transaction(at context: Context) throws -> RoostWire.TransactionOperation {
    RoostWire.TransactionOperation(
      compares: checks.map { $0.compare(context.prefix) },
      then: try steps.map { try $0(context) },
      otherwise: try elseSteps.map { try $0(context) }
    )
  }
}

/// The result of a transaction.
public struct TransactionResult: Sendable, Equatable {
  /// The result of one operation in a transaction.
  @nonexhaustive
  public indirect enum Step: Sendable, Equatable {
    /// The result of a write.
    case written(WriteResult)
    /// The result of a removal.
    case removed(RemovalResult)
    /// The entry that was read, or `nil` if the key doesn't exist.
    case value(Entry<[UInt8]>?)
    /// The result of a range read.
    case page(KeyPage)
    /// The result of a nested transaction.
    case transaction(TransactionResult)
  }

  /// Whether all checks passed.
  public let succeeded: Bool
  /// The store revision after the transaction.
  public let revision: StoreRevision
  /// The result of each operation in the branch that ran.
  public fileprivate(set) var steps: [Step]

  init(_ reply: TransactionReply, below prefix: Key) throws(RoostError) {
    succeeded = reply.succeeded
    revision = StoreRevision(reply.revision.rawValue)
    var steps: [Step] = []
    for result in reply.results {
      switch result.summary {
      case .written(let written): steps.append(.written(WriteResult(written)))
      case .deleted(let deleted): steps.append(.removed(RemovalResult(deleted)))
      case .value(_, let entry): steps.append(.value(entry.map { Entry($0, below: prefix) }))
      case .page(let page): steps.append(.page(KeyPage(page, below: prefix)))
      case .transaction(let inner): steps.append(.transaction(try Self(inner, below: prefix)))
      case .released:
        steps.append(.removed(RemovalResult(DeleteReply(revision: reply.revision, count: 0))))
      default: throw .unexpectedReply
      }
    }
    self.steps = steps
  }
}

extension Keyspace {
  /// Executes a transaction atomically and at most once.
  ///
  /// Each read returns the state at its own step, however large the result. A transaction that only
  /// reads is linearizable and normally skips the log.
  ///
  /// - Parameter request: The transaction to execute.
  /// - Returns: The result, whose keys are relative to this keyspace.
  /// - Throws: ``RoostError`` if the request fails. If the transaction was applied but a large
  ///   result couldn't be fetched, ``RoostError/mayHaveHappened`` is `true`.
  @discardableResult
  public func perform(_ request: TransactionRequest) async throws -> TransactionResult {
    try await perform(request, applying: nil).result
  }

  /// Executes a transaction that may end with a command, whose reply is `nil` if it didn't run.
  func perform(
    _ request: TransactionRequest,
    applying command: MachineCommand?
  ) async throws -> (result: TransactionResult, commandReply: MachineReply?) {
    var session: UInt64 = 0
    let deadline = cluster.callDeadline
    if request.expirations.contains(where: { $0.expiration == .client }) {
      session = try await cluster.withDeadline(deadline) { try await cluster.openSession() }
    }
    var transaction = try request.transaction(at: .init(prefix: prefix, session: session))
    transaction.mode = .complete
    if let violation = TransactionSize(transaction).violation {
      throw RoostError(.tooLarge, violation)
    }
    try cluster.validate(transaction)
    let grantKeys = cluster.grantKeys
    for (key, expiration) in request.expirations {
      grantKeys.beginWrite(path(key).bytes, expiration)
    }
    let reply: TransactionReply
    let commandReply: MachineReply?
    var result: TransactionResult
    do {
      (reply, commandReply) = try await cluster.withDeadline(deadline) {
        guard let command else { return (try await cluster.transactOrQuery(transaction), nil) }
        return try await cluster.transact(transaction, applying: command)
      }
      result = try TransactionResult(reply, below: prefix)
    } catch {
      for (key, expiration) in request.expirations {
        grantKeys.failWrite(path(key).bytes, expiration, error: error)
      }
      throw error
    }
    let released = request.forEachAppliedWrite(in: result) {
      grantKeys.didWrite(path($0).bytes, $1)
    }
    for (key, expiration) in request.expirations { grantKeys.endWrite(path(key).bytes, expiration) }
    for grant in released { await cluster.didUnlock(grant) }
    if Reply.transaction(reply).hasDeferredResults {
      let complete = try await cluster.readDeferredResults(of: transaction, reply)
      result = try TransactionResult(complete, below: prefix)
    }
    return (request.unwrappingUpdates(in: result), commandReply)
  }
}

extension ClusterClient {
  fileprivate func validate(_ transaction: RoostWire.TransactionOperation) throws(RoostError) {
    for operation in transaction.then + transaction.otherwise {
      switch operation {
      case .put(let put):
        try validate(key: put.key)
        try validate(value: put.value)
      case .delete(let delete): try validate(key: delete.key)
      case .update(let update): try validate(key: update.key)
      case .get(let get): try validate(key: get.key)
      case .transaction(let inner): try validate(inner)
      case .enqueue(let enqueue):
        try validate(value: enqueue.value)
        let count = enqueue.prefix.count + KeyStamp.byteCount + enqueue.suffix.count
        guard count <= CommandLimits.lockNameByteCount else {
          let limit = CommandLimits.lockNameByteCount
          throw RoostError(.tooLarge, "item key of \(count) bytes exceeds the limit of \(limit)")
        }
      case .deleteRange, .range, .unlock: break
      }
    }
  }
}
