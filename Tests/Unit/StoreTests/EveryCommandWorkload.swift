import RoostBase
import RoostStore
import RoostValues
import RoostWire

/// Extends ``RandomWorkload`` with hundreds of keys, many deletions, and the commands and
/// credentials that the reference model doesn't implement.
struct EveryCommandWorkload {
  private static let queue = Array("q/".utf8)
  private static let users = ["admin", "ann", "bob", "cem"].map { Array($0.utf8) }

  private var base: RandomWorkload
  private var random: SplitMix64
  /// The recent grants of locks that have a dedicated session, and of claims.
  private var fences = [Fence(lock: [76], token: 1)]
  /// The sessions that have sent no request yet, which can become dedicated to a grant.
  private var unusedSessions: [SessionID] = []
  /// The session of the latest acquire, until there has been a chance to cancel it.
  private var acquiringSession: SessionID?
  private var nodeSession = SessionID.zero
  private var nodeSequence: UInt64 = 0
  private var requestCount: UInt64 = 0

  init(seed: UInt64) {
    base = RandomWorkload(seed: seed)
    random = SplitMix64(seed: ~seed)
  }

  var time: UInt64 { base.time }

  /// Returns the requests of the next entry, each with the credential that it is sent with.
  mutating func batch() -> [(request: Request, credential: Credential)] {
    var requests = base.batch()
    for _ in 0..<random.below(5) { requests.append(request()) }
    return requests.map { ($0, random.chance(1, in: 6) ? credential() : .owner) }
  }

  mutating func query() -> Query {
    switch random.below(4) {
    case 0: .range(rangeQuery())
    case 1: .transaction(transaction([.range(rangeQuery()), .range(rangeQuery())]))
    default: base.query()
    }
  }

  mutating func observe(_ reply: Reply, to request: Request) {
    switch (reply, request.command) {
    case (.sessionOpened(let opened), _) where opened.session.isNodeOwned:
      nodeSession = opened.session
      nodeSequence = 0
    case (.sessionOpened(let opened), .openSession(let open)) where open.label.isEmpty:
      unusedSessions.append(opened.session)
    case (.lock(.granted(let token)), .acquire(let acquire)) where acquire.hasDedicatedSession:
      fences.append(Fence(lock: acquire.targets[0].name, token: token))
    case (.lock(.claimed(let token, let key)), _): fences.append(Fence(lock: key, token: token))
    case (.transaction(let result), _): base.revision = max(base.revision, result.revision.rawValue)
    default: base.observe(reply)
    }
  }

  private mutating func request() -> Request {
    requestCount += 1
    switch random.below(24) {
    case 0...2: return sessionRequest()
    case 3:
      guard nodeSession != .zero, random.chance(3, in: 4) else {
        return Request(.node, .openSession(OpenSession(ttl: 2000)))
      }
      nodeSequence += 1
      let identity = requestID(nodeSession, nodeSequence, acked: nodeSequence)
      return Request(identity, .operation(operation()))
    case 4...7: return oneShot(administration())
    case 8: return oneShot(random.chance(2, in: 3) ? .renewGrant(fence()) : .releaseGrant(fence()))
    default: return oneShot(.operation(operation()))
    }
  }

  private mutating func oneShot(_ command: Command) -> Request {
    let id = OneShotID(high: 7, low: requestCount - random.below(2), fingerprint: random.below(2))
    let expiry = ClusterTime(time + random.below(50_000_000))
    return Request(.oneShot(random.chance(1, in: 8) ? id.standalone : id, expiry: expiry), command)
  }

  /// Opens a session, or uses an earlier one for a claim or for a lock with a dedicated session.
  ///
  /// Some of those requests are then canceled.
  private mutating func sessionRequest() -> Request {
    if let session = acquiringSession.take(), random.chance(1, in: 4) {
      return Request(requestID(session, 2), .cancelAcquire(SequenceNumber(1)))
    }
    guard let session = unusedSessions.popLast() else {
      return oneShot(.openSession(OpenSession(ttl: 500 + random.below(1500))))
    }
    acquiringSession = session
    let target =
      random.chance(1, in: 2) ? Acquire.Target(Self.queue, .claim) : Acquire.Target(key())
    var acquire = Acquire([target], wait: 1000)
    acquire.hasDedicatedSession = true
    return Request(requestID(session, 1), .acquire(acquire))
  }

  // MARK: Keys

  private mutating func key(_ number: UInt64? = nil) -> [UInt8] {
    Self.queue + Array(String(UInt64(1000) + (number ?? random.below(400))).utf8)
  }

  private mutating func range(maxWidth: UInt64) -> KeyRange {
    let first = random.below(400)
    return KeyRange(from: key(first), to: key(first + 1 + random.below(maxWidth)))
  }

  private mutating func fence() -> Fence {
    fences[fences.count - 1 - Int(random.below(UInt64(min(fences.count, 2))))]
  }

