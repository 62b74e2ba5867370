package import RoostBase
import RoostWire

/// A lock request that the client must clean up in the background.
///
/// Cleanup is needed in two cases. An acquire may have failed or been canceled on the client while
/// the cluster can still execute it. Or a release may have received no reply.
struct AbandonedAcquire: Equatable, Sendable {
  /// The acquire's sequence number, or 0 if only a release remains to be done.
  let sequence: SequenceNumber
  /// The lock's name, or empty if the request covers several locks.
  let name: [UInt8]
}

/// A grant that the application holds.
struct HeldGrant: Equatable, Sendable {
  let token: UInt64
  /// The names of the grant's locks that haven't been released.
  var names: [[UInt8]]
  /// The loss to report if a check fails, which the client's own abandoned unlock can also cause.
  var loss = ClientNotice.Loss.forced
}

/// Tracking of queued acquires, abandoned acquires, and held grants.
extension ClientMachine {
  // MARK: Queued acquires

  /// Sets aside an acquire that the server has added to a lock's wait queue.
  ///
  /// The call stays parked until its result arrives as an event on the same connection.
  mutating func park(_ id: CallID, at index: Int, now: Instant) {
    guard let request = calls[id]?.request else { return }
    calls[id]?.queuedEndpoint = index
    calls[id]?.noQuorumSince = nil
    calls[id]?.rejection = nil
    move(id, to: .parked)
    updateWindow(of: request.session) { $0.markSkippable(request.sequence) }
    guard case .open(let activeSession) = session else { return }
    // Resend periodically, because the event can be lost if the node fails.
    deadlines.set(id, at: now.advanced(by: max(activeSession.ttl, .seconds(10))))
  }

  /// Resends the acquires that were waiting for an event from the given endpoint.
  mutating func resendParked(for index: Int) {
    var next = calls.first(of: parkedQueue)
    while let id = next {
      next = calls.next(after: id)
      if calls[id]?.queuedEndpoint == index { move(id, to: .waiting) }
    }
  }

  /// Completes an acquire with its final reply, which can overtake the reply that queued it.
  mutating func completeAcquire(
    _ sequence: SequenceNumber,
    _ reply: Reply,
    now: Instant,
    into effects: inout ClientEffects
  ) {
    guard let id = acquireCalls[sequence] else { return }
    finish(id, with: .replied(reply.encoded()), now: now, into: &effects)
  }

  // MARK: Abandoned acquires

  /// Starts cleaning up an abandoned acquire by looking up its outcome.
  mutating func cleanUp(_ acquire: Acquire, _ request: Outcome, now: Instant) {
    guard isOpen(request.session) else { return }
    let name = acquire.targets.count == 1 && !acquire.isClaim ? acquire.targets[0].name : []
    let acquire = AbandonedAcquire(sequence: request.sequence, name: name)
    cleanUp(acquire, with: .outcome(request), now: now)
  }

  /// Retries an unacknowledged release in the background.
  ///
  /// Otherwise, the session would hold the lock for the lifetime of the client.
  mutating func cleanUp(_ release: Release, sentIn session: SessionID?, now: Instant) {
    guard session == nil || session == openSession else { return }
    removeHeldLock(release.token, release.name)
    let grant = AbandonedAcquire(sequence: .zero, name: release.name)
    cleanUp(grant, with: .release(release), now: now)
  }

  private mutating func cleanUp(_ acquire: AbandonedAcquire, with command: Command, now: Instant) {
    guard case .open(let activeSession) = session else { return }
    let deadline = now.advanced(by: activeSession.ttl)
    _ = add(.command(command), for: .lockCleanup(acquire), deadline: deadline)
  }

  /// Continues cleanup by releasing the lock if it was granted, or canceling the request if it may
  /// still be queued.
  mutating func continueCleanup(
    _ acquire: AbandonedAcquire,
    _ call: PendingCall,
    _ result: CallResult,
    now: Instant
  ) {
    guard case .command(let command) = call.kind else { return }
    guard case .replied(let body) = result else {
      // The request may hold the lock until the session ends, so keep retrying.
      return cleanUp(acquire, with: command, now: now)
    }
    switch try? Reply(decodingAll: body) {
    case .outcome(.executed(.lock(.granted(let token)))), .lock(.granted(let token)),
      .outcome(.executed(.lock(.claimed(let token, _)))), .lock(.claimed(let token, _)):
      let release = Release(token: token, name: acquire.name)
      cleanUp(acquire, with: .release(release), now: now)
    case .outcome(.waiting), .outcome(.discarded):
      cleanUp(acquire, with: .cancelAcquire(acquire.sequence), now: now)
    default: break
    }
  }

  // MARK: Held grants

  /// The local time until which the session and its grants are known to be valid, or `nil` if no
  /// session is open.
  package var validityDeadline: Instant? {
    if case .open(let activeSession) = session { activeSession.validUntil } else { nil }
  }

  /// Returns whether the grant with the given fencing token is known to be held.
  package func holds(_ token: UInt64) -> Bool { heldGrants.contains { $0.token == token } }

  /// Returns the time at which grants must be reported as lost unless the session is renewed.
  ///
  /// This leaves their holders a tenth of the TTL to stop.
  func lockLossDeadline(_ activeSession: OpenClientSession) -> Instant {
    let margin = (activeSession.ttl / 10).wholeNanoseconds
    let expiry = activeSession.validUntil.nanoseconds
    return Instant(nanoseconds: expiry > margin ? expiry - margin : 0)
  }

