import RoostBase
import RoostClientCore
public import RoostValues
import RoostWire

/// An optimistic transaction, used with ``Keyspace/atomically(timeout:_:)``.
///
/// Reads see a snapshot of the store at one revision, plus the transaction's own writes. Writes are
/// buffered until the closure returns, and commit only if nothing the transaction read has changed.
public struct Transaction: Sendable {
  /// A key and its value, which has no revision because the transaction may have written it.
  public struct Item<Value: Storable>: Sendable {
    /// The key, relative to the transaction's keyspace.
    public let key: Key
    /// The value, including the transaction's own writes.
    public let value: Value
  }

  /// The buffered writes to one key.
  private struct PendingWrite {
    /// Whether `value` replaces the stored value.
    var isReplaced = false
    var value: [UInt8]?
    /// The amounts that are then added, in order.
    var additions: [Int] = []
  }

  private let cluster: ClusterClient
  private let prefix: Key
  private let deadline: ClientClock.Instant
  /// The snapshot revision, or `nil` before the first read.
  private var revision: UInt64?
  /// The entries read so far, with `nil` for keys that didn't exist.
  private var readSet: [Key: Entry<[UInt8]>?] = [:]
  private var pendingWrites: [Key: PendingWrite] = [:]
  private(set) var request = TransactionRequest()
  private(set) var grants: [Grant] = []
  /// The first encoding error, which is thrown instead of committing.
  private(set) var encodingError: (any Error)?
  /// The state machine command, if any, and a function that throws the error in its rejection.
  private(set) var command:
    (request: MachineCommand, reject: @Sendable (MachineReply) throws -> Void)?

  init(_ cluster: ClusterClient, below prefix: Key, until deadline: ClientClock.Instant) {
    self.deadline = deadline
    self.cluster = cluster
    self.prefix = prefix
  }

  private func path(_ key: Key) -> Key { Key(bytes: prefix.bytes + key.bytes) }

  // MARK: Reading

  /// Reads the value of a key.
  ///
  /// - Parameters:
  ///   - key: The key to read.
  ///   - type: The type to decode values as.
  /// - Returns: The value, or `nil` if the key doesn't exist.
  /// - Throws: ``RoostError`` if the request fails.
  public mutating func get<Value: Storable>(
    _ key: Key,
    as type: Value.Type
  ) async throws -> Value? {
    guard let bytes = try await bytes(of: key) else { return nil }
    return try decode(bytes, as: type, of: key)
  }

  private func decode<Value: Storable>(
    _ bytes: [UInt8],
    as _: Value.Type,
    of key: Key
  ) throws -> Value {
    do { return try Value(decoding: bytes) } catch {
      let message = "cannot decode the value of '\(path(key))' as \(Value.self): \(error)"
      throw RoostError(.unreadable, message)
    }
  }

  private mutating func bytes(of key: Key) async throws -> [UInt8]? {
    let write = pendingWrites[key] ?? PendingWrite()
    let base = write.isReplaced ? write.value : try await storedValue(key)
    guard !write.additions.isEmpty else { return base }
    // Fail as the commit would.
    guard var number = Int64(decimal: base ?? Array("0".utf8)) else {
      throw RoostError(Failure(.notANumber))
    }
    for amount in write.additions {
      let (sum, overflow) = number.addingReportingOverflow(Int64(amount))
      guard !overflow else { throw RoostError(Failure(.numberOverflow)) }
      number = sum
    }
    return Array(String(number).utf8)
  }

  /// Returns a key's value in the snapshot and adds the key to the read set.
  private mutating func storedValue(_ key: Key) async throws -> [UInt8]? {
    if let cachedEntry = readSet[key] { return cachedEntry?.value }
    // The first read determines the revision for all later reads.
    let entry = try await page(.key(path(key))).values.first
    readSet[key] = .some(entry)
    request.require(.modified(key, .equal, entry?.modified ?? 0))
    return entry?.value
  }

  private mutating func page(_ keys: Keys, countOnly: Bool = false) async throws -> KeyPage {
    var query = PageQuery()
    query.revision = revision ?? 0
    query.countOnly = countOnly
    let page = try await cluster.withDeadline(deadline) { try await cluster.page(keys, query) }
    revision = page.revision.rawValue
    return page
  }

