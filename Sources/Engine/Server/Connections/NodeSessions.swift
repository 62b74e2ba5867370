import RoostBase
import RoostCodec
import RoostReplica
import RoostStore
import RoostWire

/// The sessions in which this node deduplicates its frontend clients' writes.
///
/// The node retries these writes, so it knows when a reply is no longer needed. All connections of
/// a user share a few sessions, which keeps the replicated state independent of the number of
/// connections. Each write renews its session. An idle session is forgotten and later expires.
struct NodeSessions: Sendable {
  struct Write: Sendable {
    let request: [UInt8]
    var ticket: ClientTicket
  }

  private struct Session: Sendable {
    let user: UInt64
    var window = SequenceWindow(from: 1)
    var lastUsedAt: Instant

    mutating func allocate(now: Instant) -> SequenceNumber? {
      guard window.hasCapacity else { return nil }
      lastUsedAt = now
      return window.allocate()
    }
  }

  private struct Pool: Sendable {
    var sessions: [SessionID] = []
    /// The writes that are waiting for a sequence number, oldest first.
    var waiting = ReleasingQueue<Write>()
    var isOpening = false
  }

  static let ttlMilliseconds: UInt64 = 60_000
  static let maxSessionsPerUser = 8
  /// The idle time after which a session is forgotten, which exceeds any retry timeout.
  private static let idleTimeout = Duration.seconds(45)

  private var sessions = SortedTable<Session>()
  private var pools: [UInt64: Pool] = [:]
  /// The users that have waiting writes, in a deterministic order.
  private(set) var waitingUsers: [UInt64] = []
  /// The buffer in which a write gets its request ID, kept to avoid an allocation.
  fileprivate var scratchRequest: [UInt8] = []

  /// Returns a sequence number, or `nil` if the user's windows are full or others are waiting.
  mutating func allocate(for user: UInt64, now: Instant) -> NodeSequence? {
    waitingUsers.contains(user) ? nil : nextSequence(for: user, now: now)
  }

  private mutating func nextSequence(for user: UInt64, now: Instant) -> NodeSequence? {
    for id in pools[user]?.sessions ?? [] {
      guard let number = sessions[id.rawValue]?.allocate(now: now) else { continue }
      return NodeSequence(session: id, number: number)
    }
    return nil
  }

  /// Returns the request ID for an attempt, which acknowledges the session's completed writes.
  func identity(of sequence: NodeSequence) -> RequestIdentity {
    let firstIncomplete = min(
      sessions[sequence.session.rawValue]?.window.firstIncomplete ?? 1,
      sequence.number.rawValue
    )
    return .session(
      sequence.session,
      sequence.number,
      firstIncomplete: SequenceNumber(firstIncomplete)
    )
  }

  /// Records that a write won't be retried, so the cluster may discard its reply.
  mutating func release(_ sequence: NodeSequence) {
    sessions[sequence.session.rawValue]?.window.acknowledge(sequence.number)
  }

  mutating func enqueue(_ write: Write, for user: UInt64) {
    if pools[user]?.waiting.isEmpty != false { waitingUsers.append(user) }
    pools[user, default: Pool()].waiting.append(write)
  }

  /// Returns the oldest waiting write with a sequence number, or `nil` if none is available.
  mutating func popReady(for user: UInt64, now: Instant) -> Write? {
    guard pools[user]?.waiting.isEmpty == false, let sequence = nextSequence(for: user, now: now)
    else { return nil }
    var write = popWaiting(of: user)
    write?.ticket.nodeSequence = sequence
    return write
  }

  mutating func popWaiting(of user: UInt64) -> Write? {
    if pools[user]?.waiting.count == 1 { waitingUsers.removeAll { $0 == user } }
    return pools[user]?.waiting.popFirst()
  }

  /// Returns the credential with which to open another session, or `nil` if none should be opened.
  mutating func beginOpening(for user: UInt64) -> Credential? {
    guard pools[user]?.isOpening == false,
      pools[user]?.sessions.count ?? 0 < Self.maxSessionsPerUser,
      let credential = pools[user]?.waiting.first?.ticket.credential
    else { return nil }
    pools[user]?.isOpening = true
    return credential
  }

  mutating func didOpen(_ id: SessionID, for user: UInt64, now: Instant) {
    sessions.insert(Session(user: user, lastUsedAt: now), for: id.rawValue)
    pools[user, default: Pool()].sessions.append(id)
    pools[user]?.isOpening = false
  }

