import RoostBase
import RoostCodec
import RoostWire

/// The handler for `POST /v1/locks/NAME`, which acquires a lock and returns its fencing token.
///
/// Locks belong to sessions, so each request opens its own session. A client with the fence can
/// renew the session with `PUT` or close it with `DELETE`. If neither arrives within the TTL, the
/// session expires and the lock is released.
///
/// All attempts with the same `Idempotency-Key` get the same session, so they share one grant and
/// one place in the queue.
struct LockAcquireExchange: HTTPExchange {
  private enum Step: Int {
    case open, acquire, keepAlive, refreshKey, renew, close, inspect
  }

  private enum State {
    case acquiring
    /// The grant is being renewed, because it may be old or already lost.
    case renewing(token: UInt64)
    /// The lock's holders are being looked up for the error response.
    case listingHolders(error: HTTPError, errorIfFree: HTTPError)
  }

  private static let sequence = SequenceNumber(1)
  /// The interval at which a waiting request extends the retention of its `Idempotency-Key`.
  ///
  /// The store keeps a key for 60 s, so at least 45 s remain when the wait ends.
  private static let keyRefreshInterval = Duration.seconds(10)
  /// The errors that the session stores as the acquire's result, so that no attempt can succeed.
  private static let finalErrors: [ErrorCode] = [
    .lockBusy, .lockTimedOut, .lockModeMismatch, .permissionDenied,
  ]

  private let name: [UInt8]
  private let ttl: UInt64
  private let waitMilliseconds: UInt64
  private let mode: Acquire.Mode
  private let label: [UInt8]
  private let hasIdempotencyKey: Bool
  private let isPoll: Bool
  /// Whether this attempt ends the request, instead of waiting for its result.
  private let isCancellation: Bool
  private var pollDeadline = Instant.distantFuture
  private var session: SessionID?
  private var deadline = Instant.distantFuture
  private var keyRefreshDeadline = Instant.distantFuture
  private var state = State.acquiring
  private var didWait = false

  init(_ call: inout HTTPCall, name: [UInt8]) throws(HTTPError) {
    self.name = name
    ttl = try call.target.takeMilliseconds("ttl") ?? 15_000
    waitMilliseconds = try call.target.takeMilliseconds("wait") ?? 0
    mode = try Self.parseMode(&call.target)
    let userAgent = Array((call.head.userAgent ?? "").utf8.prefix(CommandLimits.labelByteCount))
    label = try call.target.takeKey("label", limit: CommandLimits.labelByteCount) ?? userAgent
    hasIdempotencyKey = call.head.idempotencyKey != nil
    isPoll = try call.target.takeFlag("poll")
    guard hasIdempotencyKey || !isPoll else {
      throw HTTPError(.badRequest, "'poll' requires an Idempotency-Key")
    }
    isCancellation = try call.target.takeFlag("cancel")
    guard hasIdempotencyKey || !isCancellation else {
      throw HTTPError(.badRequest, "'cancel' requires an Idempotency-Key")
    }
    guard waitMilliseconds <= 3_600_000 else {
      throw HTTPError(.badRequest, "'wait' must not exceed 1h")
    }
  }

  private static func parseMode(_ target: inout HTTPTarget) throws(HTTPError) -> Acquire.Mode {
    let isShared = try target.takeFlag("shared")
    guard let permits = try target.take("permits") else { return isShared ? .shared : .exclusive }
    guard !isShared else {
      throw HTTPError(.badRequest, "'shared' and 'permits' are mutually exclusive")
    }
    let counts = permits.split(separator: UInt8(ascii: "/"), omittingEmptySubsequences: false)
      .map { UInt64(digits: $0).flatMap { UInt32(exactly: $0) } ?? 0 }
    guard counts.count == 2, counts[0] >= 1, counts[0] <= counts[1] else {
      throw HTTPError(
        .badRequest,
        "invalid value for 'permits': expected K/N with 1 <= K <= N <= \(UInt32.max)",
        hint: "permits=1/5 allows five holders"
      )
    }
    return .permits(counts[0], of: counts[1])
  }

  /// The interval between session renewals while waiting for the lock.
  ///
  /// Each renewal also resends the acquire request, in case the grant event was lost.
  private var renewalInterval: Duration { .milliseconds(min(max(ttl / 3, 50), 2000)) }