  /// Reads the keys and values in a range.
  ///
  /// The transaction is retried if another writer changes the range before it commits.
  ///
  /// - Parameters:
  ///   - keys: The keys to read.
  ///   - type: The type to decode values as.
  /// - Returns: The key-value pairs, sorted by key.
  /// - Throws: ``RoostError`` if the request fails.
  public mutating func entries<Value: Storable>(
    _ keys: Keys = .all,
    as type: Value.Type
  ) async throws -> [Item<Value>] {
    var values: [Key: [UInt8]] = [:]
    var remainingKeys = keys.within(prefix)
    var count = 0
    var newest: StoreRevision = 0
    while true {
      let page = try await page(remainingKeys)
      for entry in page.values {
        let key = entry.path.dropping(prefix) ?? entry.path
        readSet[key] = entry
        newest = max(newest, entry.modified)
        values[key] = entry.value
        count += 1
      }
      guard let next = page.next else { break }
      remainingKeys = .range(from: next, to: remainingKeys.range.end.map { Key(bytes: $0) })
    }
    // A put makes a key newer than any that was read, and a removal alone lowers the count.
    request.require(.count(keys, .equal, count))
    request.require(.unmodified(keys, since: newest))
    for key in pendingWrites.keys where keys.contains(key) {
      if values[key] == nil { readSet[key] = .some(nil) }
      values[key] = try await bytes(of: key)
    }
    return try values.sorted { $0.key < $1.key }
      .map { Item(key: $0.key, value: try decode($0.value, as: type, of: $0.key)) }
  }

  /// Counts the keys in a range.
  ///
  /// The transaction is retried if another writer changes the count before it commits.
  ///
  /// - Parameter keys: The keys to count.
  /// - Returns: The number of keys, taking this transaction's writes into account.
  /// - Throws: ``RoostError`` if the request fails.
  public mutating func count(_ keys: Keys = .all) async throws -> Int {
    var remainingKeys = keys.within(prefix)
    var count = 0
    // Counting at a past revision may scan the range, one page at a time.
    while true {
      let page = try await page(remainingKeys, countOnly: true)
      count += page.count
      guard let next = page.next else { break }
      remainingKeys = .range(from: next, to: remainingKeys.range.end.map { Key(bytes: $0) })
    }
    request.require(.count(keys, .equal, count))
    for key in pendingWrites.keys where keys.contains(key) {
      let existed = try await storedValue(key) != nil
      let exists = try await bytes(of: key) != nil
      count += (exists ? 1 : 0) - (existed ? 1 : 0)
    }
    return count
  }

  // MARK: Writing

  /// Sets the value of a key when the transaction commits.
  ///
  /// - Parameters:
  ///   - key: The key to write.
  ///   - value: The value to store.
  ///   - expiration: The key's expiration policy.
  public mutating func put(_ key: Key, _ value: some Storable, expiration: Expiration = .unbounded)
  {
    guard let bytes = encode(value) else { return }
    pendingWrites[key] = PendingWrite(isReplaced: true, value: bytes)
    request.put(key, bytes, expiration: expiration)
  }

  /// Encodes a value, or returns `nil` and makes the commit fail.
  package mutating func encode(_ value: some Storable) -> [UInt8]? {
    do { return try value.encoded() } catch {
      encodingError = encodingError ?? RoostError(.invalid, "cannot encode value: \(error)")
      return nil
    }
  }

  /// Removes a key when the transaction commits.
  ///
  /// - Parameter key: The key to remove.
  public mutating func remove(_ key: Key) {
    pendingWrites[key] = PendingWrite(isReplaced: true)
    request.remove(key)
  }

  /// Adds to an integer value without reading it.
  ///
  /// Transactions that only add to a key don't conflict with each other.
  ///
  /// - Parameters:
  ///   - amount: The amount to add, which may be negative.
  ///   - key: The key to update.
  public mutating func add(_ amount: Int, to key: Key) {
    pendingWrites[key, default: PendingWrite()].additions.append(amount)
    request.add(amount, to: key)
  }

  /// Applies a command to the cluster's state machine as the last step of the commit.
  ///
  /// The command runs only if the rest of the transaction can commit. If it throws, nothing is
  /// written, and the transaction throws its error. Any response, even `false`, commits.
  ///
  /// - Parameters:
  ///   - command: The command to apply.
  ///   - machine: The state machine, which must run on the transaction's cluster.
  /// - Throws: ``RoostError`` if the command can't be encoded or isn't the transaction's first.
  public mutating func apply<Machine>(
    _ command: Machine.Command,
    to machine: Replicated<Machine>
  ) throws {
    guard self.command == nil else {
      throw RoostError(.invalid, "a transaction can apply only one state machine command")
    }
    let request = try Replicated<Machine>.request(for: command, under: nil)
    self.command = (request, { _ = try Replicated<Machine>.response(from: $0) })
  }

