import RoostBase
import RoostWire

/// Granting, renewing, revoking, and expiring leases.
extension ReplicatedState {
  /// Returns the lease's slot, or `nil` if the lease is unknown, expired, or revoked.
  func liveLease(_ id: UInt64) -> UInt32? {
    guard let slot = leases.slot(of: id) else { return nil }
    return leases.withElement(slot) { $0.isTerminating || $0.deadline <= time.rawValue }
      ? nil : slot
  }

  /// Creates a lease that lasts for `ttl` milliseconds and returns its ID.
  mutating func makeLease(
    ttl: UInt64,
    customID: UInt64? = nil,
    owner: SessionID,
    user: UInt64 = 0,
    isImplicit: Bool
  ) throws(Failure) -> UInt64 {
    guard let deadline = deadline(ttl: ttl) else { throw Failure(.invalidTTL, detail: ttl) }
    guard leases.count < limits.leases, leases.hasCapacity else {
      throw Failure(.limitReached, detail: UInt64(limits.leases))
    }
    let id = leases.insert(customID: customID) { id in
      LeaseRecord(
        id: id,
        ttl: ttl * 1_000_000,
        owner: owner.rawValue,
        isImplicit: isImplicit,
        user: user,
        deadline: deadline
      )
    }
    timers.insert(Timer(time: deadline, kind: .leaseExpiry, id: id))
    return id
  }

  mutating func grantLease(
    ttl: UInt64,
    customID: UInt64? = nil,
    by caller: Caller,
    into output: inout AppliedOutput
  ) throws(Failure) {
    if let customID, leases.slot(of: customID) != nil || sessions.slot(of: customID) != nil {
      throw Failure(.leaseExists, detail: customID)
    }
    let id = try makeLease(
      ttl: ttl,
      customID: customID,
      owner: caller.session,
      user: userID(of: caller.credential),
      isImplicit: false
    )
    output.reply(.leaseGranted(id: id, ttl: ttl))
  }

  mutating func renewLeases(_ ids: [UInt64], into output: inout AppliedOutput) {
    var results: [Bool] = []
    results.reserveCapacity(ids.count)
    let now = time.rawValue
    for id in ids {
      guard let slot = liveLease(id) else {
        results.append(false)
        continue
      }
      let isRenewed = leases.update(slot) { lease in
        guard !lease.isImplicit else { return false }
        lease.deadline = max(lease.deadline, now.addingSaturating(lease.ttl))
        return true
      }
      results.append(isRenewed == true)
    }
    output.reply(.renewed(results))
  }

  mutating func revokeLease(_ id: UInt64, into output: inout AppliedOutput) throws(Failure) {
    guard let slot = liveLease(id), leases[slot]?.isImplicit == false else {
      throw Failure(.leaseNotFound, detail: id)
    }
    leases.update(slot) { $0.isTerminating = true }
    if !removeKeys(of: id) {
      timers.insert(Timer(time: time.rawValue, kind: .leaseReap, id: id))
    } else {
      leases.remove(slot)
    }
    output.reply(.done)
  }

  /// Deletes the keys attached to a lease or session and returns whether all of them were deleted.
  ///
  /// Each key costs one step of `stepsLeft`, and deletion stops when that budget runs out.
  mutating func removeKeys(of owner: UInt64) -> Bool {
    let limit = max(stepsLeft, 1)
    let start = MVCCStore.attachmentKey(owner)
    let end = KeyRange(prefix: start).end
    var keys: [[UInt8]] = []
    keyspace.attachments.visit(from: start.span, to: end) { record in
      guard keys.count <= limit else { return false }
      keys.append(Array(record.key[8...]))
      return true
    }
    keyspace.begin(at: time.rawValue)
    for key in keys.prefix(limit) { keyspace.remove(key.span) }
    commit()
    stepsLeft -= min(keys.count, limit)
    return keys.count <= limit
  }

  /// Commits the current command's changes as a revision and removes orphaned implicit leases.
  mutating func commit() {
    guard keyspace.hasChanges else { return }
    for position in keyspace.transactionChanges {
      let (oldLease, newLease) = keyspace.changes.leases(around: position)
      if oldLease != 0, oldLease != newLease { removeLeaseIfImplicit(oldLease) }
    }
    keyspace.commit()
  }

  /// Returns whether the lease was created by a write with a TTL.
  func isImplicitLease(_ id: UInt64) -> Bool {
    guard let slot = leases.slot(of: id) else { return false }
    return leases.withElement(slot) { $0.isImplicit }
  }

  /// Removes an implicit lease after its only key has been deleted or detached.
  mutating func removeLeaseIfImplicit(_ id: UInt64) {
    guard isImplicitLease(id), let slot = leases.slot(of: id) else { return }
    leases.remove(slot)
  }

  /// Removes any of the given newly created leases that have no attached keys.
  mutating func removeUnusedLeases(_ ids: [UInt64]) {
    for id in ids {
      let start = MVCCStore.attachmentKey(id)
      guard keyspace.attachments.liveCount(from: start.span, to: KeyRange(prefix: start).end) == 0,
        let slot = leases.slot(of: id)
      else { continue }
      leases.remove(slot)
    }
  }

  /// Expires a lease, or reschedules its timer if it has been renewed.
  mutating func handleLeaseTimer(_ timer: Timer) {
    guard let slot = leases.slot(of: timer.id), let lease = leases[slot], !lease.isTerminating
    else {
      _ = timers.popFirst()
      return
    }
    guard lease.deadline <= timer.time else {
      return timers.replaceFirst(
        with: Timer(time: lease.deadline, kind: .leaseExpiry, id: timer.id)
      )
    }
    leases.update(slot) { $0.isTerminating = true }
    reapLease(timer, slot)
  }

  /// Deletes the keys of an expired or revoked lease, scheduling a timer to continue if the step
  /// budget runs out.
  mutating func reapLease(_ timer: Timer, _ slot: UInt32) {
    _ = timers.popFirst()
    if removeKeys(of: timer.id) {
      leases.remove(slot)
    } else {
      timers.insert(Timer(time: time.rawValue, kind: .leaseReap, id: timer.id))
    }
  }
}