  /// The time after which a request with `poll` gets a response at its next renewal.
  ///
  /// A client that misses the response still has time to retry before its session expires.
  private var pollTimeout: Duration { .milliseconds(min(ttl / 4, 5000)) }

  func mustLeave(_ state: ServiceState) -> Bool {
    switch state {
    // Without a leader, the next renewal fails the request.
    case .serving, .leaderless: false
    case .unavailable: true
    }
  }

  mutating func begin(_ scope: inout HTTPScope) throws(HTTPError) {
    if isPoll { pollDeadline = scope.context.now.advanced(by: pollTimeout) }
    try openSession(step: .open, &scope)
  }

  /// Opens the session, or extends the key's retention if an earlier attempt opened it.
  private mutating func openSession(step: Step, _ scope: inout HTTPScope) throws(HTTPError) {
    let identity = try scope.identity(extraWindow: Int64(waitMilliseconds))
    scope.submit(
      .openSession(OpenSession(ttl: ttl, label: label)),
      as: identity,
      step: step.rawValue
    )
    keyRefreshDeadline = scope.context.now.advanced(by: Self.keyRefreshInterval)
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ scope: inout HTTPScope
  ) throws(HTTPError) {
    guard let decoded = try? Reply(decodingAll: reply) else { throw .unexpectedReply }
    switch (Step(rawValue: step), state) {
    case (.open, _):
      // The fingerprint ensures that a cached reply has the same TTL. The store has validated it.
      guard case .sessionOpened(let opened) = try Reply(reply), opened.ttl == ttl else {
        throw .unexpectedReply
      }
      try scope.validateFirstAttempt(at: opened.time)
      guard !isCancellation else { return close(opened.session, &scope) }
      session = opened.session
      let timeout =
        Duration.milliseconds(waitMilliseconds) + scope.configuration.retryTimeout + .seconds(5)
      deadline = scope.context.now.advanced(by: timeout)
      acquire(in: opened.session, &scope)
    case (.close, _) where isCancellation:
      guard case .failure(let failure) = decoded, failure.code != .sessionExpired else {
        throw requestEnded
      }
      throw HTTPError(failure)
    case (.acquire, .acquiring): try handleOutcome(decoded, &scope)
    case (.renew, .renewing(let token)):
      guard case .failure(let failure) = decoded else { return respond(token: token, &scope) }
      var error = HTTPError(failure)
      error.isOutcomeUnknown = failure.code != .lockNotHeld
      throw failure.code == .lockNotHeld ? requestEnded : error
    case (.inspect, .listingHolders(var error, let errorIfFree)):
      guard case .inspection(.lock(let lock)) = decoded else {
        if case .failure(let failure) = decoded, failure.code == .permissionDenied {
          throw HTTPError(failure)
        }
        throw errorIfFree
      }
      if lock.holders.isEmpty { error = errorIfFree }
      error.details.append(.init("holders", .array(lock.holders.map { JSON(bytes: $0.label) })))
      throw error
    default: break
    }
  }

  mutating func handle(
    event: borrowing Span<UInt8>,
    forSession session: UInt64,
    _ scope: inout HTTPScope
  ) throws(HTTPError) {
    guard session == self.session?.rawValue, case .acquiring = state,
      case .lockResolved(Self.sequence, let reply)? = try? Event(decodingAll: event)
    else { return }
    try handleOutcome(reply, &scope)
  }

  mutating func handleTimer(_ scope: inout HTTPScope) throws(HTTPError) {
    if case .listingHolders(_, let errorIfFree) = state { throw errorIfFree }
    guard let session, case .acquiring = state, scope.context.now < deadline else {
      throw HTTPError(
        sharing: .timedOut,
        "request timed out; the lock may still be acquired",
        hint: "if acquired, the lock is released when its TTL expires"
      )
    }
    // If commits are slow, a poll ends at its first timer, so the renewal has to come first.
    scope.submit(.keepAlive, as: .backgroundRenewal(in: session), step: Step.keepAlive.rawValue)
    guard scope.context.now < pollDeadline else {
      throw HTTPError(
        .stillWaiting,
        "the lock is still busy",
        hint: "repeat the request to keep its place"
      )
    }
    if hasIdempotencyKey, scope.context.now >= keyRefreshDeadline {
      // This fails only for a UUIDv7 that is too old for any retry, which needs no retention.
      try? openSession(step: .refreshKey, &scope)
    }
    acquire(in: session, &scope)
    // The reply schedules the next renewal. Resending sooner would multiply the server's retries.
    let timeout = scope.configuration.retryTimeout * 2
    scope.timerDeadline = min(deadline, scope.context.now.advanced(by: timeout))
  }

