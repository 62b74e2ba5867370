import RoostReports
import RoostBase
import RoostCodec
import RoostWire

/// The handler for `/v1/locks/NAME`, which acquires, renews, releases, or inspects a lock.
enum LockEndpoint {
  /// The owner ID of grants acquired over HTTP, each of which has a dedicated session.
  static let owner: UInt64 = 0x4854_5450

  static func exchange(
    for call: inout HTTPCall,
    name: [UInt8]
  ) throws(HTTPError) -> any HTTPExchange {
    guard (1...CommandLimits.lockNameByteCount).contains(name.count) else {
      throw HTTPError(
        .badRequest,
        """
        invalid lock name length \(name.count): expected 1 to \(CommandLimits.lockNameByteCount) \
        bytes
        """
      )
    }
    switch call.method {
    case .post: return try LockAcquireExchange(&call, name: name)
    case .put: return HeldLockExchange(name, try token(&call), shouldRelease: false)
    case .delete:
      if try call.target.takeFlag("force") { return forceRelease(name) }
      return HeldLockExchange(name, try token(&call), shouldRelease: true)
    case .get: return try inspect(&call, name)
    case .head, .options:
      throw HTTPError(.methodNotAllowed, "method not allowed: expected GET, POST, PUT, or DELETE")
    }
  }

  private static func token(_ call: inout HTTPCall) throws(HTTPError) -> UInt64 {
    guard let token = try call.target.takeNumber("token") else {
      throw HTTPError(.badRequest, "missing required parameter 'token' (the lock's fencing token)")
    }
    return token
  }

  private static func forceRelease(_ name: [UInt8]) -> any HTTPExchange {
    UnaryExchange { (turn) throws(HTTPError) in
      turn.submit(.forceRelease(name), as: try turn.identity(scope: [2] + name))
    } makeResponse: { (reply) throws(HTTPError) in
      guard case .done = reply else { throw .unexpectedReply }
      return HTTPResponse(json: .members(("released", .bool(true))))
    }
  }

  private static func inspect(
    _ call: inout HTTPCall,
    _ name: [UInt8]
  ) throws(HTTPError) -> any HTTPExchange {
    let level: ReadLevel = try call.target.takeFlag("local") ? .serializable : .linearizable
    return UnaryExchange { turn in
      turn.submit(.lock(name, limit: 100), level)
    } makeResponse: { (reply) throws(HTTPError) in
      guard case .inspection(.lock(let lock)) = reply else { throw .unexpectedReply }
      return HTTPResponse(json: JSONReport.describe(name, lock))
    }
  }
}

/// The handler for `POST /v1/locks/NAME`, which acquires a lock and returns its fencing token.
///
/// Locks belong to sessions, so each request opens its own session. A client with the token can
/// renew the session with `PUT` or close it with `DELETE`. If neither arrives within the TTL, the
/// session expires and the lock is released.
struct LockAcquireExchange: HTTPExchange {
  private enum Step: Int {
    case open, acquire, keepAlive, close, inspect
  }

  fileprivate static let sequence = SequenceNumber(1)

  private let name: [UInt8]
  private let ttl: UInt64
  private let waitMilliseconds: UInt64
  private let mode: Acquire.Mode
  private let label: [UInt8]
  private var session: SessionID?
  private var deadline = Instant.distantFuture
  /// The error from a failed acquire, saved while the lock's current holders are looked up.
  ///
  /// The error response lists those holders.
  private var rejection: HTTPError?

  init(_ call: inout HTTPCall, name: [UInt8]) throws(HTTPError) {
    self.name = name
    ttl = try call.target.takeMilliseconds("ttl") ?? 15_000
    waitMilliseconds = try call.target.takeMilliseconds("wait") ?? 0
    mode = try call.target.takeFlag("shared") ? .shared : .exclusive
    let label = try call.target.take("label") ?? Array((call.head.userAgent ?? "").utf8)
    self.label = Array(label.prefix(CommandLimits.labelByteCount))
    guard waitMilliseconds <= 3_600_000 else {
      throw HTTPError(.badRequest, "'wait' must not exceed 1h")
    }
  }

  func begin(_ turn: inout HTTPTurn) throws(HTTPError) {
    let command = Command.openSession(OpenSession(ttl: ttl, label: label))
    // A reused Idempotency-Key must not return the grant of another lock or mode.
    let scope = [mode == .shared ? 1 : 0] + name
    turn.submit(command, as: try turn.identity(scope: scope), step: Step.open.rawValue)
  }

