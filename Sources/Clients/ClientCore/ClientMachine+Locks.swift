package import RoostBase
import RoostWire

/// Tracking of queued acquires, abandoned acquires, and held grants.
extension ClientMachine {
  // MARK: Queued acquires

  /// Sets aside an acquire that the server has added to a lock's wait queue.
  ///
  /// The call stays parked until its result arrives as an event on the same connection.
  mutating func park(_ id: CallID, at index: Int, now: Instant) {
    guard let request = calls[id]?.request else { return }
    // A call that is already parked must stop counting as a listener of its previous endpoint.
    move(id, to: .none)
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
  ///
  /// After an outage, a grant can arrive before the session has been renewed. The client can't yet
  /// prove that the session is valid, so it would have to report the grant as lost at once.
  /// Instead, it withholds the grant from the application until a renewal confirms it, the grant is
  /// lost, or one TTL has passed. Without that time limit, a client whose renewals execute but
  /// always time out would hold the lock forever.
  mutating func completeAcquire(
    _ id: CallID,
    with reply: Reply,
    now: Instant,
    into effects: inout ClientEffects
  ) {
    guard let call = calls[id], call.location != .withheld else { return }
    guard let token = reply.grantedToken, case .open(let state) = session,
      let request = call.request, request.session == state.id, now >= lockLossDeadline(state)
    else { return finish(id, with: .replied(reply.encoded()), now: now, into: &effects) }
    let deadline = now.advanced(by: state.ttl)
    move(id, to: .withheld)
    calls[id]?.withheldGrant = WithheldGrant(
      call: id,
      token: token,
      reply: reply.encoded(),
      deadline: deadline
    )
    // If the call times out or is canceled now, it has been executed.
    calls[id]?.hasUnknownOutcome = true
    calls[id]?.rejection = nil
    updateWindow(of: request.session) { $0.markSkippable(request.sequence) }
    deadlines.set(id, at: deadline)
  }

  // MARK: Withheld grants

  /// The grants that are waiting for the session to be renewed, oldest first.
  var withheldGrants: [WithheldGrant] {
    guard let first = calls.first(of: withheldQueue) else { return [] }
    return sequence(first: first, next: calls.next).compactMap { calls[$0]?.withheldGrant }
  }

  /// Completes the acquire of a withheld grant, which then counts as held.
  mutating func deliver(_ grant: WithheldGrant, now: Instant, into effects: inout ClientEffects) {
    finish(grant.call, with: .replied(grant.reply), now: now, into: &effects)
  }

  // MARK: Abandoned calls

  /// Ensures that a call that ended without a result leaves no lock behind.
  ///
  /// Otherwise, the session would hold the lock for the lifetime of the client.
  mutating func cleanUp(after call: PendingCall, now: Instant) {
    guard case .open(let state) = session, call.request?.session ?? state.id == state.id else {
      return
    }
    var cleanup = call.kind
    switch call.kind {
    case .command(.acquire):
      guard let request = call.request else { return }
      cleanup = .command(.cancelAcquire(request.sequence))
    case .command(.release(let release)): heldGrants.remove(release.token, name: release.name)
    case .command(.cancelAcquire): break
    default: return
    }
    // A pending call keeps the session's sequence window from sliding past it, so the cleanup needs
    // a deadline. If it times out, this method runs again and starts another with a new sequence
    // number.
    _ = add(cleanup, for: .lockCleanup, deadline: now.advanced(by: state.ttl))
  }

  // MARK: Held grants

  /// The local time until which the session and its grants are known to be valid, or `nil` if no
  /// session is open.
  package var validityDeadline: Instant? {
    if case .open(let activeSession) = session { activeSession.validUntil } else { nil }
  }

  /// Returns whether the grant with the given fencing token is known to be held.
  package func holds(_ token: UInt64) -> Bool { heldGrants.contains(token) }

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
      for token in call.releasedTokens(among: heldGrants) { heldGrants.didAbandonUnlock(of: token) }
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
        !operation.unlockedTokens.isEmpty,
        let reply = try? Reply(decodingAll: body)
      else { return }
      for fence in operation.unlockedFences(in: reply) { heldGrants.remove(fence.token) }
    case .release(let release): didRelease(release, try? Reply(decodingAll: body))
    case .closeSession:
      guard case .done = try? Reply(decodingAll: body) else { return }
      heldGrants = HeldGrants()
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
    heldGrants.add(token, names: names)
  }

  private mutating func didRelease(_ release: Release, _ reply: Reply?) {
    switch reply {
    case .released, .failure: heldGrants.remove(release.token, name: release.name)
    default: return
    }
  }

  // MARK: Lost grants

  /// The command that renews the session, and asks whether the next few grants are still held.
  ///
  /// The event that reports a forced release is sent only once. The client misses it if it is
  /// disconnected, if its node catches up from a snapshot, or if the event overtakes the grant.
  var renewalCommand: Command {
    var tokens = withheldGrants.prefix(settings.grantsPerRenewal).map(\.token)
    tokens += heldGrants.tokens.prefix(settings.grantsPerRenewal - tokens.count)
    return tokens.isEmpty ? .keepAlive : .keepAliveWithGrants(tokens)
  }

  /// Reports the grants that a renewal has found to be lost, and moves the others to the back.
  mutating func didCheckGrants(
    _ tokens: [UInt64],
    _ statuses: [GrantStatus],
    into effects: inout ClientEffects
  ) {
    heldGrants.didCheck(tokens)
    let lost = zip(tokens, statuses).filter { $1 != .held && holds($0) }
    guard !lost.isEmpty else { return }
    // A pending call may have released the grant.
    let released = Set(calls.ids.flatMap { calls[$0]?.releasedTokens(among: heldGrants) ?? [] })
    for (token, status) in lost where !released.contains(token) {
      guard let loss = heldGrants.loss(of: token) else { continue }
      dropGrant(token, status == .denied ? .unproven : loss, into: &effects)
    }
  }

  /// Reports the loss of an entire grant, if it is held.
  mutating func dropGrant(
    _ token: UInt64,
    _ loss: ClientNotice.Loss,
    into effects: inout ClientEffects
  ) {
    guard holds(token) else { return }
    heldGrants.remove(token)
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

  package mutating func dropAllGrants(_ loss: ClientNotice.Loss, into effects: inout ClientEffects)
  {
    for token in heldGrants.tokens { effects.notices.append(.lockLost(token: token, loss)) }
    heldGrants = HeldGrants()
  }
}
