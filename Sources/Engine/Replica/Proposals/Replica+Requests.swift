package import RoostBase
import RoostRaft
import RoostStore
package import RoostWire

/// The recipient of the reply to a request or query.
enum Waiter: Hashable, Sendable {
  case client(ClientTicket)
  /// A member that forwarded the request on behalf of its client.
  case member(ForwardTicket)
  /// All waiters that ``PendingRequests`` has for a request and its retries.
  case pending(PendingRequests.Key)
}

/// The requests forwarded to the leader, indexed by correlation ID.
struct ForwardTable: Sendable {
  struct Item: Sendable {
    let leader: NodeID
    let client: ClientTicket
    /// The deadline after which the reply is considered lost.
    let expiry: Instant
    /// Whether the request has the long timeout of a membership change.
    let isSlow: Bool
  }

  private var items: [UInt64: Item] = [:]
  private var lastCorrelationID: UInt64
  /// A lower bound on the correlation IDs of the pending requests that aren't slow.
  private var oldestCorrelationID = UInt64.max
  /// The correlation IDs of the slow requests, some of which may have been answered.
  private var slowIDs = FIFOQueue<UInt64>()
  /// The last correlation ID whose reply is considered lost regardless of its deadline.
  private var lastLostCorrelationID: UInt64 = 0
  /// The correlation ID of the last request that would take long to resend on a slow link.
  private var lastLargeCorrelationID: UInt64 = 0
  /// The destination of all pending requests whose replies aren't considered lost.
  private(set) var leader = NodeID.zero
  /// A lower bound on the deadlines of all pending requests.
  private(set) var nextExpiry = Instant.distantFuture
  /// The time before which no request times out, because a slow transfer has made progress.
  var minExpiry = Instant(nanoseconds: 0)

  var isEmpty: Bool { items.isEmpty }

  /// Creates a table with a random initial correlation ID.
  ///
  /// This avoids matching late replies to requests that were forwarded before a restart.
  init(random: inout SplitMix64) { lastCorrelationID = random.next() >> 1 }

  mutating func add(
    _ client: ClientTicket,
    to leader: NodeID,
    until expiry: Instant,
    isSlow: Bool = false,
    isLarge: Bool = false
  ) -> ForwardTicket {
    if leader != self.leader { markAllLost() }
    self.leader = leader
    lastCorrelationID += 1
    if items.isEmpty { oldestCorrelationID = lastCorrelationID }
    items[lastCorrelationID] = Item(leader: leader, client: client, expiry: expiry, isSlow: isSlow)
    if isSlow { slowIDs.append(lastCorrelationID) }
    if isLarge { lastLargeCorrelationID = lastCorrelationID }
    nextExpiry = min(nextExpiry, expiry)
    return ForwardTicket(member: leader, correlationID: lastCorrelationID)
  }

  mutating func take(_ ticket: ForwardTicket) -> ClientTicket? {
    guard items[ticket.correlationID]?.leader == ticket.member else { return nil }
    if slowIDs.first == ticket.correlationID { _ = slowIDs.popFirst() }
    return items.removeValue(forKey: ticket.correlationID)?.client
  }

  /// Gives up on the requests unless they went to the current leader, which is 0 if unknown.
  ///
  /// On a saturated link, lost packets cause pre-votes, during which the leader is unknown but
  /// doesn't change. Resending a large request would saturate the link and cause another pre-vote.
  /// While a large request is pending and the leader is unknown, the requests are therefore kept
  /// until ``minExpiry``.
  mutating func update(leader: NodeID, now: Instant) {
    guard leader != self.leader else { return }
    if leader == .zero, now < minExpiry, items[lastLargeCorrelationID] != nil { return }
    markAllLost()
  }

  mutating func markAllLost() {
    lastLostCorrelationID = lastCorrelationID
    if !items.isEmpty { nextExpiry = Instant(nanoseconds: 0) }
  }

  /// Removes and returns a request whose reply is considered lost, if the budget allows.
  mutating func popLost(now: Instant, grace: Duration, _ budget: inout WorkBudget) -> Item? {
    while now >= nextExpiry, !budget.isExhausted {
      budget.charge(steps: 1)
      if let id = slowIDs.first, items[id] == nil {
        _ = slowIDs.popFirst()
      } else if oldestCorrelationID <= lastCorrelationID, items[oldestCorrelationID]?.isSlow ?? true
      {
        oldestCorrelationID += 1
      } else {
        // The requests of each kind expire in order.
        var next = Instant.distantFuture
        for id in [oldestCorrelationID, slowIDs.first ?? 0] {
          guard let item = items[id] else { continue }
          next = min(next, max(item.expiry.advanced(by: grace), minExpiry))
          guard id <= lastLostCorrelationID || now >= next else { continue }
          budget.charge(requests: 1)
          return items.removeValue(forKey: id)
        }
        nextExpiry = next
      }
    }
    return nil
  }
}

