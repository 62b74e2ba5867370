import RoostBase
import RoostStore
import RoostWire
import TestSupport
import Testing

/// A simple reference implementation of the permission checks.
private struct PermissionModel {
  var users: [[UInt8]: [UserRule]] = [:]
  /// The user that owns each lease or session, keyed by ID.
  var owners: [UInt64: [UInt8]] = [:]
  /// The user that created each implicit lease.
  var implicitOwners: [UInt64: [UInt8]] = [:]
  var liveIDs: Set<UInt64> = []
  /// The keys attached to each lease or session.
  var attachedKeys: [UInt64: [[UInt8]]] = [:]
  /// The session that holds each valid fence.
  var holders: [Fence: UInt64] = [:]

  /// Copies the leases, sessions, and grants from the reference model after a request by `name`.
  mutating func update(from model: Model, after name: [UInt8]) {
    for lease in model.leases where lease.isImplicit && implicitOwners[lease.id] == nil {
      implicitOwners[lease.id] = name
    }
    liveIDs = Set(model.leases.map(\.id) + model.sessions.map(\.id))
    attachedKeys = Dictionary(grouping: model.keys(in: .all), by: \.lease).mapValues {
      $0.map(\.key)
    }
    attachedKeys[0] = nil
    holders = [:]
    for request in model.lockRequests where request.token != 0 {
      for target in request.targets {
        holders[Fence(lock: target.name, token: request.token)] = request.session
      }
    }
  }

  /// Takes everything that a user owns away from it, and returns the IDs.
  mutating func disown(_ name: [UInt8]) -> Set<UInt64> {
    let ids = Set((Array(owners) + implicitOwners).filter { $0.value == name }.map(\.key))
    owners = owners.mapValues { $0 == name ? [] : $0 }
    implicitOwners = implicitOwners.mapValues { $0 == name ? [] : $0 }
    return ids
  }

  /// Returns the user's own and inherited rules.
  private func rules(_ name: [UInt8]) -> [UserRule] {
    let ownRules = users[name] ?? []
    return ownRules
      + ownRules.flatMap { rule -> [UserRule] in
        if case .inherit(let role) = rule { users[role] ?? [] } else { [] }
      }
  }

  func isAdmin(_ name: [UInt8]) -> Bool { rules(name).contains(.admin) }

  private func hasRule(_ name: [UInt8], _ predicate: (UserRule) -> Bool) -> Bool {
    isAdmin(name) || rules(name).contains(where: predicate)
  }

  private func canRead(_ name: [UInt8], _ range: KeyRange) -> Bool {
    hasRule(name) { rule in
      switch rule {
      case .read(let prefix), .write(let prefix): Self.covers(prefix, range)
      default: false
      }
    }
  }

  private func canWrite(_ name: [UInt8], _ range: KeyRange) -> Bool {
    hasRule(name) { if case .write(let prefix) = $0 { Self.covers(prefix, range) } else { false } }
  }

  private func canLock(_ name: [UInt8], _ lock: [UInt8]) -> Bool {
    hasRule(name) { if case .lock(let prefix) = $0 { lock.starts(with: prefix) } else { false } }
  }

  /// Returns whether every possible key in `range` starts with `prefix`.
  private static func covers(_ prefix: [UInt8], _ range: KeyRange) -> Bool {
    guard !prefix.isEmpty else { return true }
    guard range.start.starts(with: prefix), let end = range.end else { return false }
    return end.starts(with: prefix) || end == prefix.dropLast() + [(prefix.last ?? 0) + 1]
      || end.lexicographicallyPrecedes(range.start)
  }

  private func owns(_ name: [UInt8], _ id: UInt64) -> Bool {
    isAdmin(name) || !liveIDs.contains(id) || owners[id] == name
  }

  private func keyRanges(of id: UInt64) -> [KeyRange] {
    attachedKeys[id, default: []].map { KeyRange(from: $0, to: $0 + [0]) }
  }