  /// Leaves the queue, or releases a grant whose fencing token the client never received.
  ///
  /// With a key, an attempt on another connection may share the session, so it is left to expire.
  func cancel(_ scope: inout HTTPScope) {
    if case .listingHolders = state { return }
    if let session, !hasIdempotencyKey { close(session, &scope) }
  }

  private func close(_ session: SessionID, _ scope: inout HTTPScope) {
    let next = SequenceNumber(Self.sequence.rawValue + 1)
    let identity = RequestIdentity.session(session, next, firstIncomplete: next)
    scope.submit(.closeSession, as: identity, step: Step.close.rawValue)
  }

  private func acquire(in session: SessionID, _ scope: inout HTTPScope) {
    let target = Acquire.Target(name, mode)
    var request = Acquire([target], wait: waitMilliseconds)
    request.hasDedicatedSession = true
    let identity = RequestIdentity.session(session, Self.sequence, firstIncomplete: Self.sequence)
    scope.submit(.acquire(request), as: identity, step: Step.acquire.rawValue)
  }

  /// Handles the result of the acquire request, which arrives as either a reply or an event.
  private mutating func handleOutcome(_ reply: Reply, _ scope: inout HTTPScope) throws(HTTPError) {
    switch reply {
    case .lock(.granted(let token)):
      guard hasIdempotencyKey || didWait else { return respond(token: token, &scope) }
      state = .renewing(token: token)
      scope.submit(
        .renewGrant(Fence(lock: name, token: token)),
        as: .node,
        step: Step.renew.rawValue
      )
      scope.timerDeadline = scope.context.now.advanced(by: scope.configuration.retryTimeout * 2)
    case .lock(.waiting):
      // A retry may arrive just before its session expires, so renew that session immediately.
      let delay = hasIdempotencyKey && !didWait ? .zero : renewalInterval
      scope.timerDeadline = scope.context.now.advanced(by: delay)
      didWait = true
    case .failure(let failure): try handleFailure(failure, &scope)
    default: throw .unexpectedReply
    }
  }

  private func respond(token: UInt64, _ scope: inout HTTPScope) {
    let json = JSON.members(
      ("lock", JSON(bytes: name)),
      ("fence", .string("\(token)")),
      ("ttlSeconds", .seconds(ttl * 1_000_000)),
      ("session", session.map { .string("\($0)") })
    )
    scope.respond(HTTPResponse(json: json))
  }

  /// The error for a request whose session or grant no longer exists.
  private var requestEnded: HTTPError {
    HTTPError(
      sharing: .lockNotHeld,
      "lock is not held: this request has already failed, expired, or been released",
      hint: "send a new request, with a new Idempotency-Key"
    )
  }

  private mutating func handleFailure(
    _ failure: Failure,
    _ scope: inout HTTPScope
  ) throws(HTTPError) {
    guard let session, failure.code != .sessionExpired else {
      guard hasIdempotencyKey, !didWait else { throw requestEnded }
      // A failed attempt closes its session. While the lock is held, repeat that attempt's error.
      let repeated = Failure(waitMilliseconds == 0 ? .lockBusy : .lockTimedOut, bytes: name)
      return listHolders(for: HTTPError(repeated), ifFree: requestEnded, &scope)
    }
    var error = HTTPError(failure)
    guard !error.isOutcomeUnknown else { throw error }
    if !Self.finalErrors.contains(failure.code) {
      // A waiter stays queued if closing its session fails for the same reason.
      error.isOutcomeUnknown = didWait
      // Another attempt may hold or await the lock in the same session.
      if hasIdempotencyKey { throw error }
    }
    close(session, &scope)
    guard failure.code == .lockBusy || failure.code == .lockTimedOut else { throw error }
    listHolders(for: error, ifFree: error, &scope)
  }

  private mutating func listHolders(
    for error: HTTPError,
    ifFree errorIfFree: HTTPError,
    _ scope: inout HTTPScope
  ) {
    state = .listingHolders(error: error, errorIfFree: errorIfFree)
    scope.submit(.lock(name, limit: 3), .linearizable, step: Step.inspect.rawValue)
    scope.timerDeadline = scope.context.now.advanced(by: .seconds(1))
  }
}
