import RoostBase
import RoostCodec
import RoostWire

/// Checks the passwords of waiting connections, one at a time and in slices of any size.
///
/// Origins are served round-robin. Each wrong password delays its origin, never its user, whom a
/// stranger could otherwise lock out. A right password is remembered, so a fleet of clients costs
/// one derivation. A client that gets no quick answer therefore knows that its guess was wrong, so
/// the guess counts even if the client leaves.
///
/// A wrong password is remembered too. Clients with an old password repeat it indefinitely, which
/// is no new guess, and must not delay the other clients behind their load balancer. A repeat still
/// waits out its origin's delay, or a guesser there could search for those old passwords quickly.
struct PasswordChecker: Sendable {
  /// A connection's login and the password that it must match.
  struct Attempt: Sendable {
    let id: ConnectionID
    let origin: ClientOrigin
    let login: AuthenticationGate.Login
    let salt: PasswordSalt
    let credential: Credential
  }

  /// What determines the answer to an attempt, and who receives it.
  ///
  /// Without the origin, a quick rejection would reveal the old passwords of other hosts.
  private struct Guess: Hashable, Sendable {
    let origin: ClientOrigin
    let fingerprint: Credential
    let credential: Credential

    init(_ attempt: Attempt) {
      origin = attempt.origin
      fingerprint = attempt.login.fingerprint
      credential = attempt.credential
    }
  }

  /// An origin that is queued for its next attempt.
  private struct Source: Comparable, Sendable {
    /// The end of the origin's penalty, or the time that it was queued if that is later.
    let rank: Instant
    let sequence: UInt64
    let origin: ClientOrigin

    static func < (left: Self, right: Self) -> Bool {
      (left.rank, left.sequence) < (right.rank, right.sequence)
    }
  }

  /// The time that each wrong password adds to its origin's penalty.
  private static let penalty = Duration.seconds(2)
  /// The penalty that an origin may have without waiting, which allows five quick failures.
  private static let toleratedPenaltyNanoseconds: UInt64 = 8_000_000_000
  private static let maxWrongGuessCount = 1024

  /// The time at which ``advance(now:_:)`` has work.
  private(set) var nextDeadline = Instant.distantFuture
  private var current: (attempt: Attempt, derivation: PasswordDerivation)?
  private var waitingAttempts: [ConnectionID: Attempt] = [:]
  /// The waiting connections of each origin that is in ``sources`` or has the current attempt.
  private var waiting: [ClientOrigin: ConnectionList] = [:]
  private var sources = Heap<[Source]>()
  private var lastSequence: UInt64 = 0
  private var penaltyEnds: [ClientOrigin: Instant] = [:]
  /// The keys of ``penaltyEnds``, in the order in which they are checked for expiration.
  private var penalizedOrigins = FIFOQueue<ClientOrigin>()
  /// The tokens of the logins that have succeeded, keyed by their fingerprints.
  private var tokens: [Credential: [UInt8]] = [:]
  private var wrongGuesses: Set<Guess> = []
  /// The elements of ``wrongGuesses``, oldest first.
  private var wrongGuessOrder = FIFOQueue<Guess>()

  /// Returns the token for a remembered password from an origin that needn't wait, and otherwise
  /// queues the attempt.
  mutating func submit(_ attempt: Attempt, now: Instant) -> [UInt8]? {
    if waiting[attempt.origin] == nil {
      let isDelayed = penaltyEnds[attempt.origin].map { Self.delay(until: $0, now: now) > 0 }
      if isDelayed != true, let token = rememberedToken(for: attempt) { return token }
      schedule(attempt.origin, now: now)
    }
    waiting[attempt.origin, default: ConnectionList()].append(attempt.id)
    waitingAttempts[attempt.id] = attempt
    nextDeadline = now
    return nil
  }

  /// Forgets the passwords that have been checked, which may have been replaced.
  mutating func didChangeUsers() { tokens = [:] }

