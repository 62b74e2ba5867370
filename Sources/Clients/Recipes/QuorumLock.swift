package import RoostBase
package import RoostWire

/// The state machine for a lock that is replicated across independent clusters and available while
/// a majority is reachable.
///
/// The lock is a Paxos register that stores the holder's ID. The holder renews the lock by
/// rewriting the register periodically. Mutual exclusion relies on each client measuring time on
/// its own clock:
///
/// - The holder treats the lock as valid for 0.98 times the TTL, starting from the *first attempt*
///   of its last successful change.
/// - A waiter records the entire state and the time it first saw it. If the state is unchanged
///   after 1.02 times the TTL, the waiter takes over with a change conditional on that state.
///
/// The change that produced the state began before the waiter saw it, so the holder's validity ends
/// first as long as clock rates differ by less than 1%. If a renewal races with a takeover, only
/// one succeeds. The fencing token protects against holders that overrun their validity: it is the
/// register version that granted the lock, so it increases with each grant.
package struct QuorumLock: Sendable {
  /// A change in the lock's status, reported to the caller.
  package enum Event: Equatable, Sendable {
    case granted(token: UInt64)
    /// The lock expired or was taken over, so the caller must stop relying on it.
    case lost
    /// The release completed, or this client no longer held the lock.
    case finished
  }

  /// A transaction to send to every cluster.
  ///
  /// The caller must pass each cluster's reply to `handleReply`.
  package struct Request: Sendable {
    package let id: UInt64
    package let transaction: RoostWire.TransactionOperation
  }

  /// The requests to send and events to report after processing an input.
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

  private enum PendingOperation: Sendable {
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
  private var operation = PendingOperation.idle
  /// The ID of the in-flight request, used to ignore stale replies.
  private var requestID: UInt64 = 0
  /// The start time of the current operation's first attempt.
  private var operationStartTime = Instant(nanoseconds: 0)
  /// The state written by another holder, and the time it was first observed.
  private var observed: (state: QuorumState, at: Instant)?
  private var token: UInt64?
  private var validUntil = Instant(nanoseconds: 0)
  private var isReleasing = false
  /// The time at which the caller must next call ``tick(now:into:)``.
  package private(set) var nextDeadline: Instant
  var rules = SafetyRules()

  /// Creates a state machine that starts acquiring the lock on its first tick.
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

  /// Returns the fencing token, or `nil` if the lock isn't held or has expired by `now`.
  package func validToken(at now: Instant) -> UInt64? {
    now < validUntil && !isReleasing ? token : nil
  }

  /// Releases the lock or cancels a pending acquisition.
  package mutating func release(now: Instant, into effects: inout Effects) {
    guard !isReleasing else { return }
    isReleasing = true
    // Release even without a token, because an acquisition with an unknown outcome may have
    // succeeded.
    begin(
      .release(makeChange { [holderID] in $0.holder == holderID ? QuorumState.free : nil }),
      now,
      into: &effects
    )
  }

  /// Handles lock expiry and starts any renewal, poll, or retry that is due.
  package mutating func tick(now: Instant, into effects: inout Effects) {
    if token != nil, now >= validUntil, !isReleasing {
      token = nil
      effects.events.append(.lost)
      return release(now: now, into: &effects)
    }
    guard now >= nextDeadline else { return }
    switch operation {
    case .idle where isReleasing: nextDeadline = .distantFuture
    case .idle where token != nil: renew(now, into: &effects)
    case .idle: begin(.read(QuorumRead(at: name, clusterCount: clusterCount)), now, into: &effects)
    // The previous attempt timed out or was preempted by another proposer.
    default: startAttempt(now, into: &effects)
    }
  }

  // MARK: Requests

  private mutating func begin(
    _ operation: PendingOperation,
    _ now: Instant,
    into effects: inout Effects
  ) {
    self.operation = operation
    operationStartTime = now
    startAttempt(now, into: &effects)
  }

  private mutating func startAttempt(_ now: Instant, into effects: inout Effects) {
    let transaction: RoostWire.TransactionOperation
    switch operation {
    case .idle: return
    case .read:
      let read = QuorumRead(at: name, clusterCount: clusterCount)
      operation = .read(read)
      transaction = read.request
    case .acquire(var change, let state):
      transaction = change.begin()
      operation = .acquire(change, state)
    case .renew(var change):
      transaction = change.begin()
      operation = .renew(change)
    case .release(var change):
      transaction = change.begin()
      operation = .release(change)
    }
    send(transaction, now, into: &effects)
  }

  private mutating func send(
    _ transaction: RoostWire.TransactionOperation,
    _ now: Instant,
    into effects: inout Effects
  ) {
    requestID += 1
    effects.requests.append(Request(id: requestID, transaction: transaction))
    // Unreachable clusters may never reply, so retry if a majority hasn't responded by this
    // deadline.
    setDeadline(now, in: ttl / 4 + random.below(ttl / 8 + 1))
  }

  private mutating func setDeadline(_ now: Instant, in nanoseconds: UInt64) {
    nextDeadline = now.advanced(byNanoseconds: nanoseconds)
    if token != nil, !isReleasing { nextDeadline = min(nextDeadline, validUntil) }
  }

  /// Handles a cluster's reply, which is `nil` if the request failed.
  package mutating func handleReply(
    _ cluster: Int,
    to requestID: UInt64,
    _ reply: TransactionReply?,
    now: Instant,
    into effects: inout Effects
  ) {
    guard requestID == self.requestID else { return }
    let action: QuorumChange.Action
    switch operation {
    case .idle: return
    case .read(var read):
      action = read.handleReply(cluster, reply)
      operation = .read(read)
    case .acquire(var change, let state):
      action = change.handleReply(cluster, round: change.round, reply)
      operation = .acquire(change, state)
    case .renew(var change):
      action = change.handleReply(cluster, round: change.round, reply)
      operation = .renew(change)
    case .release(var change):
      action = change.handleReply(cluster, round: change.round, reply)
      operation = .release(change)
    }
    switch action {
    case .wait: return
    case .send(let transaction): send(transaction, now, into: &effects)
    case .retry: setDeadline(now, in: random.below(ttl / 16 + 1))
    case .done(let state), .rejected(let state), .unknown(let state):
      let succeeded = if case .done = action { true } else { false }
      finishOperation(succeeded, state, now, into: &effects)
    }
  }

  // MARK: State transitions

  private mutating func finishOperation(
    _ succeeded: Bool,
    _ state: QuorumState,
    _ now: Instant,
    into effects: inout Effects
  ) {
    let completedOperation = operation
    operation = .idle
    switch completedOperation {
    case .idle: break
    case .read: acquireIfAvailable(state, now, into: &effects)
    case .release:
      token = nil
      nextDeadline = .distantFuture
      effects.events.append(.finished)
    case .acquire where succeeded:
      token = state.version
      extendValidity(now)
      effects.events.append(.granted(token: state.version))
    case .acquire: observe(state, now)
    case .renew where succeeded: extendValidity(now)
    case .renew:
      token = nil
      effects.events.append(.lost)
      release(now: now, into: &effects)
    }
  }

  private mutating func extendValidity(_ now: Instant) {
    let start = rules.validityStart(operationStartTime, now)
    validUntil = start.advanced(byNanoseconds: ttl / 100 * rules.validityPercent)
    nextDeadline = start.advanced(byNanoseconds: ttl / 3)
  }

  /// Tries to acquire the lock if it is free or expired, and otherwise schedules another poll.
  private mutating func acquireIfAvailable(
    _ state: QuorumState,
    _ now: Instant,
    into effects: inout Effects
  ) {
    guard state.holder != 0 else { return acquire(state, now, into: &effects) }
    let takeoverDelay = ttl / 100 * rules.takeoverPercent
    guard let observed, rules.isUnchanged(observed.state, state) else { return observe(state, now) }
    guard now >= observed.at.advanced(byNanoseconds: takeoverDelay) else { return backOff(now) }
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
    let change = makeChange { [holderID, rules] current in
      rules.isUnchanged(current, state) || current.holder == 0
        ? QuorumState.held(by: holderID) : nil
    }
    begin(.acquire(change, state), now, into: &effects)
  }

  private mutating func renew(_ now: Instant, into effects: inout Effects) {
    begin(
      .renew(makeChange { [holderID] in $0.holder == holderID ? $0.value : nil }),
      now,
      into: &effects
    )
  }

  private mutating func makeChange(
    _ transform: @escaping @Sendable (QuorumState) -> [UInt8]?
  ) -> QuorumChange {
    var change = QuorumChange(
      of: name,
      clusterCount: clusterCount,
      proposer: holderID,
      baseProposalID: random.next(),
      transform
    )
    change.rules = rules.register
    return change
  }
}

extension QuorumState {
  /// The ID of the lock's holder, or 0 if the lock is free.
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
