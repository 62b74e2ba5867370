import RoostBase
import RoostStore
import RoostWire
import TestSupport
import Testing

/// Who may do what, once more and obviously: every key of a small world is asked for by itself.
private struct RightsModel {
  var users: [[UInt8]: [UserRule]] = [:]
  /// Who has asked for a lease or session, and which are there.
  var owners: [UInt64: [UInt8]] = [:]
  var living: Set<UInt64> = []

  /// All rules of a user, and of those that it is like.
  private func rules(_ name: [UInt8]) -> [UserRule] {
    let own = users[name] ?? []
    return own
      + own.flatMap { rule -> [UserRule] in
        if case .like(let other) = rule { users[other] ?? [] } else { [] }
      }
  }

  func isAdmin(_ name: [UInt8]) -> Bool { rules(name).contains(.admin) }

  private func has(_ name: [UInt8], _ fits: (UserRule) -> Bool) -> Bool {
    isAdmin(name) || rules(name).contains(where: fits)
  }

  private func mayRead(_ name: [UInt8], _ range: KeyRange) -> Bool {
    has(name) { rule in
      switch rule {
      case .read(let prefix), .write(let prefix): Self.covers(prefix, range)
      default: false
      }
    }
  }

  private func mayWrite(_ name: [UInt8], _ range: KeyRange) -> Bool {
    has(name) { if case .write(let prefix) = $0 { Self.covers(prefix, range) } else { false } }
  }

  private func mayLock(_ name: [UInt8], _ lock: [UInt8]) -> Bool {
    has(name) { if case .lock(let prefix) = $0 { lock.starts(with: prefix) } else { false } }
  }

  /// Whether nothing in the range, as far as any key can go, lies outside of the prefix.
  private static func covers(_ prefix: [UInt8], _ range: KeyRange) -> Bool {
    guard !prefix.isEmpty else { return true }
    guard range.start.starts(with: prefix), let end = range.end else { return false }
    return end.starts(with: prefix) || end == prefix.dropLast() + [(prefix.last ?? 0) + 1]
      || end.lexicographicallyPrecedes(range.start)
  }

  private func owns(_ name: [UInt8], _ id: UInt64) -> Bool {
    isAdmin(name) || !living.contains(id) || owners[id] == name
  }

  func may(_ name: [UInt8], _ command: Command) -> Bool {
    switch command {
    case .operation(let operation): return may(name, operation)
    case .outcome(let outcome): return owns(name, outcome.session.rawValue)
    case .renewLeases(let ids): return ids.allSatisfy { owns(name, $0) }
    case .revokeLease(let id): return owns(name, id)
    case .acquire(let acquire): return acquire.targets.allSatisfy { mayLock(name, $0.name) }
    case .compact, .compactOnce: return mayWrite(name, .everything)
    case .forceRelease, .bindPrefix, .unbindPrefix, .user: return isAdmin(name)
    case .openSession, .keepAlive, .closeSession, .grantLease, .grantNamedLease, .release,
      .cancelAcquire:
      return true
    case .machine: return mayWrite(name, .everything)
    }
  }

  private func may(_ name: [UInt8], _ operation: Operation) -> Bool {
    func one(_ key: [UInt8]) -> KeyRange { KeyRange(from: key, to: key + [0]) }
    func may(_ lockGuard: Fence?) -> Bool {
      lockGuard.map { mayLock(name, $0.lock) } ?? true
    }
    func may(_ key: [UInt8], _ options: WriteOptions) -> Bool {
      guard mayWrite(name, one(key)), may(options.fence) else { return false }
      guard case .lease(let id) = options.lifetime else { return true }
      return owns(name, id)
    }
    switch operation {
    case .put(let put): return may(put.key, put.options)
    case .delete(let delete): return may(delete.key, delete.options)
    case .update(let update): return may(update.key, update.options)
    case .deleteRange(let delete): return mayWrite(name, delete.range) && may(delete.fence)
    case .get(let get): return mayRead(name, one(get.key))
    case .range(let range): return mayRead(name, range.range)
    case .transaction(let transaction):
      return transaction.compares.allSatisfy { compare in
        switch compare.subject {
        case .created(let key, _), .modified(let key, _), .version(let key, _),
          .lease(let key, _), .value(let key, _), .exists(let key, _):
          mayRead(name, one(key))
        case .count(let range, _), .every(let range, _): mayRead(name, range)
        case .lockHeld(let lockGuard): may(lockGuard)
        }
      } && (transaction.then + transaction.otherwise).allSatisfy { self.may(name, $0) }
    }
  }

  func may(_ name: [UInt8], _ query: Query) -> Bool {
    switch query {
    case .get(let get): may(name, Operation.get(get))
    case .range(let range): mayRead(name, range.range)
    case .sessions, .leases, .locks: has(name) { $0 == .look }
    case .lease(let id, _), .leaseKeys(let id, _, _): owns(name, id)
    case .lock(let lock, _): mayLock(name, lock) || has(name) { $0 == .look }
    case .status, .me: true
    case .machine: mayWrite(name, .everything)
    case .users: isAdmin(name)
    case .permission(let other, _): other == name || isAdmin(name)
    }
  }
}