  private func acquire(_ session: SessionID, _ turn: inout HTTPTurn) {
    let command = Command.acquire(
      // Each HTTP lock has its own session, so the request never has a parent.
      Acquire([Acquire.Target(name, mode)], owner: LockEndpoint.owner, wait: waitMilliseconds)
    )
    let identity = RequestIdentity.session(session, Self.sequence, firstIncomplete: Self.sequence)
    turn.submit(command, as: identity, step: Step.acquire.rawValue)
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout HTTPTurn
  ) throws(HTTPError) {
    switch Step(rawValue: step) {
    case .open:
      guard case .sessionOpened(let opened) = try Reply(reply) else { throw .unexpectedReply }
      // For a reused Idempotency-Key, the store returns the original reply without validating the
      // new request. `ttl` is therefore known to be in range only if it equals the original TTL.
      guard opened.ttl == ttl else {
        throw HTTPError(
          .badRequest,
          "Idempotency-Key was already used with ttl=\(opened.ttl)ms, not \(ttl)ms",
          hint: "repeat the original request, or use a new Idempotency-Key"
        )
      }
      session = opened.session
      let timeout =
        Duration.milliseconds(waitMilliseconds) + turn.configuration.retryTimeout + .seconds(5)
      deadline = turn.context.now.advanced(by: timeout)
      acquire(opened.session, &turn)
    case .acquire:
      guard rejection == nil else { return }
      guard let reply = try? RoostWire.Reply(decodingAll: reply) else { throw .unexpectedReply }
      try handleOutcome(reply, &turn)
    case .inspect:
      if case .inspection(.lock(let lock))? = try? RoostWire.Reply(decodingAll: reply) {
        rejection?.details.append(
          .init("holders", .array(lock.holders.map { JSON(bytes: $0.label) }))
        )
      }
      throw rejection ?? .unexpectedReply
    case .keepAlive, .close, nil: break
    }
  }

  mutating func handle(
    event: borrowing Span<UInt8>,
    forSession session: UInt64,
    _ turn: inout HTTPTurn
  ) throws(HTTPError) {
    guard session == self.session?.rawValue, rejection == nil,
      case .lockResolved(Self.sequence, let reply)? = try? Event(decodingAll: event)
    else { return }
    try handleOutcome(reply, &turn)
  }

  /// Handles the result of the acquire request, which arrives as either a reply or an event.
  private mutating func handleOutcome(_ reply: Reply, _ turn: inout HTTPTurn) throws(HTTPError) {
    switch reply {
    case .lock(.granted(let token)):
      turn.respond(
        HTTPResponse(
          json: .members(
            ("lock", JSON(bytes: name)),
            ("token", .string("\(token)")),
            ("ttl", .seconds(ttl * 1_000_000)),
            ("session", session.map { .string("\($0)") })
          )
        )
      )
    case .lock(.waiting): turn.timerDeadline = turn.context.now.advanced(by: renewalInterval)
    case .failure(let failure): try handleFailure(failure, &turn)
    default: throw .unexpectedReply
    }
  }

  /// The interval between session renewals while waiting for the lock.
  ///
  /// Each renewal also resends the acquire request, in case the grant event was lost.
  private var renewalInterval: Duration { .milliseconds(min(max(ttl / 3, 50), 2000)) }

  mutating func handleTimer(_ turn: inout HTTPTurn) throws(HTTPError) {
    guard let session, turn.context.now < deadline else {
      var rejection = HTTPError(.timedOut, "request timed out; the lock may still be acquired")
      rejection.hint = "if acquired, the lock is released when its TTL expires"
      rejection.isOutcomeUnknown = true
      throw rejection
    }
    if let rejection { throw rejection }
    let identity = RequestIdentity.session(session, .zero, firstIncomplete: .zero)
    turn.submit(.keepAlive, as: identity, step: Step.keepAlive.rawValue)
    acquire(session, &turn)
    turn.timerDeadline = turn.context.now.advanced(by: renewalInterval)
  }

  private mutating func handleFailure(_ failure: Failure, _ turn: inout HTTPTurn) throws(HTTPError)
  {
    var rejection = HTTPError(failure)
    guard let session, failure.code != .sessionExpired else {
      rejection = HTTPError(
        .conflict,
        "the session for this request has expired or was closed",
        hint: "retry with a new Idempotency-Key"
      )
      throw rejection
    }
    guard !rejection.isOutcomeUnknown else { throw rejection }
    let next = SequenceNumber(Self.sequence.rawValue + 1)
    let identity = RequestIdentity.session(session, next, firstIncomplete: next)
    turn.submit(.closeSession, as: identity, step: Step.close.rawValue)
    guard failure.code == .lockBusy || failure.code == .lockTimedOut else { throw rejection }
    self.rejection = rejection
    turn.submit(.lock(name, limit: 3), .serializable, step: Step.inspect.rawValue)
    turn.timerDeadline = turn.context.now.advanced(by: .seconds(1))
  }
}

