import RoostBase
import RoostWire

/// Sending, retrying, and completing calls.
extension ClientMachine {
  // MARK: Queues

  /// Adds an unsent call to the appropriate queue.
  mutating func enqueue(_ id: CallID) {
    guard let call = calls[id] else { return }
    if let pinned = call.pinnedEndpoint {
      move(id, to: .pinned(pinned))
    } else if needsSequenceNumber(call) {
      move(id, to: .awaitingSequence)
    } else {
      move(id, to: .waiting)
    }
  }

  mutating func move(_ id: CallID, to location: PendingCall.Location) {
    guard let oldLocation = calls[id]?.location else { return }
    switch oldLocation {
    case .none: break
    case .waiting: calls.remove(id, from: &sendQueue)
    case .awaitingSequence: calls.remove(id, from: &awaitingSequence)
    case .awaitingRetry: calls.remove(id, from: &retryQueue)
    case .parked:
      if let index = calls[id]?.queuedEndpoint { endpoints[index].listenerCount -= 1 }
      calls.remove(id, from: &parkedQueue)
    case .withheld: calls.remove(id, from: &withheldQueue)
    case .pinned(let index): calls.remove(id, from: &endpoints[index].pinned)
    case .sent(let index):
      calls.remove(id, from: &endpoints[index].inFlight)
      if calls[id]?.pinnedEndpoint == nil {
        endpoints[index].inFlightCounts.movable -= 1
      } else {
        endpoints[index].inFlightCounts.pinned -= 1
      }
      if calls[id]?.isLarge == true { endpoints[index].inFlightCounts.large -= 1 }
    }
    calls[id]?.location = location
    switch location {
    case .none: break
    case .waiting: calls.append(id, to: &sendQueue)
    case .awaitingSequence: calls.append(id, to: &awaitingSequence)
    case .awaitingRetry: calls.append(id, to: &retryQueue)
    case .parked:
      if let index = calls[id]?.queuedEndpoint { endpoints[index].listenerCount += 1 }
      calls.append(id, to: &parkedQueue)
    case .withheld: calls.append(id, to: &withheldQueue)
    case .pinned(let index): calls.append(id, to: &endpoints[index].pinned)
    case .sent(let index): calls.append(id, to: &endpoints[index].inFlight)
    }
  }

  // MARK: Sending

  mutating func sendQueuedCalls(now: Instant, into effects: inout ClientEffects) {
    for index in listedIndices {
      guard let link = usableLink(of: index) else { continue }
      while let id = calls.first(of: endpoints[index].pinned) {
        send(id, to: index, on: link, now: now, into: &effects)
      }
      guard index == selector.preferred else { continue }
      while let id = calls.first(of: sendQueue) {
        send(id, to: index, on: link, now: now, into: &effects)
      }
      while let id = calls.first(of: awaitingSequence), assignSequenceNumber(for: id) {
        send(id, to: index, on: link, now: now, into: &effects)
      }
    }
  }

