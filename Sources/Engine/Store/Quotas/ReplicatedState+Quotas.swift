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
  /// `user` is the ID of the user to charge. `margin` is added to every limit, and may be negative.
  func shortage(
    of resource: Resource,
    for principal: Principal,
    user: UserID,
    margin: Int = 0
  ) -> Failure? {
    let capacity = capacity(of: resource)
    let isFull = quotas.total[resource] - margin >= capacity
    guard users.isAuthEnabled else {
      return isFull ? resource.failure(.table, limit: capacity) : nil
    }
    let usage = quotas.usage(of: resource, by: user) - margin
    let shared = resource == .leases ? min(capacity, sharedLeaseCapacity) : capacity
    if let quota = quota(resource.rule, of: principal, capacity: shared), usage >= quota {
      return resource.failure(.user, limit: quota)
    }
    let ordinaryLimit = shared - StateLimits.adminReserve(of: shared)
    var excess = margin
    if resource == .storedReplyBytes, isFull || quotas.ordinary[resource] >= ordinaryLimit {
      // Small and essential replies are stored even if their user is over its quota. Leave that
      // excess out of the totals, so that it doesn't take the other users' room.
      let share = StateLimits.defaultQuota(of: capacity) + limits.replyBytes
      excess += quotas.excess(of: resource, over: share)
    }
    if mayUseReserves(principal) {
      if usage < StateLimits.adminReserve(of: capacity) { return nil }
    } else if quotas.ordinary[resource] - excess >= ordinaryLimit {
      return resource.failure(.ordinaryUsers, limit: ordinaryLimit)
    }
    guard quotas.total[resource] - excess >= capacity else { return nil }
    return resource.failure(.table, limit: capacity)
  }

  /// The number of leases that take half of the storage quota, which the users share.
  ///
  /// Granting a lease needs no permission, so leases alone must not be able to fill the store. A
  /// key with a TTL takes more memory than its lease, so such keys still can.
  private var sharedLeaseCapacity: Int { Int(settings.quota / 2 / Self.leaseFootprint) }

  /// Returns whether the principal may use the capacity that is reserved for admins.
  ///
  /// A delegated request skips permission checks, but has the limits of its user.
  func mayUseReserves(_ principal: Principal) -> Bool {
    principal.userIndex.map { users.isAdmin($0) } ?? principal.isUnrestricted
  }

  /// Throws unless the caller may use more of a resource, and returns the user ID to charge.
  func requireCapacity(of resource: Resource, for caller: Caller) throws(Failure) -> UserID {
    let user = userID(of: caller.credential)
    if let failure = shortage(of: resource, for: caller.principal, user: user) { throw failure }
    return user
  }

  /// Throws if a `limit watches` rule allows no more than the user's `count` on this node.
  func requireWatchQuota(for credential: Credential, count: Int) throws(Failure) {
    guard let index = users.principal(with: credential, at: time).userIndex,
      let limit = users.limit(.watches, of: index), count >= limit
    else { return }
    throw QuotaScope.user.failure(.quotaExceeded, limit: Int(limit), of: "watches per node")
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
    for slot in 0..<UInt32(locks.requests.slotCount) {
      guard let request = locks.requests[slot] else { continue }
      let user = sessions.withElement(request.sessionSlot) { $0.user }
      ledger.charge(locks.entrySlots(slot).count, of: .locks, to: user)
    }
    for slot in 0..<UInt32(locks.records.slotCount) {
      if let user = locks.records[slot]?.delayUser { ledger.charge(1, of: .locks, to: user) }
    }
    replyCache.forEachReply { user, byteCount in
      ledger.chargeOneShot(1, byteCount: byteCount, to: user)
    }
    quotas = ledger
  }
}