  mutating func didFailToOpen(for user: UInt64) { pools[user]?.isOpening = false }

  mutating func discard(_ id: SessionID) {
    guard let user = sessions.remove(id.rawValue)?.user else { return }
    pools[user]?.sessions.removeAll { $0 == id }
  }

  mutating func discardIdle(now: Instant) {
    for id in sessions.ids {
      guard let lastUsedAt = sessions[id]?.lastUsedAt else { continue }
      if now >= lastUsedAt.advanced(by: Self.idleTimeout) { discard(SessionID(id)) }
    }
    pools = pools.filter { !$1.sessions.isEmpty || !$1.waiting.isEmpty || $1.isOpening }
  }
}

extension Server {
  /// Submits a frontend's write under a request ID from one of the node's sessions.
  mutating func submitInNodeSession(_ request: borrowing Span<UInt8>, _ client: ClientTicket) {
    // Repeating a renewal is harmless, so it never waits for a session.
    if client.commandKind?.traits.isRenewal == true {
      return replica.handleRequest(request, from: client, now: now, into: &effects)
    }
    var ticket = client
    let user = replica.state.userID(of: client.credential).rawValue
    if ticket.nodeSequence == nil {
      ticket.nodeSequence = nodeSessions.allocate(for: user, now: now)
    }
    guard ticket.nodeSequence != nil else {
      return nodeSessions.enqueue(.init(request: request.copied(), ticket: ticket), for: user)
    }
    submitWithSequence(request, ticket)
  }

  private mutating func submitWithSequence(_ request: borrowing Span<UInt8>, _ ticket: ClientTicket)
  {
    guard let sequence = ticket.nodeSequence else { preconditionFailure("write has no sequence") }
    var bytes: [UInt8] = []
    swap(&bytes, &nodeSessions.scratchRequest)
    nodeSessions.identity(of: sequence).encode(into: &bytes)
    bytes.append(
      contentsOf: request.extracting(droppingFirst: RequestLayout.sessionIdentityByteCount)
    )
    replica.handleRequest(bytes.span, from: ticket, now: now, into: &effects)
    bytes.removeAll(keepingCapacity: bytes.capacity <= 1 << 16)
    swap(&bytes, &nodeSessions.scratchRequest)
  }

  /// Submits the waiting writes that now fit in a session, and opens sessions for the rest.
  mutating func submitWaitingWrites() {
    for user in nodeSessions.waitingUsers {
      while !replica.waiterBudget.isExhausted,
        let write = nodeSessions.popReady(for: user, now: now)
      {
        replica.waiterBudget.charge(bytes: WorkBudget.requestCost + write.request.count)
        submitWithSequence(write.request.span, write.ticket)
      }
      guard !replica.waiterBudget.isExhausted else { return }
      guard let credential = nodeSessions.beginOpening(for: user) else { continue }
      let open = OpenSession(ttl: NodeSessions.ttlMilliseconds, label: [])
      let ticket = ClientTicket(
        connection: ConnectionID.nodeSessions.token,
        correlationID: user,
        credential: credential
      )
      let request = Request(.node, .openSession(open)).encoded()
      replica.handleRequest(request.span, from: ticket, now: now, into: &effects)
    }
  }

  /// Adds a newly opened session, or fails the writes that were waiting for it.
  mutating func handleOpenReply(_ reply: borrowing Span<UInt8>, to ticket: ClientTicket) {
    let user = ticket.correlationID
    if case .sessionOpened(let opened)? = try? Reply(decodingAll: reply) {
      return nodeSessions.didOpen(opened.session, for: user, now: now)
    }
    // The writes were never sent, so their outcome is known even if that of this request isn't.
    var failure = (try? Failure(decodingAll: reply)) ?? Failure(.busy)
    if failure.code.execution == .unknown { failure = Failure(.noQuorum) }
    nodeSessions.didFailToOpen(for: user)
    // The writes that the budget doesn't cover wait for another attempt.
    while !replica.waiterBudget.isExhausted, let write = nodeSessions.popWaiting(of: user) {
      replica.waiterBudget.charge(requests: 1)
      let isOtherToken =
        failure.code == .notAuthenticated && write.ticket.credential != ticket.credential
      effects.reply(isOtherToken ? Failure(.busy) : failure, to: write.ticket)
    }
  }
}
