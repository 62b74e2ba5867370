import RoostBase
package import RoostWire

/// The state of the client's session, which assigns sequence numbers to requests.
enum ClientSession: Sendable {
  case none
  /// An `openSession` request is pending.
  case opening
  case open(OpenClientSession)
}

/// A session that the cluster has opened for this client.
struct OpenClientSession: Sendable {
  let id: SessionID
  let ttl: Duration
  var window: SequenceWindow
  var renewAt: Instant
  /// The local time until which the session is guaranteed not to expire.
  var validUntil: Instant
  var renewal: CallID?
}

/// Session lifecycle management.
///
/// The first command opens a session, which is then renewed periodically. A request never moves
/// from one session to another.
extension ClientMachine {
  /// The current session ID, or `nil` if no session is open.
  package var openSession: SessionID? {
    if case .open(let state) = session { state.id } else { nil }
  }

  mutating func advanceSession(now: Instant, into effects: inout ClientEffects) {
    guard case .session(let ttl) = settings.identity else { return }
    switch session {
    case .opening: return
    case .none:
      assertInvariant(heldGrants.isEmpty, "grants must not outlast their session")
      guard !awaitingSequence.isEmpty else { return }
      session = .opening
      let request = OpenSession(ttl: ttl.wholeNanoseconds / 1_000_000, label: settings.label)
      let deadline = now.advanced(by: ttl)
      _ = add(.command(.openSession(request)), for: .openSession, deadline: deadline)
    case .open(var state):
      expireUnconfirmedGrants(state, now: now, into: &effects)
      guard now >= state.renewAt, state.renewal == nil else { return }
      // A renewal extends the session from the time it was first sent, so a late reply gains
      // little. Time out a slow renewal and start a new one instead.
      let deadline = now.advanced(by: max(ttl / 3, .milliseconds(100)))
      state.renewal = add(.command(renewalCommand), for: .renewal, deadline: deadline)
      session = .open(state)
    }
  }

  /// The time of the next session renewal or lock loss notice, whichever comes first.
  var sessionDeadline: Instant {
    guard case .open(let state) = session else { return .distantFuture }
    let lossDeadline = heldGrants.isEmpty ? .distantFuture : lockLossDeadline(state)
    return state.renewal == nil ? min(state.renewAt, lossDeadline) : lossDeadline
  }

  /// Returns the earliest local time at which a TTL requested at `sentAt` can expire.
  ///
  /// The result allows for the cluster's clock running 1% faster than the client's.
  static func conservativeExpiry(_ ttl: Duration, from sentAt: Instant) -> Instant {
    sentAt.advanced(by: ttl - ttl / 100)
  }

  // MARK: Sequence numbers

  /// Returns whether a call must be assigned a sequence number before it can be sent.
  func needsSequenceNumber(_ call: PendingCall) -> Bool {
    guard case .session = settings.identity, call.isCommand, call.identity == nil else {
      return false
    }
    return call.purpose != .openSession && !call.isIdempotent
  }

  /// Assigns the next sequence number, or returns `false` if no session is open or its window is
  /// full.
  mutating func assignSequenceNumber(for id: CallID) -> Bool {
    assertInvariant(calls[id]?.identity == nil, "a retry must keep its request ID and session")
    guard case .open(var state) = session, state.window.hasCapacity else { return false }
    // Drop the second reference to the window to avoid a copy-on-write.
    session = .opening
    let sequence = state.window.allocate()
    let firstIncomplete = SequenceNumber(state.window.firstIncomplete)
    calls[id]?.identity = .session(state.id, sequence, firstIncomplete: firstIncomplete)
    if calls[id]?.acquire != nil { acquireCalls[sequence] = id }
    session = .open(state)
    return true
  }

  /// Prepares a request for a retry after the cluster had no room for it or its reply.
  ///
  /// The updated request acknowledges as many earlier replies as possible, so that the cluster can
  /// discard its stored copies of them.
  mutating func refreshAcknowledgment(_ id: CallID) {
    guard let request = calls[id]?.request else { return }
    updateWindow(of: request.session) { $0.reclaimSkippable() }
    guard case .open(let state) = session, state.id == request.session else { return }
    let firstIncomplete = min(SequenceNumber(state.window.firstIncomplete), request.sequence)
    calls[id]?.identity = .session(state.id, request.sequence, firstIncomplete: firstIncomplete)
  }

