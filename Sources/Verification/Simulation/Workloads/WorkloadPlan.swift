import RoostBase
import RoostClientCore
import RoostWire

/// The operations that simulated clients issue, with their relative weights.
package struct WorkloadPlan: Equatable, Sendable {
  package var keyCount: UInt64 = 4
  package var reads: UInt64 = 4
  package var serializableReads: UInt64 = 1
  package var puts: UInt64 = 4
  package var deletes: UInt64 = 1
  package var conditionalPuts: UInt64 = 2
  package var adds: UInt64 = 2
  /// The weight of transactions that transfer an amount between two accounts.
  package var transfers: UInt64 = 1
  /// The weight of range reads over all accounts.
  package var accountScans: UInt64 = 1
  package var locks: UInt64 = 1
  package var outcomeQueries: UInt64 = 1
  /// The weight of lease operations and of puts with a lease, session, or TTL.
  package var leases: UInt64 = 1
  /// The weight of range queries, which cover all read levels and historical revisions.
  package var rangeQueries: UInt64 = 1
  /// The weight of range deletes, compactions, and min, max, and append updates.
  package var rareOperations: UInt64 = 1
  /// The weight of commands and queries for the application state machine.
  package var applicationCalls: UInt64 = 0
  /// The weight of enqueues, claims, and reservations.
  package var queueCalls: UInt64 = 0
  /// The weight of transactions whose results can exceed a page, and are then deferred.
  package var completeTransactions: UInt64 = 0
  /// The weight of the calls in ``BulkKeyWorkload``.
  package var bulkCalls: UInt64 = 0
  /// The number of keys that those calls use.
  package var bulkKeyCount: UInt64 = 300
  /// The number of locks that the clients compete for.
  var lockCount: UInt64 = 2
  /// The maximum lock delay, in milliseconds.
  var maxLockDelay: UInt64 = 400
  /// The percentage of lock grants that the holder never releases.
  var unreleasedGrantPercentage: UInt64 = 3
  /// Whether clients sometimes abandon a call, or write with an old fencing token.
  var hasCarelessClients = false
  /// The prefixes that native clients watch.
  var watchPrefixes = ["", "k", "n", "e", "a"]
  /// The maximum number of padding bytes in a value.
  package var maxPadding: UInt64 = 40
  /// The internal thresholds, in bytes, that the sizes of some values are chosen around.
  package var valueSizeThresholds: [Int] = []

  static let accountCount: UInt64 = 4

  mutating func randomize(_ random: inout SplitMix64) {
    keyCount = random.draw(from: 1...8)
    reads = random.draw(from: 0...6)
    serializableReads = random.draw(from: 0...3)
    puts = random.draw(from: 1...6)
    deletes = random.draw(from: 0...2)
    conditionalPuts = random.draw(from: 0...3)
    adds = random.draw(from: 0...3)
    transfers = random.draw(from: 0...2)
    accountScans = random.draw(from: 0...2)
    locks = random.draw(from: 0...3)
    outcomeQueries = random.draw(from: 0...1)
    leases = random.draw(from: 0...2)
    rangeQueries = random.draw(from: 0...2)
    rareOperations = random.draw(from: 0...1)
    // Draw from a copy, so that the rest of the plan for a known seed stays the same.
    var copy = random
    queueCalls = copy.chance(1, in: 4) ? 3 : 0
    completeTransactions = copy.chance(1, in: 6) ? 3 : 0
  }

  private var weights: [UInt64] {
    [
      reads, serializableReads, puts, deletes, conditionalPuts, adds, transfers, accountScans,
      locks,
      outcomeQueries, leases, rangeQueries, rareOperations, applicationCalls, queueCalls,
      completeTransactions, bulkCalls,
    ]
  }

  /// Returns a random call for `client`.
  ///
  /// `uniqueID` identifies the written value, so it must be unique within the run.
  func randomCall(
    _ random: inout SplitMix64,
    uniqueID: UInt64,
    for client: SimulatedClient
  ) -> CallKind {
    let key = Array("k\(random.below(keyCount))".utf8)
    var remainingWeight = random.below(weights.reduce(0, +))
    let kind = weights.firstIndex { weight in
      guard remainingWeight >= weight else { return true }
      remainingWeight -= weight
      return false
    }
    let value = randomValue(uniqueID, &random)
    switch kind {
    case 1: return .query(.serializable, .get(Get(key: key)))
    case 2: return .command(.operation(.put(Put(key: key, value: value))))
    case 3: return .command(.operation(.delete(Delete(key: key))))
    case 4: return .command(.operation(conditionalPut(key, value, &random)))
    case 5:
      let counter = Array("n\(random.below(2))".utf8)
      let delta = Int64(random.below(9)) - 3
      return .command(.operation(.update(Update(key: counter, .add(delta)))))
    case 6: return .command(.operation(transfer(&random)))
    case 7: return .query(.linearizable, .range(RangeQuery(KeyRange(prefix: Array("a".utf8)))))
    case 8 where client.plan.hasSession: return lockCall(&random, client)
    case 9 where client.plan.hasSession:
      if let outcome = client.outcomeToQuery(&random) { return .command(.outcome(outcome)) }
      return .query(.linearizable, .get(Get(key: key)))
    case 10: return leaseCall(&random, client, value)
    case 11: return pageQuery(&random, client)
    case 12: return rareOperation(&random, client, value)
    case 13:
      return TallyMachine.randomCall(
        &random,
        uniqueID: uniqueID,
        hasSession: client.plan.hasSession
      )
    case 14: return queueCall(&random, client, value)
    case 15: return TransactionModel.randomCall(&random, value: value)
    case 16:
      let bulk = BulkKeyWorkload(keyCount: bulkKeyCount)
      return bulk.randomCall(&random, uniqueID: uniqueID, for: client)
    default: return .query(.linearizable, .get(Get(key: key)))
    }
  }

  private func randomValue(_ uniqueID: UInt64, _ random: inout SplitMix64) -> [UInt8] {
    guard !valueSizeThresholds.isEmpty, random.chance(1, in: 6) else {
      return Self.value(uniqueID, padding: random.below(maxPadding + 1))
    }
    let threshold = valueSizeThresholds[Int(random.below(UInt64(valueSizeThresholds.count)))]
    // Some thresholds apply to the value itself, and others to the record or message around it.
    let maxOverhead: UInt64 = random.chance(1, in: 2) ? 0 : 120
    let size = threshold + 1 - Int(random.below(maxOverhead + 3))
    let prefixLength = Self.value(uniqueID, padding: 0).count
    return Self.value(uniqueID, padding: UInt64(max(0, size - prefixLength)))
  }

  private func conditionalPut(
    _ key: [UInt8],
    _ value: [UInt8],
    _ random: inout SplitMix64
  ) -> Operation {
    let condition: Condition =
      switch random.below(3) {
      case 0: .absent
      case 1: .present
      default: .version(random.draw(from: 1...6))
      }
    return .put(Put(key: key, value: value, options: WriteOptions(condition: condition)))
  }

  /// Returns a transaction that transfers an amount between two accounts.
  ///
  /// A comparison selects the direction. Some transactions fail midway, to test rollback.
  private func transfer(_ random: inout SplitMix64) -> Operation {
    let source = random.below(Self.accountCount)
    let destination = (source + 1 + random.below(Self.accountCount - 1)) % Self.accountCount
    let amount = Int64(random.draw(from: 1...9))
    func move(_ amount: Int64) -> [Operation] {
      [
        .update(Update(key: Self.account(source), .add(-amount))),
        .update(Update(key: Self.account(destination), .add(amount))),
      ]
    }
    var operations = move(amount)
    if random.chance(1, in: 8) {
      let failingOptions = WriteOptions(condition: .version(.max))
      operations.insert(
        .put(Put(key: Self.account(destination), value: [], options: failingOptions)),
        at: 1
      )
    }
    let subject = Compare.Subject.version(key: Self.account(source), random.below(40))
    return .transaction(
      TransactionOperation(
        compares: [Compare(subject, .greaterOrEqual)],
        then: operations,
        otherwise: move(-amount)
      )
    )
  }

  static func account(_ index: UInt64) -> [UInt8] { Array("a\(index)".utf8) }

  static func lockName(_ index: UInt64) -> [UInt8] { Array("lock \(index)".utf8) }

  static func fencedPut(_ fence: Fence) -> CallKind {
    let key = Array("g".utf8) + fence.lock
    let options = WriteOptions(fence: fence)
    let put = Put(key: key, value: value(fence.token, padding: 0), options: options)
    return .command(.operation(.put(put)))
  }

  /// Returns a call that acquires or releases a lock.
  ///
  /// A release may target a lock that another client holds.
  private func lockCall(_ random: inout SplitMix64, _ client: SimulatedClient) -> CallKind {
    let lock = random.below(lockCount)
    if random.chance(1, in: 6) {
      let token = client.knownTokens.last.map { $0 &- random.below(3) } ?? 1
      return .command(.release(Release(token: token, name: Self.lockName(lock))))
    }
    if hasCarelessClients, random.chance(1, in: 8), let token = client.knownTokens.first {
      return Self.fencedPut(Fence(lock: Self.lockName(lock), token: token))
    }
    if random.chance(1, in: 30) {
      let token = random.chance(1, in: 3) ? client.knownTokens.last ?? 0 : .max
      return .command(.forceRelease(Self.lockName(lock), newestToken: token))
    }
    let mode: Acquire.Mode = random.chance(1, in: 3) ? .shared : .exclusive
    var targets = [Acquire.Target(Self.lockName(lock), mode)]
    if random.chance(1, in: 5) {
      targets = [
        Acquire.Target(Array("pool".utf8), .permits(UInt32(random.draw(from: 1...2)), of: 3))
      ]
    } else if random.chance(1, in: 6) {
      targets = (0..<2).map { Acquire.Target(Self.lockName($0), mode) }
    }
    let delay: UInt64 = random.chance(1, in: 4) ? random.below(maxLockDelay) : 0
    // A long but finite wait leaves a stale timer behind.
    let wait: UInt64 = [0, 0, 300, 2000, hasCarelessClients ? 3_600_000 : .max][
      Int(random.below(5))
    ]
    let parent = wait == 2000 ? client.knownTokens.last ?? 0 : 0
    return .command(.acquire(Acquire(targets, parent: parent, wait: wait, delay: delay)))
  }

  private func queueCall(
    _ random: inout SplitMix64,
    _ client: SimulatedClient,
    _ value: [UInt8]
  ) -> CallKind {
    let prefix = Array("q/".utf8)
    switch random.below(6) {
    case 0..<3 where client.plan.hasSession:
      let wait: UInt64 = [0, 300, 2000][Int(random.below(3))]
      return .command(.acquire(Acquire([Acquire.Target(prefix, .claim)], wait: wait)))
    case 3, 4:
      let delay = random.chance(1, in: 3) ? random.below(1500) : 0
      return .command(.operation(.enqueue(Enqueue(prefix: prefix, value: value, delay: delay))))
    default:
      let change = Update.Change.reserve(cost: 500_000, limit: 1_000_000)
      return .command(.operation(.update(Update(key: Array("r".utf8), change))))
    }
  }

  private func leaseCall(
    _ random: inout SplitMix64,
    _ client: SimulatedClient,
    _ value: [UInt8]
  ) -> CallKind {
    let key = Array("e\(random.below(4))".utf8)
    let lease = client.knownLeases.last
    switch random.below(7) {
    case 6:
      guard let lease else { return .command(.grantLease(ttl: 1000)) }
      return .command(.operation(failingAttachment(key, value, lease)))
    case 0: return .command(.grantLease(ttl: random.draw(from: 100...6000)))
    case 1:
      guard let lease else { return .command(.grantLease(ttl: 1000)) }
      return .command(random.chance(1, in: 2) ? .renewLeases([lease]) : .revokeLease(lease))
    case 2:
      let options = WriteOptions(lifetime: .milliseconds(random.draw(from: 100...3000)))
      return .command(.operation(.put(Put(key: key, value: value, options: options))))
    case 3:
      guard let session = client.machine.openSession else { fallthrough }
      let options = WriteOptions(lifetime: .lease(session.rawValue))
      return .command(.operation(.put(Put(key: key, value: value, options: options))))
    default:
      guard let lease else { return .command(.grantLease(ttl: 2000)) }
      let options = WriteOptions(lifetime: .lease(lease))
      return .command(.operation(.put(Put(key: key, value: value, options: options))))
    }
  }

  /// Returns a transaction that attaches a key to a lease and then fails.
  private func failingAttachment(_ key: [UInt8], _ value: [UInt8], _ lease: UInt64) -> Operation {
    let failingOptions = WriteOptions(condition: .version(.max))
    let operations: [Operation] = [
      .put(Put(key: key, value: value, options: WriteOptions(lifetime: .lease(lease)))),
      .put(Put(key: key, value: value, options: failingOptions)),
    ]
    return .transaction(TransactionOperation(then: operations))
  }

  private func pageQuery(_ random: inout SplitMix64, _ client: SimulatedClient) -> CallKind {
    let level: ReadLevel = random.below(3) == 2 ? .serializable : .linearizable
    let prefix = ["k", "e", "d", ""][Int(random.below(4))]
    var query = RangeQuery(prefix.isEmpty ? .all : KeyRange(prefix: Array(prefix.utf8)))
    if random.chance(1, in: 5) { query.countOnly = true }
    if random.chance(1, in: 3) { query.limit = UInt32(random.draw(from: 1...3)) }
    if let revision = client.lastRevision, random.chance(1, in: 4) {
      query.revision = Revision(
        max(1, revision.rawValue - min(revision.rawValue, random.below(30)))
      )
    }
    return .query(level, .range(query))
  }

  private func rareOperation(
    _ random: inout SplitMix64,
    _ client: SimulatedClient,
    _ value: [UInt8]
  ) -> CallKind {
    let key = Array("d\(random.below(6))".utf8)
    switch random.below(8) {
    case 0: return .command(.operation(.update(Update(key: Array("m0".utf8), .min(7)))))
    case 1: return .command(.operation(.update(Update(key: Array("m1".utf8), .max(9)))))
    case 2: return .command(.operation(.update(Update(key: Array("p".utf8), .append([0x2B])))))
    case 3:
      let range = KeyRange(from: key, to: Array("d9".utf8))
      return .command(.operation(.deleteRange(DeleteRange(range, wantsPrevious: true))))
    case 4:
      guard let revision = client.lastRevision, random.chance(1, in: 3) else { fallthrough }
      return .command(.compact(revision))
    default: return .command(.operation(.put(Put(key: key, value: value))))
    }
  }

  /// Returns a value that starts with `uniqueID`, so that checkers can tell which put wrote it.
  static func value(_ uniqueID: UInt64, padding: UInt64) -> [UInt8] {
    Array("\(uniqueID):".utf8) + [UInt8](repeating: 0x2E, count: Int(padding))
  }

  /// Parses the integer prefix of a value.
  static func integerPrefix(in value: [UInt8]) -> Int64? {
    let text = value.prefix { $0 != UInt8(ascii: ":") }
    return Int64(String(decoding: text, as: UTF8.self))
  }
}

