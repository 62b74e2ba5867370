import RoostBase
import RoostWire

/// The grammar of the native protocol, written with the wire types.
extension InputGenerator {
  func nativeFrame() -> (kind: FrameKind, body: [UInt8]) {
    switch below(24) {
    case 0..<12: return (.request, request().encoded())
    case 12..<19:
      let level = pick(ReadLevel.allCases)
      let bound = ReadBound(revision: Revision(recentRevision()), age: oneIn(2) ? 0 : number())
      let head = [level.rawValue] + (level == .bounded ? bound.encoded() : [])
      return (.query, head + query().encoded())
    case 19, 20:
      var body = WatchRequest(watch: number(), range: range(), start: pastRevision()).encoded()
      body[8] = UInt8(below(32))  // The flags.
      return (.watch, body)
    case 21: return oneIn(2) ? (.cancelWatch, Revision(number()).encoded()) : (.progress, [])
    default: return controlFrame()
    }
  }

  private func controlFrame() -> (kind: FrameKind, body: [UInt8]) {
    switch below(9) {
    case 0, 1: return (pick([.status, .clusterStatus]), [])
    case 2: return (.authenticate, expand("token"))
    case 3, 4:
      let id = UInt64(below(3))
      let request: BackupRequest = pick([
        .begin, .beginLocal, .part(of: id, from: oneIn(2) ? 0 : number()), .end(id),
      ])
      return (.backup, request.encoded())
    case 5, 6:
      // An admin that removed or moved a running member would rightly break the cluster.
      let member = NodeID(pick([4, .max]))
      let leader = NodeID(pick([1, 2, 3, 4, .max]))
      let address = pick([[], Array("127.0.0.1:1".utf8), Array(key().prefix(255))])
      let update = MemberUpdate(member, pick([.learner, .voter, .removed]), address: address)
      let request: AdminRequest = pick([
        .change(MembershipChange([update])), .transferLeadership(leader), .holdLevel(oneIn(2)),
        .replaceMember(MemberReplacement(member)),
      ])
      return (.admin, request.encoded())
    case 7:
      var request = InitRequest()
      request.backupByteCount = number()
      request.offset = number()
      request.part = key()
      return (.initialize, request.encoded())
    default:
      // Clients must not be able to send the frames that members exchange.
      return (FrameKind(rawValue: UInt8(16 + below(11))) ?? .event, request().encoded())
    }
  }

  private func request() -> Request {
    let command = oneIn(2) ? .operation(operation(depth: 0)) : command()
    var usesSession = oneIn(2)
    switch command {
    case .openSession: usesSession = rarely(16)
    case .keepAlive, .keepAliveWithGrants, .closeSession, .acquire, .release, .cancelAcquire:
      usesSession = !rarely(16)
    default: break
    }
    guard usesSession else {
      // All users draw from the same few IDs and expiries, so that they collide.
      let id = OneShotID(high: pick([1, 1 << 63]), low: oneIn(4) ? 1 : random.next())
      let expiry = (clusterTime >> 34 + 2) << 34
      return Request(.oneShot(id, expiry: ClusterTime(rarely(20) ? number() : expiry)), command)
    }
    let session = max(id(.session), 1)
    if !rarely(10) { sequences[session, default: 0] += 1 }
    let sequence = rarely(30) ? number() : sequences[session, default: 0]
    let first = SequenceNumber(sequence - min(sequence, pick([0, 8, 8, 512])))
    let identity = RequestIdentity.session(
      SessionID(session),
      SequenceNumber(sequence),
      firstIncomplete: first
    )
    return Request(identity, command)
  }

