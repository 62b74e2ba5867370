package import RoostBase
package import RoostWire

/// The state machine for a lock that is replicated across independent clusters and available while
/// a majority is reachable.
///
/// The lock is a Paxos register that stores the holder's ID and expires unless the holder rewrites
/// it. Mutual exclusion relies on two timers:
///
/// - The holder treats the lock as valid for 0.98 times the TTL, from the start of its last
///   successful attempt.
/// - Each cluster that accepts the holder's ID keeps a lease for 1.02 times the TTL. The lock is
///   free once the cluster with the newest state in a prepare quorum has no lease.
///
/// That lease was written after the attempt began, so the holder's validity ends first as long as
/// clock rates differ by less than 1%. If a renewal races with a takeover, only one succeeds. The
/// fencing token protects against holders that overrun their validity: it is the register version
/// that granted the lock, so it increases with each grant.
package struct QuorumLock: Sendable {
  /// A change in the lock's status, reported to the caller.
  package enum Event: Equatable, Sendable {
    case granted(token: UInt64)
    /// Another client holds the lock, so the caller should report changes to the lease keys.
    case blocked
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

  /// The timing margins that mutual exclusion depends on.
  struct SafetyRules: Sendable {
    /// Returns the instant from which the holder measures its TTL, given when the attempt began and
    /// when it completed.
    var validityStart: @Sendable (Instant, Instant) -> Instant = { began, _ in began }
    /// The percentage of the TTL for which the holder relies on the lock.
    let validityPercent: UInt64 = 98
    /// The percentage of the TTL for which a cluster keeps the lease.
    var leasePercent: UInt64 = 102
    var register = QuorumChange.SafetyRules()
  }

  private enum Goal: Sendable {
    case acquire
    case renew
    case release
  }

  private let name: [UInt8]
  private let clusterCount: Int
  private let ttl: UInt64
  private let holderID: UInt64
  private var random: SplitMix64
  private var goal = Goal.acquire
  /// The change in progress, or `nil` while waiting for the next one.
  private var change: QuorumChange?
  /// The ID of the in-flight request, used to ignore stale replies.
  private var requestID: UInt64 = 0
  private var requestStartTime = Instant(nanoseconds: 0)
  private var attemptStartTime = Instant(nanoseconds: 0)
  /// Whether a lease ended after the current attempt began.
  private var hasMissedVacancy = false
  private var token: UInt64?
  /// The time until which the holder can rely on the lock.
  private(set) var validUntil = Instant(nanoseconds: 0)
  /// The time at which the caller must next call ``tick(now:into:)``.
  package private(set) var nextDeadline: Instant
  /// The promise from the last change, which a new instance can take over after `finished`.
  package var promise: QuorumPromise?
  /// The wall-clock time in microseconds at instant zero, from which ballots are guessed.
  var ballotOrigin: UInt64 = 0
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
  package func validToken(at now: Instant) -> UInt64? { now < validUntil ? token : nil }

  /// Releases the lock or cancels a pending acquisition.
  package mutating func release(now: Instant, into effects: inout Effects) {
    guard goal != .release else { return }
    // An acquisition with an unknown outcome may have succeeded.
    let mayHold = goal == .renew || change?.mayBeAccepted == true
    goal = .release
    token = nil
    if mayHold { begin(now, into: &effects) } else { finish(into: &effects) }
  }

  /// Handles lock expiry and starts any renewal or retry that is due.
  package mutating func tick(now: Instant, into effects: inout Effects) {
    if goal == .renew, now >= validUntil { return lose(now, into: &effects) }
    guard now >= nextDeadline else { return }
    if change == nil { begin(now, into: &effects) } else { startAttempt(now, into: &effects) }
  }

  /// Handles a change to one cluster's lease key.
  package mutating func handleLease(exists: Bool, now: Instant, into effects: inout Effects) {
    guard goal == .acquire else { return }
    if change != nil {
      if !exists { hasMissedVacancy = true }
    } else if exists {
      waitForVacancy(now)
    } else {
      begin(now, into: &effects)
    }
  }

  /// Handles a cluster's reply, which is `nil` if the request failed.
  package mutating func handleReply(
    _ cluster: Int,
    to requestID: UInt64,
    _ reply: TransactionReply?,
    now: Instant,
    into effects: inout Effects
  ) {
    guard requestID == self.requestID, var change else { return }
    let action = change.handleReply(cluster, round: change.round, reply)
    self.change = change
    switch action {
    case .wait: return
    case .send(let transaction): send(transaction, now, into: &effects)
    case .retry where change.hasConflict:
      let roundTrip = now.nanoseconds(since: requestStartTime)
      let backoff = change.backoff(afterRoundTrip: roundTrip, &random)
      setDeadline(now, in: backoff < ttl / 8 ? backoff : random.below(ttl / 8 + 1))
    case .retry: setDeadline(now, in: ttl / 32 + random.below(ttl / 16 + 1))
    case .done(let state):
      self.change = nil
      promise = change.promise
      didSucceed(state, now, into: &effects)
    case .rejected, .occupied, .unknown:
      self.change = nil
      didFail(now, into: &effects)
    }
  }

  // MARK: Requests

  private mutating func begin(_ now: Instant, into effects: inout Effects) {
    var change = makeChange()
    let transaction = promise.take().flatMap { change.begin(with: $0) }
    self.change = change
    guard let transaction else { return startAttempt(now, into: &effects) }
    attemptStartTime = now
    hasMissedVacancy = false
    send(transaction, now, into: &effects)
  }

  private mutating func startAttempt(_ now: Instant, into effects: inout Effects) {
    let minCounter = ballotOrigin &+ now.nanoseconds / 1000
    guard let transaction = change?.begin(above: minCounter) else { return }
    attemptStartTime = now
    hasMissedVacancy = false
    send(transaction, now, into: &effects)
  }

  private mutating func send(
    _ transaction: RoostWire.TransactionOperation,
    _ now: Instant,
    into effects: inout Effects
  ) {
    requestID += 1
    requestStartTime = now
    effects.requests.append(Request(id: requestID, transaction: transaction))
    // Unreachable clusters may never reply, so retry if a majority hasn't responded by this
    // deadline.
    setDeadline(now, in: ttl / 4 + random.below(ttl / 8 + 1))
  }

  private mutating func setDeadline(_ now: Instant, in nanoseconds: UInt64) {
    nextDeadline = now.advanced(byNanoseconds: nanoseconds)
    if goal == .renew { nextDeadline = min(nextDeadline, validUntil) }
  }

  private func makeChange() -> QuorumChange {
    var options = QuorumChange.Options()
    options.isIdempotent = true
    options.confirmsRejection = goal == .release
    options.requiresEmpty = goal == .acquire
    options.ttl = ttl / 100 * rules.leasePercent / 1_000_000 + 1
    var change = QuorumChange(
      of: name,
      clusterCount: clusterCount,
      ids: (holderID, 0),
      options: options
    ) { [goal, holder = holderID.encodedHolder] state in
      switch goal {
      case .acquire: state.value.isEmpty || state.value == holder ? holder : nil
      case .renew: state.value == holder ? holder : nil
      case .release: state.value == holder ? [] : nil
      }
    }
    change.rules = rules.register
    return change
  }

  // MARK: State transitions

  private mutating func didSucceed(
    _ state: QuorumState,
    _ now: Instant,
    into effects: inout Effects
  ) {
    guard goal != .release else { return finish(into: &effects) }
    let start = rules.validityStart(attemptStartTime, now)
    validUntil = start.advanced(byNanoseconds: ttl / 100 * rules.validityPercent)
    nextDeadline = start.advanced(byNanoseconds: ttl / 3)
    guard goal == .acquire else { return }
    goal = .renew
    token = state.version
    effects.events.append(.granted(token: state.version))
  }

  private mutating func didFail(_ now: Instant, into effects: inout Effects) {
    switch goal {
    case .acquire:
      effects.events.append(.blocked)
      if hasMissedVacancy { begin(now, into: &effects) } else { waitForVacancy(now) }
    case .renew: lose(now, into: &effects)
    case .release: finish(into: &effects)
    }
  }

  /// Schedules an attempt in case the end of the lease goes unreported because its cluster fails.
  private mutating func waitForVacancy(_ now: Instant) {
    setDeadline(now, in: ttl + ttl / 8 + random.below(ttl / 8 + 1))
  }

  private mutating func lose(_ now: Instant, into effects: inout Effects) {
    effects.events.append(.lost)
    release(now: now, into: &effects)
  }

  private mutating func finish(into effects: inout Effects) {
    change = nil
    nextDeadline = .distantFuture
    effects.events.append(.finished)
  }
}

extension UInt64 {
  /// The register value that names this ID as the lock's holder.
  fileprivate var encodedHolder: [UInt8] {
    var value: [UInt8] = []
    value.append(littleEndian: self)
    return value
  }
}