extension SimulatedClient {
  /// Removes and returns the follow-up to the lane's previous call, if any.
  func takeFollowUpCall(lane: Int) -> CallKind? { followUpCalls.removeValue(forKey: lane) }

  /// Updates the client's state after a call completes, and queues any follow-up call.
  ///
  /// A lock grant is followed by a fenced write and then, usually, a release. A claim is
  /// usually followed by a transaction that deletes the key and unlocks it.
  func didComplete(_ call: RecordedCall, lane: Int, _ workload: WorkloadPlan, at globalTime: UInt64)
  {
    let keepsGrant = random.chance(workload.unreleasedGrantPercentage, in: 100)
    let keepsLease = random.chance(1, in: 2)
    switch (call.kind, call.reply) {
    case (.command(.acquire(let acquire)), .lock(.granted(let token))):
      ownedLocks[token] = acquire.targets.map(\.name)
      knownTokens.append(token)
      if knownTokens.count > 32 { knownTokens.removeFirst(16) }
      followUpCalls[lane] = WorkloadPlan.fencedPut(
        Fence(lock: acquire.targets[0].name, token: token)
      )
    case (.command(.acquire), .lock(.claimed(let token, let key))):
      ownedLocks[token] = [key]
      if keepsGrant { break }
      let steps: [Operation] = [.delete(Delete(key: key)), .unlock(Fence(lock: key, token: token))]
      let removal = TransactionOperation(then: steps)
      followUpCalls[lane] = .command(
        key.starts(with: OrderWorkload.jobPrefix)
          ? OrderWorkload.shipment(removal, &random) : .operation(.transaction(removal))
      )
    case (.command(.operation(.put(let put))), .some):
      guard let fence = put.options.fence, !keepsGrant else { return }
      followUpCalls[lane] = .command(.release(Release(token: fence.token, name: fence.lock)))
    case (.command(.grantLease), .leaseGranted(let id, let ttl)):
      knownLeases.append(id)
      if keepsLease { keepAlive(id, ttl: ttl, at: globalTime) }
    case (.command(.revokeLease(let id)), _): stopRenewing(id)
    default: break
    }
    if let query = TransactionModel.followUpQuery(to: call) {
      followUpCalls[lane] = .query(.linearizable, .range(query))
    }
    lastRevision = call.revision ?? lastRevision
    highestRevision = max(highestRevision, call.revision ?? .zero)
    if case .failed = call.result, case .session(let session, let sequence, _) = call.identity {
      if sequence > .zero { unknownOutcomes.append(Outcome(session: session, sequence: sequence)) }
    }
  }

  /// Starts renewing `lease`, and stops renewing the oldest lease if there are more than four.
  private func keepAlive(_ lease: UInt64, ttl: UInt64, at globalTime: UInt64) {
    machine.keepLeaseAlive(lease, ttl: .milliseconds(ttl), now: now(globalTime), into: &effects)
    keepAliveLeases.append(lease)
    if keepAliveLeases.count > 4 { machine.stopLeaseKeepAlive(keepAliveLeases.removeFirst()) }
  }

  private func stopRenewing(_ lease: UInt64) {
    machine.stopLeaseKeepAlive(lease)
    keepAliveLeases.removeAll { $0 == lease }
  }

  /// Removes and returns a random request with an unknown outcome.
  func outcomeToQuery(_ random: inout SplitMix64) -> Outcome? {
    guard !unknownOutcomes.isEmpty else { return nil }
    return unknownOutcomes.remove(at: Int(random.below(UInt64(unknownOutcomes.count))))
  }
}
