package import RoostBase
import RoostWire

/// The client's I/O-free state machine, which turns calls and connection events into effects.
///
/// Calls go to the endpoint that the ``NodeSelector`` prefers. If that fails, the calls in flight
/// are resent with the same request ID, so that each takes effect at most once. The cost of
/// handling an event depends on the calls it affects, not on the total number pending.
package struct ClientMachine: Sendable {
  package let settings: ClientSettings
  /// The endpoints that the application has listed, followed by the spare connection.
  package internal(set) var endpoints: [Endpoint]
  /// The auth token sent after each handshake, or empty if there is none.
  private(set) var token: [UInt8] = []
  var calls = CallTable()
  var deadlines = DeadlineQueue()
  /// Calls to be sent to the preferred endpoint.
  var sendQueue = CallTable.Queue()
  /// Commands waiting for a session sequence number.
  var awaitingSequence = CallTable.Queue()
  /// Calls waiting to be retried.
  ///
  /// The retry delay is constant, so appending keeps the queue sorted by retry time.
  var retryQueue = CallTable.Queue()
  /// Acquires that are waiting in a lock's queue on the server.
  var parkedQueue = CallTable.Queue()
  /// Acquires that have been granted, and are waiting for the session to be renewed.
  var withheldQueue = CallTable.Queue()
  /// The unfinished acquires, indexed by sequence number.
  var acquireCalls: [SequenceNumber: CallID] = [:]
  /// All watches, sorted by ID.
  var watches: [ClientWatch] = []
  /// The number of watches that have ended, which are removed once they are half of all.
  var endedWatchCount = 0
  /// Watches waiting to be registered with the preferred endpoint.
  var idleWatches: [WatchID] = []
  /// Watches waiting to be retried, sorted by retry time.
  var pausedWatches = FIFOQueue<(until: Instant, id: WatchID)>()
  var lastWatchID: UInt64 = 0
  /// The grants that the application holds, in the order in which they will be checked.
  var heldGrants = HeldGrants()
  /// The leases being kept alive, keyed by ID.
  var leases: [UInt64: LeaseKeepAliveState] = [:]
  /// The leases' next renewals, including those of leases that have since been removed.
  var leaseRenewals = Heap<[LeaseRenewal]>()
  var isLeaseRenewalRejected = false
  var selector: NodeSelector
  /// The highest revision seen in any reply or watch event, used to keep reads monotonic.
  var newestRevision = Revision.zero
  var session = ClientSession.none
  /// The latest error from an attempt to open a session, or `nil` if there has been none since a
  /// session was last opened.
  ///
  /// A command that fails while it is waiting for the session reports this error as its own.
  var sessionRejection: ErrorCode?
  /// The first sequence number of the next session.
  ///
  /// Numbering continues across sessions so that a late event can't match a newer session's
  /// request.
  var nextSequence: UInt64 = 1
  var random: SplitMix64
  var lastLinkID: UInt64 = 0

  package init(endpoints: [String], settings: ClientSettings, random: SplitMix64) {
    precondition(!endpoints.isEmpty, "endpoints must not be empty")
    self.settings = settings
    self.random = random
    self.endpoints = (endpoints + [""]).map { Endpoint(address: $0) }
    selector = NodeSelector(count: endpoints.count, settings: settings, random: self.random.split())
  }

  /// Sets the auth token and reauthenticates all open connections.
  package mutating func authenticate(_ token: [UInt8], into effects: inout ClientEffects) {
    guard token != self.token else { return }
    self.token = token
    for endpoint in endpoints where endpoint.isOpen {
      if let link = endpoint.link { sendToken(on: link, into: &effects) }
    }
  }

  /// Sends the auth token without waiting for the response.
  ///
  /// If the token is invalid, the server rejects the requests that follow.
  func sendToken(on link: LinkID, into effects: inout ClientEffects) {
    guard !token.isEmpty else { return }
    effects.send(on: link) { $0.appendFrame(.authenticate, correlationID: 0) { $0 += token } }
  }

  /// Starts a call, whose result appears in the effects exactly once and no later than `deadline`.
  package mutating func call(
    _ kind: CallKind,
    deadline: Instant,
    now: Instant,
    into effects: inout ClientEffects
  ) -> CallID {
    let id = add(kind, for: .application, deadline: deadline)
    advance(now: now, into: &effects)
    return id
  }

  mutating func add(_ kind: CallKind, for purpose: PendingCall.Purpose, deadline: Instant) -> CallID
  {
    let call = PendingCall(
      kind: kind,
      purpose: purpose,
      deadline: deadline,
      rounds: completedRounds
    )
    let id = calls.insert(call)
    deadlines.set(id, at: deadline)
    enqueue(id)
    return id
  }

  /// Cancels a call, producing a result that indicates whether it may have been executed.
  package mutating func cancel(_ id: CallID, now: Instant, into effects: inout ClientEffects) {
    guard calls[id]?.purpose == .application else { return }
    finish(id, .cancelled, now: now, into: &effects)
    advance(now: now, into: &effects)
  }

  /// Fails the application's pending calls that match a predicate, as if the client were closed.
  package mutating func closeCalls(
    where matches: (CallKind) -> Bool,
    now: Instant,
    into effects: inout ClientEffects
  ) {
    for id in calls.ids {
      guard let call = calls[id], call.purpose == .application, matches(call.kind) else { continue }
      finish(id, .closed, now: now, into: &effects)
    }
    advance(now: now, into: &effects)
  }

  /// Runs the timeouts, retries, and keep-alives that are due.
  package mutating func tick(now: Instant, into effects: inout ClientEffects) {
    advance(now: now, into: &effects)
  }

  /// Fails all pending calls and closes all connections.
  package mutating func close(now: Instant, into effects: inout ClientEffects) {
    session = .none
    watches = []
    heldGrants = HeldGrants()
    leases = [:]
    selector.stopSearching()
    for id in calls.ids { finish(id, .closed, now: now, into: &effects) }
    for index in endpoints.indices { closeConnection(index, into: &effects) }
  }

  /// Reports the session and its locks as lost, without notifying the cluster.
  package mutating func abandonSession(now: Instant, into effects: inout ClientEffects) {
    endSession(now: now, into: &effects)
  }

  /// The time by which the driver must call ``tick(now:into:)``.
  package var nextDeadline: Instant {
    var deadline = min(deadlines.first?.time ?? .distantFuture, sessionDeadline)
    if let first = calls.first(of: retryQueue), let call = calls[first] {
      deadline = min(deadline, call.retryAt)
    }
    if let first = pausedWatches.first { deadline = min(deadline, first.until) }
    deadline = min(deadline, leaseRenewals.first?.time ?? .distantFuture)
    deadline = min(deadline, selector.replacement?.deadline ?? .distantFuture)
    for index in endpoints.indices {
      if endpoints[index].link != nil {
        deadline = min(deadline, linkDeadline(of: index), endpoints[index].probeDeadline(settings))
      } else if needsConnection(index) {
        deadline = min(deadline, selector.retryTime(of: index))
      }
    }
    return deadline
  }

  /// Fires expired timers, opens connections, and sends queued requests after each input.
  mutating func advance(now: Instant, into effects: inout ClientEffects) {
    expireLinks(now: now, into: &effects)
    processDeadlines(now: now, into: &effects)
    enqueueDueRetries(now: now)
    advanceSession(now: now, into: &effects)
    renewLeases(now: now)
    adoptSpareIfDue(now: now, into: &effects)
    connectIfNeeded(now: now, into: &effects)
    sendQueuedCalls(now: now, into: &effects)
    startWatches(now: now, into: &effects)
    deadlines.removeStale(calls)
  }

  /// The indexes of the endpoints that the application has listed.
  var listedIndices: Range<Int> { 0..<selector.spareIndex }

  /// The number of times that the client has tried every address and seen each one fail.
  var completedRounds: Int {
    var rounds = Int.max
    for index in listedIndices {
      rounds = min(rounds, endpoints[index].failureCount / endpoints[index].addressCount)
    }
    return rounds
  }

  /// The most recent failure of each endpoint.
  package var reports: [EndpointReport] {
    endpoints[listedIndices].map {
      EndpointReport(
        address: $0.address,
        failure: $0.failure?.message,
        hasTimedOut: $0.failure?.isTimeout == true
      )
    }
  }
}
