import RoostBase
package import RoostWire

/// Permission and ownership checks.
///
/// Each request is checked against the user table as of its log position, so all replicas agree.
extension ReplicatedState {
  /// The number of checks for one command after which the user's roles are merged.
  private static let checksBeforeMerging = 64

  /// Returns whether the principal may do anything.
  func isAdmin(_ principal: Principal) -> Bool {
    principal.isUnrestricted || principal.userIndex.map { users.isAdmin($0) } ?? false
  }

  /// Throws unless the principal has permission for every access that the command makes.
  ///
  /// The error is part of the replicated state, so it has no message. See ``denial(of:)``.
  func authorize(_ command: Command, for principal: Principal) throws(Failure) {
    guard !isAdmin(principal) else { return }
    guard let userIndex = principal.userIndex else { throw Failure(.notAuthenticated) }
    guard deniedAccess(of: userIndex, among: { Access.forEach(in: command, $0) }) == nil else {
      throw Failure(.permissionDenied)
    }
  }

  func authorize(_ query: Query, for principal: Principal) throws(Failure) {
    guard !isAdmin(principal) else { return }
    guard let userIndex = principal.userIndex else {
      var isPublic = true
      Access.forEach(in: query) { isPublic = isPublic && $0 == .anyone }
      guard isPublic else { throw Failure(.notAuthenticated) }
      return
    }
    if let access = deniedAccess(of: userIndex, among: { Access.forEach(in: query, $0) }) {
      throw denial(of: access, to: userIndex, action: Self.action(of: query))
    }
  }

  /// Authorizes an access that doesn't go through the log, returning `nil` if it is permitted.
  package func authorizationError(of access: Access, by credential: Credential) -> Failure? {
    let principal = users.principal(with: credential, at: time)
    guard !permits(access, principal) else { return nil }
    return principal.userIndex.map { denial(of: access, to: $0) } ?? Failure(.notAuthenticated)
  }

  /// Returns the access with the highest precedence that a user who isn't an admin may not make.
  func deniedAccess(of userIndex: Int, among forEach: ((Access) -> Void) -> Void) -> Access? {
    var denied: Access?
    var merged: Permissions?
    var checkCount = 0
    forEach { access in
      if let denied, access.precedence <= denied.precedence { return }
      checkCount += 1
      if checkCount == Self.checksBeforeMerging { merged = users.mergedPermissions(of: userIndex) }
      if !allows(access, userIndex, merged: merged) { denied = access }
    }
    return denied
  }

  /// Returns the locks that the principal may not acquire.
  func deniedLocks(among names: [[UInt8]], for principal: Principal) -> Set<[UInt8]> {
    guard !isAdmin(principal) else { return [] }
    guard let userIndex = principal.userIndex else { return Set(names) }
    let merged =
      names.count > Self.checksBeforeMerging ? users.mergedPermissions(of: userIndex) : nil
    return Set(names.filter { !allows(.lock($0), userIndex, merged: merged) })
  }

  func permits(_ access: Access, _ principal: Principal) -> Bool {
    guard !isAdmin(principal) else { return true }
    guard let userIndex = principal.userIndex else { return access == .anyone }
    return allows(access, userIndex)
  }

  /// Returns whether the principal may learn the ID and details of a session or lease.
  func canInspect(_ id: LeaseNumber, _ principal: Principal) -> Bool {
    permits(.lease(id), principal) || permits(.monitor, principal)
  }

