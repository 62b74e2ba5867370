import RoostBase
import RoostWire

/// Quota checks, which keep one user from exhausting a shared table.
///
/// A non-admin user may use a default share of each table, or the amount in its `limit` rule. All
/// such users together must leave a reserve. An admin can always use as much as that reserve, even
/// if the table was filled while auth was off. With auth off, only the table's capacity applies.
extension ReplicatedState {
  /// Returns the error for a caller that may not use more of a resource, or `nil` if it may.
  ///
  /// `user` is the ID of the user to charge. Every limit may be exceeded by `overdraft`.
  func shortage(
    of resource: Resource,
    for principal: Principal,
    user: UInt64,
    overdraft: Int = 0
  ) -> Failure? {
    let capacity = capacity(of: resource)
    let isFull = quotas.total[resource] - overdraft >= capacity
    guard users.isAuthEnabled else {
      return isFull ? resource.failure(.table, limit: capacity) : nil
    }
    let usage = quotas.usage(of: resource, by: user) - overdraft
    if let quota = quota(resource.rule, of: principal, capacity: capacity), usage >= quota {
      return resource.failure(.user, limit: quota)
    }
    let reserve = StateLimits.adminReserve(of: capacity)
    if isAdmin(principal) {
      if usage < reserve { return nil }
    } else if quotas.ordinary[resource] - overdraft >= capacity - reserve {
      return resource.failure(.ordinaryUsers, limit: capacity - reserve)
    }
    return isFull ? resource.failure(.table, limit: capacity) : nil
  }

  /// Throws unless the caller may use more of a resource, and returns the user ID to charge.
  func requireCapacity(of resource: Resource, for caller: Caller) throws(Failure) -> UInt64 {
    let user = userID(of: caller.credential)
    if let failure = shortage(of: resource, for: caller.principal, user: user) { throw failure }
    return user
  }

  /// Throws unless a client may start another watch on a node that allows `capacity` watches.
  ///
  /// Watches aren't replicated, so the caller supplies the node's current counts.
  func requireWatchCapacity(
    for credential: Credential,
    userCount: Int,
    totalCount: Int,
    capacity: Int
  ) throws(Failure) {
    let principal = users.principal(with: credential, at: time.rawValue)
    if let quota = quota(.watches, of: principal, capacity: capacity), userCount >= quota {
      throw QuotaScope.user.failure(.quotaExceeded, limit: quota, of: "watches per node")
    }
    let reserve = isAdmin(principal) ? 0 : StateLimits.adminReserve(of: capacity)
    guard totalCount >= capacity - reserve else { return }
    let scope: QuotaScope = reserve == 0 ? .table : .ordinaryUsers
    throw scope.failure(.limitReached, limit: capacity - reserve, of: "watches per node")
  }

  /// Returns the principal's own quota, or `nil` if it has none.
  private func quota(_ rule: UserRule.Limit?, of principal: Principal, capacity: Int) -> Int? {
    guard let index = principal.userIndex else { return nil }
    if let rule, let limit = users.limit(rule, of: index) { return Int(clamping: limit) }
    return users.isAdmin(index) ? nil : StateLimits.defaultQuota(of: capacity)
  }

  /// Recomputes every user's usage from the tables.
  mutating func rebuildQuotas() {
    var ledger = QuotaLedger()
    ledger.reconcile(with: users)
    for slot in 0..<UInt32(sessions.slotCount) {
      guard let session = sessions[slot] else { continue }
      ledger.chargeSession(1, to: session.user, isNodeOwned: session.isNodeOwned)
      ledger.charge(session.replies.byteCount, of: .storedReplyBytes, to: session.user)
    }
    for slot in 0..<UInt32(leases.slots.slotCount) {
      if let lease = leases[slot] { ledger.charge(1, of: .leases, to: lease.user) }
    }
    for slot in 0..<UInt32(locks.lockRequests.slotCount) {
      guard let request = locks.lockRequests[slot] else { continue }
      let user = sessions.withElement(request.sessionSlot) { $0.user }
      ledger.charge(locks.entrySlots(slot).count, of: .locks, to: user)
    }
    replyCache.forEachReply { user, byteCount in
      ledger.chargeOneShot(1, byteCount: byteCount, to: user)
    }
    quotas = ledger
  }
}
