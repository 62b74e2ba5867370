import RoostBase
package import RoostWire

/// Commands that open, renew, and close sessions.
extension ReplicatedState {
  /// The seed for a new session or lease ID.
  ///
  /// An entry's time counts nanoseconds from a random start, so it differs between clusters that
  /// have the same history. It is also the same in a salvage that has lost earlier entries.
  var idSeed: UInt64 { applyInjectedBug(toIDSeed: time.rawValue) }

  /// Returns the session's slot, or `nil` if it is unknown, closed, or past its deadline.
  func liveSession(_ id: SessionID) -> UInt32? {
    sessions.liveSlot(of: id, at: time)
  }

  /// Returns the estimated time until the first session or lease that a command renews expires.
  ///
  /// The result is `nil` if the command renews nothing that is live.
  package func timeToExpiry(renewedBy command: Command, in session: SessionID) -> Duration? {
    let deadline: ClusterTime? =
      switch command {
      case .keepAlive, .keepAliveWithGrants:
        liveSession(session).map { sessions.withElement($0) { $0.deadline } }
      case .renewLeases(let ids):
        ids.compactMap { liveLease(LeaseNumber($0)) }.compactMap { leases[$0]?.deadline }.min()
      default: nil
      }
    return deadline.map { .nanoseconds($0.rawValue) - .nanoseconds(estimatedTime.rawValue) }
  }

  mutating func openSession(
    _ request: OpenSession,
    by caller: Caller,
    into output: inout AppliedOutput
  ) throws(Failure) {
    let ttl = try TimeToLive(milliseconds: request.ttl)
    let user = try requireCapacity(of: .sessions, for: caller)
    let slot = try insertSession(ttl: ttl, label: request.label, user: user, isNodeOwned: false)
    let session = SessionID(sessions.id(ofSlot: slot))
    output.reply(.sessionOpened(OpenSessionReply(session: session, ttl: request.ttl, time: time)))
  }

  /// Adds a node's session, which doesn't count toward any session quota, and returns its slot.
  ///
  /// These sessions have a limit of their own. Their replies still count as the user's.
  mutating func insertNodeSession(ttl: TimeToLive, user: UserID) throws(Failure) -> UInt32 {
    guard quotas.nodeSessionCount < limits.sessions else {
      throw Resource.sessions.failure(.table, limit: limits.sessions)
    }
    return try insertSession(ttl: ttl, label: [], user: user, isNodeOwned: true)
  }

  private mutating func insertSession(
    ttl: TimeToLive,
    label: [UInt8],
    user: UserID,
    isNodeOwned: Bool
  ) throws(Failure) -> UInt32 {
    guard sessions.hasCapacity else {
      throw Resource.sessions.failure(.table, limit: sessions.count)
    }
    let deadline = try ttl.deadline(after: time)
    // Keys attach to leases and sessions by ID, so skip IDs that a client assigned to a lease.
    let isTaken = { [leases] (id: UInt64) in leases.isCustomID(LeaseNumber(id)) }
    let slot = sessions.insert(avoiding: isTaken, seed: idSeed) { id in
      Session(id: SessionID(id), ttl: ttl.nanoseconds, label: label, user: user, deadline: deadline)
    }
    if isNodeOwned { sessions.update(slot) { $0.isNodeOwned = true } }
    quotas.chargeSession(1, to: user, isNodeOwned: isNodeOwned)
    schedule(Timer(time: deadline, kind: .sessionExpiry, id: sessions.id(ofSlot: slot)))
    return slot
  }

  mutating func keepAlive(_ caller: Caller) throws(Failure) {
    guard let slot = caller.slot else { throw Failure(.sessionRequired) }
    // Nobody inherits a removed user's session, even if auth has been turned off since.
    guard !quotas.isRemoved(sessions.withElement(slot) { $0.user }) else {
      throw Failure(.permissionDenied)
    }
    let now = time
    _ = sessions.update(slot) { session in
      session.deadline = max(session.deadline, now.adding(nanoseconds: session.ttl))
    }
  }

