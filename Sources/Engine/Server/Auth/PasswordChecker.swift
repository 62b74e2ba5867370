import RoostBase
import RoostCodec
import RoostWire

/// Checks the passwords of waiting connections, one at a time and in slices of any size.
///
/// Source addresses take turns. Each wrong password delays its address, never its user, whom a
/// stranger could otherwise lock out. A right password is remembered, so a fleet of clients costs
/// one derivation. A client that gets no quick answer therefore knows that its guess was wrong, so
/// the guess counts even if the client leaves.
struct PasswordChecker: Sendable {
  /// A connection's login and the password that it must match.
  struct Attempt: Sendable {
    let id: ConnectionID
    let address: String?
    let login: AuthenticationGate.Login
    let salt: PasswordSalt
    let credential: Credential
  }

  /// An address that is queued for its next attempt.
  private struct Source: Comparable, Sendable {
    /// The end of the address's penalty, or the time that it was queued if that is later.
    let rank: Instant
    let sequence: UInt64
    let address: String?

    static func < (left: Self, right: Self) -> Bool {
      (left.rank, left.sequence) < (right.rank, right.sequence)
    }
  }

  /// The time that each wrong password adds to its address's penalty.
  private static let penalty = Duration.seconds(2)
  /// The penalty that an address may have without waiting, which allows five quick failures.
  private static let toleratedPenaltyNanoseconds: UInt64 = 8_000_000_000

  /// The time at which ``advance(now:_:)`` has work.
  private(set) var nextDeadline = Instant.distantFuture
  private var current: (attempt: Attempt, derivation: PasswordDerivation)?
  /// The waiting attempts of each address that is in ``sources`` or has the current attempt.
  private var waiting: [String?: ArraySlice<Attempt>] = [:]
  private var sources = Heap<[Source]>()
  private var lastSequence: UInt64 = 0
  private var penaltyEnds: [String?: Instant] = [:]
  /// The tokens of the logins that have succeeded, keyed by their fingerprints.
  private var tokens: [Credential: [UInt8]] = [:]

  /// Returns the token for a remembered password from an address that needn't wait, and otherwise
  /// queues the attempt.
  mutating func submit(_ attempt: Attempt, now: Instant) -> [UInt8]? {
    if waiting[attempt.address] == nil {
      let isDelayed = penaltyEnds[attempt.address].map { Self.delay(until: $0, now: now) > 0 }
      if isDelayed != true, let token = rememberedToken(for: attempt) { return token }
      schedule(attempt.address, now: now)
    }
    waiting[attempt.address, default: []].append(attempt)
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
      guard let attempt = waiting[source.address]?.popFirst() else {
        waiting[source.address] = nil
        continue
      }
      if let token = rememberedToken(for: attempt) { return finish(attempt, token, now: now) }
      let (name, secret) = (attempt.login.name, attempt.login.secret)
      current = (attempt, attempt.salt.derivation(user: name, password: secret))
    }
    guard let token = current?.derivation.advance(&budget), let attempt = current.take()?.attempt
    else { return nil }
    guard Credential(token: token.span) == attempt.credential else {
      penalize(attempt.address, now: now)
      return finish(attempt, nil, now: now)
    }
    tokens[attempt.login.fingerprint] = token
    return finish(attempt, token, now: now)
  }

  /// Forgets old penalties and the attempts of closed connections.
  mutating func prune(_ connections: ConnectionTable, now: Instant) {
    penaltyEnds = penaltyEnds.filter { $0.value > now }
    for (address, attempts) in waiting {
      waiting[address] = attempts.filter { connections.contains($0.id) }[...]
      // Only the first attempt could have had a quick answer.
      if attempts.first.map({ connections.contains($0.id) }) == false {
        penalize(address, now: now)
      }
    }
  }

  private func rememberedToken(for attempt: Attempt) -> [UInt8]? {
    guard let token = tokens[attempt.login.fingerprint] else { return nil }
    return Credential(token: token.span) == attempt.credential ? token : nil
  }

  private mutating func penalize(_ address: String?, now: Instant) {
    let end = max(penaltyEnds[address] ?? now, now)
    // Bound the penalty, so that an address recovers soon after its guessing stops.
    if Self.delay(until: end, now: now) == 0 {
      penaltyEnds[address] = end.advanced(by: Self.penalty)
    }
  }

  /// Returns the nanoseconds that an address must wait if its penalty ends at the given time.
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
    if waiting[attempt.address]?.isEmpty == true {
      waiting[attempt.address] = nil
    } else {
      schedule(attempt.address, now: now)
    }
    return (attempt.id, token)
  }

  private mutating func schedule(_ address: String?, now: Instant) {
    lastSequence += 1
    let rank = max(penaltyEnds[address] ?? now, now)
    sources.insert(Source(rank: rank, sequence: lastSequence, address: address))
  }
}
