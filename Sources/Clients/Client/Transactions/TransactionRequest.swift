import RoostBase
public import RoostValues
import RoostWire

/// How what is there must stand to what is named.
public enum Relation: Sendable, Hashable {
  case equal, notEqual, less, lessOrEqual, greater, greaterOrEqual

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

/// Operations that happen together, in one revision, or not at all; one round trip.
///
///     var move = TransactionRequest()
///     move.require(.exists("a"))
///     move.put("b", value)
///     move.remove("a")
///     move.otherwise { $0.put("missing", "a") }
///     let result = try await cluster.perform(move)
///
/// Where what is written depends on what was read, ``Keyspace/atomically(_:)`` is simpler.
public struct TransactionRequest: Sendable {
  /// A question that decides which way a transaction goes.
  public struct Check: Sendable {
    let compare: @Sendable (_ prefix: Key) -> Compare

    /// The key has a value.
    public static func exists(_ key: Key) -> Check { Check(key) { .exists(key: $0, true) } }
    /// The key has no value.
    public static func absent(_ key: Key) -> Check { Check(key) { .exists(key: $0, false) } }
    /// The key's value, which counts as empty if there is none.
    public static func value(_ key: Key, _ relation: Relation, _ value: [UInt8]) -> Check {
      Check(key, relation) { .value(key: $0, value) }
    }
    /// How often the key has been written since its creation; 0 if there is none.
    public static func version(_ key: Key, _ relation: Relation, _ number: UInt64) -> Check {
      Check(key, relation) { .version(key: $0, number) }
    }
    /// The revision that created the key.
    public static func created(_ key: Key, _ relation: Relation, _ number: UInt64) -> Check {
      Check(key, relation) { .created(key: $0, number) }
    }
    /// The revision that last changed the key; 0 if there is none.
    public static func modified(_ key: Key, _ relation: Relation, _ number: UInt64) -> Check {
      Check(key, relation) { .modified(key: $0, number) }
    }
    /// The lease or session that the key lives as long as; 0 if there is none.
    public static func lease(_ key: Key, _ relation: Relation, _ number: UInt64) -> Check {
      Check(key, relation) { .lease(key: $0, number) }
    }
    /// How many keys there are.
    public static func count(_ keys: Keys, _ relation: Relation, _ number: Int) -> Check {
      Check { Compare(.count(keys.within($0).range, UInt64(max(0, number))), relation.relation) }
    }
    /// That grant still holds.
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

  /// Where a transaction takes place.
  struct Context: Sendable {
    let prefix: Key
    let session: UInt64

    func path(_ key: Key) -> [UInt8] { prefix.bytes + key.bytes }
  }

  private typealias Step = @Sendable (Context) throws -> Operation

  private var checks: [Check] = []
  private var steps: [Step] = []
  private var alternatives: [Step] = []
  /// The keys that are written or removed, with their lives.
  private(set) var expirations: [(key: Key, life: Expiration)] = []

  /// A transaction that does nothing yet.
  public init() {}

  /// Whether it does more than check.
  var writes: Bool { !steps.isEmpty }

  /// Adds a check; if all hold, the operations run, else those of ``otherwise(_:)``.
  public mutating func require(_ check: Check) { checks.append(check) }

  /// Gives a key a value.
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

  /// Removes a key.
  public mutating func remove(_ key: Key, under grant: Grant? = nil) {
    expirations.append((key, .unbounded))
    let options = PutOptions(guardedBy: grant)
    steps.append { .delete(Delete(key: $0.path(key), options: try options.wire(session: 0))) }
  }

  /// Removes the keys of a range.
  public mutating func removeAll(_ keys: Keys) {
    steps.append { .deleteRange(DeleteRange(keys.within($0.prefix).range)) }
  }

  /// Adds to a number.
  public mutating func add(
    _ number: Int,
    to key: Key,
    expiration: Expiration = .kept,
    under grant: Grant? = nil
  ) {
    write(key, expiration, grant) { path, options in
      .update(Update(key: path, .add(Int64(number)), options: options))
    }
  }

  /// Appends to a value.
  public mutating func append(
    _ value: some Storable,
    to key: Key,
    expiration: Expiration = .kept,
    under grant: Grant? = nil
  ) {
    write(key, expiration, grant) { path, options in
      .update(Update(key: path, .append(try value.encoded()), options: options))
    }
  }