  mutating func closeSession(_ caller: Caller, into output: inout AppliedOutput) throws(Failure) {
    guard let slot = caller.slot else { throw Failure(.sessionRequired) }
    guard permits(.deleteAttachedKeys(caller.session.asLease), caller.principal) else {
      throw Failure(.permissionDenied)
    }
    endSession(slot, isClean: true)
    reapSession(slot, into: &output)
    output.reply(.done)
  }

  /// Marks a session as terminating so that its later requests are rejected.
  private mutating func endSession(_ slot: UInt32, isClean: Bool) {
    _ = updateReplies(of: slot) { session in
      session.isTerminating = true
      session.didExpire = !isClean
      session.replies = StoredReplies()
    }
  }

  /// Reports a request's outcome, aborting the request if it hasn't executed yet.
  mutating func reportOutcome(_ outcome: Outcome, into output: inout AppliedOutput) throws(Failure)
  {
    let sequence = outcome.sequence.rawValue
    guard let slot = liveSession(outcome.session) else {
      return output.reply(.outcome(.discarded))
    }
    let firstIncomplete = sessions.withElement(slot) { $0.firstIncomplete }
    guard sequence >= firstIncomplete else { return output.reply(.outcome(.discarded)) }
    // Each abort is cached as a reply, so limit aborts to the request window.
    guard sequence - firstIncomplete < limits.requestWindow else {
      throw Failure(.windowExceeded)
    }
    var cachedReply: [UInt8] = []
    let isStored = sessions.withElement(slot) { session in
      session.replies.append(replyTo: sequence, to: &cachedReply)
    }
    // The reply to `outcome` wraps the original reply and is cached in turn. Limit its size,
    // because a client could grow it without end by repeatedly asking for the outcome of the last
    // `outcome`.
    guard cachedReply.count <= Request.byteLimit + 4096 else { throw Failure(.replyTooLarge) }
    if isStored { return ReplyWriter.appendOutcome(of: cachedReply, to: &output.replyBytes) }
    guard mayStoreEssentialReply(in: slot) else { throw Failure(.windowExceeded) }
    _ = updateReplies(of: slot) { $0.abortUnlessExecuted(sequence) }
    output.reply(.outcome(.aborted))
  }
}

/// Timer processing, which is limited to a fixed number of steps per entry.
extension ReplicatedState {
  /// Fires due timers until the step budget runs out, leaving the rest for the next entry.
  mutating func processTimers(into output: inout AppliedOutput) {
    let firstChange = keyspace.changes.nextPosition
    defer { if output.auditLevel == .writes { auditExpirations(from: firstChange, into: &output) } }
    replyCache.removeExpired(at: time, limit: limits.cleanupSteps, quotas: &quotas)
    stepsLeft = limits.cleanupSteps
    while stepsLeft > 0, let timer = timers.first, timer.time <= time {
      stepsLeft -= 1
      switch timer.kind {
      case .sessionExpiry: handleSessionTimer(timer)
      case .leaseExpiry: handleLeaseTimer(timer)
      case .sessionReap:
        _ = timers.popFirst()
        guard let slot = sessions.slot(of: timer.id) else { continue }
        reapSession(slot, into: &output)
      case .leaseReap:
        _ = timers.popFirst()
        if let slot = leases.slots.slot(of: timer.id) { removeKeysAndLease(slot) }
      case .leaseSweep:
        _ = timers.popFirst()
        sweepLeases(from: Int(clamping: timer.id))
      case .lockWaitTimeout:
        _ = timers.popFirst()
        expireWait(timer, into: &output)
      case .lockDelay, .lockAdvance:
        _ = timers.popFirst()
        handleLockTimer(timer, into: &output)
      }
    }
  }

