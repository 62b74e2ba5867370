import RoostBase
import RoostWire

/// Granting, renewing, revoking, and expiring leases.
extension ReplicatedState {
  /// Returns the lease's slot, or `nil` if the lease is unknown, expired, or revoked.
  func liveLease(_ id: LeaseNumber) -> UInt32? {
    guard let slot = leases.slot(of: id) else { return nil }
    return leases.withElement(slot) { $0.isTerminating || $0.deadline <= time }
      ? nil : slot
  }

  /// Creates a lease that is charged to `user` and returns its ID.
  private mutating func makeLease(
    ttl: TimeToLive,
    customID: LeaseNumber? = nil,
    owner: SessionID,
    user: UserID,
    isImplicit: Bool
  ) throws(Failure) -> LeaseNumber {
    guard leases.hasCapacity else { throw Resource.leases.failure(.table, limit: leases.count) }
    let deadline = try ttl.deadline(after: time)
    let slot = leases.insert(customID: customID, seed: idSeed) { id in
      LeaseRecord(
        id: id,
        ttl: ttl.nanoseconds,
        owner: owner,
        isImplicit: isImplicit,
        user: user,
        deadline: deadline
      )
    }
    quotas.charge(1, of: .leases, to: user)
    let generatedID = leases.slots.id(ofSlot: slot)
    schedule(Timer(time: deadline, kind: .leaseExpiry, id: generatedID))
    return customID ?? LeaseNumber(generatedID)
  }

  private mutating func removeLease(_ slot: UInt32) {
    if let lease = leases.remove(slot) { quotas.charge(-1, of: .leases, to: lease.user) }
  }

  /// Creates the lease for a key that is written with a TTL, and returns its ID.
  mutating func makeImplicitLease(
    ttl: TimeToLive,
    for key: [UInt8],
    by caller: Caller
  ) throws(Failure) -> LeaseNumber {
    let user = userID(of: caller.credential)
    if let failure = shortage(of: .leases, for: caller.principal, user: user) {
      // Replacing a key's TTL frees the old lease, so this kind of renewal needs no capacity.
      let old = keyspace.find(key.span).flatMap { leases.slot(of: $0.lease) }.flatMap { leases[$0] }
      guard let old, old.isImplicit, old.user == user else { throw failure }
    }
    return try makeLease(ttl: ttl, owner: caller.session, user: user, isImplicit: true)
  }

  mutating func grantLease(
    ttl: UInt64,
    customID: LeaseNumber? = nil,
    by caller: Caller,
    into output: inout AppliedOutput
  ) throws(Failure) {
    if let customID, !canAssign(customID, by: caller.principal) {
      throw Failure(.leaseExists, detail: customID)
    }
    let lifetime = try TimeToLive(milliseconds: ttl)
    try requireStorageSpace(for: caller.principal)
    let user = try requireCapacity(of: .leases, for: caller)
    let id = try makeLease(
      ttl: lifetime,
      customID: customID,
      owner: caller.session,
      user: user,
      isImplicit: false
    )
    output.reply(.leaseGranted(id: id.rawValue, ttl: ttl))
  }

  /// Returns whether a client may choose `id` for a new lease.
  ///
  /// The former owner of a generated ID may not know that it has expired. If another user could
  /// take the ID, that user would receive the former owner's renewals and keys.
  private func canAssign(_ id: LeaseNumber, by principal: Principal) -> Bool {
    guard leases.slot(of: id) == nil, sessions.slot(of: id.asSession) == nil else { return false }
    return isAdmin(principal)
      || !(leases.slots.mayHaveIssued(id.rawValue) || sessions.mayHaveIssued(id.rawValue))
  }

  /// Renews the leases that the caller owns, and throws if all of them belong to other users.
  mutating func renewLeases(
    _ ids: some Collection<LeaseNumber>,
    by caller: Caller,
    into output: inout AppliedOutput
  ) throws(Failure) {
    var results: [Bool] = []
    results.reserveCapacity(ids.count)
    let now = time
    let requiredUser = isAdmin(caller.principal) ? nil : userID(of: caller.credential)
    var foreignCount = 0
    for id in ids {
      guard let slot = liveLease(id) else {
        results.append(false)
        continue
      }
      let (user, isImplicit) = leases.withElement(slot) { ($0.user, $0.isImplicit) }
      let isForeign = user != requiredUser ?? user && !mayRenewImported(slot, by: caller)
      if isForeign { foreignCount += 1 }
      // Nobody inherits a removed user's leases, not even an admin.
      let isRenewed = !isForeign && !isImplicit && !quotas.isRemoved(user)
      if isRenewed {
        leases.update(slot) { $0.deadline = max($0.deadline, now.adding(nanoseconds: $0.ttl)) }
      }
      results.append(isRenewed)
    }
    guard foreignCount < max(ids.count, 1) else { throw Failure(.permissionDenied) }
    output.reply(.renewed(results))
  }

  private mutating func mayRenewImported(_ slot: UInt32, by caller: Caller) -> Bool {
    guard let lease = leases[slot], lease.isImported else { return false }
    commandWork.charge(keys: 8)
    return permits(.lease(lease.id), caller.principal)
  }

  /// Removes a lease and deletes all of its keys in one revision.
  mutating func revokeLease(
    _ id: LeaseNumber,
    by caller: Caller,
    into output: inout AppliedOutput
  ) throws(Failure) {
    guard let slot = liveLease(id), leases[slot]?.isImplicit == false else {
      throw Failure(.leaseNotFound, detail: id)
    }
    keyspace.begin(at: time)
    let context = ExecutionContext(caller: caller, maxKeys: 0)
    var execution = makeExecution(of: .revokeLease(id: id), in: context)
    guard keyCount(of: id) < keysPerStep else {
      pendingOperation = PendingOperation(execution: execution, range: nil, canPause: true)
      return
    }
    while !advance(&execution, into: &output.replyBytes) {}
    commandWork.charge(bytes: execution.context.work.spent)
  }

