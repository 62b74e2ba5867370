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
  ) throws(HTTPRefusal) -> any HTTPExchange {
    guard (1...CommandLimits.lockNameByteCount).contains(name.count) else {
      throw HTTPRefusal(
        .badRequest,
        "a lock's name has 1 to \(CommandLimits.lockNameByteCount) bytes"
      )
    }
    switch call.method {
    case .post: return try LockGrant(&call, name: name)
    case .put: return LockHold(name, try token(&call), isReleased: false)
    case .delete:
      if try call.target.takeFlag("force") { return force(name) }
      return LockHold(name, try token(&call), isReleased: true)
    case .get: return try show(&call, name)
    case .head, .options:
      throw HTTPRefusal(.methodNotAllowed, "a lock takes GET, POST, PUT and DELETE")
    }
  }

  private static func token(_ call: inout HTTPCall) throws(HTTPRefusal) -> UInt64 {
    guard let token = try call.target.takeNumber("token") else {
      throw HTTPRefusal(.badRequest, "the parameter token is missing: the one of the grant")
    }
    return token
  }

  private static func force(_ name: [UInt8]) -> any HTTPExchange {
    OneQuestion { (turn) throws(HTTPRefusal) in
      turn.ask(.forceRelease(name), as: try turn.identity(scope: [2] + name))
    } answer: { (reply) throws(HTTPRefusal) in
      guard case .done = reply else { throw .unexpectedReply }
      return HTTPResponse(json: .members(("released", .flag(true))))
    }
  }

  private static func show(
    _ call: inout HTTPCall,
    _ name: [UInt8]
  ) throws(HTTPRefusal) -> any HTTPExchange {
    let level: ReadLevel = try call.target.takeFlag("local") ? .serializable : .linearizable
    return OneQuestion { turn in
      turn.ask(.lock(name, limit: 100), level)
    } answer: { (reply) throws(HTTPRefusal) in
      guard case .inspection(.lock(let lock)) = reply else { throw .unexpectedReply }
      return HTTPResponse(json: JSONReport.describe(name, lock))
    }
  }
}

/// `POST /v1/locks/NAME`: a session is opened, the lock is taken under it, and the response has the token.
///
/// A lock belongs to a session, and so a session is made for each grant: whoever has the token renews it with `PUT` and
/// ends it with `DELETE`. If neither comes within the time to live, the session ends and the lock is free.
struct LockGrant: HTTPExchange {
  private enum Step: Int {
    case open, acquire, keepAlive, close, look
  }

  fileprivate static let sequence = SequenceNumber(1)

  private let name: [UInt8]
  private let ttl: UInt64
  private let wait: UInt64
  private let mode: Acquire.Mode
  private let label: [UInt8]
  private var session: SessionID?
  private var giveUpAt = Instant.distantFuture
  /// Why the lock was not got; who holds it is found out before the client is told.
  private var refusal: HTTPRefusal?

  init(_ call: inout HTTPCall, name: [UInt8]) throws(HTTPRefusal) {
    self.name = name
    ttl = try call.target.takeMilliseconds("ttl") ?? 15_000
    wait = try call.target.takeMilliseconds("wait") ?? 0
    mode = try call.target.takeFlag("shared") ? .shared : .exclusive
    let label = try call.target.take("label") ?? Array((call.head.userAgent ?? "").utf8)
    self.label = Array(label.prefix(CommandLimits.labelByteCount))
    guard wait <= 3_600_000 else { throw HTTPRefusal(.badRequest, "wait is at most 1h") }
  }

  func begin(_ turn: inout HTTPTurn) throws(HTTPRefusal) {
    let command = Command.openSession(OpenSession(ttl: ttl, label: label))
    // A reused Idempotency-Key must not return the grant of another lock or mode.
    let scope = [mode == .shared ? 1 : 0] + name
    turn.ask(command, as: try turn.identity(scope: scope), step: Step.open.rawValue)
  }