  /// Adds a timer for a command's new session, lease, or waiting lock request.
  ///
  /// Removing such an object leaves its timer in the heap, possibly for a year. To keep the heap
  /// proportional to the tables, this samples it for stale timers once they are the majority.
  mutating func schedule(_ timer: Timer) {
    let liveCount = sessions.count + leases.count + locks.requests.count + locks.records.count
    if timers.count > 2 * liveCount + limits.spareTimers {
      var random = SplitMix64(seed: outputHash ^ timer.id ^ timer.time.rawValue)
      for _ in 0..<min(8, timers.count) {
        let index = Int(random.below(UInt64(timers.count)))
        if currentDeadline(of: timers.element(at: index)) == nil { timers.remove(at: index) }
      }
    }
    timers.insert(timer)
  }

  /// Removes or reschedules stale timers at the top of the heap so that ``nextDeadline`` is
  /// accurate.
  mutating func pruneStaleTimers() {
    for _ in 0..<limits.cleanupSteps {
      guard let timer = timers.first, timer.time > time else { return }
      guard let fireTime = currentDeadline(of: timer) else {
        _ = timers.popFirst()
        continue
      }
      guard fireTime > timer.time else { return }
      timers.replaceFirst(with: Timer(time: fireTime, kind: timer.kind, id: timer.id))
    }
  }

  /// Returns the timer's up-to-date deadline, or `nil` if the timer is no longer needed.
  private func currentDeadline(of timer: Timer) -> ClusterTime? {
    switch timer.kind {
    case .sessionExpiry:
      guard let slot = sessions.slot(of: timer.id) else { return nil }
      return sessions.withElement(slot) { $0.isTerminating ? nil : $0.deadline }
    case .leaseExpiry:
      guard let slot = leases.slots.slot(of: timer.id) else { return nil }
      return leases.withElement(slot) { $0.isTerminating ? nil : $0.deadline }
    case .lockWaitTimeout:
      guard let slot = locks.requests.slot(of: timer.id) else { return nil }
      return locks.requests.withElement(slot) { $0.isWaiting ? timer.time : nil }
    case .lockDelay:
      guard let slot = locks.records.slot(of: timer.id) else { return nil }
      return locks.records.withElement(slot) { $0.delayDeadline }
    case .lockAdvance:
      return locks.records.slot(of: timer.id) == nil ? nil : timer.time
    case .sessionReap, .leaseReap, .leaseSweep: return timer.time
    }
  }

  private mutating func handleSessionTimer(_ timer: Timer) {
    guard let slot = sessions.slot(of: timer.id),
      let (deadline, isEnding) = sessions[slot].map({ ($0.deadline, $0.isTerminating) }), !isEnding
    else {
      _ = timers.popFirst()
      return
    }
    guard deadline <= timer.time else {
      return timers.replaceFirst(with: Timer(time: deadline, kind: .sessionExpiry, id: timer.id))
    }
    timers.replaceFirst(with: Timer(time: time, kind: .sessionReap, id: timer.id))
    endSession(slot, isClean: false)
  }

  /// Incrementally removes a terminating session's lock requests and keys, then the session itself.
  private mutating func reapSession(_ slot: UInt32, into output: inout AppliedOutput) {
    let id = SessionID(sessions.id(ofSlot: slot))
    let appliesDelay = sessions.withElement(slot) { $0.didExpire }
    stepsLeft = max(stepsLeft, 1)
    while stepsLeft > 0 {
      let requestSlot = sessions.withElement(slot) { $0.firstLockRequest }
      guard requestSlot != LockTable.none else { break }
      stepsLeft -= LockTable.stepsPerLock * (locks.requests[requestSlot]?.entryCount ?? 1)
      removeLockRequest(requestSlot, appliesDelay: appliesDelay, into: &output)
    }
    if stepsLeft > 0, removeKeys(of: id.asLease) {
      guard let session = sessions.remove(slot) else { return }
      quotas.chargeSession(-1, to: session.user, isNodeOwned: session.isNodeOwned)
    } else {
      timers.insert(Timer(time: time, kind: .sessionReap, id: id.rawValue))
    }
  }
}

extension UInt64 {
  /// Returns the sum, saturating at `UInt64.max` on overflow.
  func addingSaturating(_ other: UInt64) -> UInt64 {
    let (sum, overflow) = addingReportingOverflow(other)
    return overflow ? .max : sum
  }
}
