import RoostBase
import RoostWire

/// Commands that acquire, release, and revoke locks.
extension ReplicatedState {
  mutating func acquire(
    _ acquire: Acquire,
    by caller: Caller,
    into output: inout AppliedOutput
  ) throws(Failure) {
    guard let slot = caller.slot else { throw Failure(.sessionRequired) }
    try validateTargets(acquire.targets)
    let user = sessions.withElement(slot) { $0.user }
    // `shortage` checks whether there is room for one more lock. Lower the limits by the number of
    // other targets, so that all of them must fit.
    let margin = 1 - acquire.targets.count
    if let failure = shortage(of: .locks, for: caller.principal, user: user, margin: margin) {
      throw failure
    }
    guard locks.records.hasCapacityForBatch, locks.entries.hasCapacityForBatch else {
      throw Resource.locks.failure(.table, limit: locks.entries.count)
    }
    let claimed = acquire.isClaim ? immediateTarget(forClaim: acquire.targets[0]) : nil
    let isFree = acquire.isClaim ? claimed != nil : locks.isFree(acquire.targets, at: time)
    let requester = requester(of: acquire, by: caller)
    if !isFree { try checkCanWait(acquire, of: requester, by: caller) }
    let deadline = isFree ? .zero : time.adding(nanoseconds: acquire.wait.millisecondsAsNanoseconds)
    let request = LockRequest(
      session: caller.session,
      sessionSlot: slot,
      hasDedicatedSession: acquire.hasDedicatedSession && caller.sequence.rawValue == 1,
      sequence: caller.sequence.rawValue,
      owner: acquire.owner,
      parent: requester.parent,
      lockDelay: min(acquire.delay, CommandLimits.maxLockDelay) * 1_000_000,
      startTime: time,
      deadline: deadline
    )
    let requestSlot = locks.add(request, claimed.map { [$0] } ?? acquire.targets, isGranted: isFree)
    link(requestSlot, to: slot)
    quotas.charge(acquire.targets.count, of: .locks, to: user)
    guard !isFree else {
      _ = locks.grant(requestSlot, wasWaiting: false, at: time)
      return output.reply(.lock(locks.grantState(of: requestSlot)))
    }
    if deadline != .never {
      let id = locks.requests.id(ofSlot: requestSlot)
      schedule(Timer(time: deadline, kind: .lockWaitTimeout, id: id))
    }
    let position = queuePosition(of: requestSlot)
    output.reply(.lock(.waiting(ahead: position)))
    if acquire.isClaim, position == 0 { scheduleFirstClaim(under: acquire.targets[0].name) }
  }

  /// Throws if a lock is listed twice or its requested mode is incompatible with the existing lock.
  private func validateTargets(_ targets: [Acquire.Target]) throws(Failure) {
    for (index, target) in targets.enumerated() {
      if let lock = locks.lock(named: target.name) {
        guard locks.records.withElement(lock, { LockTable.isCompatible($0, target.mode) }) else {
          throw Failure(.lockModeMismatch, bytes: target.name)
        }
      }
      guard !targets[..<index].contains(where: { $0.name == target.name }) else {
        throw Failure(.lockAlreadyHeld, bytes: target.name)
      }
    }
  }

  /// Returns the origin of a request, ignoring a parent that the caller's session doesn't hold.
  private func requester(of acquire: Acquire, by caller: Caller) -> LockTable.Requester {
    let session = caller.session
    let parent = LockToken(acquire.parent)
    let parentSlot = parent == .zero ? nil : locks.findRequest(withToken: parent)
    let holdsParent = parentSlot.flatMap { locks.requests[$0]?.session } == session
    return LockTable.Requester(
      session: session,
      owner: acquire.owner,
      parent: holdsParent ? parent : .zero
    )
  }

  /// Throws if the request doesn't allow waiting or if waiting would deadlock.
  private mutating func checkCanWait(
    _ acquire: Acquire,
    of requester: LockTable.Requester,
    by caller: Caller
  ) throws(Failure) {
    let mayDeadlock = locks.mayDeadlock(acquire.targets, of: requester)
    if mayDeadlock {
      commandWork.charge(steps: 2 * min(locks.requests.count, LockTable.maxDeadlockVisits))
      if let name = locks.findHeldTarget(acquire.targets, of: requester) {
        throw Failure(.lockAlreadyHeld, bytes: name)
      }
    }
    guard acquire.wait > 0 else { throw Failure(.lockBusy, bytes: acquire.targets[0].name) }
    if mayDeadlock, let cycle = locks.findDeadlock(acquire.targets, of: requester) {
      throw Failure(.deadlock, bytes: encoded(cycle, for: caller.principal))
    }
  }