  private func acquire(_ session: SessionID, _ turn: inout HTTPTurn) {
    let command = Command.acquire(
      Acquire([Acquire.Want(name, mode)], owner: LockEndpoint.owner, wait: wait)
    )
    let identity = RequestIdentity.session(session, Self.sequence, firstIncomplete: Self.sequence)
    turn.ask(command, as: identity, step: Step.acquire.rawValue)
  }

  mutating func take(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout HTTPTurn
  ) throws(HTTPRefusal) {
    switch Step(rawValue: step) {
    case .open:
      guard case .sessionOpened(let opened) = try Reply(reply) else { throw .unexpectedReply }
      // The store doesn't validate a retry, so `ttl` is only known to be in range if it matches.
      guard opened.ttl == ttl else {
        throw HTTPRefusal(
          .badRequest,
          "Idempotency-Key was already used with ttl=\(opened.ttl)ms, not \(ttl)ms",
          hint: "repeat the original request, or use a new Idempotency-Key"
        )
      }
      session = opened.session
      let timeout = Duration.milliseconds(wait) + turn.settings.retryTimeout + .seconds(5)
      giveUpAt = turn.context.now.advanced(by: timeout)
      acquire(opened.session, &turn)
    case .acquire:
      guard refusal == nil else { return }
      guard let reply = try? RoostWire.Reply(decodingAll: reply) else { throw .unexpectedReply }
      try takeOutcome(reply, &turn)
    case .look:
      if case .inspection(.lock(let lock))? = try? RoostWire.Reply(decodingAll: reply) {
        refusal?.details.append(.init("holders", .list(lock.holders.map { JSON(bytes: $0.label) })))
      }
      throw refusal ?? .unexpectedReply
    case .keepAlive, .close, nil: break
    }
  }

  mutating func take(
    event: borrowing Span<UInt8>,
    about session: UInt64,
    _ turn: inout HTTPTurn
  ) throws(HTTPRefusal) {
    guard session == self.session?.rawValue, refusal == nil,
      case .lockResolved(Self.sequence, let reply)? = try? Event(decodingAll: event)
    else { return }
    try takeOutcome(reply, &turn)
  }

  /// Takes what became of the acquire, whether as its reply or as news.
  private mutating func takeOutcome(_ reply: Reply, _ turn: inout HTTPTurn) throws(HTTPRefusal) {
    switch reply {
    case .lock(.granted(let token)):
      turn.answer(
        HTTPResponse(
          json: .members(
            ("lock", JSON(bytes: name)),
            ("token", .text("\(token)")),
            ("ttl", .seconds(ttl * 1_000_000)),
            ("session", session.map { .text("\($0)") })
          )
        )
      )
    case .lock(.waiting): turn.wakeAt = turn.context.now.advanced(by: renewalPeriod)
    case .failure(let failure): try giveUp(failure, &turn)
    default: throw .unexpectedReply
    }
  }

  /// The session is renewed three times within its time to live, and the lock asked for again: news may be lost.
  private var renewalPeriod: Duration { .milliseconds(min(max(ttl / 3, 50), 2000)) }

  mutating func wake(_ turn: inout HTTPTurn) throws(HTTPRefusal) {
    guard let session, turn.context.now < giveUpAt else {
      var refusal = HTTPRefusal(.timedOut, "no answer in time; the lock may still be taken")
      refusal.hint = "it is free again when the time to live is over"
      refusal.mayHaveHappened = true
      throw refusal
    }
    if let refusal { throw refusal }
    let identity = RequestIdentity.session(session, .zero, firstIncomplete: .zero)
    turn.ask(.keepAlive, as: identity, step: Step.keepAlive.rawValue)
    acquire(session, &turn)
    turn.wakeAt = turn.context.now.advanced(by: renewalPeriod)
  }