/// Write request handling and forwarding.
extension Replica {
  /// Adds a client's write request to the next batch, or forwards it to the leader.
  package mutating func handleRequest(
    _ bytes: borrowing Span<UInt8>,
    from client: ClientTicket,
    now: Instant,
    into effects: inout ReplicaEffects
  ) {
    guard bytes.count <= Request.byteLimit else {
      let limit = UInt64(Request.byteLimit)
      return respond(.client(client), Failure(.tooLarge, detail: limit), into: &effects)
    }
    // Only the server may attach a credential. Otherwise, a client could forge one.
    if let offset = RequestLayout.identityByteCount(in: bytes),
      bytes[offset] == RequestLayout.credentialTag
    {
      return respond(.client(client), Failure(.malformed), into: &effects)
    }
    if electionHold.holdsWrites(hasLeader: hasUsableLeader), rejection == nil {
      return electionHold.writes.append((bytes.copied(), client))
    }
    submit(bytes, from: client, now: now, into: &effects)
  }

  private mutating func submit(
    _ bytes: borrowing Span<UInt8>,
    from client: ClientTicket,
    now: Instant,
    into effects: inout ReplicaEffects
  ) {
    if let rejection {
      respond(.client(client), Failure(rejection), into: &effects)
    } else if consensus.isLeader {
      add(bytes, of: client.credential, from: .client(client), now: now, into: &effects)
    } else if leader != .zero {
      let expiry = now.advanced(by: forwardTimeout)
      let isLarge = bytes.count >= Consensus.largeTransferByteCount
      let ticket = forwards.add(client, to: leader, until: expiry, isLarge: isLarge)
      var payload: [UInt8] = []
      payload.reserveCapacity(bytes.count + RequestLayout.credentialByteCount)
      Request.append(bytes, of: client.credential, to: &payload)
      effects.forwards.append(Forward(ticket: ticket, isReply: false, bytes: payload))
    } else {
      let timeSinceContact = now.nanoseconds(since: leaderTracker.lastContact)
      respond(.client(client), Failure(.noQuorum, detail: timeSinceContact), into: &effects)
    }
  }

  /// Handles a request forwarded by another member.
  ///
  /// The request is never forwarded again, which prevents loops.
  package mutating func receiveForward(
    _ bytes: borrowing Span<UInt8>,
    from ticket: ForwardTicket,
    now: Instant,
    into effects: inout ReplicaEffects
  ) {
    guard bytes.count <= Request.byteLimit + RequestLayout.credentialByteCount else {
      let limit = UInt64(Request.byteLimit)
      return respond(.member(ticket), Failure(.tooLarge, detail: limit), into: &effects)
    }
    guard !policy.isStopping else {
      return respond(.member(ticket), Failure(.shuttingDown), into: &effects)
    }
    guard consensus.isLeader else {
      let hint = leader.rawValue
      return respond(.member(ticket), Failure(.notLeader, detail: hint), into: &effects)
    }
    add(bytes, of: .none, from: .member(ticket), now: now, into: &effects)
  }

  /// Relays the leader's reply to the client whose request was forwarded.
  package mutating func receiveForwardReply(
    _ bytes: borrowing Span<UInt8>,
    for ticket: ForwardTicket,
    into effects: inout ReplicaEffects
  ) {
    guard let client = forwards.take(ticket) else { return }
    respond(.client(client), bytes, into: &effects)
  }

  /// The timeout for forwarded requests.
  ///
  /// The leader replies over a separate connection, so a reply can be lost without this node
  /// noticing.
  var forwardTimeout: Duration { consensus.settings.electionTimeout.upperBound * 5 }

  /// Fails a request that couldn't be sent to the leader.
  package mutating func didFailToForward(
    _ ticket: ForwardTicket,
    _ reason: ErrorCode,
    into effects: inout ReplicaEffects
  ) {
    guard let client = forwards.take(ticket) else { return }
    respond(.client(client), Failure(reason), into: &effects)
  }

  /// Fails all requests forwarded to a member after the link to it is lost.
  package mutating func didLoseLink(to member: NodeID) {
    if forwards.leader == member { forwards.markAllLost() }
  }