  /// Encodes a deadlock cycle for an error reply, as pairs of lock name and holding session.
  ///
  /// The cycle may pass through other users' locks, so names and sessions that the principal
  /// couldn't inspect are replaced with `?` and 0.
  private func encoded(_ cycle: [LockTable.WaitEdge], for principal: Principal) -> [UInt8] {
    var bytes: [UInt8] = []
    for edge in cycle {
      let name = permits(.inspectLock(edge.lock), principal) ? edge.lock : [UInt8(ascii: "?")]
      guard bytes.count + name.count + 10 <= Failure.byteLimit else { break }
      bytes.append(short: name)
      let holder = canInspect(edge.holder.asLease, principal) ? edge.holder : .zero
      holder.encode(into: &bytes)
    }
    return bytes
  }

  /// Returns the current state of a lock request.
  ///
  /// This lets a retry learn the state even after the client has acknowledged the original reply.
  func lockRequestState(of caller: Caller) -> LockState? {
    guard
      let requestSlot = locks.findRequest(
        sequence: caller.sequence.rawValue,
        session: caller.session
      ),
      let isWaiting = locks.requests[requestSlot]?.isWaiting
    else { return nil }
    if isWaiting { return .waiting(ahead: queuePosition(of: requestSlot)) }
    return locks.isRevoked(requestSlot) ? nil : locks.grantState(of: requestSlot)
  }

  private func queuePosition(of requestSlot: UInt32) -> UInt64 {
    var maxAhead = 0
    for entrySlot in locks.entrySlots(requestSlot) {
      guard let lock = locks.entries[entrySlot]?.lock else { continue }
      maxAhead = max(maxAhead, locks.records.withElement(lock) { $0.waiters.count - 1 })
    }
    return UInt64(maxAhead)
  }

  mutating func release(
    _ release: Release,
    by caller: Caller,
    into output: inout AppliedOutput
  ) throws(Failure) {
    guard let requestSlot = locks.findRequest(withToken: LockToken(release.token)),
      locks.requests[requestSlot]?.session == caller.session, caller.slot != nil,
      !locks.isRevoked(requestSlot)
    else { throw Failure(.lockNotHeld, bytes: release.name) }
    guard !release.name.isEmpty else {
      removeLockRequest(requestSlot, appliesDelay: false, into: &output)
      return output.reply(.released)
    }
    guard let lock = locks.lock(named: release.name),
      let entrySlot = locks.findEntry(of: requestSlot, in: lock)
    else { throw Failure(.lockNotHeld, bytes: release.name) }
    removeLockEntry(entrySlot, of: requestSlot)
    advanceQueues([lock], into: &output)
    output.reply(.released)
  }

  /// Returns the caller as if it had sent its request in the dedicated session of a grant.
  func holder(of fence: Fence, for caller: Caller) throws(Failure) -> Caller {
    guard isFenceValid(fence), let slot = locks.findRequest(of: fence),
      let request = locks.requests[slot]
    else { throw Failure(.lockNotHeld, bytes: fence.lock) }
    if let code = authorizationError(for: caller.principal, sessionSlot: request.sessionSlot) {
      throw Failure(code)
    }
    // Any other session may hold more locks, and its client is responsible for renewing it.
    guard request.hasDedicatedSession else { throw Failure(.sessionRequired) }
    var holder = caller
    holder.slot = request.sessionSlot
    holder.session = request.session
    return holder
  }

  /// Ensures that an earlier request of the caller's session holds no lock, now or later.
  mutating func cancelAcquire(
    _ sequence: SequenceNumber,
    by caller: Caller,
    into output: inout AppliedOutput
  ) throws(Failure) {
    guard let slot = caller.slot else { throw Failure(.sessionRequired) }
    // This command is inside the session's window, so an earlier request can't be beyond it.
    guard sequence < caller.sequence else { throw Failure(.malformed) }
    let session = caller.session
    if let requestSlot = locks.findRequest(sequence: sequence.rawValue, session: session) {
      if locks.requests.withElement(requestSlot, { $0.isWaiting }) {
        resolve(requestSlot, .failure(Failure(.lockCancelled)), into: &output)
      }
      // The client has never used the grant, so there is no work for a lock delay to outlast.
      removeLockRequest(requestSlot, appliesDelay: false, into: &output)
    } else {
      _ = updateReplies(of: slot) { $0.abortUnlessExecuted(sequence.rawValue) }
    }
    output.reply(.done)
  }