  /// Deletes a batch of a lease's keys, and removes the lease once it has none.
  mutating func continueRevoking(
    _ id: LeaseNumber,
    _ execution: inout Execution,
    into output: inout [UInt8]
  ) {
    let keys = attachedKeys(of: id, limit: keysPerStep)
    for key in keys { keyspace.remove(key.span) }
    execution.context.work.charge(keys: 8 * keys.count)
    guard keys.count < keysPerStep else { return }
    if let slot = leases.slot(of: id) { removeLease(slot) }
    let revision = keyspace.hasChanges ? keyspace.pendingRevision : keyspace.revision
    let count = UInt64(keyspace.transactionChanges.count)
    Reply.deleted(DeleteReply(revision: revision, count: count)).encode(into: &output)
    execution.phase = .committing(position: execution.firstChange)
  }

  private func attachedKeys(of owner: LeaseNumber, limit: Int) -> [[UInt8]] {
    let start = MVCCStore.attachmentKey(owner)
    var keys: [[UInt8]] = []
    keyspace.attachments.visit(from: start.span, to: KeyRange(prefix: start).end) { record in
      keys.append(Array(record.key[8...]))
      return keys.count < limit
    }
    return keys
  }

  /// Deletes the keys attached to a lease or session and returns whether all of them were deleted.
  ///
  /// Each key costs one step of `stepsLeft`, and deletion stops when that budget runs out.
  mutating func removeKeys(of owner: LeaseNumber) -> Bool {
    let limit = max(stepsLeft, 1)
    let keys = attachedKeys(of: owner, limit: limit + 1)
    keyspace.begin(at: time)
    for key in keys.prefix(limit) { keyspace.remove(key.span) }
    commit()
    stepsLeft -= min(keys.count, limit)
    return keys.count <= limit
  }

  /// Commits the current command's changes as a revision and removes orphaned leases.
  mutating func commit() {
    guard keyspace.hasChanges else { return }
    removeOrphanedLeases(of: keyspace.transactionChanges)
    keyspace.commit()
  }

  /// Removes the leases that the given changes have orphaned: an implicit lease that lost its key,
  /// or a removed user's lease that lost its last key.
  mutating func removeOrphanedLeases(of changes: Range<UInt64>) {
    for position in changes {
      let (oldLease, newLease) = keyspace.changes.leases(around: position)
      guard oldLease != .zero, oldLease != newLease, let slot = leases.slot(of: oldLease) else {
        continue
      }
      if leases.withElement(slot, { $0.isImplicit }) || isAbandoned(slot) { removeLease(slot) }
    }
  }

  /// Returns whether the lease was created by a write with a TTL.
  func isImplicitLease(_ id: LeaseNumber) -> Bool {
    guard let slot = leases.slot(of: id) else { return false }
    return leases.withElement(slot) { $0.isImplicit }
  }

  /// Returns whether a lease belongs to a removed user and has no keys.
  ///
  /// Such a lease can't be protecting a lock holder, so it needn't last until its deadline.
  private func isAbandoned(_ slot: UInt32) -> Bool {
    leases.withElement(slot) { quotas.isRemoved($0.user) && keyCount(of: $0.id) == 0 }
  }

  /// Starts a pass over the leases if removed users have left any behind.
  mutating func scheduleLeaseSweep() {
    guard quotas.total[.leases] < leases.count else { return }
    timers.insert(Timer(time: time, kind: .leaseSweep, id: 0))
  }

  /// Removes abandoned leases from `start` on, scheduling a timer to continue if the step budget
  /// runs out.
  ///
  /// Skipping a lease of an existing user is cheap, so 16 of them count as one step.
  mutating func sweepLeases(from start: Int) {
    var next = start
    var unitsLeft = 16 * max(stepsLeft, 1)
    defer { stepsLeft = max(unitsLeft, 0) / 16 }
    while let slot = leases.slots.firstUsed(from: next).map({ UInt32($0) }) {
      guard unitsLeft > 0 else {
        return timers.insert(Timer(time: time, kind: .leaseSweep, id: UInt64(slot)))
      }
      unitsLeft -= leases.withElement(slot) { quotas.isRemoved($0.user) } ? 16 : 1
      if isAbandoned(slot) { removeLease(slot) }
      next = Int(slot) + 1
    }
  }

  /// Removes any of the given newly created leases that have no attached keys.
  mutating func removeUnusedLeases(_ ids: [LeaseNumber]) {
    for id in ids {
      guard keyCount(of: id) == 0, let slot = leases.slot(of: id) else { continue }
      removeLease(slot)
    }
  }

  /// Expires a lease, or reschedules its timer if it has been renewed.
  mutating func handleLeaseTimer(_ timer: Timer) {
    guard let slot = leases.slots.slot(of: timer.id), let lease = leases[slot], !lease.isTerminating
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
    _ = timers.popFirst()
    removeKeysAndLease(slot)
  }

  /// Deletes the keys of an expired lease and then the lease, scheduling a timer to
  /// continue if the step budget runs out.
  mutating func removeKeysAndLease(_ slot: UInt32) {
    let generatedID = leases.slots.id(ofSlot: slot)
    guard removeKeys(of: leases.withElement(slot) { $0.id }) else {
      return timers.insert(Timer(time: time, kind: .leaseReap, id: generatedID))
    }
    removeLease(slot)
  }
}