  /// Returns the request that has the same effect in `Model`, which has no users.
  func effectiveRequest(_ request: Request, by name: [UInt8]) -> Request {
    guard case .renewLeases(let ids) = request.command else { return request }
    return Request(request.identity, .renewLeases(ids.map { owns(name, $0) ? $0 : 0 }))
  }

  /// Removes the details of other users' lock requests from a reply.
  func redacted(_ reply: Reply, for name: [UInt8]) -> Reply {
    guard case .inspection(.lock(let lock)) = reply, !hasRule(name, { $0 == .monitor }) else {
      return reply
    }
    func redact(_ request: LockRequestInfo) -> LockRequestInfo {
      guard !owns(name, request.session.rawValue) else { return request }
      var request = request
      request.session = .zero
      request.sequence = .zero
      request.owner = 0
      request.label = []
      return request
    }
    var info = LockInfo(
      counts: (lock.holderCount, lock.waiterCount),
      remainingLockDelay: lock.remainingLockDelay,
      holders: lock.holders.map(redact),
      waiters: lock.waiters.map(redact)
    )
    info.newestToken = lock.newestToken
    return .inspection(.lock(info))
  }

  func allows(_ name: [UInt8], _ request: Request) -> Bool {
    guard case .session(let session, _, _) = request.identity else {
      return allows(name, request.command, in: 0)
    }
    return owners[session.rawValue] == name && allows(name, request.command, in: session.rawValue)
  }

  /// Returns the error for a request that isn't allowed.
  func denial(of request: Request, by name: [UInt8]) -> ErrorCode {
    guard case .session(let session, _, _) = request.identity else { return .permissionDenied }
    return owners[session.rawValue] == name ? .permissionDenied : .sessionNotOwned
  }

  private func allows(_ name: [UInt8], _ command: Command, in session: UInt64) -> Bool {
    switch command {
    case .operation(let operation): return allows(name, operation)
    case .outcome(let outcome): return owns(name, outcome.session.rawValue)
    case .renewLeases(let ids): return ids.contains { owns(name, $0) || implicitOwners[$0] == name }
    case .revokeLease(let id):
      return owns(name, id) && keyRanges(of: id).allSatisfy { canWrite(name, $0) }
    case .closeSession: return keyRanges(of: session).allSatisfy { canWrite(name, $0) }
    case .acquire(let acquire): return acquire.targets.allSatisfy { canLock(name, $0.name) }
    case .renewGrant(let fence), .releaseGrant(let fence): return canLock(name, fence.lock)
    case .compact, .compactOnce: return canWrite(name, .all)
    case .forceRelease, .bindPrefix, .unbindPrefix, .user, .configure, .setAlarm:
      return isAdmin(name)
    case .openSession, .keepAlive, .keepAliveWithGrants, .grantLease, .grantNamedLease, .release,
      .cancelAcquire:
      return true
    case .machine: return hasRule(name) { $0 == .machine }
    case .machineTransaction(_, let transaction):
      return hasRule(name) { $0 == .machine } && allows(name, Operation.transaction(transaction))
    }
  }