/// Users whose rights change all the time: each answer is that of the state's model, or a refusal where the one for rights has one.
@Suite struct RightsModelTests {
  private static let names = ["anna", "bert", "carl", "dora"].map { Array($0.utf8) }

  private static func rules(_ workload: inout RandomWorkload, for name: [UInt8]) -> [UserRule] {
    (0..<workload.random.below(4)).map { _ in
      let key = workload.random.chance(1, in: 4) ? [] : Array(workload.key().prefix(2))
      let lock = workload.random.chance(1, in: 3) ? [] : [UInt8(76 + workload.random.below(3))]
      switch workload.random.below(12) {
      case 0...2: return .read(key)
      case 3...6: return .write(key)
      case 7...8: return .lock(lock)
      case 9: return .look
      case 10: return workload.random.chance(1, in: 3) ? .admin : .limit(.bytes, 5)
      // Roles are last in the list, and like nobody.
      default: return name == names[3] ? .look : .like(names[3])
      }
    }
  }

  /// A request that was never sent: a refusal is remembered too, and the state's model has not heard of it.
  private static func request(
    _ step: UInt64,
    _ workload: inout RandomWorkload,
    _ sequences: inout [SessionID: UInt64],
    time: UInt64
  ) -> Request {
    let opens = workload.random.chance(1, in: 8)
    let command: Command = opens ? .openSession(OpenSession(ttl: 9000)) : workload.command()
    guard !workload.sessions.isEmpty, workload.random.chance(2, in: 3) else {
      let id = OneShotID(high: 3, low: step)
      return Request(.oneShot(id, expiry: ClusterTime(time + 1)), command)
    }
    let session = workload.sessions[Int(workload.random.below(UInt64(workload.sessions.count)))]
    sequences[session, default: 0] += 1
    let number = SequenceNumber(sequences[session] ?? 1)
    return Request(.session(session, number, firstIncomplete: number), command)
  }

  // Invariants: U1, U3, S1.
  @Test(arguments: UInt64(1)...scaled(3, full: 20))
  func everyAnswerIsTheModels(seed: UInt64) throws {
    var limits = StateLimits()
    limits.cleanupSteps = 10_000
    var driver = Driver(limits: limits)
    var workload = RandomWorkload(seed: seed, on: driver.state)
    var model = Model(like: driver.state)
    var rights = RightsModel()
    _ = try driver.once(.user(.setAuthEnabled(true, first: .admin)), as: .none)
    _ = model.apply([], time: driver.time)
    for name in Self.names.reversed() { rights.users[name] = [] }
    for name in Self.names { _ = try driver.set(String(decoding: name, as: UTF8.self), []) }
    for _ in Self.names { _ = model.apply([], time: driver.time) }
    var sequences: [SessionID: UInt64] = [:]
    var refusals = 0
    for step in UInt64(0)..<600 {
      if workload.random.chance(1, in: 4) { driver.time += workload.random.below(300_000_000) }
      let name = Self.names[Int(workload.random.below(4))]
      if workload.random.chance(1, in: 10) {
        let rules = Self.rules(&workload, for: name)
        let reply = try driver.once(.user(.set(name, rules)), as: .admin)
        _ = model.apply([], time: driver.time)
        #expect(reply == .done)
        rights.users[name] = rules
        continue
      }
      let credential = Credential(commonName: name.span)
      let request = Self.request(step, &workload, &sequences, time: driver.time)
      // What became of a refused request the state's model does not know.
      if case .outcome = request.command { continue }
      _ = model.apply([], time: driver.time)
      rights.living = Set(model.leases.map(\.id) + model.sessions.map(\.id))
      var isOwn = true
      if case .session(let session, _, _) = request.identity {
        isOwn = rights.owners[session.rawValue] == name
      }
      let reply = try driver.apply(request.identity, request.command, as: credential)
      // Who has a session that is over hears that first.
      guard isOwn && rights.may(name, request.command) || reply.code == .sessionExpired else {
        #expect(reply.code == .permissionDenied, "seed \(seed), step \(step): \(request)")
        refusals += 1
        continue
      }
      let expected = model.apply([request], time: driver.time, hints: [reply])
      try #require([reply] == expected, "seed \(seed), step \(step): \(request) of \(name)")
      workload.learn(reply)
      if case .sessionOpened(let opened) = reply { rights.owners[opened.session.rawValue] = name }
      if case .leaseGranted(let id, _) = reply { rights.owners[id] = name }
      rights.living = Set(model.leases.map(\.id) + model.sessions.map(\.id))
      let query = workload.query()
      let answer = try driver.read(query, as: credential)
      if rights.may(name, query) {
        // A session stores refusals too, of which the state's model knows nothing.
        if case .sessions = query { continue }
        #expect(answer == model.answer(query), "seed \(seed), step \(step): \(query)")
      } else {
        #expect(answer.code == .permissionDenied, "seed \(seed), step \(step): \(query)")
      }
    }
    #expect((50...450).contains(refusals), "both happen: \(refusals)")
  }
}