  /// Returns whether the caller may still use each of the grants with the given fencing tokens.
  mutating func statuses(
    ofGrants tokens: some Sequence<LockToken>,
    for caller: Caller
  ) -> [GrantStatus] {
    let grants = tokens.map { heldLocks(ofGrant: $0, in: caller.session) }
    let names = grants.flatMap(\.self)
    commandWork.charge(keys: names.count)
    let deniedNames = deniedLocks(among: names, for: caller.principal)
    return grants.map { names in
      if names.isEmpty { return .notHeld }
      return deniedNames.isDisjoint(with: names) ? .held : .denied
    }
  }

  private func heldLocks(ofGrant token: LockToken, in session: SessionID) -> [[UInt8]] {
    guard let requestSlot = locks.findRequest(withToken: token),
      locks.requests[requestSlot]?.session == session, !locks.isRevoked(requestSlot)
    else { return [] }
    return locks.entrySlots(requestSlot).map { entrySlot in
      locks.records.withElement(locks.entries.withElement(entrySlot) { $0.lock }) { $0.name }
    }
  }

  mutating func forceRelease(
    _ name: [UInt8],
    through knownToken: LockToken,
    into output: inout AppliedOutput
  ) throws(Failure) {
    guard let lock = locks.lock(named: name), let newestToken = locks.newestGrant(of: lock) else {
      throw Failure(.lockNotHeld, bytes: name)
    }
    guard locks.mayHaveGrant(of: lock, through: knownToken) else {
      throw Failure(.conditionFailed, detail: newestToken)
    }
    locks.records.update(lock) { $0.revokedThrough = min(knownToken, newestToken) }
    removeRevokedGrants(lock, into: &output)
    output.reply(.done)
  }

  /// Incrementally removes a lock's revoked grants and notifies their sessions, then grants the
  /// lock to its waiters.
  ///
  /// A fence names only one of its grant's locks, so the whole grant must end. Its other locks are
  /// released as if the session had expired.
  private mutating func removeRevokedGrants(_ lock: UInt32, into output: inout AppliedOutput) {
    var otherLocks: [UInt32] = []
    while let requestSlot = locks.firstRevokedRequest(of: lock) {
      guard stepsLeft > 0 else {
        scheduleAdvance(for: lock)
        return advanceQueues(otherLocks, into: &output)
      }
      if let request = locks.requests[requestSlot], let name = locks.records[lock]?.name {
        stepsLeft -= LockTable.stepsPerLock * request.entryCount
        output.push(
          .lockLost(token: request.token.rawValue, name: name),
          to: request.session,
          sequence: SequenceNumber(request.sequence)
        )
      }
      otherLocks += detachLockRequest(requestSlot, appliesDelay: true).filter { $0 != lock }
    }
    advanceQueues(otherLocks + [lock], into: &output)
  }

  mutating func scheduleAdvance(for lock: UInt32) {
    guard locks.records[lock]?.isAdvanceDue == false else { return }
    locks.records.update(lock) { $0.isAdvanceDue = true }
    let id = locks.records.id(ofSlot: lock)
    timers.insert(Timer(time: time, kind: .lockAdvance, id: id))
  }

  /// Returns whether the fencing token's grant still holds the lock and its session is alive.
  func isFenceValid(_ fence: Fence) -> Bool {
    guard let requestSlot = locks.findRequest(of: fence),
      let lock = locks.lock(named: fence.lock), locks.findEntry(of: requestSlot, in: lock) != nil,
      !locks.isRevoked(requestSlot), let session = locks.requests[requestSlot]?.session
    else { return false }
    return liveSession(session) != nil
  }

  /// The maximum number of tree lookups used to find a key's prefix binding.
  ///
  /// Only an adversarial set of prefixes can reach this limit.
  private static let maxBindingLookups = 64