  private mutating func send(
    _ id: CallID,
    to index: Int,
    on link: LinkID,
    now: Instant,
    into effects: inout ClientEffects
  ) {
    // On an idle connection, measure the idle timeout from this request, not from the last
    // response.
    if !endpoints[index].isBusy { endpoints[index].lastReceivedAt = now }
    if endpoints[index].inFlight.isEmpty, !endpoints[index].hasOverdueResponse {
      endpoints[index].inFlightSince = now
    }
    move(id, to: .sent(index))
    recordAttempt(of: id, through: index, now: now)
    guard let call = calls[id] else { return }
    // The periodic probe is due only after a call has been in flight for a full interval. A local
    // read, or a read with a short timeout, ends sooner, so send a probe along with the read.
    // Otherwise, a client that makes only such reads wouldn't notice that its node has fallen
    // behind.
    if call.frameKind == .query,
      now.nanoseconds(since: endpoints[index].lastProbeAt) >= settings.probeIntervalNanoseconds
    {
      sendProbe(to: index, now: now, into: &effects)
    }
    var byteCount = 0
    effects.send(on: link) { bytes in
      let start = bytes.beginFrame(call.frameKind, correlationID: id.rawValue)
      call.encode(call.identity, newest: newestRevision, into: &bytes)
      byteCount = bytes.count - start - FrameHeader.byteCount
      guard byteCount <= Request.byteLimit else { return bytes.removeSubrange(start...) }
      bytes.endFrame(startedAt: start)
      guard byteCount > PendingCall.largeByteCount, case .session(let session, _, _) = call.identity
      else { return }
      // On a slow link, the periodic session renewals wait behind large requests, and the session
      // could expire. Send an extra renewal ahead of each large request.
      let renewal = Request(.backgroundRenewal(in: session), .keepAlive)
      var frame: [UInt8] = []
      frame.appendFrame(.request, correlationID: 0) { renewal.encode(into: &$0) }
      bytes.insert(contentsOf: frame, at: start)
    }
    if call.pinnedEndpoint == nil {
      endpoints[index].inFlightCounts.movable += 1
    } else {
      endpoints[index].inFlightCounts.pinned += 1
    }
    if byteCount > PendingCall.largeByteCount {
      calls[id]?.isLarge = true
      endpoints[index].inFlightCounts.large += 1
    }
    guard byteCount > Request.byteLimit else { return }
    let failure = Failure(.tooLarge, detail: UInt64(Request.byteLimit))
    finish(id, with: .replied(failure.encoded()), now: now, into: &effects)
  }

  private mutating func recordAttempt(of id: CallID, through index: Int, now: Instant) {
    assertInvariant(
      calls[id].map { now < $0.deadline || $0.purpose != .application } ?? true,
      "an application's call must end by its deadline"
    )
    if calls[id]?.sentAt == nil { calls[id]?.sentAt = now }
    calls[id]?.sendCount += 1
    calls[id]?.lastEndpoint = index
    if calls[id]?.isCommand == true, calls[id]?.identity == nil {
      let identity = unsequencedIdentity(for: id, through: index, now: now)
      calls[id]?.identity = identity
    }
  }

  private mutating func unsequencedIdentity(
    for id: CallID,
    through index: Int,
    now: Instant
  ) -> RequestIdentity {
    if calls[id]?.isIdempotent == true, case .open(let activeSession) = session {
      // Renewals are idempotent, so they need no sequence number. No caller waits for a renewal
      // that the client's own timer started, so mark it as one that may share a later log write.
      guard calls[id]?.purpose == .application else {
        return .backgroundRenewal(in: activeSession.id)
      }
      return .session(activeSession.id, .zero, firstIncomplete: .zero)
    }
    let oneShot = OneShotID(random: &random)
    let remainingNanoseconds = calls[id]?.deadline.nanoseconds(since: now) ?? 0
    // Keep the request ID valid for two seconds past the call's deadline, so that the cluster still
    // deduplicates a last-moment retry.
    let paddedLifetime = remainingNanoseconds.addingReportingOverflow(2_000_000_000)
    let limit = settings.oneShotLifetime.wholeNanoseconds
    let lifetime = paddedLifetime.overflow ? limit : min(paddedLifetime.partialValue, limit)
    let time = endpoints[index].clusterTime(now: now)
    return .oneShot(oneShot, expiry: ClusterTime(time.rawValue &+ lifetime))
  }

  // MARK: Responses

