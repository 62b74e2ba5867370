import RoostBase
import RoostStore
import RoostWire

/// Generates random requests of every kind, using few keys and locks so that they often conflict.
struct RandomWorkload {
  var random: SplitMix64
  var time: UInt64 = 1_000_000_000
  /// Recently opened sessions, including closed and expired ones.
  var sessions: [SessionID] = []
  private var sequences: [SessionID: UInt64] = [:]
  private var acknowledged: [SessionID: UInt64] = [:]
  private var sentRequests: [Request] = []
  /// Fencing tokens seen in recent replies.
  var tokens: [UInt64] = [1]
  var leases: [UInt64] = [1]
  var revision: UInt64 = 0
  /// The state's revision when the workload started.
  private var firstRevision: UInt64 = 0

  init(seed: UInt64) { random = SplitMix64(seed: seed) }

  /// Creates a workload that continues from the time and revision of `state`.
  init(seed: UInt64, on state: ReplicatedState) {
    self.init(seed: seed)
    time += state.time.rawValue
    revision = state.revision.rawValue
    firstRevision = revision
  }

  /// Records the IDs in a reply for use in later requests.
  mutating func observe(_ reply: Reply) {
    switch reply {
    case .sessionOpened(let result): sessions.append(result.session)
    case .leaseGranted(let id, _): leases.append(id)
    case .lock(.granted(let token)): tokens.append(token)
    case .written(let result):
      revision = max(revision, result.revision.rawValue)
      if let lease = result.previous?.lease, lease != 0 { leases.append(lease) }
    default: break
    }
    if tokens.count > 8 { tokens.removeFirst() }
    if leases.count > 8 { leases.removeFirst() }
    if sessions.count > 4 { sessions.removeFirst() }
  }

  mutating func batch() -> [Request] {
    if random.chance(1, in: 3) { time += random.below(300_000_000) }
    // Occasionally send a large batch to reach the limits.
    let batchLimit: UInt64 = random.chance(1, in: 30) ? 30 : 4
    return (0..<random.below(batchLimit)).map { _ in request() }
  }

  mutating func request() -> Request {
    if !sentRequests.isEmpty, random.chance(1, in: 12) {
      return sentRequests[Int(random.below(UInt64(sentRequests.count)))]
    }
    let request = freshRequest()
    sentRequests.append(request)
    if sentRequests.count > 30 { sentRequests.removeFirst() }
    return request
  }

  private mutating func freshRequest() -> Request {
    guard !sessions.isEmpty, !random.chance(1, in: 8) else { return oneShot() }
    let session = sessions[Int(random.below(UInt64(sessions.count)))]
    if random.chance(1, in: 10) {
      let command: Command = random.chance(1, in: 2) ? .keepAlive : .renewLeases(leases)
      return Request(.session(session, .zero, firstIncomplete: .zero), command)
    }
    var sequence = sequences[session, default: 0] + 1
    if random.chance(1, in: 15) { sequence += random.below(3) }
    sequences[session] = max(sequence, sequences[session, default: 0])
    var acked = acknowledged[session, default: 1]
    if random.chance(1, in: 3) {
      acked = min(acked + random.below(8), sequence)
      acknowledged[session] = acked
    }
    acked = min(acked, sequence)
    return Request(
      .session(session, SequenceNumber(sequence), firstIncomplete: SequenceNumber(acked)),
      command()
    )
  }

  private mutating func oneShot() -> Request {
    let expiry = time + random.below(1_600_000_000)
    var id = OneShotID(high: random.below(2), low: random.next())
    // Some clients retry a request without knowing the expiry of the first attempt.
    if random.chance(1, in: 3) { id = OneShotID(high: 1, low: random.below(6)).standalone }
    let opensSession = sessions.count < 2 || random.chance(1, in: 4)
    let ttl = random.chance(1, in: 4) ? 50 + random.below(3000) : 5000 + random.below(60_000)
    return Request(
      .oneShot(id, expiry: ClusterTime(expiry)),
      opensSession ? .openSession(OpenSession(ttl: ttl, label: [1, 2])) : command()
    )
  }

  mutating func key() -> [UInt8] {
    let count = 1 + random.below(3)
    return (0..<count).map { _ in UInt8(97 + random.below(3)) }
  }

  private mutating func value() -> [UInt8] {
    switch random.below(4) {
    case 0: Array(String(Int64(bitPattern: random.next()) >> 50).utf8)
    case 1: []
    case 2: (0..<random.below(random.chance(1, in: 4) ? 200 : 40)).map { UInt8($0) }
    default: [UInt8(random.below(3))]
    }
  }

