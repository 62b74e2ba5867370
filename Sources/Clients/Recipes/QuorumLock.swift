package import RoostBase
package import RoostWire

/// A lock that several independent clusters keep together: it is held on, and can be taken, while most of them can be reached.
///
/// The register's state names the holder. A holder changes it again and again, and so does nobody else while it does. What two sides
/// believe is kept apart by time that each measures on its own clock:
///
/// - A holder believes until the *first attempt* of its last successful change plus 0.98 times the lock's life.
/// - Who waits notes a whole state when it has seen it. If the state is still the same 1.02 times the life later, it takes over, by a
///   change that does not apply to any other state.
///
/// The noted state was made by a change that had begun before, so the holder's belief ends first, if clocks differ by less than one
/// percent. A renewal that comes first makes the other's change fail, and the other way round. Whoever ignores time is stopped
/// by the token: it is the version that granted the lock, and grows with each grant.
package struct QuorumLock: Sendable {
  /// What the lock's owner must be told.
  package enum Event: Equatable, Sendable {
    case granted(token: UInt64)
    /// It can't be relied on any more.
    case lost
    /// It was given back, or others have it already.
    case finished
  }

  /// Something to ask every cluster; the answers go to ``didAnswer(_:to:_:now:into:)``.
  package struct Request: Sendable {
    package let number: UInt64
    package let transaction: RoostWire.TransactionOperation
  }

  /// What follows from an input.
  package struct Effects: Sendable {
    package var requests: [Request] = []
    package var events: [Event] = []

    package init() {}
  }

  /// The timing margins and comparisons that mutual exclusion depends on.
  struct SafetyRules: Sendable {
    /// Returns the instant from which the holder measures its TTL, given when the change began and
    /// when it completed.
    var validityStart: @Sendable (Instant, Instant) -> Instant = { began, _ in began }
    /// The percentage of the TTL for which the holder relies on the lock.
    let validityPercent: UInt64 = 98
    /// The percentage of the TTL for which the state must be unchanged before a waiter takes over.
    var takeoverPercent: UInt64 = 102
    /// Compares entire states, because competing proposals can have the same version.
    var isUnchanged: @Sendable (QuorumState, QuorumState) -> Bool = { $0 == $1 }
    var register = QuorumChange.SafetyRules()
  }

  private enum Work: Sendable {
    case read(QuorumRead)
    case acquire(QuorumChange, QuorumState)
    case renew(QuorumChange)
    case release(QuorumChange)
    case idle
  }

  private let name: [UInt8]
  private let clusterCount: Int
  private let ttl: UInt64
  private let holderID: UInt64
  private var random: SplitMix64
  private var work = Work.idle
  /// The question that is under way.
  private var question: UInt64 = 0
  /// When the first attempt of the present change began.
  private var workBegan = Instant(nanoseconds: 0)
  /// What another holder's state was, and when it was first seen so.
  private var observed: (state: QuorumState, at: Instant)?
  private var token: UInt64?
  private var validUntil = Instant(nanoseconds: 0)
  private var isReleasing = false
  /// When ``tick(now:into:)`` is due.
  package private(set) var nextDeadline: Instant
  var rules = SafetyRules()

  /// A lock that is wanted from now on.
  package init(
    _ name: [UInt8],
    clusterCount: Int,
    ttl: Duration,
    random: SplitMix64,
    now: Instant
  ) {
    self.name = name
    self.clusterCount = clusterCount
    self.ttl = ttl.wholeNanoseconds
    self.random = random
    holderID = self.random.next() | 1
    nextDeadline = now
  }

  /// The grant's token, while it can be relied on.
  package func holds(at now: Instant) -> UInt64? {
    now < validUntil && !isReleasing ? token : nil
  }

  /// Gives the lock back, or ends the wait for it.
  package mutating func release(now: Instant, into effects: inout Effects) {
    guard !isReleasing else { return }
    isReleasing = true
    // Whether an attempt to take it got through may be open: it is given back all the same.
    begin(
      .release(change { [holderID] in $0.holder == holderID ? QuorumState.free : nil }),
      now,
      into: &effects
    )
  }

  /// Lets time pass.
  package mutating func tick(now: Instant, into effects: inout Effects) {
    if token != nil, now >= validUntil, !isReleasing {
      token = nil
      effects.events.append(.lost)
      return release(now: now, into: &effects)
    }
    guard now >= nextDeadline else { return }
    switch work {
    case .idle where isReleasing: nextDeadline = .distantFuture
    case .idle where token != nil: renew(now, into: &effects)
    case .idle: begin(.read(QuorumRead(at: name, clusterCount: clusterCount)), now, into: &effects)
    // An attempt that nobody answered, or that somebody else has overtaken.
    default: startAttempt(now, into: &effects)
    }
  }

  // MARK: Questions

  private mutating func begin(_ work: Work, _ now: Instant, into effects: inout Effects) {
    self.work = work
    workBegan = now
    startAttempt(now, into: &effects)
  }

  private mutating func startAttempt(_ now: Instant, into effects: inout Effects) {
    let transaction: RoostWire.TransactionOperation
    switch work {
    case .idle: return
    case .read:
      let read = QuorumRead(at: name, clusterCount: clusterCount)
      work = .read(read)
      transaction = read.request
    case .acquire(var change, let state):
      transaction = change.begin()
      work = .acquire(change, state)
    case .renew(var change):
      transaction = change.begin()
      work = .renew(change)
    case .release(var change):
      transaction = change.begin()
      work = .release(change)
    }
    send(transaction, now, into: &effects)
  }

  private mutating func send(
    _ transaction: RoostWire.TransactionOperation,
    _ now: Instant,
    into effects: inout Effects
  ) {
    question += 1
    effects.requests.append(Request(number: question, transaction: transaction))
    // A cluster that is lost says nothing: the others' answers are enough, or it is tried again.
    setDeadline(now, in: ttl / 4 + random.below(ttl / 8 + 1))
  }

  private mutating func setDeadline(_ now: Instant, in nanoseconds: UInt64) {
    nextDeadline = now.advanced(byNanoseconds: nanoseconds)
    if token != nil, !isReleasing { nextDeadline = min(nextDeadline, validUntil) }
  }

  /// Takes in a cluster's answer to a question; nil: there will be none.
  package mutating func didAnswer(
    _ cluster: Int,
    to question: UInt64,
    _ reply: TransactionReply?,
    now: Instant,
    into effects: inout Effects
  ) {
    guard question == self.question else { return }
    let next: QuorumChange.Next
    switch work {
    case .idle: return
    case .read(var read):
      next = read.didAnswer(cluster, reply)
      work = .read(read)
    case .acquire(var change, let state):
      next = change.didAnswer(cluster, round: change.round, reply)
      work = .acquire(change, state)
    case .renew(var change):
      next = change.didAnswer(cluster, round: change.round, reply)
      work = .renew(change)
    case .release(var change):
      next = change.didAnswer(cluster, round: change.round, reply)
      work = .release(change)
    }
    switch next {
    case .wait: return
    case .send(let transaction): send(transaction, now, into: &effects)
    case .retry: setDeadline(now, in: random.below(ttl / 16 + 1))
    case .done(let state), .rejected(let state), .unknown(let state):
      let isDone = if case .done = next { true } else { false }
      end(isDone, state, now, into: &effects)
    }
  }

  // MARK: What comes of them

  private mutating func end(
    _ isDone: Bool,
    _ state: QuorumState,
    _ now: Instant,
    into effects: inout Effects
  ) {
    let ended = work
    work = .idle
    switch ended {
    case .idle: break
    case .read: consider(state, now, into: &effects)
    case .release:
      token = nil
      nextDeadline = .distantFuture
      effects.events.append(.finished)
    case .acquire where isDone:
      token = state.version
      extendValidity(now)
      effects.events.append(.granted(token: state.version))
    case .acquire: observe(state, now)
    case .renew where isDone: extendValidity(now)
    case .renew:
      token = nil
      effects.events.append(.lost)
      release(now: now, into: &effects)
    }
  }

  private mutating func extendValidity(_ now: Instant) {
    let start = rules.validityStart(workBegan, now)
    validUntil = start.advanced(byNanoseconds: ttl / 100 * rules.validityPercent)
    nextDeadline = start.advanced(byNanoseconds: ttl / 3)
  }

  /// Decides what to do about the newest state: take the lock, or wait.
  private mutating func consider(
    _ state: QuorumState,
    _ now: Instant,
    into effects: inout Effects
  ) {
    guard state.holder != 0 else { return acquire(state, now, into: &effects) }
    let wait = ttl / 100 * rules.takeoverPercent
    guard let observed, rules.isUnchanged(observed.state, state) else { return observe(state, now) }
    guard now >= observed.at.advanced(byNanoseconds: wait) else { return backOff(now) }
    acquire(state, now, into: &effects)
  }

  private mutating func observe(_ state: QuorumState, _ now: Instant) {
    observed = (state, now)
    backOff(now)
  }

  private mutating func backOff(_ now: Instant) {
    setDeadline(now, in: ttl / 16 + random.below(ttl / 16 + 1))
  }

  private mutating func acquire(
    _ state: QuorumState,
    _ now: Instant,
    into effects: inout Effects
  ) {
    let change = change { [holderID, rules] found in
      rules.isUnchanged(found, state) || found.holder == 0 ? QuorumState.held(by: holderID) : nil
    }
    begin(.acquire(change, state), now, into: &effects)
  }

  private mutating func renew(_ now: Instant, into effects: inout Effects) {
    begin(
      .renew(change { [holderID] in $0.holder == holderID ? $0.value : nil }),
      now,
      into: &effects
    )
  }

  private mutating func change(
    _ decide: @escaping @Sendable (QuorumState) -> [UInt8]?
  ) -> QuorumChange {
    var change = QuorumChange(
      of: name,
      clusterCount: clusterCount,
      proposer: holderID,
      mark: random.next(),
      decide
    )
    change.rules = rules.register
    return change
  }
}

extension QuorumState {
  /// Who holds the lock that this is the state of; 0: nobody.
  var holder: UInt64 {
    var input = value.span
    return (try? input.read(UInt64.self)) ?? 0
  }

  static let free: [UInt8] = []

  static func held(by holder: UInt64) -> [UInt8] {
    var value: [UInt8] = []
    value.append(littleEndian: holder)
    return value
  }
}