  /// Returns the lock bound to the longest matching prefix of `key`, if any, and the number of
  /// lookups performed.
  ///
  /// The count is `Int.max` if the search hit the lookup limit.
  func binding(of key: [UInt8]) -> (lock: [UInt8]?, lookups: Int) {
    guard locks.bindings.count > 0 else { return (nil, 0) }
    let start: [UInt8] = []
    var searchKey = key
    var lookups = 0
    while lookups < Self.maxBindingLookups {
      lookups += 1
      var candidate: KeyRecord?
      locks.bindings.visit(from: start.span, to: searchKey + [0], isReverse: true) { record in
        candidate = record
        return false
      }
      guard let candidate else { return (nil, lookups) }
      let prefix = candidate.key
      if searchKey.starts(with: prefix) { return (candidate.value, lookups) }
      // Any matching binding must be a prefix of both keys, so retry with their common prefix.
      searchKey = Array(
        searchKey[..<RecordTreeNode.commonPrefixLength(prefix.span, searchKey.span)]
      )
    }
    return (nil, .max)
  }

  mutating func bind(_ bind: BindPrefix, into output: inout AppliedOutput) throws(Failure) {
    guard locks.bindings.count < limits.bindings else {
      throw Failure(.limitReached, detail: UInt64(limits.bindings))
    }
    locks.bindings.set(bind.prefix.span, bind.lock.span, KeyRecord.Metadata())
    output.reply(.done)
  }

  mutating func unbind(_ prefix: [UInt8], into output: inout AppliedOutput) {
    locks.bindings.remove(prefix.span)
    output.reply(.done)
  }
}

/// Granting, timing out, and removing lock requests.
extension ReplicatedState {
  /// Sends the final result of a waiting request to its session and caches it for retries.
  mutating func resolve(
    _ requestSlot: UInt32,
    _ reply: Reply,
    into output: inout AppliedOutput
  ) {
    guard let request = locks.requests[requestSlot] else { return }
    let bytes = reply.encoded()
    _ = updateReplies(of: request.sessionSlot) { session in
      // Replace the unacknowledged reply so that a retry receives the final result.
      if session.replies.remove(request.sequence) {
        session.replies.append(bytes.span, for: request.sequence)
      }
    }
    let sequence = SequenceNumber(request.sequence)
    output.push(.lockResolved(sequence, reply), to: request.session, sequence: sequence)
  }

  /// Grants released locks to their waiters, deferring any work that exceeds the step budget.
  mutating func advanceQueues(_ releasedLocks: [UInt32], into output: inout AppliedOutput) {
    let queues = claimQueues(affectedBy: releasedLocks)
    grantWaiters(of: releasedLocks, into: &output)
    if !queues.isEmpty { grantClaims(in: queues, into: &output) }
  }

  /// Grants locks to the waiters that aren't claims, and removes the locks that are unused.
  mutating func grantWaiters(of releasedLocks: [UInt32], into output: inout AppliedOutput) {
    var pendingLocks = releasedLocks
    let granted = locks.grantWaiters(
      &pendingLocks,
      steps: &stepsLeft,
      at: time,
      sessions: sessions,
      keyspace: keyspace
    )
    for requestSlot in granted {
      let token = locks.requests[requestSlot]?.token ?? .zero
      resolve(requestSlot, .lock(.granted(token: token.rawValue)), into: &output)
    }
    for lock in Set(pendingLocks).sorted() { scheduleAdvance(for: lock) }
  }

  /// Removes one of a request's entries, and removes the request if that was its last entry.
  private mutating func removeLockEntry(_ entrySlot: UInt32, of requestSlot: UInt32) {
    releaseQuota(1, of: requestSlot)
    guard locks.remove(entrySlot) else { return }
    unlink(requestSlot)
    locks.removeEmptyRequest(requestSlot)
  }

  /// Removes a request and passes its locks to the next waiters, optionally after the lock delay.
  mutating func removeLockRequest(
    _ requestSlot: UInt32,
    appliesDelay: Bool,
    into output: inout AppliedOutput
  ) {
    advanceQueues(detachLockRequest(requestSlot, appliesDelay: appliesDelay), into: &output)
  }