  mutating func range() -> KeyRange {
    switch random.below(4) {
    case 0: .all
    case 1: KeyRange(prefix: key())
    case 2: KeyRange(from: key(), to: nil)
    default: KeyRange(from: key(), to: key())
    }
  }

  private mutating func token() -> UInt64 {
    let windowSize = min(tokens.count, random.chance(1, in: 3) ? 8 : 2)
    return tokens[tokens.count - 1 - Int(random.below(UInt64(windowSize)))]
  }

  private mutating func lease() -> UInt64 { leases[Int(random.below(UInt64(leases.count)))] }
  private mutating func lockName() -> [UInt8] { [UInt8(76 + random.below(3))] }
  private mutating func randomRevision() -> Revision {
    Revision(firstRevision + random.below(revision - firstRevision + 3))
  }

  private mutating func fence() -> Fence { Fence(lock: lockName(), token: token()) }

  private mutating func options(forDelete: Bool = false) -> WriteOptions {
    var options = WriteOptions()
    guard random.chance(1, in: 2) else { return options }
    options.wantsPrevious = random.chance(1, in: 2)
    if !forDelete {
      switch random.below(6) {
      case 0: options.lifetime = .keepExisting
      case 1: options.lifetime = .lease(lease())
      case 2: options.lifetime = .milliseconds(90 + random.below(1000))
      case 3: options.lifetime = .lease(sessions.last?.rawValue ?? 9)
      default: break
      }
    }
    if random.chance(1, in: 4) { options.fence = fence() }
    switch random.below(14) {
    case 0: options.condition = .absent
    case 1: options.condition = .present
    case 2: options.condition = .version(random.below(4))
    case 3: options.condition = .modified(randomRevision())
    case 4: options.condition = .value(value())
    default: break
    }
    return options
  }

  mutating func operation(depth: Int = 3) -> Operation {
    switch random.below(depth > 0 ? 12 : 10) {
    case 3 where random.chance(1, in: 2):
      guard random.chance(1, in: 2) else { return .unlock(fence()) }
      let writeFence = random.chance(1, in: 4) ? fence() : nil
      return .enqueue(
        Enqueue(prefix: key(), suffix: key(), value: value(), delay: 5, fence: writeFence)
      )
    case 0...3: return .put(Put(key: key(), value: value(), options: options()))
    case 4: return .delete(Delete(key: key(), options: options(forDelete: true)))
    case 5:
      let limit: UInt32? = random.chance(1, in: 2) ? UInt32(random.below(4)) : nil
      return .deleteRange(
        DeleteRange(
          range(),
          wantsPrevious: random.chance(1, in: 2),
          fence: random.chance(1, in: 5) ? fence() : nil,
          limit: limit
        )
      )
    case 6, 7:
      let key = random.chance(1, in: 2) ? [110] : key()
      return .update(Update(key: key, change(), options: options()))
    case 8: return .get(get())
    case 9: return .range(rangeQuery())
    default: return .transaction(transaction(depth: depth - 1))
    }
  }

  private mutating func change() -> Update.Change {
    switch random.below(5) {
    case 0: .add(Int64(bitPattern: random.next()) >> random.below(60))
    case 1: .min(Int64(random.below(100)) - 50)
    case 2: .max(Int64(random.below(100)) - 50)
    case 3: random.chance(1, in: 4) ? .append(value()) : .max(.max - 5)
    default: random.chance(1, in: 2) ? .add(1) : .reserve(cost: 400_000, limit: 1_000_000)
    }
  }

  mutating func get() -> Get {
    Get(key: key(), revision: random.chance(1, in: 2) ? .zero : randomRevision())
  }

  mutating func rangeQuery() -> RangeQuery {
    var query = RangeQuery(range())
    if random.chance(1, in: 2) { query.revision = randomRevision() }
    if random.chance(1, in: 2) { query.limit = UInt32(random.below(5)) }
    if random.chance(1, in: 4) { query.byteLimit = UInt32(random.below(300)) }
    query.isReverse = random.chance(1, in: 3)
    query.keysOnly = random.chance(1, in: 3)
    query.countOnly = random.chance(1, in: 5)
    if random.chance(1, in: 4) {
      let low = randomRevision()
      query.filter = RangeQuery.Filter(
        modified: low...Revision(low.rawValue + random.below(30)),
        created: Revision(0)...Revision(random.below(revision + 10))
      )
    }
    return query
  }

