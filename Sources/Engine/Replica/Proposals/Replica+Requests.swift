package import RoostBase
import RoostRaft
import RoostStore
package import RoostWire

/// Who waits for the reply to a request or a query.
enum Waiter: Hashable, Sendable {
  case client(ClientTicket)
  /// A client of another member, which handed its request on to this one.
  case member(ForwardTicket)
}

/// Requests that were handed on to the leader, by the number that its reply will carry.
struct ForwardTable: Sendable {
  private struct Item: Sendable {
    let correlationID: UInt64
    let leader: NodeID
    let client: ClientTicket
    /// When the answer is taken for lost.
    let expiry: Instant
  }

  /// Ascending by correlation.
  private var items: [Item] = []
  private var lastCorrelationID: UInt64
  /// No answer is taken for lost before that.
  private(set) var nextExpiry = Instant.distantFuture

  var isEmpty: Bool { items.isEmpty }

  /// Numbers must not be those of an earlier start: the leader may still answer what that one handed on.
  init(random: inout SplitMix64) { lastCorrelationID = random.next() >> 1 }

  mutating func add(
    _ client: ClientTicket,
    to leader: NodeID,
    until expiry: Instant
  ) -> ForwardTicket {
    lastCorrelationID += 1
    items.append(
      Item(correlationID: lastCorrelationID, leader: leader, client: client, expiry: expiry)
    )
    nextExpiry = min(nextExpiry, expiry)
    return ForwardTicket(member: leader, correlationID: lastCorrelationID)
  }

  mutating func take(_ ticket: ForwardTicket) -> ClientTicket? {
    let place = items.firstIndex { $0.correlationID >= ticket.correlationID }
    guard let place, items[place].correlationID == ticket.correlationID,
      items[place].leader == ticket.member
    else { return nil }
    return items.remove(at: place).client
  }

  mutating func takeAll(to leader: NodeID) -> [ClientTicket] {
    take { $0.leader == leader }
  }

  mutating func takeAll(exceptTo leader: NodeID) -> [ClientTicket] {
    take { $0.leader != leader }
  }

  mutating func takeExpired(_ now: Instant) -> [ClientTicket] {
    guard now >= nextExpiry else { return [] }
    let taken = take { $0.expiry <= now }
    nextExpiry = items.map(\.expiry).min() ?? .distantFuture
    return taken
  }

  private mutating func take(where isTaken: (Item) -> Bool) -> [ClientTicket] {
    let taken = items.filter(isTaken).map(\.client)
    items.removeAll(where: isTaken)
    return taken
  }
}

/// Requests: how they come in, and how their replies go out.
extension Replica {
  /// Takes in a client's mutating request: for the next batch, or to be handed on to the leader.
  package mutating func request(
    _ bytes: borrowing Span<UInt8>,
    from client: ClientTicket,
    now: Instant,
    into effects: inout ReplicaEffects
  ) {
    guard bytes.count <= Request.byteLimit else {
      let limit = UInt64(Request.byteLimit)
      return respond(.client(client), Failure(.tooLarge, detail: limit), into: &effects)
    }
    // Who sends it is for this node to say.
    if let place = Request.identityByteCount(in: bytes), bytes[place] == Request.credentialMark {
      return respond(.client(client), Failure(.malformed), into: &effects)
    }
    if let rejection {
      respond(.client(client), Failure(rejection), into: &effects)
    } else if consensus.isLeader {
      add(bytes, of: client.credential, from: .client(client), now: now, into: &effects)
    } else if leader != .zero {
      let ticket = forwards.add(client, to: leader, until: now.advanced(by: forwardTimeout))
      var whole: [UInt8] = []
      whole.reserveCapacity(bytes.count + Request.credentialByteCount)
      Request.append(bytes, of: client.credential, to: &whole)
      effects.forwards.append(Forward(ticket: ticket, isReply: false, bytes: whole))
    } else {
      let quiet = now.nanoseconds(since: leaderTracker.lastContact)
      respond(.client(client), Failure(.noQuorum, detail: quiet), into: &effects)
    }
  }

  /// Takes in a request that another member handed on because it believes that this node leads.
  ///
  /// It is never handed on again, so that nothing goes round in circles.
  package mutating func receiveForward(
    _ bytes: borrowing Span<UInt8>,
    from ticket: ForwardTicket,
    now: Instant,
    into effects: inout ReplicaEffects
  ) {
    guard bytes.count <= Request.byteLimit + Request.credentialByteCount else {
      let limit = UInt64(Request.byteLimit)
      return respond(.member(ticket), Failure(.tooLarge, detail: limit), into: &effects)
    }
    guard !admission.isStopping else {
      return respond(.member(ticket), Failure(.shuttingDown), into: &effects)
    }
    guard consensus.isLeader else {
      let hint = leader.rawValue
      return respond(.member(ticket), Failure(.notLeader, detail: hint), into: &effects)
    }
    add(bytes, of: .none, from: .member(ticket), now: now, into: &effects)
  }