  private func allows(_ name: [UInt8], _ operation: Operation) -> Bool {
    func singleKeyRange(_ key: [UInt8]) -> KeyRange { KeyRange(from: key, to: key + [0]) }
    func allows(_ fence: Fence?) -> Bool {
      guard let fence else { return true }
      return canLock(name, fence.lock) && holders[fence].map { owns(name, $0) } ?? true
    }
    func allows(_ key: [UInt8], _ options: WriteOptions) -> Bool {
      guard canWrite(name, singleKeyRange(key)), allows(options.fence) else { return false }
      guard case .lease(let id) = options.lifetime else { return true }
      return owns(name, id)
    }
    switch operation {
    case .put(let put): return allows(put.key, put.options)
    case .delete(let delete): return allows(delete.key, delete.options)
    case .update(let update): return allows(update.key, update.options)
    case .deleteRange(let delete): return canWrite(name, delete.range) && allows(delete.fence)
    case .enqueue(let enqueue):
      return canWrite(name, KeyRange(prefix: enqueue.prefix)) && allows(enqueue.fence)
    case .unlock(let fence): return allows(fence)
    case .get(let get): return canRead(name, singleKeyRange(get.key))
    case .range(let range): return canRead(name, range.range)
    case .transaction(let transaction):
      return transaction.compares.allSatisfy { compare in
        switch compare.subject {
        case .created(let key, _), .modified(let key, _), .version(let key, _),
          .lease(let key, _), .value(let key, _), .exists(let key, _), .changed(let key, _):
          canRead(name, singleKeyRange(key))
        case .count(let range, _), .allKeys(let range, _): canRead(name, range)
        case .lockHeld(let fence): canLock(name, fence.lock)
        }
      } && (transaction.then + transaction.otherwise).allSatisfy { self.allows(name, $0) }
    }
  }

  func allows(_ name: [UInt8], _ query: Query) -> Bool {
    switch query {
    case .get(let get): allows(name, Operation.get(get))
    case .range(let range): canRead(name, range.range)
    case .transaction(let transaction): allows(name, Operation.transaction(transaction))
    case .changes(let watch, _): canRead(name, watch.range)
    case .keyCount(let query, _): canRead(name, query.range)
    case .sessions, .leases, .locks: hasRule(name) { $0 == .monitor }
    case .lease(let id, _), .leaseKeys(let id, _, _):
      owns(name, id) && keyRanges(of: id).allSatisfy { canRead(name, $0) }
    case .lock(let lock, _): canLock(name, lock) || hasRule(name) { $0 == .monitor }
    case .status, .currentUser, .currentRoles: true
    case .machine: hasRule(name) { $0 == .machine }
    case .users: isAdmin(name)
    case .permission(let other, _): other == name || isAdmin(name)
    }
  }
}

/// Tests random requests while permissions keep changing.
///
/// A request must be denied if `PermissionModel` denies it, and otherwise must match `Model`.
@Suite struct PermissionModelTests {
  private static let names = ["anna", "bert", "carl", "dora"].map { Array($0.utf8) }

  private static func rules(_ workload: inout RandomWorkload, for name: [UInt8]) -> [UserRule] {
    (0..<workload.random.below(4)).map { _ in
      let key = workload.random.chance(1, in: 4) ? [] : Array(workload.key().prefix(2))
      let lock = workload.random.chance(1, in: 3) ? [] : [UInt8(76 + workload.random.below(3))]
      switch workload.random.below(12) {
      case 0...2: return .read(key)
      case 3...6: return .write(key)
      case 7...8: return .lock(lock)
      case 9: return .monitor
      case 10: return workload.random.chance(1, in: 3) ? .admin : .limit(.bytes, 5)
      // The last user acts as a role, so it can't inherit from anyone.
      default: return name == names[3] ? .monitor : .inherit(names[3])
      }
    }
  }

  /// Returns a request with a new request ID.
  ///
  /// Retries are avoided because the store caches permission errors, which `Model` never sees.
  private static func request(
    _ step: UInt64,
    _ workload: inout RandomWorkload,
    _ sequences: inout [SessionID: UInt64],
    time: UInt64
  ) -> Request {
    let opensSession = workload.random.chance(1, in: 8)
    let command: Command = opensSession ? .openSession(OpenSession(ttl: 9000)) : workload.command()
    guard !workload.sessions.isEmpty, workload.random.chance(2, in: 3) else {
      let id = OneShotID(high: 3, low: step)
      return Request(.oneShot(id, expiry: ClusterTime(time + 1)), command)
    }
    let session = workload.sessions[Int(workload.random.below(UInt64(workload.sessions.count)))]
    sequences[session, default: 0] += 1
    let sequence = SequenceNumber(sequences[session] ?? 1)
    return Request(.session(session, sequence, firstIncomplete: sequence), command)
  }