  private mutating func write(
    _ key: Key,
    _ expiration: Expiration,
    _ grant: Grant?,
    _ operation: @escaping @Sendable ([UInt8], WriteOptions) throws -> Operation
  ) {
    expirations.append((key, expiration))
    let options = PutOptions(expiration: expiration, guardedBy: grant)
    steps.append { place in
      try operation(place.path(key), try options.wire(session: place.session))
    }
  }

  /// Reads a key, as it is after the operations before.
  public mutating func get(_ key: Key) { steps.append { .get(Get(key: $0.path(key))) } }

  /// Reads a range, as it is after the operations before.
  public mutating func list(_ keys: Keys, limit: Int = 0) {
    steps.append { place in
      var range = RangeQuery(keys.within(place.prefix).range)
      range.limit = UInt32(clamping: limit)
      return .range(range)
    }
  }

  /// Adds a transaction within this one, with checks of its own.
  public mutating func perform(_ inner: TransactionRequest) {
    expirations += inner.expirations
    steps.append { .transaction(try inner.transaction(at: $0)) }
  }

  /// What runs if a check does not hold.
  public mutating func otherwise(_ build: (inout TransactionRequest) -> Void) {
    var other = TransactionRequest()
    build(&other)
    precondition(other.checks.isEmpty, "checks stand in the transaction, or in one within it")
    expirations += other.expirations
    alternatives += other.steps
  }

  func transaction(at place: Context) throws -> RoostWire.TransactionOperation {
    RoostWire.TransactionOperation(
      compares: checks.map { $0.compare(place.prefix) },
      then: try steps.map { try $0(place) },
      otherwise: try alternatives.map { try $0(place) }
    )
  }
}

/// What a transaction did.
public struct TransactionResult: Sendable, Equatable {
  /// What one operation answered.
  public indirect enum Step: Sendable, Equatable {
    /// A key was given a value.
    case written(WriteResult)
    /// Keys were removed.
    case removed(RemovalResult)
    /// A key was read.
    case value(Entry<[UInt8]>?)
    /// A range was read.
    case page(KeyPage)
    /// A transaction within this one.
    case transaction(TransactionResult)
  }

  /// Whether all checks held.
  public let succeeded: Bool
  /// The store's revision afterwards.
  public let revision: UInt64
  /// What each operation that ran answered.
  public let steps: [Step]

  init(_ reply: TransactionReply) throws(ClientError) {
    succeeded = reply.succeeded
    revision = reply.revision.rawValue
    var steps: [Step] = []
    for result in reply.results {
      switch result {
      case .written(let written): steps.append(.written(WriteResult(written)))
      case .deleted(let deleted): steps.append(.removed(RemovalResult(deleted)))
      case .value(_, let found): steps.append(.value(found.map { Entry($0) }))
      case .page(let page): steps.append(.page(KeyPage(page)))
      case .transaction(let inner): steps.append(.transaction(try TransactionResult(inner)))
      default: throw .unexpectedReply
      }
    }
    self.steps = steps
  }
}

extension Keyspace {
  /// Performs a transaction: as a whole, once, or not at all.
  ///
  /// Entries in the result have whole keys, as the cluster knows them.
  @discardableResult
  public func perform(_ request: TransactionRequest) async throws -> TransactionResult {
    var session: UInt64 = 0
    if request.expirations.contains(where: { $0.life == .client }) {
      session = try await cluster.openSession()
    }
    let transaction = try request.transaction(at: .init(prefix: prefix, session: session))
    try cluster.check(transaction)
    for (key, expiration) in request.expirations {
      guard case .grant(let grant) = expiration else { continue }
      cluster.grantKeys.track(path(key).bytes, of: grant)
    }
    let reply = try await cluster.run(.operation(.transaction(transaction)))
    guard case .transaction(let result) = reply else { throw ClientError.unexpectedReply }
    for (key, expiration) in request.expirations {
      guard case .grant = expiration else {
        cluster.grantKeys.untrack(path(key).bytes)
        continue
      }
    }
    return try TransactionResult(result)
  }
}

extension Cluster {
  fileprivate func check(_ transaction: RoostWire.TransactionOperation) throws(ClientError) {
    for operation in transaction.then + transaction.otherwise {
      switch operation {
      case .put(let put):
        try check(key: put.key)
        try check(value: put.value)
      case .delete(let delete): try check(key: delete.key)
      case .update(let update): try check(key: update.key)
      case .get(let get): try check(key: get.key)
      case .transaction(let inner): try check(inner)
      case .deleteRange, .range: break
      }
    }
  }
}
