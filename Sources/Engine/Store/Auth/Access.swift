import RoostBase
package import RoostWire

/// An action that a command or query needs permission to perform.
package enum Access: Hashable, Sendable {
  /// Needs no credential.
  case anyone
  /// Needs a user, but no rules. Such an action affects only the user's own resources.
  case authenticated
  case read(KeyRange)
  case write(KeyRange)
  /// Attaches keys to a lease or session.
  case attach(LeaseNumber)
  /// Acts as the owner of a lease or session.
  case lease(LeaseNumber)
  /// Reads the remaining TTL of a lease or session.
  case inspectLease(LeaseNumber)
  /// Lists the keys attached to a lease or session.
  case listAttachedKeys(LeaseNumber)
  /// Deletes the keys attached to a lease or session.
  case deleteAttachedKeys(LeaseNumber)
  case lock([UInt8])
  /// Writes as the holder of a lock.
  case fence(Fence)
  /// Reads a lock's holders and waiters.
  case inspectLock([UInt8])
  /// Reads a user's permissions.
  case user([UInt8])
  /// Reads or modifies the application's state machine.
  case machine
  /// Reads the cluster's status or lists all sessions, leases, or locks.
  case monitor
  /// Downloads a copy of the entire state.
  case backup
  /// Force-releases locks or manages prefix bindings, users, or members.
  case administer
}

extension Access {
  /// The priority of this access in an error message.
  ///
  /// If a request lacks several permissions, the error names the one with the highest precedence.
  ///
  /// Granting a lower one wouldn't be enough, whereas a higher one may also cover the lower ones:
  /// `admin` includes all others, and `write` includes `read`.
  var precedence: Int {
    switch self {
    case .administer: 2
    case .write: 1
    default: 0
    }
  }

  private static func key(_ key: [UInt8]) -> KeyRange { KeyRange(from: key, to: key + [0]) }

  /// Calls `body` for every access that a command makes, including those for nested transactions,
  /// previous values, and leases.
  ///
  /// A command that declares no access requires an admin.
  package static func forEach(in command: Command, _ body: (Access) -> Void) {
    var isDeclared = false
    declare(command) { access in
      isDeclared = true
      body(access)
    }
    if !isDeclared { body(.administer) }
  }

  /// Calls `body` for every access that a query makes.
  ///
  /// A query that declares no access requires an admin.
  package static func forEach(in query: Query, _ body: (Access) -> Void) {
    var isDeclared = false
    declare(query) { access in
      isDeclared = true
      body(access)
    }
    if !isDeclared { body(.administer) }
  }

  private static func declare(_ command: Command, _ body: (Access) -> Void) {
    switch command {
    case .operation(let operation): forEach(in: operation, body)
    // Quotas limit what a user can create.
    case .openSession, .grantLease, .grantNamedLease: body(.authenticated)
    // These act on the request's session, whose owner has already been checked. Closing it also
    // needs `deleteAttachedKeys`, which is checked on execution because the ID isn't known here.
    case .keepAlive, .keepAliveWithGrants, .closeSession, .cancelAcquire, .release:
      body(.authenticated)
    // Ownership is checked per lease on execution, so that one ID can't fail a whole batch.
    case .renewLeases: body(.authenticated)
    case .outcome(let outcome): body(.lease(outcome.session.asLease))
    case .revokeLease(let id):
      body(.lease(LeaseNumber(id)))
      body(.deleteAttachedKeys(LeaseNumber(id)))
    case .acquire(let acquire):
      for target in acquire.targets {
        body(.lock(target.name))
        if target.mode == .claim { body(.read(KeyRange(prefix: target.name))) }
      }
    // Ownership is checked on execution, as it is for a request in the grant's session.
    case .renewGrant(let fence), .releaseGrant(let fence): body(.lock(fence.lock))
    case .forceRelease(let name, _):
      body(.lock(name))
      body(.administer)
    case .bindPrefix(let bind):
      body(.lock(bind.lock))
      body(.write(KeyRange(prefix: bind.prefix)))
      body(.administer)
    case .unbindPrefix(let prefix):
      body(.write(KeyRange(prefix: prefix)))
      body(.administer)
    case .compact, .compactOnce: body(.write(.all))
    case .machine(let command):
      body(.machine)
      forEach(in: command.fence, body)
    case .machineTransaction(let command, let transaction):
      declare(.machine(command), body)
      forEach(in: Operation.transaction(transaction), body)
    case .user, .configure, .setAlarm: body(.administer)
    }
  }