  /// Adds operations that run when the transaction commits, and that its reads don't see.
  package mutating func perform(_ operations: TransactionRequest) { request.perform(operations) }

  /// Requires a grant to be held when the transaction commits.
  ///
  /// Otherwise, ``Keyspace/atomically(timeout:_:)`` throws a ``RoostError`` with the code `fenced`.
  ///
  /// - Parameter grant: The grant that fences the transaction.
  public mutating func requireHeld(_ grant: Grant) { grants.append(grant) }
}

extension Keyspace {
  /// Runs a closure as a serializable transaction, retrying on conflict.
  ///
  ///     let isPaid = try await bank.atomically { t in
  ///       let balance = try await t.get("ann", as: Int.self) ?? 0
  ///       guard balance >= 5 else { return false }
  ///       t.put("ann", balance - 5)
  ///       t.add(5, to: "bob")
  ///       return true
  ///     }
  ///
  /// If anything that `body` read changes before the commit, its writes are discarded and it runs
  /// again. It should therefore have no side effects outside the transaction.
  ///
  /// A transaction that writes can read 10,000 keys and make 10,000 writes. Reading a range counts
  /// as two reads. A larger transaction fails with the code `tooLarge` and has no effect.
  ///
  /// - Parameters:
  ///   - timeout: The time limit for all attempts together, or `nil` for the client's timeout.
  ///   - body: The closure to run, on the caller's actor.
  /// - Returns: The value returned by the attempt that committed.
  /// - Throws: ``RoostError`` if the commit fails or the time runs out, or any error thrown by
  ///   `body`, in which case nothing is written.
  public func atomically<Result>(
    timeout: Duration? = nil,
    _ body: (inout Transaction) async throws -> Result
  ) async throws -> Result {
    try await runTransaction(timeout: timeout, body).result
  }

  /// Runs a transaction until it commits, and also returns the reply to its command, if any.
  func runTransaction<Result>(
    timeout: Duration?,
    _ body: (inout Transaction) async throws -> Result
  ) async throws -> (result: Result, reply: MachineReply?) {
    let deadline = timeout.map { clock.now.advanced(by: $0) } ?? cluster.callDeadline
    var attempt = 0
    repeat {
      var transaction = Transaction(cluster, below: prefix, until: deadline)
      let result = try await body(&transaction)
      if let encodingError = transaction.encodingError { throw encodingError }
      let outcome = try await cluster.withDeadline(deadline) { try await commit(transaction) }
      if outcome.isCommitted { return (result, outcome.reply) }
      attempt += 1
      // Back off exponentially with jitter so that conflicting transactions don't retry in
      // lockstep.
      let backoff = Duration.microseconds(250) * Int.random(in: 0...(1 << min(attempt, 8)))
      try await clock.sleep(until: min(clock.now.advanced(by: backoff), deadline))
    } while clock.now < deadline
    throw RoostError(
      .timedOut,
      "transaction timed out after \(attempt) conflicts with other writes"
    )
  }

  /// Commits a transaction unless it has a conflict.
  private func commit(
    _ transaction: Transaction
  ) async throws -> (isCommitted: Bool, reply: MachineReply?) {
    var request = transaction.request
    var fences = TransactionRequest()
    // A read-only transaction needs no validation because it read a consistent snapshot.
    guard request.hasOperations || !transaction.grants.isEmpty || transaction.command != nil else {
      return (true, nil)
    }
    for grant in transaction.grants {
      request.require(.held(grant))
      fences.require(.held(grant))
    }
    // Checking the grants again tells a lost lock from a conflict.
    if !transaction.grants.isEmpty { request.otherwise { $0.perform(fences) } }
    let (result, reply) = try await perform(request, applying: transaction.command?.request)
    if let reply, !reply.isAccepted { try transaction.command?.reject(reply) }
    if !result.succeeded, case .transaction(let check) = result.steps.first, !check.succeeded {
      throw RoostError.fenced
    }
    return (result.succeeded, reply)
  }
}