  private mutating func transaction(depth: Int) -> TransactionOperation {
    let compares = (0..<random.below(3)).map { _ in compare() }
    let then = (0..<random.below(4)).map { _ in operation(depth: depth) }
    let otherwise = (0..<random.below(3)).map { _ in operation(depth: depth) }
    return TransactionOperation(compares: compares, then: then, otherwise: otherwise)
  }

  private mutating func compare() -> Compare {
    let relation = Compare.Relation(rawValue: UInt8(random.below(6))) ?? .equal
    switch random.below(9) {
    case 0: return Compare(.created(key: key(), random.below(revision + 2)), relation)
    case 1: return Compare(.modified(key: key(), random.below(revision + 2)), relation)
    case 2: return Compare(.version(key: key(), random.below(4)), relation)
    case 3: return Compare(.lease(key: key(), lease()), relation)
    case 4: return Compare(.value(key: key(), value()), relation)
    case 5: return Compare(.exists(key: key(), random.chance(1, in: 2)), relation)
    case 6: return Compare(.count(range(), random.below(6)), relation)
    case 7: return Compare(.allKeys(range(), attribute()), relation)
    default: return Compare(.lockHeld(fence()), relation)
    }
  }

  private mutating func attribute() -> Compare.Attribute {
    switch random.below(5) {
    case 0: .created(random.below(revision + 2))
    case 1: .modified(random.below(revision + 2))
    case 2: .version(random.below(3))
    case 3: .lease(random.chance(1, in: 2) ? 0 : lease())
    default: .value(value())
    }
  }

  mutating func command() -> Command {
    switch random.below(30) {
    case 0...11: return .operation(operation())
    case 12...18: return .acquire(acquire())
    case 19...22:
      return .release(Release(token: token(), name: random.chance(1, in: 3) ? [] : lockName()))
    case 23:
      let ttl = 90 + random.below(2000)
      return random.chance(1, in: 2)
        ? .grantLease(ttl: ttl) : .grantNamedLease(id: 1 + random.below(6), ttl: ttl)
    case 24: return random.chance(1, in: 2) ? .revokeLease(lease()) : .renewLeases(leases)
    case 25: return .cancelAcquire(SequenceNumber(random.below(20)))
    case 26:
      guard random.chance(1, in: 3) else {
        return .forceRelease(lockName(), newestToken: random.chance(1, in: 2) ? token() : .max)
      }
      return random.chance(1, in: 3)
        ? .bindPrefix(BindPrefix(prefix: key(), lock: lockName())) : .unbindPrefix(key())
    case 27:
      let revision = Revision(random.below(revision + 2))
      return random.chance(1, in: 2) ? .compact(revision) : .compactOnce(revision)
    case 28:
      return .outcome(
        Outcome(
          session: sessions.last ?? SessionID(3),
          sequence: SequenceNumber(1 + random.below(40))
        )
      )
    default:
      return random.chance(1, in: 8) ? .closeSession : .keepAliveWithGrants([token(), token()])
    }
  }

  private mutating func acquire() -> Acquire {
    let count = random.chance(1, in: 4) ? 1 + random.below(3) : 1
    let targets = (0..<count).map { _ in
      let mode: Acquire.Mode
      switch random.below(5) {
      case 0, 1: mode = .exclusive
      case 2, 3: mode = .shared
      default: mode = .permits(1 + UInt32(random.below(2)), of: 2 + UInt32(random.below(2)))
      }
      return Acquire.Target(lockName(), mode)
    }
    let timeouts: [UInt64] = [0, 200, 1000, .max]
    return Acquire(
      targets,
      owner: random.below(2),
      wait: timeouts[Int(random.below(4))],
      delay: random.below(2) * 300
    )
  }

  mutating func query() -> Query {
    switch random.below(10) {
    case 0...2: .get(get())
    case 3...5: .range(rangeQuery())
    case 6: .lock(lockName(), limit: UInt32(random.below(4)))
    case 7: .locks(from: lockName(), limit: UInt32(random.below(4)))
    case 8:
      random.chance(1, in: 2)
        ? .lease(lease(), limit: 3) : .leaseKeys(lease(), from: key(), limit: 3)
    default: random.chance(1, in: 2) ? .leases(after: 0, limit: 9) : .sessions(after: 0, limit: 9)
    }
  }
}