  private mutating func giveUp(_ failure: Failure, _ turn: inout HTTPTurn) throws(HTTPRefusal) {
    var refusal = HTTPRefusal(failure)
    guard let session, failure.code != .sessionExpired else {
      refusal = HTTPRefusal(
        .conflict,
        "the session of this request has ended",
        hint: "send a new Idempotency-Key to ask for the lock anew"
      )
      throw refusal
    }
    guard !refusal.mayHaveHappened else { throw refusal }
    let next = SequenceNumber(Self.sequence.rawValue + 1)
    let identity = RequestIdentity.session(session, next, firstIncomplete: next)
    turn.ask(.closeSession, as: identity, step: Step.close.rawValue)
    guard failure.code == .lockBusy || failure.code == .lockTimedOut else { throw refusal }
    self.refusal = refusal
    turn.ask(.lock(name, limit: 3), .serializable, step: Step.look.rawValue)
    turn.wakeAt = turn.context.now.advanced(by: .seconds(1))
  }
}

/// `PUT` and `DELETE /v1/locks/NAME?token=N`: renews or ends the session under which a lock was taken over HTTP.
struct LockHold: HTTPExchange {
  private let name: [UInt8]
  private let token: UInt64
  private let isReleased: Bool

  init(_ name: [UInt8], _ token: UInt64, isReleased: Bool) {
    self.name = name
    self.token = token
    self.isReleased = isReleased
  }

  func begin(_ turn: inout HTTPTurn) { turn.ask(.lock(name, limit: 250)) }

  func take(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout HTTPTurn
  ) throws(HTTPRefusal) {
    let reply = try Reply(reply)
    guard step == 0 else {
      guard case .done = reply else { throw .unexpectedReply }
      return turn.answer(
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
      throw HTTPRefusal(Failure(.lockNotHeld, bytes: name))
    }
    // A native client can choose any owner and sequence number.
    guard holder.owner == LockEndpoint.owner, holder.sequence == LockGrant.sequence else {
      throw HTTPRefusal(
        .conflict,
        "a client of Roost's own protocol holds that lock and renews it itself",
        hint: "DELETE with ?force takes it away"
      )
    }
    // The acquire was the session's first request; nothing but its end follows.
    let sequence = isReleased ? SequenceNumber(holder.sequence.rawValue + 1) : .zero
    turn.ask(
      isReleased ? .closeSession : .keepAlive,
      as: .session(holder.session, sequence, firstIncomplete: sequence),
      step: 1
    )
  }
}

/// `GET /v1/locks`: locks in use, each with who holds it and who is next.
struct LockList: HTTPExchange {
  private static let claimLimit: UInt32 = 8

  private let from: [UInt8]
  private let limit: UInt32
  private let level: ReadLevel
  private var names: [[UInt8]] = []
  private var details: [JSON?] = []

  init(_ call: inout HTTPCall) throws(HTTPRefusal) {
    from = try call.target.take("after").map { $0 + [0] } ?? []
    limit = min(try KeyList.limit(&call), 100)
    level = try call.target.takeFlag("local") ? .serializable : .linearizable
    guard from.count <= CommandLimits.lockNameByteCount else {
      throw HTTPRefusal(.badRequest, "a lock's name has at most 1023 bytes here")
    }
  }

  var heldByteCount: Int { names.count * 512 }

  func begin(_ turn: inout HTTPTurn) { turn.ask(.locks(from: from, limit: limit), level) }

  mutating func take(
    _ reply: borrowing Span<UInt8>,
    to step: Int,
    _ turn: inout HTTPTurn
  ) throws(HTTPRefusal) {
    switch try Reply(reply) {
    case .inspection(.locks(let locks)) where step == 0:
      names = locks.map(\.name)
      details = Array(repeating: nil, count: names.count)
      for (place, name) in names.enumerated() {
        turn.ask(.lock(name, limit: Self.claimLimit), .serializable, step: place + 1)
      }
    case .inspection(.lock(let lock)) where names.indices.contains(step - 1):
      details[step - 1] = JSONReport.describe(names[step - 1], lock)
    default: throw .unexpectedReply
    }
    guard details.allSatisfy({ $0 != nil }) else { return }
    let next = names.count == Int(limit) ? names.last : nil
    turn.answer(
      HTTPResponse(
        json: .members(
          ("locks", .list(details.compactMap(\.self))),
          ("next", next.map { JSON(bytes: $0) })
        )
      )
    )
  }
}