  /// Removes a request and returns its locks, whose queues the caller must advance.
  private mutating func detachLockRequest(_ requestSlot: UInt32, appliesDelay: Bool) -> [UInt32] {
    guard let removed = locks.requests[requestSlot] else { return [] }
    var releasedLocks: [UInt32] = []
    let delayDeadline =
      appliesDelay && !removed.isWaiting ? time.adding(nanoseconds: removed.lockDelay) : .zero
    for entrySlot in locks.entrySlots(requestSlot) {
      guard let lock = locks.entries[entrySlot]?.lock else { continue }
      releasedLocks.append(lock)
      let isRevoked = locks.records.withElement(lock) { removed.token <= $0.revokedThrough }
      if delayDeadline > time, !isRevoked {
        let user = sessions.withElement(removed.sessionSlot) { $0.user }
        applyLockDelay(lock, until: delayDeadline, charging: user)
      }
      _ = locks.remove(entrySlot)
    }
    releaseQuota(releasedLocks.count, of: requestSlot)
    unlink(requestSlot)
    locks.removeEmptyRequest(requestSlot)
    return releasedLocks
  }

  private mutating func releaseQuota(_ entryCount: Int, of requestSlot: UInt32) {
    let slot = locks.requests.withElement(requestSlot) { $0.sessionSlot }
    quotas.charge(-entryCount, of: .locks, to: sessions.withElement(slot) { $0.user })
  }

  private mutating func applyLockDelay(_ lock: UInt32, until: ClusterTime, charging user: UserID) {
    if locks.records[lock]?.delayUser == nil {
      locks.records.update(lock) { $0.delayUser = user }
      quotas.charge(1, of: .locks, to: user)
      timers.insert(Timer(time: until, kind: .lockDelay, id: locks.records.id(ofSlot: lock)))
    }
    locks.records.update(lock) { $0.delayDeadline = max($0.delayDeadline, until) }
  }

  private mutating func link(_ requestSlot: UInt32, to session: UInt32) {
    let next =
      sessions.update(session) { session in
        let next = session.firstLockRequest
        session.firstLockRequest = requestSlot
        session.lockRequestCount += 1
        return next
      } ?? LockTable.none
    locks.requests.update(requestSlot) { $0.nextInSession = next }
    if next != LockTable.none {
      locks.requests.update(next) { $0.previousInSession = requestSlot }
    }
  }

  private mutating func unlink(_ requestSlot: UInt32) {
    guard let removed = locks.requests[requestSlot] else { return }
    let previous = removed.previousInSession
    let next = removed.nextInSession
    _ = sessions.update(removed.sessionSlot) { session in
      session.lockRequestCount -= 1
      if previous == LockTable.none { session.firstLockRequest = next }
    }
    if previous != LockTable.none {
      locks.requests.update(previous) { $0.nextInSession = next }
    }
    if next != LockTable.none {
      locks.requests.update(next) { $0.previousInSession = previous }
    }
  }

  /// Fails a waiting lock request that has reached its deadline.
  mutating func expireWait(_ timer: Timer, into output: inout AppliedOutput) {
    guard let requestSlot = locks.requests.slot(of: timer.id),
      locks.requests[requestSlot]?.isWaiting == true
    else { return }
    // `processTimers` charges a timer the same regardless of its request's size, so charge here for
    // each lock after the first.
    let entryCount = locks.requests.withElement(requestSlot) { $0.entryCount }
    stepsLeft -= LockTable.stepsPerLock * (entryCount - 1)
    resolve(requestSlot, .failure(Failure(.lockTimedOut)), into: &output)
    removeLockRequest(requestSlot, appliesDelay: false, into: &output)
  }

  /// Resumes processing a lock after its lock delay ends or an earlier entry ran out of steps.
  mutating func handleLockTimer(_ timer: Timer, into output: inout AppliedOutput) {
    guard let lock = locks.records.slot(of: timer.id) else { return }
    let (user, deadline) = locks.records.withElement(lock) { ($0.delayUser, $0.delayDeadline) }
    if timer.kind == .lockDelay, deadline > timer.time {
      return timers.insert(Timer(time: deadline, kind: .lockDelay, id: timer.id))
    }
    if let user, timer.kind == .lockDelay {
      locks.records.update(lock) { $0.delayUser = nil }
      quotas.charge(-1, of: .locks, to: user)
    }
    if timer.kind == .lockAdvance { locks.records.update(lock) { $0.isAdvanceDue = false } }
    // Always allow at least one step to guarantee progress.
    stepsLeft = max(stepsLeft, 1)
    removeRevokedGrants(lock, into: &output)
  }
}

extension UInt64 {
  /// This value converted from milliseconds to nanoseconds, saturating on overflow.
  var millisecondsAsNanoseconds: UInt64 {
    let (product, overflow) = multipliedReportingOverflow(by: 1_000_000)
    return overflow ? .max : product
  }
}