  /// Completes or retries a call based on a response from any endpoint.
  mutating func handleResponse(
    _ id: CallID,
    _ body: [UInt8],
    from index: Int,
    now: Instant,
    into effects: inout ClientEffects
  ) {
    guard let call = calls[id], call.location != .withheld else { return }
    // A call that must go to one endpoint, such as a status request, has its own response type
    // instead of `Reply`, so pass the body on without checking it for an error.
    if call.pinnedEndpoint != nil {
      return finish(id, with: .replied(body), now: now, into: &effects)
    }
    guard let failure = Self.failure(in: body) else {
      return didSucceed(id, body, from: index, now: now, into: &effects)
    }
    didReject(id, call, with: failure.code)
    switch failure.code {
    case .notLeader, .shuttingDown, .busy, .leadershipLost, .noQuorum, .diverged, .notMember,
      .replicaTooStale, .halted:
      retry(id, after: failure, from: index, now: now, into: &effects)
    case .timedOut:
      // The node's disk is full, but the request is in its log and may still commit at any time.
      calls[id]?.hasUnknownOutcome = true
      guard settings.failsFast else { return scheduleRetry(id, now: now) }
      finish(id, .timedOut, now: now, into: &effects)
    case .oneShotExpired where !call.hasUnknownOutcome,
      .oneShotTooFarAhead where !call.hasUnknownOutcome:
      // The client misjudged cluster time: the node was stale, or the clock paused while there was
      // no leader. Nothing was executed under this request ID, so retry with a new ID.
      endpoints[index].clusterTime = ClusterTime(failure.detail)
      endpoints[index].openedAt = now
      calls[id]?.identity = nil
      scheduleRetry(id, now: now)
    // Keep the request ID: an in-flight attempt could be accepted once cluster time catches up.
    case .oneShotTooFarAhead: scheduleRetry(id, now: now)
    case .oneShotExpired:
      // An earlier attempt may have been executed, but its deduplication record has expired.
      finish(id, .timedOut, now: now, into: &effects)
    case .sessionExpired where call.isCommand:
      // This attempt wasn't executed, so only earlier attempts can make the outcome unknown.
      move(id, to: .none)
      handleSessionExpired(for: call, now: now, into: &effects)
      finish(id, .sessionEnded, now: now, into: &effects)
    case .rateLimited: scheduleRetry(id, now: now)
    case .storedReplyLimit where call.request != nil:
      refreshAcknowledgment(id)
      scheduleRetry(id, now: now)
    case .alreadyAcknowledged where call.queuedEndpoint != nil:
      // The acquire has left the lock's wait queue and holds no lock, but the cluster has discarded
      // its result. The client can't tell whether the wait failed or the lock was granted and then
      // revoked.
      finish(id, .timedOut, now: now, into: &effects)
    default: handle(failure, of: id, call, now: now, into: &effects)
    }
  }

  /// Records the error of a call's latest attempt.
  private mutating func didReject(_ id: CallID, _ call: PendingCall, with code: ErrorCode) {
    calls[id]?.rejection = code
    if call.purpose == .openSession { sessionRejection = code }
    // The cluster keeps a session's replies from its first incomplete request onward. If the client
    // has abandoned that request, the retry must acknowledge it so that the cluster can discard the
    // later replies and make room.
    if code == .windowExceeded || code == .overloaded { refreshAcknowledgment(id) }
  }

  /// Ends or retries a call after an error that needs no change to the request or the endpoint.
  private mutating func handle(
    _ failure: Failure,
    of id: CallID,
    _ call: PendingCall,
    now: Instant,
    into effects: inout ClientEffects
  ) {
    if !failure.code.isDefinite(for: call.frameKind) {
      // Giving up would block the lock's waiters for the rest of the session.
      if call.purpose == .lockCleanup { return scheduleRetry(id, now: now) }
      // This rejection doesn't show whether an earlier attempt was executed. Retry until the
      // cluster returns the request's result.
      if failure.code.scope == .transientRejection, call.mayBeInLog || call.release != nil {
        return scheduleRetry(id, now: now)
      }
      if call.mayBeInLog, !call.isIdempotent {
        return finish(id, .rejected(failure), now: now, into: &effects)
      }
      if call.release != nil { cleanUp(after: call, now: now) }
    }
    finish(id, with: .replied(failure.encoded()), now: now, into: &effects)
  }

  /// Decodes an error reply, or returns `nil` if the reply indicates success.
  private static func failure(in body: [UInt8]) -> Failure? {
    guard body.count >= 2, body[0] != 0 || body[1] != 0 else { return nil }
    return try? Failure(decodingAll: body)
  }