  /// Works until a connection has its answer, which includes the token if the password is right.
  ///
  /// The result is `nil` if the budget is exhausted or nothing can be done before the deadline.
  mutating func advance(
    now: Instant,
    _ budget: inout WorkBudget
  ) -> (id: ConnectionID, token: [UInt8]?)? {
    while current == nil {
      guard !budget.isExhausted, let source = popReadySource(now: now) else { return nil }
      budget.charge(requests: 4)
      guard let id = waiting[source.origin]?.first, let attempt = takeAttempt(of: id) else {
        waiting[source.origin] = nil
        continue
      }
      if let token = rememberedToken(for: attempt) { return finish(attempt, token, now: now) }
      if isRepeatedFailure(attempt) { return finish(attempt, nil, now: now) }
      let name = attempt.login.name
      let secret = attempt.login.secret
      current = (attempt, attempt.salt.derivation(user: name, password: secret))
    }
    guard let token = current?.derivation.advance(&budget), let attempt = current.take()?.attempt
    else { return nil }
    guard Credential(token: token.span) == attempt.credential else {
      penalize(attempt.origin, now: now)
      rememberFailure(of: attempt)
      return finish(attempt, nil, now: now)
    }
    tokens[attempt.login.fingerprint] = token
    return finish(attempt, token, now: now)
  }

  /// Forgets the waiting attempt of a closed connection, if it has one.
  mutating func didClose(_ id: ConnectionID, now: Instant) {
    guard let attempt = waitingAttempts[id] else { return }
    // Only the first attempt could have had a quick answer.
    if waiting[attempt.origin]?.first == id, !isRepeatedFailure(attempt) {
      penalize(attempt.origin, now: now)
    }
    _ = takeAttempt(of: id)
  }

  private mutating func takeAttempt(of id: ConnectionID) -> Attempt? {
    guard let attempt = waitingAttempts.removeValue(forKey: id) else { return nil }
    waiting[attempt.origin]?.remove(id)
    return attempt
  }

  private func rememberedToken(for attempt: Attempt) -> [UInt8]? {
    guard let token = tokens[attempt.login.fingerprint] else { return nil }
    return Credential(token: token.span) == attempt.credential ? token : nil
  }

  private func isRepeatedFailure(_ attempt: Attempt) -> Bool {
    wrongGuesses.contains(Guess(attempt))
  }

  private mutating func rememberFailure(of attempt: Attempt) {
    if wrongGuesses.count == Self.maxWrongGuessCount, let oldest = wrongGuessOrder.popFirst() {
      wrongGuesses.remove(oldest)
    }
    wrongGuesses.insert(Guess(attempt))
    wrongGuessOrder.append(Guess(attempt))
  }

  private mutating func penalize(_ origin: ClientOrigin, now: Instant) {
    // Checking two penalties for each new one keeps the expired ones from accumulating.
    for _ in 0..<2 {
      guard let old = penalizedOrigins.popFirst(), let end = penaltyEnds[old] else { break }
      if end > now { penalizedOrigins.append(old) } else { penaltyEnds[old] = nil }
    }
    if penaltyEnds[origin] == nil { penalizedOrigins.append(origin) }
    let end = max(penaltyEnds[origin] ?? now, now)
    // Bound the penalty, so that an origin recovers soon after its guessing stops.
    if Self.delay(until: end, now: now) == 0 {
      penaltyEnds[origin] = end.advanced(by: Self.penalty)
    }
  }

  /// Returns the nanoseconds that an origin must wait if its penalty ends at the given time.
  private static func delay(until end: Instant, now: Instant) -> UInt64 {
    max(end.nanoseconds(since: now), toleratedPenaltyNanoseconds) - toleratedPenaltyNanoseconds
  }

  private mutating func popReadySource(now: Instant) -> Source? {
    let delay = sources.first.map { Self.delay(until: $0.rank, now: now) } ?? .max
    nextDeadline = now.advanced(byNanoseconds: delay)
    return delay == 0 ? sources.popFirst() : nil
  }

  private mutating func finish(
    _ attempt: Attempt,
    _ token: [UInt8]?,
    now: Instant
  ) -> (id: ConnectionID, token: [UInt8]?) {
    if waiting[attempt.origin]?.isEmpty == true {
      waiting[attempt.origin] = nil
    } else {
      schedule(attempt.origin, now: now)
    }
    return (attempt.id, token)
  }

  private mutating func schedule(_ origin: ClientOrigin, now: Instant) {
    lastSequence += 1
    let rank = max(penaltyEnds[origin] ?? now, now)
    sources.insert(Source(rank: rank, sequence: lastSequence, origin: origin))
  }
}
