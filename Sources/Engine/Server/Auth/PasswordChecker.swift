import RoostBase
import RoostCodec
import RoostWire

/// Checks the passwords of waiting connections, one at a time and in slices of any size.
///
/// Source addresses take turns. Each wrong password delays its address, never its user, whom a
/// stranger could otherwise lock out. A right password is remembered, so a fleet of clients costs
/// one derivation. A check runs to its end even if the client leaves, so a client that watches for
/// the quick answer to a remembered password can't guess any faster.
struct PasswordChecker: Sendable {
  /// A login and the password that it must match.
  struct Attempt: Sendable {
    let login: AuthenticationGate.Login
    let salt: PasswordSalt
    let credential: Credential
  }

  /// An address that has waiting connections.
  private struct Source: Comparable, Sendable {
    /// The end of the address's penalty, or the time that it was queued if that is later.
    let rank: Instant
    let sequence: UInt64
    let address: String?

    static func < (left: Self, right: Self) -> Bool {
      (left.rank, left.sequence) < (right.rank, right.sequence)
    }
  }

  private struct Check: Sendable {
    let id: ConnectionID
    let address: String?
    let attempt: Attempt
    var derivation: PasswordDerivation
  }

  /// The time that each wrong password adds to its address's penalty.
  private static let penalty = Duration.seconds(2)
  /// The penalty that an address may have without waiting, which allows five quick failures.
  private static let toleratedPenaltyNanoseconds: UInt64 = 8_000_000_000

  /// The time at which ``advance(now:_:attempt:)`` has work.
  private(set) var nextDeadline = Instant.distantFuture
  private var current: Check?
  /// The waiting connections of each address that has any, or that has the current check.
  private var waiting: [String?: ArraySlice<ConnectionID>] = [:]
  /// The addresses in ``waiting``, except for that of the current check.
  private var sources = Heap<[Source]>()
  private var lastSequence: UInt64 = 0
  private var penaltyEnds: [String?: Instant] = [:]
  /// The tokens of the logins that have succeeded, keyed by their fingerprints.
  private var tokens: [Credential: [UInt8]] = [:]

  mutating func enqueue(_ id: ConnectionID, from address: String?, now: Instant) {
    if waiting[address] == nil { schedule(address, now: now) }
    waiting[address, default: []].append(id)
    nextDeadline = now
  }

  /// Forgets the passwords that have been checked, which may have been replaced.
  mutating func didChangeUsers() { tokens = [:] }

  /// Works until a connection has its answer, which includes the token if the password is right.
  ///
  /// The result is `nil` if the budget is exhausted or nothing can be done before the deadline.
  /// `attempt` returns `nil` for a connection that is closed or whose user has no password.
  mutating func advance(
    now: Instant,
    _ budget: inout WorkBudget,
    attempt: (ConnectionID) -> Attempt?
  ) -> (id: ConnectionID, token: [UInt8]?)? {
    guard !budget.isExhausted else { return nil }
    budget.charge(requests: 4)
    if current == nil {
      guard let source = popReadySource(now: now), case let address = source.address,
        let id = waiting[address]?.popFirst()
      else { return nil }
      guard let attempt = attempt(id) else { return finish(id, from: address, nil, now: now) }
      if let token = tokens[attempt.login.fingerprint],
        Credential(token: token.span) == attempt.credential
      {
        return finish(id, from: address, token, now: now)
      }
      let (name, secret) = (attempt.login.name, attempt.login.secret)
      let derivation = attempt.salt.derivation(user: name, password: secret)
      current = Check(id: id, address: address, attempt: attempt, derivation: derivation)
    }
    guard let token = current?.derivation.advance(&budget), let check = current.take() else {
      return nil
    }
    guard Credential(token: token.span) == check.attempt.credential else {
      penaltyEnds = penaltyEnds.filter { $0.value > now }
      penaltyEnds[check.address] = (penaltyEnds[check.address] ?? now).advanced(by: Self.penalty)
      return finish(check.id, from: check.address, nil, now: now)
    }
    tokens[check.attempt.login.fingerprint] = token
    return finish(check.id, from: check.address, token, now: now)
  }

  /// Removes the closed connections, which would pile up behind a delayed address.
  mutating func removeConnections(missingFrom connections: ConnectionTable) {
    waiting = waiting.mapValues { ids in
      // An address in `sources` must keep a connection.
      ids.prefix(1) + ids.dropFirst().filter(connections.contains)
    }
  }

  private mutating func popReadySource(now: Instant) -> Source? {
    guard let first = sources.first else {
      nextDeadline = .distantFuture
      return nil
    }
    let penalty = first.rank.nanoseconds(since: now)
    guard penalty > Self.toleratedPenaltyNanoseconds else { return sources.popFirst() }
    nextDeadline = now.advanced(byNanoseconds: penalty - Self.toleratedPenaltyNanoseconds)
    return nil
  }

  private mutating func finish(
    _ id: ConnectionID,
    from address: String?,
    _ token: [UInt8]?,
    now: Instant
  ) -> (id: ConnectionID, token: [UInt8]?) {
    if waiting[address]?.isEmpty == true {
      waiting[address] = nil
    } else {
      schedule(address, now: now)
    }
    return (id, token)
  }

  private mutating func schedule(_ address: String?, now: Instant) {
    lastSequence += 1
    let rank = max(penaltyEnds[address] ?? now, now)
    sources.insert(Source(rank: rank, sequence: lastSequence, address: address))
  }
}