  /// Returns whether a user that isn't an admin may make an access.
  private func allows(_ access: Access, _ userIndex: Int, merged: Permissions? = nil) -> Bool {
    func hasRule(_ predicate: (borrowing Permissions) -> Bool) -> Bool {
      if let merged { predicate(merged) } else { users.hasPermission(userIndex, predicate) }
    }
    return switch access {
    case .anyone, .authenticated: true
    case .read(let range): hasRule { $0.readable.covers(range) }
    case .write(let range): hasRule { $0.writable.covers(range) }
    case .attach(let id), .lease(let id): owns(id, userIndex)
    // A user who can read a key may also read the key's TTL.
    case .inspectLease(let id): owns(id, userIndex) || hasRule { hasKey(on: id, in: $0.readable) }
    case .listAttachedKeys(let id): areAllKeys(on: id, in: \.readable, of: userIndex)
    case .deleteAttachedKeys(let id): areAllKeys(on: id, in: \.writable, of: userIndex)
    case .lock(let name): hasRule { $0.lockable.matches(name.span) }
    case .fence(let fence): holdsOrIsStale(fence, userIndex)
    case .inspectLock(let name): hasRule { $0.canMonitor || $0.lockable.matches(name.span) }
    case .machine: hasRule { $0.canUseMachine }
    case .user(let name): users[userIndex].name == name
    case .monitor: hasRule { $0.canMonitor }
    case .backup: hasRule { $0.canBackUp }
    case .administer: false
    }
  }

  /// Returns whether the user owns the lease or session, or `id` doesn't exist.
  ///
  /// An implicit lease, which a write with a TTL creates, counts toward a user's quota but belongs
  /// to its key. A lease imported from etcd has no owner, so etcd's rule applies: it belongs to
  /// every user who may write all of its keys.
  private func owns(_ id: LeaseNumber, _ userIndex: Int) -> Bool {
    let user = users[userIndex].id
    if let slot = leases.slot(of: id) {
      return leases.withElement(slot) { $0.isImported }
        ? areAllKeys(on: id, in: \.writable, of: userIndex)
        : leases.withElement(slot) { $0.user == user && !$0.isImplicit }
    }
    guard let slot = sessions.slot(of: id.asSession) else { return true }
    return sessions.withElement(slot) { $0.user == user }
  }

  /// Returns `false` if the fence is valid but another user holds the lock.
  ///
  /// Fencing tokens are sequential and easy to guess, so presenting one doesn't prove that the
  /// caller holds the lock.
  private func holdsOrIsStale(_ fence: Fence, _ userIndex: Int) -> Bool {
    guard let slot = locks.findRequest(of: fence) else { return true }
    let session = locks.requests.withElement(slot) { $0.session }
    return owns(session.asLease, userIndex) || !isFenceValid(fence)
  }

  // MARK: Attached keys

  // Both searches skip from prefix to prefix, so their cost doesn't grow with the number of keys.

  /// Returns whether any key attached to a lease or session matches one of the prefixes.
  private func hasKey(on id: LeaseNumber, in prefixes: PrefixSet) -> Bool {
    var start: [UInt8]? = []
    while let key = start.flatMap({ firstKey(on: id, from: $0) }) {
      if prefixes.matches(key.span) { return true }
      start = prefixes.firstPrefix(after: key)
    }
    return false
  }

  /// Returns whether every key attached to a lease or session matches one of the user's prefixes.
  private func areAllKeys(
    on id: LeaseNumber,
    in select: (Permissions) -> PrefixSet,
    of userIndex: Int
  ) -> Bool {
    var next = firstKey(on: id, from: [])
    guard next != nil else { return true }
    let prefixes = select(users.mergedPermissions(of: userIndex))
    while let key = next {
      guard let prefix = prefixes.prefix(of: key) else { return false }
      next = KeyRange(prefix: prefix).end.flatMap { firstKey(on: id, from: $0) }
    }
    return true
  }

  private func firstKey(on id: LeaseNumber, from key: [UInt8]) -> [UInt8]? {
    let start = MVCCStore.attachmentKey(id, key)
    let end = KeyRange(prefix: MVCCStore.attachmentKey(id)).end
    var first: [UInt8]?
    keyspace.attachments.visit(from: start.span, to: end) { record in
      first = Array(record.key[8...])
      return false
    }
    return first
  }
}
