import RoostReports
import RoostBase
import RoostCodec
import RoostWire

/// `/v1/locks/NAME`: takes, renews, gives back and shows one lock.
enum LockEndpoint {
  /// Marks the grants that were taken over HTTP: each has a session of its own, which holds nothing else.
  static let owner: UInt64 = 0x4854_5450

  static func exchange(
    for call: inout HTTPCall,
    name: [UInt8]
  ) throws(HTTPError) -> any HTTPExchange {
    guard (1...CommandLimits.lockNameByteCount).contains(name.count) else {
      throw HTTPError(
        .badRequest,
        "a lock's name has 1 to \(CommandLimits.lockNameByteCount) bytes"
      )
    }
    switch call.method {
    case .post: return try LockAcquireExchange(&call, name: name)
    case .put: return HeldLockExchange(name, try token(&call), isReleased: false)
    case .delete:
      if try call.target.takeFlag("force") { return force(name) }
      return HeldLockExchange(name, try token(&call), isReleased: true)
    case .get: return try show(&call, name)
    case .head, .options:
      throw HTTPError(.methodNotAllowed, "a lock takes GET, POST, PUT and DELETE")
    }
  }

  private static func token(_ call: inout HTTPCall) throws(HTTPError) -> UInt64 {
    guard let token = try call.target.takeNumber("token") else {
      throw HTTPError(.badRequest, "the parameter token is missing: the one of the grant")
    }
    return token
  }

  private static func force(_ name: [UInt8]) -> any HTTPExchange {
    UnaryExchange { (turn) throws(HTTPError) in
      turn.submit(.forceRelease(name), as: try turn.identity(scope: [2] + name))
    } answer: { (reply) throws(HTTPError) in
      guard case .done = reply else { throw .unexpectedReply }
      return HTTPResponse(json: .members(("released", .flag(true))))
    }
  }

  private static func show(
    _ call: inout HTTPCall,
    _ name: [UInt8]
  ) throws(HTTPError) -> any HTTPExchange {
    let level: ReadLevel = try call.target.takeFlag("local") ? .serializable : .linearizable
    return UnaryExchange { turn in
      turn.submit(.lock(name, limit: 100), level)
    } answer: { (reply) throws(HTTPError) in
      guard case .inspection(.lock(let lock)) = reply else { throw .unexpectedReply }
      return HTTPResponse(json: JSONReport.describe(name, lock))
    }
  }
}

/// `POST /v1/locks/NAME`: a session is opened, the lock is taken under it, and the response has the token.
///
/// A lock belongs to a session, and so a session is made for each grant: whoever has the token renews it with `PUT` and
/// ends it with `DELETE`. If neither comes within the time to live, the session ends and the lock is free.
struct LockAcquireExchange: HTTPExchange {
  private enum Step: Int {
    case open, acquire, keepAlive, close, inspect
  }

  fileprivate static let sequence = SequenceNumber(1)

  private let name: [UInt8]
  private let ttl: UInt64
  private let wait: UInt64
  private let mode: Acquire.Mode
  private let label: [UInt8]
  private var session: SessionID?
  private var deadline = Instant.distantFuture
  /// Why the lock was not got; who holds it is found out before the client is told.
  private var rejection: HTTPError?

  init(_ call: inout HTTPCall, name: [UInt8]) throws(HTTPError) {
    self.name = name
    ttl = try call.target.takeMilliseconds("ttl") ?? 15_000
    wait = try call.target.takeMilliseconds("wait") ?? 0
    mode = try call.target.takeFlag("shared") ? .shared : .exclusive
    let label = try call.target.take("label") ?? Array((call.head.userAgent ?? "").utf8)
    self.label = Array(label.prefix(CommandLimits.labelByteCount))
    guard wait <= 3_600_000 else { throw HTTPError(.badRequest, "wait is at most 1h") }
  }

  func begin(_ turn: inout HTTPTurn) throws(HTTPError) {
    let command = Command.openSession(OpenSession(ttl: ttl, label: label))
    // A reused Idempotency-Key must not return the grant of another lock or mode.
    let scope = [mode == .shared ? 1 : 0] + name
    turn.submit(command, as: try turn.identity(scope: scope), step: Step.open.rawValue)
  }

  private func acquire(_ session: SessionID, _ turn: inout HTTPTurn) {
    let command = Command.acquire(
      Acquire([Acquire.Target(name, mode)], owner: LockEndpoint.owner, wait: wait)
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
      // The store doesn't validate a retry, so `ttl` is only known to be in range if it matches.
      guard opened.ttl == ttl else {
        throw HTTPError(
          .badRequest,
          "Idempotency-Key was already used with ttl=\(opened.ttl)ms, not \(ttl)ms",
          hint: "repeat the original request, or use a new Idempotency-Key"
        )
      }
      session = opened.session
      let timeout = Duration.milliseconds(wait) + turn.settings.retryTimeout + .seconds(5)
      deadline = turn.context.now.advanced(by: timeout)
      acquire(opened.session, &turn)
    case .acquire:
      guard rejection == nil else { return }
      guard let reply = try? RoostWire.Reply(decodingAll: reply) else { throw .unexpectedReply }
      try handleOutcome(reply, &turn)
    case .inspect:
      if case .inspection(.lock(let lock))? = try? RoostWire.Reply(decodingAll: reply) {
        rejection?.details.append(
          .init("holders", .list(lock.holders.map { JSON(bytes: $0.label) }))
        )
      }
      throw rejection ?? .unexpectedReply
    case .keepAlive, .close, nil: break
    }
  }