  private func command() -> Command {
    switch below(20) {
    case 0, 1: .openSession(OpenSession(ttl: ttl(), label: Array(value().prefix(257))))
    case 2:
      oneIn(4) ? .closeSession : oneIn(2) ? .keepAlive : .keepAliveWithGrants([number(), number()])
    case 3: .outcome(Outcome(session: SessionID(id(.session)), sequence: SequenceNumber(number())))
    case 4, 5: oneIn(2) ? .grantLease(ttl: ttl()) : .grantNamedLease(id: number(), ttl: ttl())
    case 6, 7: .renewLeases(list { id(.lease) })
    case 8: .revokeLease(id(oneIn(4) ? .session : .lease))
    case 9..<13:
      .acquire(
        Acquire(
          oneIn(4)
            ? [Acquire.Target(prefix(), .claim)] : list { Acquire.Target(lockName(), lockMode()) },
          owner: UInt64(below(2)),
          parent: oneIn(3) ? id(.fencingToken) : 0,
          wait: pick([0, ttl(), .max]),
          delay: oneIn(4) ? number() : 0
        )
      )
    case 13, 14: .release(Release(token: id(.fencingToken), name: oneIn(4) ? lockName() : []))
    case 15:
      oneIn(2)
        ? .cancelAcquire(SequenceNumber(number()))
        : .forceRelease(lockName(), newestToken: number())
    case 16:
      oneIn(2) ? .bindPrefix(BindPrefix(prefix: key(), lock: lockName())) : .unbindPrefix(key())
    case 17: pick([.compact(pastRevision()), .compactOnce(pastRevision())])
    case 18 where oneIn(2):
      .machineTransaction(
        MachineCommand(value()),
        TransactionOperation(then: list { operation(depth: 1) })
      )
    case 18: .machine(MachineCommand(fence: fence(), value()))
    default: .user(userChange())
    }
  }

  private func userChange() -> UserChange {
    let name = expand("user")
    let credential = Credential(token: "\(below(4))")
    switch below(7) {
    case 0: return .set(name, list(rule))
    case 1: return .remove(name)
    case 2: return .addToken(user: name, label: [UInt8(below(3))], ttl: ttl(), credential)
    case 3: return .removeToken(user: name, label: [UInt8(below(3))])
    case 4:
      let salt = PasswordSalt(Array(repeating: 1, count: PasswordSalt.byteCount), iterationCount: 1)
      return .setPassword(user: name, salt, credential)
    case 5: return .changeRules(user: name, adding: list(rule), removing: list(rule))
    default: return .setAuthEnabled(oneIn(2), initialAdmin: credential)
    }
  }

  private func rule() -> UserRule {
    pick([
      .read(prefix()), .write(prefix()), .lock(prefix()), .monitor, .machine, .admin,
      .inherit(expand("user")), .limit(pick(UserRule.Limit.allCases), number()),
    ])
  }

  private func pointQuery() -> RangeQuery {
    var query = rangeQuery()
    query.changeCount = oneIn(2) ? 1 : number()
    return query
  }

  private func readOnlyTransaction() -> TransactionOperation {
    var transaction = TransactionOperation(
      compares: list(compare),
      then: list { .range(rangeQuery()) },
      otherwise: list { .get(Get(key: key(), revision: pastRevision())) }
    )
    transaction.mode = pick([.paged, .complete, .etcd])
    return transaction
  }

  private func query() -> Query {
    switch below(20) {
    case 0..<6: .get(Get(key: key(), revision: pastRevision()))
    case 6..<9: .range(rangeQuery())
    case 9:
      oneIn(2)
        ? .keyCount(pointQuery(), offset: number())
        : .changes(
          WatchRequest(watch: 0, range: rangeQuery().range, start: pastRevision()),
          offset: number()
        )
    case 10: .range(pointQuery())
    case 11: .transaction(readOnlyTransaction())
    case 12: pick([.status, .currentUser, .currentRoles])
    case 13:
      pick([.sessions(after: number(), limit: limit()), .leases(after: number(), limit: limit())])
    case 14: .lease(id(.lease), limit: limit())
    case 15: .leaseKeys(id(.lease), from: key(), limit: limit())
    case 16: .lock(lockName(), limit: limit())
    case 17: pick([.locks(from: prefix(), limit: limit()), .users(after: [], limit: limit())])
    case 18: .permission(expand("user"), rule())
    default: .machine(value())
    }
  }