  /// Takes in the leader's reply to what was handed on.
  package mutating func receiveForwardReply(
    _ bytes: borrowing Span<UInt8>,
    for ticket: ForwardTicket,
    into effects: inout ReplicaEffects
  ) {
    guard let client = forwards.take(ticket) else { return }
    respond(.client(client), bytes, into: &effects)
  }

  /// How long an answer to what was handed on may take.
  ///
  /// The leader answers over a connection of its own, and what is lost with that one nobody tells.
  var forwardTimeout: Duration { consensus.settings.electionTimeout.upperBound * 5 }

  /// Whoever waits for an answer of the leader that must have been lost asks again.
  mutating func expireForwards(now: Instant, into effects: inout ReplicaEffects) {
    for client in forwards.takeExpired(now) {
      respond(.client(client), Failure(.leadershipLost), into: &effects)
    }
  }

  /// What was to be handed on never left this node, for the reason that the code says.
  package mutating func didNotForward(
    _ ticket: ForwardTicket,
    _ reason: ErrorCode,
    into effects: inout ReplicaEffects
  ) {
    guard let client = forwards.take(ticket) else { return }
    respond(.client(client), Failure(reason), into: &effects)
  }

  /// The way to a member is lost, and with it the replies to what was handed on over it.
  package mutating func didLoseLink(to member: NodeID, into effects: inout ReplicaEffects) {
    for client in forwards.takeAll(to: member) {
      respond(.client(client), Failure(.leadershipLost), into: &effects)
    }
  }

  /// Why this node takes no client's work at all, if it does not.
  var rejection: ErrorCode? {
    if let code = admission.rejection { return code }
    if isDiverged { return .diverged }
    // What an outsider has is old and gets older, if it has anything.
    return isNonMember ? .notMember : nil
  }

  private mutating func add(
    _ bytes: borrowing Span<UInt8>,
    of credential: Credential,
    from waiter: Waiter,
    now: Instant,
    into effects: inout ReplicaEffects
  ) {
    if let failure = featureLevelError(ofCommandIn: bytes) {
      return respond(waiter, failure, into: &effects)
    }
    guard proposals.hasCapacity(for: bytes.count) else {
      // The batch before is full and waits for the disk: so does whoever sent this.
      return respond(waiter, Failure(.busy), into: &effects)
    }
    if features.level.machine > 0 {
      validateAndAdd(bytes, of: credential, from: waiter, into: &effects)
    } else {
      proposals.add(bytes, of: credential, from: waiter)
    }
  }

  /// Adds a request to the batch, marking an application command as rejected if it is invalid.
  ///
  /// A rejected command still goes through the log, so that a retry of a request that an earlier
  /// leader accepted gets its cached reply.
  private mutating func validateAndAdd(
    _ request: borrowing Span<UInt8>,
    of credential: Credential,
    from waiter: Waiter,
    into effects: inout ReplicaEffects
  ) {
    let offset = Request.commandOffset(in: request)
    if let offset, UserChange.kinds.contains(request[offset]) { proposals.markAuthChangeInBatch() }
    guard let offset, var command = MachineCommand(inRequest: request) else {
      return proposals.add(request, of: credential, from: waiter)
    }
    // Never run the application's decoder for a caller without permission. Applying the entry
    // reports the permission error, unless a pending change grants the permission first.
    if state.authorizationError(of: .machine, by: Request.credential(in: request) ?? credential)
      != nil
    {
      guard consensus.isEstablished, !proposals.hasAuthChange(after: applied) else {
        return respond(waiter, Failure(.busy), into: &effects)
      }
    } else if let version = try? state.machine?.version(of: command.bytes),
      version <= state.level.machine
    {
      // This checks the decoded version, because the one that the client declared may be wrong.
      return proposals.add(request, of: credential, from: waiter)
    }
    command.isRejected = true
    let rejected = request.extracting(first: offset + 1).copied() + command.encoded()
    proposals.add(rejected.span, of: credential, from: waiter)
  }

  // MARK: Replies

  func respond(_ waiter: Waiter, _ failure: Failure, into effects: inout ReplicaEffects) {
    respond(waiter, failure.encoded().span, into: &effects)
  }

  func respond(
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
    }
  }
}