  private mutating func didSucceed(
    _ id: CallID,
    _ body: [UInt8],
    from index: Int,
    now: Instant,
    into effects: inout ClientEffects
  ) {
    // A later timeout must not be blamed on an outage that has ended.
    endpoints[index].failure = nil
    guard calls[id]?.acquire != nil, let reply = try? Reply(decodingAll: body) else {
      return finish(id, with: .replied(body), now: now, into: &effects)
    }
    if case .lock(.waiting) = reply { return park(id, at: index, now: now) }
    completeAcquire(id, with: reply, now: now, into: &effects)
  }

  private mutating func retry(
    _ id: CallID,
    after failure: Failure,
    from index: Int,
    now: Instant,
    into effects: inout ClientEffects
  ) {
    defer { failIfWithoutQuorum(id, now: now, into: &effects) }
    if failure.code.execution == .unknown { calls[id]?.hasUnknownOutcome = true }
    if [.noQuorum, .notLeader, .replicaTooStale].contains(failure.code) {
      if settings.failsFast, calls[id]?.noQuorumSince == nil, calls[id]?.queuedEndpoint == nil {
        calls[id]?.noQuorumSince = now
        deadlines.set(id, at: now.advanced(by: settings.quorumTimeout))
      }
      endpoints[index].failure = EndpointFailure(failure.code.message)
    } else {
      calls[id]?.noQuorumSince = nil
      if failure.code == .halted || failure.code == .notMember {
        endpoints[index].failure = EndpointFailure(failure.code.message)
      }
    }
    scheduleRetry(id, now: now)
    // Every member forwards writes to the same halted leader. Another endpoint wouldn't help.
    if failure.code == .halted, calls[id]?.isCommand == true { return }
    if failure.code == .notLeader, failure.detail != 0 {
      let leader = endpoint(of: NodeID(failure.detail))
      select(after: .didRedirectHere, at: leader, now: now, into: &effects)
    } else if [.notLeader, .noQuorum, .leadershipLost].contains(failure.code) {
      select(afterRejection: .didMissLeader, at: index, now: now, into: &effects)
    } else {
      select(afterRejection: .didRefuse, at: index, now: now, into: &effects)
    }
  }

  private mutating func scheduleRetry(_ id: CallID, now: Instant) {
    let retryAt = now.advanced(by: settings.retryDelay)
    if let call = calls[id], call.purpose == .application, !call.mayBeInLog, call.isMutation {
      // So far, the mutation is known not to have executed. If a retry were still in flight at the
      // deadline, the outcome would be unknown, so close to the deadline, let the call time out
      // without another attempt.
      let margin = min(now.nanoseconds(since: call.sentAt ?? now) / 20, 200_000_000)
      if retryAt.advanced(by: .nanoseconds(margin)) >= call.deadline { return move(id, to: .none) }
    }
    calls[id]?.retryAt = retryAt
    move(id, to: .awaitingRetry)
  }

  mutating func enqueueDueRetries(now: Instant) {
    while let id = calls.first(of: retryQueue), let call = calls[id], now >= call.retryAt {
      move(id, to: call.pinnedEndpoint.map { .pinned($0) } ?? .waiting)
    }
  }

  // MARK: Completion

  /// Handles expired call deadlines, quorum timeouts, and the timers of acquires.
  mutating func processDeadlines(now: Instant, into effects: inout ClientEffects) {
    while let timer = deadlines.first, now >= timer.time {
      deadlines.removeFirst()
      guard let call = calls[timer.call] else { continue }
      if now >= call.deadline {
        if case .sent(let index) = call.location { endpoints[index].hasOverdueResponse = true }
        finish(timer.call, .timedOut, now: now, into: &effects)
      } else if let grant = call.withheldGrant {
        if now >= grant.deadline { deliver(grant, now: now, into: &effects) }
      } else {
        failIfWithoutQuorum(timer.call, now: now, into: &effects)
        if calls[timer.call]?.location == .parked { move(timer.call, to: .waiting) }
      }
    }
  }