  private func operation(depth: Int) -> Operation {
    switch below(depth < 2 ? 12 : 10) {
    case 0..<3: return .put(Put(key: key(), value: value(), options: writeOptions()))
    case 3:
      if oneIn(4) { return .unlock(Fence(lock: lockName(), token: id(.fencingToken))) }
      let suffix = oneIn(4) ? key() : []
      let delay = oneIn(2) ? 0 : ttl()
      return .enqueue(
        Enqueue(prefix: prefix(), suffix: suffix, value: value(), delay: delay, fence: fence())
      )
    case 4:
      var options = writeOptions()
      options.lifetime = .unbounded
      guard oneIn(3) else { return .delete(Delete(key: key(), options: options)) }
      let limit = oneIn(2) ? limit() : nil
      return .deleteRange(
        DeleteRange(range(), wantsPrevious: oneIn(2), fence: fence(), limit: limit)
      )
    case 5, 6:
      let operand = Int64(bitPattern: number())
      let reserve = Update.Change.reserve(cost: operand, limit: Int64(bitPattern: number()))
      let change: Update.Change =
        oneIn(2) ? .append(value()) : pick([.add(operand), .min(operand), .max(operand), reserve])
      return .update(Update(key: key(), change, options: writeOptions()))
    case 7, 8: return .get(Get(key: key(), revision: pastRevision()))
    case 9: return .range(rangeQuery())
    default:
      var transaction = TransactionOperation(
        compares: oneIn(2) ? list(compare) : [],
        then: list { operation(depth: depth + 1) },
        otherwise: oneIn(2) ? list { operation(depth: depth + 1) } : []
      )
      for _ in 0..<(rarely(10) ? pick([30, 31, 32, 100]) : 0) {
        transaction = TransactionOperation(then: [.transaction(transaction)])
      }
      if depth == 0 { transaction.mode = pick([.paged, .complete, .etcd]) }
      return .transaction(transaction)
    }
  }

  private func compare() -> Compare {
    let attribute: Compare.Attribute = pick([
      .created(number()), .modified(number()), .version(number()), .lease(0), .value(user.secret),
    ])
    let subject: Compare.Subject =
      switch below(9) {
      case 0: .created(key: key(), recentRevision())
      case 1: .modified(key: key(), recentRevision())
      case 2: .version(key: key(), number())
      case 3: .lease(key: key(), id(.lease))
      case 4: .value(key: key(), value())
      case 5: .exists(key: key(), oneIn(2))
      case 6: .count(range(), number())
      case 7: .lockHeld(Fence(lock: lockName(), token: id(.fencingToken)))
      default: .allKeys(range(), attribute)
      }
    return Compare(subject, Compare.Relation(rawValue: UInt8(below(8))) ?? .notEqual)
  }

  private func rangeQuery() -> RangeQuery {
    var query = RangeQuery(range())
    query.revision = pastRevision()
    if oneIn(2) { query.limit = limit() }
    if oneIn(4) { query.byteLimit = limit() }
    query.isReverse = oneIn(3)
    query.keysOnly = oneIn(4)
    query.countOnly = oneIn(6)
    if oneIn(4) {
      let revisions = pastRevision()...Revision(.max)
      query.filter = RangeQuery.Filter(modified: revisions, created: .zero...pastRevision())
    }
    return query
  }

  private func writeOptions() -> WriteOptions {
    var options = WriteOptions(wantsPrevious: oneIn(3), fence: fence())
    if rarely(4) {
      options.lifetime = pick([
        .keepExisting, .lease(id(.lease)), .lease(id(.session)), .milliseconds(ttl()),
      ])
    }
    if rarely(6) {
      options.condition = pick([
        .absent, .present, .version(number()), .modified(pastRevision()), .value(user.secret),
      ])
    }
    return options
  }

  private func lockMode() -> Acquire.Mode {
    oneIn(4) ? .permits(1 + UInt32(below(2)), of: limit()) : pick([.exclusive, .shared])
  }

  private func fence() -> Fence? {
    rarely(12) ? Fence(lock: lockName(), token: id(.fencingToken)) : nil
  }

  private func ttl() -> UInt64 {
    rarely(5) ? pick([number(), 99, 100, 366 * 86_400_000, 366 * 86_400_000 + 1]) : 60_000
  }

  private func range() -> KeyRange { KeyRange(from: prefix(), to: rarely(20) ? nil : prefixEnd()) }
  private func limit() -> UInt32 { UInt32(truncatingIfNeeded: number()) }
  private func pastRevision() -> Revision { rarely(4) ? Revision(recentRevision()) : .zero }
}