  /// The error for all new client requests, or `nil` if the node is serving.
  var rejection: ErrorCode? { policy.rejection ?? stateError }

  /// The reason that the state can't serve clients, or `nil` if it can.
  var stateError: ErrorCode? {
    if isDiverged { return .diverged }
    if isLoadingState { return .busy }
    // A non-member receives no updates, so its state is stale or empty.
    return isNonMember ? .notMember : nil
  }

  private mutating func add(
    _ bytes: borrowing Span<UInt8>,
    of credential: Credential,
    from waiter: Waiter,
    now: Instant,
    into effects: inout ReplicaEffects
  ) {
    if !proposals.pending.isEmpty {
      if attachRetry(bytes, of: credential, from: waiter, into: &effects) { return }
    }
    let header = RequestHeader(bytes)
    var sender = OpenBatch.Sender(credential: credential, arrivedAt: now)
    if state.isAuthEnabled {
      sender.user = state.userID(of: Request.credential(in: bytes) ?? credential).rawValue
    }
    if let failure = admit(header, bytes, of: sender.user) {
      respond(waiter, failure, into: &effects)
    } else if header.isSmallRenewal, canWait(header, bytes) {
      proposals.addBackgroundRenewal(header, bytes, of: sender, from: waiter)
    } else if features.level.machine > 0 {
      validateAndAdd(header, bytes, of: sender, from: waiter, into: &effects)
    } else {
      proposals.add(header, bytes, of: sender, from: waiter)
    }
  }

  /// Makes a request share the reply of its pending attempt, and returns `false` if it has none.
  @inline(never)
  private mutating func attachRetry(
    _ bytes: borrowing Span<UInt8>,
    of credential: Credential,
    from waiter: Waiter,
    into effects: inout ReplicaEffects
  ) -> Bool {
    #if INJECTED_BUGS
    if injectedBug == .pendingRetriesLogged { return false }
    #endif
    guard !isHalted, let key = PendingRequests.Key(bytes, of: credential),
      proposals.pending.contains(key)
    else { return false }
    if let displaced = proposals.pending.attach(waiter, to: key) {
      respond(displaced, Failure(.timedOut), into: &effects)
    }
    return true
  }

  /// Returns whether a renewal is marked as background, and renews nothing that expires soon.
  private func canWait(_ header: RequestHeader, _ request: borrowing Span<UInt8>) -> Bool {
    var input = request.extracting(...)
    guard let session = (try? RequestIdentity(decoding: &input))?.backgroundSession,
      let offset = header.commandOffset,
      let renewal = try? Command(decodingAll: request.extracting(droppingFirst: offset)),
      let remaining = state.timeToExpiry(renewedBy: renewal, in: session)
    else { return false }
    return remaining >= .seconds(3)
  }

  /// Returns the first reason why the leader can't propose a request, or `nil` if it can.
  private func admit(
    _ header: RequestHeader,
    _ request: borrowing Span<UInt8>,
    of user: UInt64
  ) -> Failure? {
    if isHalted { return Failure(.halted) }
    // Behind a backlog, a follower's cluster time is so old that its requests arrive expired. They
    // would fail in the same way when applied, after adding to the backlog.
    if let expiry = RequestLayout.expiry(of: request), expiry < state.estimatedTime.rawValue {
      return Failure(.oneShotExpired, detail: state.estimatedTime.rawValue)
    }
    if let failure = featureLevelError(for: header, request) { return failure }
    if let failure = memoryError(for: header, request) { return failure }
    if let failure = diskSpaceError(for: header, request) { return failure }
    // A full batch is waiting for the disk, so apply backpressure.
    return proposals.batch.hasCapacity(for: header, request, of: user) ? nil : Failure(.busy)
  }