  func isOpen(_ id: SessionID) -> Bool { openSession == id }

  mutating func updateWindow(of id: SessionID, _ body: (inout SequenceWindow) -> Void) {
    guard case .open(var state) = session, state.id == id else { return }
    session = .opening
    body(&state.window)
    session = .open(state)
  }

  /// Releases a completed call's sequence number.
  mutating func releaseSequenceNumber(of call: PendingCall, _ result: CallResult) {
    guard let request = call.request else { return }
    acquireCalls[request.sequence] = nil
    updateWindow(of: request.session) { window in
      switch result {
      case .replied: window.acknowledge(request.sequence)
      case .failed: window.markSkippable(request.sequence)
      }
    }
  }

  // MARK: Lifecycle

  mutating func didOpenSession(
    _ call: PendingCall,
    _ result: CallResult,
    now: Instant,
    into effects: inout ClientEffects
  ) {
    session = .none
    guard case .replied(let body) = result, case .session = settings.identity else { return }
    guard case .sessionOpened(let reply) = try? Reply(decodingAll: body) else {
      // The cluster refused to open a session. Pass its error to every call waiting for one.
      while let id = calls.first(of: awaitingSequence) {
        finish(id, with: result, now: now, into: &effects)
      }
      return
    }
    sessionRejection = nil
    let ttl = Duration.milliseconds(Int64(clamping: reply.ttl))
    let sentAt = call.sentAt ?? now
    session = .open(
      OpenClientSession(
        id: reply.session,
        ttl: ttl,
        window: SequenceWindow(from: nextSequence, size: settings.requestWindow),
        renewAt: sentAt.advanced(by: ttl / 3),
        validUntil: Self.conservativeExpiry(ttl, from: sentAt)
      )
    )
  }

  mutating func didRenew(
    _ call: PendingCall,
    _ result: CallResult,
    now: Instant,
    into effects: inout ClientEffects
  ) {
    guard case .open(var state) = session else { return }
    state.renewal = nil
    var reply: Reply?
    if case .replied(let body) = result { reply = try? Reply(decodingAll: body) }
    var tokens: [UInt64] = []
    var statuses: [GrantStatus] = []
    switch (call.kind, reply) {
    case (.command(.keepAliveWithGrants(let named)), .grants(let answers)):
      tokens = named
      statuses = answers
      fallthrough
    case (.command(.keepAlive), .done):
      let sentAt = call.sentAt ?? now
      // A withheld grant that this renewal didn't name needs another one.
      let namesAll = withheldGrants.allSatisfy { tokens.contains($0.token) }
      state.renewAt = namesAll ? sentAt.advanced(by: state.ttl / 3) : now
      state.validUntil = max(state.validUntil, Self.conservativeExpiry(state.ttl, from: sentAt))
    default:
      // The renewal was rejected or timed out. Retry soon without extending `validUntil`.
      state.renewAt = now.advanced(by: min(state.ttl / 20, .milliseconds(500)))
    }
    session = .open(state)
    // The session is overdue again if the process was suspended before it read the reply.
    let isValid = now < lockLossDeadline(state)
    for grant in withheldGrants where isValid && tokens.contains(grant.token) {
      deliver(grant, now: now, into: &effects)
    }
    didCheckGrants(tokens, statuses, into: &effects)
  }

  /// Ends the current session if it is the one that `call` was sent in.
  ///
  /// The next command opens a new session. Requests that were already sent aren't moved to it.
  mutating func handleSessionExpired(
    for call: PendingCall,
    now: Instant,
    into effects: inout ClientEffects
  ) {
    guard case .session(let sessionID, _, _) = call.identity, isOpen(sessionID) else { return }
    endSession(now: now, into: &effects)
  }

  mutating func endSession(now: Instant, into effects: inout ClientEffects) {
    guard case .open(let state) = session else { return }
    for grant in withheldGrants { deliver(grant, now: now, into: &effects) }
    nextSequence = state.window.next
    session = .none
    dropAllGrants(.sessionEnded, into: &effects)
    effects.notices.append(.sessionEnded(state.id))
    for id in calls.ids where id == state.renewal || calls[id]?.purpose == .lockCleanup {
      move(id, to: .none)
      calls.remove(id)
    }
    while let id = calls.first(of: parkedQueue) {
      finish(id, .sessionEnded, now: now, into: &effects)
    }
  }
}