  private static func createUsers(in driver: inout Driver) throws {
    try apply([.setAuthEnabled(true, initialAdmin: .admin)], to: &driver)
    try apply(names.map { .set($0, []) }, to: &driver)
  }

  private static func apply(_ changes: [UserChange], to driver: inout Driver) throws {
    for change in changes {
      let reply = try driver.applyOneShot(.user(change), as: .admin)
      #expect(reply.code == nil)
    }
  }

  // Invariants: U1, U3, S1.
  @Test(arguments: UInt64(1)...scaled(1, full: 20))
  func repliesMatchPermissionModel(seed: UInt64) throws {
    var limits = StateLimits()
    limits.cleanupSteps = 10_000
    var driver = Driver(limits: limits)
    var workload = RandomWorkload(seed: seed, on: driver.state)
    var model = Model(matching: driver.state)
    var permissions = PermissionModel(users: Self.names.reduce(into: [:]) { $0[$1] = [] })
    try Self.createUsers(in: &driver)
    for _ in 0...Self.names.count { _ = model.apply([], time: driver.time) }
    var sequences = [SessionID: UInt64]()
    var denialCount = 0
    for step in UInt64(0)..<600 {
      if workload.random.chance(1, in: 4) { driver.time += workload.random.below(300_000_000) }
      let name = Self.names[Int(workload.random.below(4))]
      if workload.random.chance(1, in: 10) {
        let rules = Self.rules(&workload, for: name)
        _ = model.apply([], time: driver.time)
        // A role can't be removed while other users inherit from it.
        let removesUser = name != Self.names[3] && workload.random.chance(1, in: 4)
        if removesUser { model.removeUser(owning: permissions.disown(name)) }
        try Self.apply((removesUser ? [.remove(name)] : []) + [.set(name, rules)], to: &driver)
        permissions.users[name] = rules
        continue
      }
      let credential = Credential(commonName: name.span)
      let request = Self.request(step, &workload, &sequences, time: driver.time)
      // `Model` doesn't know the outcome of denied requests.
      if case .outcome = request.command { continue }
      _ = model.apply([], time: driver.time)
      permissions.update(from: model, after: name)
      let reply = try driver.apply(request.identity, request.command, as: credential)
      // Session expiry takes precedence over permission errors.
      guard permissions.allows(name, request) || reply.code == .sessionExpired else {
        let code = permissions.denial(of: request, by: name)
        #expect(reply.code == code, "seed \(seed), step \(step): \(request)")
        denialCount += 1
        continue
      }
      let effective = permissions.effectiveRequest(request, by: name)
      let expected = model.apply([effective], time: driver.time, hints: [reply])
      // `OwnershipTests` covers which parts of a deadlock cycle a user sees.
      let isDeadlock = reply.code == .deadlock && expected.first?.code == .deadlock
      try #require([reply] == expected || isDeadlock, "seed \(seed), step \(step): \(request)")
      workload.observe(reply)
      if case .sessionOpened(let new) = reply { permissions.owners[new.session.rawValue] = name }
      if case .leaseGranted(let id, _) = reply { permissions.owners[id] = name }
      permissions.update(from: model, after: name)
      let query = workload.query()
      let response = try driver.read(query, as: credential)
      if permissions.allows(name, query) {
        // Session sizes include cached permission errors, which `Model` never sees.
        if case .sessions = query { continue }
        let visible = permissions.redacted(model.read(query), for: name)
        #expect(response == visible, "seed \(seed), step \(step): \(query)")
      } else {
        #expect(response.code == .permissionDenied, "seed \(seed), step \(step): \(query)")
      }
    }
    #expect((50...450).contains(denialCount), "expected a mix of allowed and denied requests")
  }
}