  mutating func handle(
    event: borrowing Span<UInt8>,
    about session: UInt64,
    _ turn: inout HTTPTurn
  ) throws(HTTPError) {
    guard session == self.session?.rawValue, rejection == nil,
      case .lockResolved(Self.sequence, let reply)? = try? Event(decodingAll: event)
    else { return }
    try handleOutcome(reply, &turn)
  }

  /// Takes what became of the acquire, whether as its reply or as news.
  private mutating func handleOutcome(_ reply: Reply, _ turn: inout HTTPTurn) throws(HTTPError) {
    switch reply {
    case .lock(.granted(let token)):
      turn.respond(
        HTTPResponse(
          json: .members(
            ("lock", JSON(bytes: name)),
            ("token", .text("\(token)")),
            ("ttl", .seconds(ttl * 1_000_000)),
            ("session", session.map { .text("\($0)") })
          )
        )
      )
    case .lock(.waiting): turn.wakeAt = turn.context.now.advanced(by: renewalInterval)
    case .failure(let failure): try handleFailure(failure, &turn)
    default: throw .unexpectedReply
    }
  }

  /// The session is renewed three times within its time to live, and the lock asked for again: news may be lost.
  private var renewalInterval: Duration { .milliseconds(min(max(ttl / 3, 50), 2000)) }

  mutating func wake(_ turn: inout HTTPTurn) throws(HTTPError) {
    guard let session, turn.context.now < deadline else {
      var rejection = HTTPError(.timedOut, "no answer in time; the lock may still be taken")
      rejection.hint = "it is free again when the time to live is over"
      rejection.isOutcomeUnknown = true
      throw rejection
    }
    if let rejection { throw rejection }
    let identity = RequestIdentity.session(session, .zero, firstIncomplete: .zero)
    turn.submit(.keepAlive, as: identity, step: Step.keepAlive.rawValue)
    acquire(session, &turn)
    turn.wakeAt = turn.context.now.advanced(by: renewalInterval)
  }

  private mutating func handleFailure(_ failure: Failure, _ turn: inout HTTPTurn) throws(HTTPError)
  {
    var rejection = HTTPError(failure)
    guard let session, failure.code != .sessionExpired else {
      rejection = HTTPError(
        .conflict,
        "the session of this request has ended",
        hint: "send a new Idempotency-Key to ask for the lock anew"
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
    turn.wakeAt = turn.context.now.advanced(by: .seconds(1))
  }
}

/// `PUT` and `DELETE /v1/locks/NAME?token=N`: renews or ends the session under which a lock was taken over HTTP.
struct HeldLockExchange: HTTPExchange {
  private let name: [UInt8]
  private let token: UInt64
  private let isReleased: Bool

  init(_ name: [UInt8], _ token: UInt64, isReleased: Bool) {
    self.name = name
    self.token = token
    self.isReleased = isReleased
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
            ("token", .text("\(token)")),
            (isReleased ? "released" : "renewed", .flag(true))
          )
        )
      )
    }
    guard case .inspection(.lock(let lock)) = reply else { throw .unexpectedReply }
    guard let holder = lock.holders.first(where: { $0.token == token }) else {
      throw HTTPError(Failure(.lockNotHeld, bytes: name))
    }
    // A native client can choose any owner and sequence number.
    guard holder.owner == LockEndpoint.owner, holder.sequence == LockAcquireExchange.sequence else {
      throw HTTPError(
        .conflict,
        "a client of Roost's own protocol holds that lock and renews it itself",
        hint: "DELETE with ?force takes it away"
      )
    }
    // The acquire was the session's first request; nothing but its end follows.
    let sequence = isReleased ? SequenceNumber(holder.sequence.rawValue + 1) : .zero
    turn.submit(
      isReleased ? .closeSession : .keepAlive,
      as: .session(holder.session, sequence, firstIncomplete: sequence),
      step: 1
    )
  }
}

/// `GET /v1/locks`: locks in use, each with who holds it and who is next.
struct LockList: HTTPExchange {
  private static let maxRequestsPerLock: UInt32 = 8

  private let from: [UInt8]
  private let limit: UInt32
  private let level: ReadLevel
  private var names: [[UInt8]] = []
  private var details: [JSON?] = []

  init(_ call: inout HTTPCall) throws(HTTPError) {
    from = try call.target.take("after").map { $0 + [0] } ?? []
    limit = min(try KeyList.limit(&call), 100)
    level = try call.target.takeFlag("local") ? .serializable : .linearizable
    guard from.count <= CommandLimits.lockNameByteCount else {
      throw HTTPError(.badRequest, "a lock's name has at most 1023 bytes here")
    }
  }

  var heldByteCount: Int { names.count * 512 }

  func begin(_ turn: inout HTTPTurn) { turn.submit(.locks(from: from, limit: limit), level) }

  mutating func handleReply(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout HTTPTurn
  ) throws(HTTPError) {
    switch try Reply(reply) {
    case .inspection(.locks(let locks)) where step == 0:
      names = locks.map(\.name)
      details = Array(repeating: nil, count: names.count)
      for (place, name) in names.enumerated() {
        turn.submit(.lock(name, limit: Self.maxRequestsPerLock), .serializable, step: place + 1)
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
          ("locks", .list(details.compactMap(\.self))),
          ("next", next.map { JSON(bytes: $0) })
        )
      )
    )
  }
}