  package static func forEach(in operation: Operation, _ body: (Access) -> Void) {
    switch operation {
    case .put(let put):
      forEach(in: put.options, of: put.key, body)
    case .update(let update):
      body(.read(key(update.key)))
      forEach(in: update.options, of: update.key, body)
    case .delete(let delete):
      forEach(in: delete.options, of: delete.key, body)
    case .deleteRange(let delete):
      body(.write(delete.range))
      if delete.wantsPrevious { body(.read(delete.range)) }
      forEach(in: delete.fence, body)
    case .enqueue(let enqueue):
      body(.write(KeyRange(prefix: enqueue.prefix)))
      forEach(in: enqueue.fence, body)
    case .unlock(let fence): forEach(in: fence, body)
    case .get(let get): body(.read(key(get.key)))
    case .range(let range): body(.read(range.range))
    case .transaction(let transaction):
      // Clients use an empty transaction to check that the cluster can commit.
      body(.authenticated)
      for compare in transaction.compares { forEach(in: compare, body) }
      for operation in transaction.then { forEach(in: operation, body) }
      for operation in transaction.otherwise { forEach(in: operation, body) }
    }
  }

  private static func forEach(
    in options: WriteOptions,
    of key: [UInt8],
    _ body: (Access) -> Void
  ) {
    body(.write(Self.key(key)))
    if options.wantsPrevious || options.condition != nil { body(.read(Self.key(key))) }
    if case .lease(let id) = options.lifetime { body(.attach(LeaseNumber(id))) }
    forEach(in: options.fence, body)
  }

  private static func forEach(in fence: Fence?, _ body: (Access) -> Void) {
    guard let fence else { return }
    body(.lock(fence.lock))
    body(.fence(fence))
  }

  private static func forEach(in compare: Compare, _ body: (Access) -> Void) {
    switch compare.subject {
    case .created(let key, _), .modified(let key, _), .version(let key, _), .lease(let key, _),
      .value(let key, _), .exists(let key, _), .changed(let key, _):
      body(.read(Self.key(key)))
    case .count(let range, _), .allKeys(let range, _): body(.read(range))
    case .lockHeld(let fence): body(.lock(fence.lock))
    }
  }

  private static func declare(_ query: Query, _ body: (Access) -> Void) {
    switch query {
    case .get(let get): forEach(in: Operation.get(get), body)
    case .range(let range): body(.read(range.range))
    case .transaction(let transaction): forEach(in: Operation.transaction(transaction), body)
    case .changes(let watch, _): body(.read(watch.range))
    case .keyCount(let query, _): body(.read(query.range))
    // Without `monitor`, the reply contains only the revisions and the time.
    case .status: body(.authenticated)
    case .sessions, .leases, .locks: body(.monitor)
    case .lease(let id, limit: 0): body(.inspectLease(LeaseNumber(id)))
    case .lease(let id, _), .leaseKeys(let id, _, _):
      body(.lease(LeaseNumber(id)))
      body(.listAttachedKeys(LeaseNumber(id)))
    case .lock(let name, _): body(.inspectLock(name))
    case .machine: body(.machine)
    case .currentUser: body(.anyone)
    case .currentRoles: body(.authenticated)
    case .users: body(.administer)
    case .permission(let name, _): body(.user(name))
    }
  }
}