/// The handler for `PUT` and `DELETE /v1/locks/NAME?token=N`, which renews or closes the session of
/// a lock acquired over HTTP.
struct HeldLockExchange: HTTPExchange {
  private let name: [UInt8]
  private let token: UInt64
  private let shouldRelease: Bool

  init(_ name: [UInt8], _ token: UInt64, shouldRelease: Bool) {
    self.name = name
    self.token = token
    self.shouldRelease = shouldRelease
  }

  func begin(_ turn: inout HTTPTurn) { turn.submit(.lock(name, limit: 250)) }

  func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout HTTPTurn
  ) throws(HTTPError) {
    let reply = try Reply(reply)
    guard step == 0 else {
      guard case .done = reply else { throw .unexpectedReply }
      return turn.respond(
        HTTPResponse(
          json: .members(
            ("lock", JSON(bytes: name)),
            ("token", .string("\(token)")),
            (shouldRelease ? "released" : "renewed", .bool(true))
          )
        )
      )
    }
    guard case .inspection(.lock(let lock)) = reply else { throw .unexpectedReply }
    guard let holder = lock.holders.first(where: { $0.token == token }) else {
      var error = HTTPError(Failure(.lockNotHeld, bytes: name))
      if lock.holderCount > lock.holders.count {
        error.hint = "only the first \(lock.holders.count) holders can renew or release over HTTP"
      }
      throw error
    }
    // The store hides the session of another user's grant.
    guard holder.session != .zero else { throw HTTPError(Failure(.permissionDenied)) }
    // Check that the lock was acquired over HTTP. The owner ID alone isn't enough, because a native
    // client can choose any owner ID and any sequence number.
    guard holder.owner == LockEndpoint.owner, holder.sequence == LockAcquireExchange.sequence else {
      throw HTTPError(
        .conflict,
        "lock is held by a native client, so it can't be renewed or released by token",
        hint: "use DELETE with ?force to revoke the lock"
      )
    }
    // Only the acquire has used a sequence number in this session, so closing it uses the next one.
    let sequence = shouldRelease ? SequenceNumber(holder.sequence.rawValue + 1) : .zero
    turn.submit(
      shouldRelease ? .closeSession : .keepAlive,
      as: .session(holder.session, sequence, firstIncomplete: sequence),
      step: 1
    )
  }
}

/// The handler for `GET /v1/locks`, which lists active locks with their holders and waiters.
struct LockList: HTTPExchange {
  private static let maxRequestsPerLock: UInt32 = 8

  /// The lock name after which the page starts, or empty to start with the first lock.
  private let cursor: [UInt8]
  private let limit: UInt32
  private let level: ReadLevel
  private var names: [[UInt8]] = []
  private var details: [JSON?] = []

  init(_ call: inout HTTPCall) throws(HTTPError) {
    cursor = try call.target.take("after") ?? []
    limit = min(try KeyList.limit(&call), 100)
    level = try call.target.takeFlag("local") ? .serializable : .linearizable
    guard cursor.count <= CommandLimits.lockNameByteCount else {
      throw HTTPError(
        .badRequest,
        "'after' must not exceed \(CommandLimits.lockNameByteCount) bytes"
      )
    }
  }

  var heldByteCount: Int { names.count * 512 }

  func begin(_ turn: inout HTTPTurn) {
    // The query's lower bound is inclusive, so the first result may be the cursor itself.
    turn.submit(.locks(from: cursor, limit: limit + 1), level)
  }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout HTTPTurn
  ) throws(HTTPError) {
    switch try Reply(reply) {
    case .inspection(.locks(let locks)) where step == 0:
      names = locks.filter { $0.name != cursor }.prefix(Int(limit)).map(\.name)
      details = Array(repeating: nil, count: names.count)
      for (index, name) in names.enumerated() {
        turn.submit(.lock(name, limit: Self.maxRequestsPerLock), .serializable, step: index + 1)
      }
    case .inspection(.lock(let lock)) where names.indices.contains(step - 1):
      details[step - 1] = JSONReport.describe(names[step - 1], lock)
    default: throw .unexpectedReply
    }
    guard details.allSatisfy({ $0 != nil }) else { return }
    let next = names.count == Int(limit) ? names.last : nil
    turn.respond(
      HTTPResponse(
        json: .members(
          ("locks", .array(details.compactMap(\.self))),
          ("next", next.map { JSON(bytes: $0) })
        )
      )
    )
  }
}