  private mutating func rangeQuery() -> RangeQuery {
    var query = base.rangeQuery()
    query.range = range(maxWidth: 300)
    if query.revision > .zero {
      query.revision = Revision(base.revision - min(base.revision, random.below(60)))
    }
    return query
  }

  private mutating func transaction(_ operations: [Operation]) -> TransactionOperation {
    var compares = (0..<random.below(6)).map { _ in
      Compare(.allKeys(range(maxWidth: 300), .lease(0)))
    }
    if random.chance(1, in: 8) { compares.append(Compare(.changed(key: key(), 0), .greater)) }
    var transaction = TransactionOperation(compares: compares, then: operations)
    transaction.mode = [.paged, .complete, .etcd][Int(random.below(3))]
    return transaction
  }

  private mutating func operation() -> Operation {
    switch random.below(12) {
    case 0...2:
      // Rewriting one key gives it a history that is long enough to have skip pointers.
      let keys = (0..<random.below(16)).map { _ in key() } + [key(200)]
      return .transaction(TransactionOperation(then: keys.map { .put(Put(key: $0, value: [1])) }))
    case 3, 4: return .deleteRange(DeleteRange(range(maxWidth: 30)))
    case 5:
      let limit = UInt32(random.below(20))
      let wantsPrevious = random.chance(1, in: 2)
      return .deleteRange(
        DeleteRange(range(maxWidth: 300), wantsPrevious: wantsPrevious, limit: limit)
      )
    case 6:
      guard random.chance(1, in: 2) else { return .unlock(fence()) }
      return .enqueue(Enqueue(prefix: Self.queue, value: [2], delay: random.below(2) * 300))
    default:
      let deletion = DeleteRange(range(maxWidth: 20), wantsPrevious: random.chance(1, in: 2))
      let operations: [Operation] = [
        .range(rangeQuery()), .deleteRange(deletion), base.operation(), .range(rangeQuery()),
      ]
      return .transaction(transaction(operations))
    }
  }

  // MARK: Administration

  private mutating func credential() -> Credential {
    random.chance(1, in: 8) ? .none : Credential(token: "token \(random.below(6))")
  }

  private mutating func user() -> [UInt8] { Self.users[Int(random.below(4))] }

  private mutating func administration() -> Command {
    switch random.below(12) {
    case 0...2:
      let rules: [UserRule] = [
        .admin, .write(Self.queue), .read([]), .lock([]), .inherit(user()), .limit(.leases, 2),
      ]
      let name = user()
      let chosen = rules.filter { _ in random.chance(1, in: 3) }
      guard requestCount % 3 == 0 else { return .user(.set(name, chosen)) }
      return .user(.changeRules(user: name, adding: chosen, removing: [.admin, .lock([])]))
    case 3: return .user(.remove(user()))
    case 4, 5:
      let token = Credential(token: "token \(random.below(6))")
      let ttl = random.below(3) * 20_000
      let name = user()
      let label = [UInt8(97 + random.below(2))]
      guard requestCount % 3 == 0 else {
        return .user(.addToken(user: name, label: label, ttl: ttl, token))
      }
      return .user(.setPassword(user: name, PasswordSalt(Array(1...16)), token))
    case 6: return .user(.removeToken(user: user(), label: [UInt8(97 + random.below(2))]))
    case 7:
      let token = Credential(token: "admin \(requestCount)")
      return .user(.setAuthEnabled(random.chance(1, in: 2), initialAdmin: token))
    case 8:
      let settings = ClusterSetting.configurable
      let setting = settings[Int(random.below(UInt64(settings.count)))]
      return .configure(setting, random.below(2) * (10_000 + random.below(40_000)))
    case 9:
      return .setAlarm(Alarm(.corrupt, member: random.below(2)), isActive: random.chance(1, in: 2))
    default:
      let digit = random.below(9)
      let command = MachineCommand(Array("\(digit)".utf8))
      let job = Operation.enqueue(Enqueue(prefix: Self.queue, value: [3]))
      return digit < 4
        ? .machine(command) : .machineTransaction(command, TransactionOperation(then: [job]))
    }
  }
}

/// An application state machine that adds up the bytes of its commands.
struct ByteSumMachine: ReplicatedMachine {
  private struct Parts: SnapshotPartIterator {
    var part: [UInt8]?

    mutating func next() -> [UInt8]? { part.take() }
  }

  let version: UInt16 = 1
  private var sum: UInt8 = 0

  func version(of command: [UInt8]) -> Int { 1 }
  func answer(_ query: [UInt8], at context: QueryContext) -> MachineReply { .response([sum]) }
  func makeParts() -> any SnapshotPartIterator { Parts(part: [sum]) }
  mutating func restore(_ part: [UInt8]) { sum = part[0] }

  mutating func apply(_ command: [UInt8], at context: MachineContext) -> MachineReply {
    sum = command.reduce(sum, &+)
    return .response([sum])
  }
}