  /// Updates the latest revision, held grants, and session state from an application call's result.
  mutating func recordResult(
    _ call: PendingCall,
    _ result: CallResult,
    now: Instant,
    into effects: inout ClientEffects
  ) {
    if case .failed(let failure) = result, failure.mayHaveExecuted {
      for index in heldGrants.indices where call.mayRelease(heldGrants[index].token) {
        heldGrants[index].loss = .unproven
      }
    }
    guard case .replied(let body) = result, call.pinnedEndpoint == nil else { return }
    if let revision = Reply.revision(in: body) { newestRevision = max(newestRevision, revision) }
    guard case .command(let command) = call.kind else { return }
    switch command {
    case .acquire(let acquire):
      switch try? Reply(decodingAll: body) {
      case .lock(.granted(let token)):
        didGrant(token, acquire.targets.map(\.name), to: call, into: &effects)
      case .lock(.claimed(let token, let key)): didGrant(token, [key], to: call, into: &effects)
      default: return
      }
    case .operation, .machineTransaction:
      guard !heldGrants.isEmpty, let operation = command.keyOperation,
        operation.contains({ $0 == CommandKind.unlock.rawValue }),
        let reply = try? Reply(decodingAll: body)
      else { return }
      for fence in operation.unlockedFences(in: reply) { removeHeldLock(fence.token, []) }
    case .release(let release): didRelease(release, try? Reply(decodingAll: body))
    case .closeSession:
      guard case .done = try? Reply(decodingAll: body) else { return }
      heldGrants = []
      endSession(now: now, into: &effects)
    default: return
    }
  }

  private mutating func didGrant(
    _ token: UInt64,
    _ names: [[UInt8]],
    to call: PendingCall,
    into effects: inout ClientEffects
  ) {
    guard let request = call.request, isOpen(request.session) else {
      return effects.notices.append(.lockLost(token: token, .sessionEnded))
    }
    heldGrants.append(HeldGrant(token: token, names: names))
  }

  private mutating func didRelease(_ release: Release, _ reply: Reply?) {
    switch reply {
    case .released, .failure: removeHeldLock(release.token, release.name)
    default: return
    }
  }

  private mutating func removeHeldLock(_ token: UInt64, _ name: [UInt8]) {
    guard let index = heldGrants.firstIndex(where: { $0.token == token }) else { return }
    heldGrants[index].names.removeAll { $0 == name }
    if name.isEmpty || heldGrants[index].names.isEmpty { heldGrants.remove(at: index) }
  }

  // MARK: Lost grants

  /// Asks the cluster, in one query, whether the next few grants still hold their locks.
  ///
  /// The event that reports a forced release is sent only once. The client misses it if it is
  /// disconnected, if its node catches up from a snapshot, or if the event overtakes the grant.
  mutating func checkGrants(deadline: Instant) {
    let grants = Array(heldGrants.prefix(settings.grantsPerRenewal))
    guard !grants.isEmpty else { return }
    heldGrants = Array(heldGrants.dropFirst(grants.count)) + grants
    check(grants, deadline: deadline)
  }

  private mutating func check(_ grants: [HeldGrant], deadline: Instant) {
    let checks = grants.map { grant in
      let compares = [Compare(.lockHeld(Fence(lock: grant.names.first ?? [], token: grant.token)))]
      return Operation.transaction(TransactionOperation(compares: compares, then: []))
    }
    let query = Query.transaction(TransactionOperation(then: checks))
    _ = add(.query(.linearizable, query), for: .grantCheck(grants), deadline: deadline)
  }

  mutating func didCheck(
    _ grants: [HeldGrant],
    _ result: CallResult,
    now: Instant,
    into effects: inout ClientEffects
  ) {
    // A check also fails after the session has expired or the client has released the lock.
    guard let validityDeadline, now < validityDeadline, case .replied(let body) = result
    else { return }
    switch try? Reply(decodingAll: body) {
    case .transaction(let reply):
      for case (let grant, .transaction(let check)) in zip(grants, reply.results) {
        if !check.succeeded, isInUse(grant) { dropGrant(grant.token, grant.loss, into: &effects) }
      }
    case .failure(let failure) where failure.code == .permissionDenied:
      for grant in grants where isInUse(grant) {
        // The client would never learn of a revocation. The reply doesn't say which lock is denied.
        guard grants.count > 1 else { return dropGrant(grant.token, .unproven, into: &effects) }
        check([grant], deadline: validityDeadline)
      }
    default: break
    }
  }

  /// Returns whether all of a grant's locks are still held, and no release is pending.
  private func isInUse(_ grant: HeldGrant) -> Bool {
    heldGrants.contains(grant) && !calls.ids.contains { calls[$0]?.mayRelease(grant.token) == true }
  }

  /// Reports the loss of an entire grant, if it is held.
  mutating func dropGrant(
    _ token: UInt64,
    _ loss: ClientNotice.Loss,
    into effects: inout ClientEffects
  ) {
    guard let index = heldGrants.firstIndex(where: { $0.token == token }) else { return }
    heldGrants.remove(at: index)
    effects.notices.append(.lockLost(token: token, loss))
  }

  mutating func expireUnconfirmedGrants(
    _ activeSession: OpenClientSession,
    now: Instant,
    into effects: inout ClientEffects
  ) {
    guard !heldGrants.isEmpty, now >= lockLossDeadline(activeSession) else { return }
    dropAllGrants(.unproven, into: &effects)
  }

  mutating func dropAllGrants(_ loss: ClientNotice.Loss, into effects: inout ClientEffects) {
    for grant in heldGrants { effects.notices.append(.lockLost(token: grant.token, loss)) }
    heldGrants = []
  }
}