  /// Adds a request to the batch, marking an application command as rejected if it is invalid.
  ///
  /// A rejected command still goes through the log, because it may be a retry of a request that an
  /// earlier leader accepted. In that case, applying it returns the cached reply.
  private mutating func validateAndAdd(
    _ header: RequestHeader,
    _ request: borrowing Span<UInt8>,
    of sender: OpenBatch.Sender,
    from waiter: Waiter,
    into effects: inout ReplicaEffects
  ) {
    if header.traits.changesUsers { proposals.markAuthChangeInBatch() }
    guard header.kind?.runsMachine == true, let offset = header.commandOffset,
      var command = MachineCommand(inRequest: request, with: features)
    else {
      return proposals.add(header, request, of: sender, from: waiter)
    }
    // Never run the application's decoder for a caller without permission. Applying the entry
    // reports the permission error, unless a pending change grants the permission first.
    let credential = Request.credential(in: request) ?? sender.credential
    if state.authorizationError(of: .machine, by: credential) != nil {
      guard consensus.isEstablished, !proposals.hasAuthChange(after: applied) else {
        return respond(waiter, Failure(.busy), into: &effects)
      }
    } else if let version = try? state.machine?.validate(command), version <= state.level.machine {
      // The version above comes from decoding the command, because the version that the client
      // declared may be wrong.
      return proposals.add(header, request, of: sender, from: waiter)
    }
    command.isRejected = true
    var rejected = request.extracting(first: offset + 1).copied() + command.encoded()
    rejected.append(contentsOf: request.extracting(droppingFirst: rejected.count))
    proposals.add(header, rejected.span, of: sender, from: waiter)
  }

  /// Whether this node knows a leader and doesn't suspect that the leader's process has exited.
  var hasUsableLeader: Bool { leader != .zero && !consensus.suspectsLeader }

  /// Updates the hold, and resubmits the held writes once it has ended.
  mutating func updateElectionHold(now: Instant, into effects: inout ReplicaEffects) {
    let interval = consensus.settings.heartbeatInterval
    electionHold.update(hasLeader: hasUsableLeader, timeout: interval * 3, now: now)
    guard electionHold.deadline == nil, !electionHold.writes.isEmpty else { return }
    while !waiterBudget.isExhausted, let (bytes, client) = electionHold.writes.popFirst() {
      waiterBudget.charge(bytes: WorkBudget.requestCost + bytes.count)
      submit(bytes.span, from: client, now: now, into: &effects)
    }
  }

  // MARK: Replies

  mutating func fail(_ groups: [ArraySlice<Waiter>], with failure: Failure) {
    for waiters in groups { failedWrites.append((waiters, failure)) }
  }

  /// Fails the writes that are waiting to commit, which their clients may then retry.
  package mutating func abandonWrites() {
    fail(proposals.takeWaiters(), with: Failure(.leadershipLost))
    failBatch(Failure(.busy))
    scheduleMaintenance()
  }

  /// Answers the writes that have failed or whose replies are lost, so that clients can retry.
  mutating func replyToFailedWrites(now: Instant, into effects: inout ReplicaEffects) {
    while !waiterBudget.isExhausted, let (waiters, failure) = failedWrites.popFirst() {
      waiterBudget.charge(requests: waiters.count)
      for waiter in waiters { respond(waiter, failure, into: &effects) }
    }
    if !forwards.isEmpty { forwards.update(leader: leader, now: now) }
    guard now >= forwards.nextExpiry else { return }
    // The leader may still be sending the uncommitted entries to the other members. Extend the
    // timeouts by the time that this would take at 1 Mbit/s in total, or one microsecond per bit.
    let bitCount = 8 * consensus.uncommittedByteCount * consensus.membership.members.count
    let grace = min(Duration.microseconds(bitCount), .seconds(30))
    while let lost = forwards.popLost(now: now, grace: grace, &waiterBudget) {
      effects.reply(Failure(.leadershipLost), to: lost.client)
    }
  }

  mutating func respond(_ waiter: Waiter, _ failure: Failure, into effects: inout ReplicaEffects) {
    respond(waiter, failure.encoded().span, into: &effects)
  }

  @inline(__always)
  mutating func respond(
    _ waiter: Waiter,
    _ bytes: borrowing Span<UInt8>,
    into effects: inout ReplicaEffects
  ) {
    switch waiter {
    case .client(let ticket):
      let start = effects.replyBytes.count
      effects.replyBytes.append(contentsOf: bytes)
      effects.replies.append(ReplyLocation(ticket: ticket, range: start..<effects.replyBytes.count))
    case .member(let ticket):
      effects.forwards.append(Forward(ticket: ticket, isReply: true, bytes: bytes.copied()))
    case .pending(let key): respondToAttempts(of: key, bytes, into: &effects)
    }
  }

  /// Answers every attempt of a pending request.
  ///
  /// This is out of line so that `respond` isn't recursive, which would keep it from being inlined.
  @inline(never)
  private mutating func respondToAttempts(
    of key: PendingRequests.Key,
    _ bytes: borrowing Span<UInt8>,
    into effects: inout ReplicaEffects
  ) {
    for waiter in proposals.pending.takeWaiters(of: key) { respond(waiter, bytes, into: &effects) }
  }
}