  /// Fails a call if nodes have been rejecting it for the quorum timeout.
  ///
  /// If a mutation has an attempt in flight, failing now would make its outcome unknown. It first
  /// waits for that reply, for as long as a connection may be silent. If its node has a leader
  /// by then, the attempt is merely slow, like a membership change, and keeps its full deadline.
  private mutating func failIfWithoutQuorum(
    _ id: CallID,
    now: Instant,
    into effects: inout ClientEffects
  ) {
    guard let call = calls[id], let since = call.noQuorumSince,
      now >= since.advanced(by: settings.quorumTimeout)
    else { return }
    let latest = since.advanced(by: settings.quorumTimeout + settings.idleTimeout * 2)
    if case .sent(let index) = call.location, call.isMutation {
      guard now >= latest else { return deadlines.set(id, at: latest) }
      guard !endpoints[index].hasLeader else {
        calls[id]?.noQuorumSince = nil
        return
      }
    }
    finish(id, .noQuorum, now: now, into: &effects)
  }

  /// Fails the calls that can't be delivered after the endpoint at `index` has failed.
  ///
  /// These are the calls that must go to that endpoint, plus any queued calls that have used up
  /// their connection attempts.
  mutating func failUnreachableCalls(_ index: Int, now: Instant, into effects: inout ClientEffects)
  {
    while let id = calls.first(of: endpoints[index].pinned) {
      finish(id, .unreachable, now: now, into: &effects)
    }
    guard settings.failsFast else { return }
    let rounds = completedRounds
    for queue in [sendQueue, awaitingSequence, retryQueue] {
      var next = calls.first(of: queue)
      while let id = next {
        next = calls.next(after: id)
        // An acquire that is already in a lock's wait queue keeps waiting through an outage.
        guard let call = calls[id], rounds >= call.rounds + 2, call.queuedEndpoint == nil else {
          continue
        }
        finish(id, .unreachable, now: now, into: &effects)
      }
    }
  }

  private func failure(of id: CallID, _ reason: CallFailure.Reason) -> CallFailure {
    let call = calls[id]
    var isSent = false
    if case .sent = call?.location { isSent = true }
    var isUncertain = isSent || call?.hasUnknownOutcome == true
    if call?.queuedEndpoint != nil {
      switch reason {
      // In these cases, a queued acquire leaves no lock behind. Either it ended with its session,
      // or `cleanUp(after:now:)` cancels it.
      case .sessionEnded, .rejected: isUncertain = false
      case .unreachable, .noQuorum, .timedOut, .cancelled, .closed: isUncertain = true
      }
    }
    var failure = CallFailure(
      reason: reason,
      mayHaveExecuted: isUncertain && call?.isMutation == true,
      endpoints: reports,
      request: call?.request
    )
    failure.rejection = call?.location == .awaitingSequence ? sessionRejection : call?.rejection
    return failure
  }

  mutating func finish(
    _ id: CallID,
    _ reason: CallFailure.Reason,
    now: Instant,
    into effects: inout ClientEffects
  ) {
    let failure = failure(of: id, reason)
    finish(id, with: .failed(failure), now: now, into: &effects)
  }

  /// Removes a call, updates the session's sequence window, and delivers the result.
  mutating func finish(
    _ id: CallID,
    with result: CallResult,
    now: Instant,
    into effects: inout ClientEffects
  ) {
    guard let call = calls[id] else { return }
    move(id, to: .none)
    calls.remove(id)
    releaseSequenceNumber(of: call, result)
    if case .failed = result { cleanUp(after: call, now: now) }
    switch call.purpose {
    case .application:
      recordResult(call, result, now: now, into: &effects)
      effects.results.append((id, result, call.sendCount, call.lastEndpoint))
    case .openSession: didOpenSession(call, result, now: now, into: &effects)
    case .renewal: didRenew(call, result, now: now, into: &effects)
    case .renewLeases(let ids): didRenew(ids, call, result, now: now, into: &effects)
    case .lockCleanup: break
    }
  }
}
