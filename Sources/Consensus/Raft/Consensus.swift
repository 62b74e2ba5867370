package import RoostBase

/// The Raft state machine of one node, covering elections, log replication, reads, and membership.
///
/// This is a deterministic value type that performs no I/O. Each input carries the current time and
/// appends the resulting work to an ``Effects``. Two copies that receive the same inputs remain
/// equal, which lets tests and the model checker run the production code.
///
/// Votes (including a candidate's own) and acknowledgments are withheld until
/// ``didPersist(through:now:into:)`` reports that the corresponding write is durable, so a driver
/// can't send them too early.
///
/// The extensions follow the structure of the Raft paper: `+Elections`, `+Follower` and
/// `+Replication` (the two sides of log replication), `+Reads`, `+Membership`, `+Snapshots`,
/// `+Transfer`, and `+Durability`.
package struct Consensus: Hashable, Sendable {
  package internal(set) var id: NodeID
  package internal(set) var incarnation: Incarnation
  package internal(set) var settings: RaftConfiguration
  /// The election timeout in ``settings`` before it was adapted to the network.
  let configuredElectionTimeout: ClosedRange<Duration>

  // Persistent state (Raft Figure 2). `durability` tracks the changes that aren't on disk yet.
  var hardState: HardState
  var log: Log
  var durability: DurabilityTracker
  /// Whether this node granted a vote and must reply once the vote is durable.
  var hasPendingVoteReply = false

  // Volatile state.
  package internal(set) var commitIndex: LogIndex
  /// The membership in effect at the start of the log, followed by each membership in the log.
  var memberships: [IndexedMembership]
  /// The latest snapshot on disk, if it can be sent to followers.
  package internal(set) var snapshot: SnapshotDescriptor?
  /// See ``InitialState/lastPositionBeforeCorruption``.
  var lastPositionBeforeCorruption: LogPosition
  /// The latest cluster time received from a leader.
  var lastLeaderTime: ClusterTime
  /// The term in which `lastLeaderTime` was received.
  var lastLeaderTimeTerm: Term
  var electionDeadline: Instant
  /// The time of the next early pre-vote, or `nil` if the leader isn't suspected of having exited.
  ///
  /// See ``suspectFailure(of:now:)``.
  var earlyPreVoteTime: Instant?
  var recentDelay = RecentDelay()
  /// The time until which the election and CheckQuorum timers can't fire after a long pause.
  var pauseGraceDeadline: Instant?
  var bootID: UInt64
  var readSequence: UInt64 = 0
  var random: SplitMix64
  /// The log's feature level, which a member must support before it can be promoted to voter.
  package var minFeatureLevel: UInt32 = 0
  /// Whether cluster time stands still while this node is the leader.
  ///
  /// The driver sets this while it refuses to apply an entry that may have crashed the process.
  /// Renewals are rejected during that time, so sessions and leases would otherwise expire.
  package var isClockPaused = false
  /// Whether the caller is loading a snapshot, which keeps this node from campaigning.
  package var isLoadingState = false

  // Role-specific state. At most one is non-nil, and all are nil on a follower with no known
  // leader.
  var followerState: FollowerState?
  var candidateState: CandidateState?
  var leaderState: LeaderState?
  /// The snapshot currently being received, if any.
  var incoming: IncomingSnapshot?
  /// The status that this node reports to the leader.
  package internal(set) var report = PeerReport()

  private let addressOnlyMarker = AddressOnlyMarker()

  #if INJECTED_BUGS
  var injectedBug: ConsensusBug?
  /// The durability state before the current input.
  var previousDurability: DurabilityTracker?
  var previousReadCount = 0
  #endif

  /// Creates a node from the state recovered from disk.
  ///
  /// `random` must be seeded differently on every start. It generates the boot ID that
  /// distinguishes new read requests from those sent before a restart.
  package init(
    id: NodeID,
    settings: RaftConfiguration,
    initialState: InitialState,
    random: SplitMix64,
    now: Instant
  ) {
    precondition(id > .zero, "node ID must not be 0")
    precondition(
      settings.electionTimeout.lowerBound > settings.heartbeatInterval,
      "election timeout must exceed the heartbeat interval"
    )
    self.id = id
    self.settings = settings
    configuredElectionTimeout = settings.electionTimeout
    incarnation = initialState.incarnation
    hardState = initialState.hardState
    log = Log(restoring: initialState)
    durability = DurabilityTracker(durableIndex: log.lastIndex)
    commitIndex = initialState.metadata.index
    memberships = IndexedMembership.all(in: initialState)
    snapshot = initialState.snapshot
    lastPositionBeforeCorruption = initialState.lastPositionBeforeCorruption
    lastLeaderTime = log.lastTime
    lastLeaderTimeTerm = log.lastTerm
    electionDeadline = now
    self.random = random
    bootID = self.random.next()
    // A torn write can persist an entry but lose the term update in the same write. That term
    // already has a leader, so record a self-vote to avoid voting in it again.
    if log.lastTerm > hardState.term { hardState = HardState(term: log.lastTerm, vote: id) }
    resetElectionTimer(now)
  }
}

// MARK: - Status

/// A node's role in the current term.
package enum Role: String, Sendable {
  case follower, preCandidate, candidate, leader
}

extension Consensus {
  package var term: Term { hardState.term }
  package var vote: NodeID { hardState.vote }

  package var role: Role {
    if isLeader { return .leader }
    guard let kind = candidateState?.kind else { return .follower }
    return kind == .preVote ? .preCandidate : .candidate
  }

  /// The leader of the current term, or 0 if it is unknown.
  package var leader: NodeID { isLeader ? id : followerState?.leader ?? .zero }

  /// Whether this node is the leader of the current term.
  ///
  /// Comparing `leaderState` with `nil` or unwrapping it copies the struct. While that copy exists,
  /// mutating one of its arrays triggers a copy-on-write. Hot paths therefore read single fields
  /// through optional chaining.
  package var isLeader: Bool { leaderState?.noOpIndex ?? .zero > .zero }

  /// Whether this node is the leader and has committed an entry in its term, so its commit index is
  /// up to date.
  package var isEstablished: Bool {
    guard let openingIndex = leaderState?.noOpIndex else { return false }
    return commitIndex >= openingIndex
  }

  package var firstIndex: LogIndex { log.firstIndex }
  package var lastIndex: LogIndex { log.lastIndex }
  package var lastPosition: LogPosition { log.last }
  /// The index of the last entry that is durable on this node.
  package var durableIndex: LogIndex { durability.durableIndex }
  package func entry(at index: LogIndex) -> LogEntry? { log.entry(at: index) }
  /// Returns the term at `index`, or `nil` if `index` is outside `(firstIndex - 1)...lastIndex`.
  package func term(at index: LogIndex) -> Term? { log.term(at: index) }
  /// The total size of the entries after the commit index.
  package var uncommittedByteCount: Int { log.byteCount(after: commitIndex) }

  /// Returns the total size of the committed in-memory entries after `index`.
  package func committedByteCount(after index: LogIndex) -> Int {
    log.byteCount(after: index) - uncommittedByteCount
  }

  /// The time at which ``tick(now:into:)`` should next be called.
  package var nextDeadline: Instant {
    if var deadline = leaderState?.heartbeatDeadline {
      if let noticeDeadline = leaderState?.commitNoticeDeadline {
        deadline = min(deadline, noticeDeadline)
      }
      if let transfer = leaderState?.transfer?.deadline { deadline = min(deadline, transfer) }
      return deadline
    }
    return min(
      effectiveElectionDeadline,
      earlyPreVoteTime ?? .distantFuture,
      followerState?.readRetryDeadline ?? .distantFuture
    )
  }
}

// MARK: - Messages and timers

extension Consensus {
  /// Handles a message from another node.
  ///
  /// The network may delay, duplicate, or drop messages, so an unexpected message is ignored rather
  /// than treated as an error.
  package mutating func step(
    _ message: Message,
    from sender: NodeID,
    now: Instant,
    into effects: inout Effects
  ) {
    defer { endInput(now: now, into: &effects) }
    let message = applyInjectedBug(to: message, from: sender, into: &effects)
    guard sender != id, sender > .zero, hasExpectedIncarnation(message, from: sender) else {
      return
    }
    guard checkTerm(message, from: sender, now: now, into: &effects) else { return }

    switch message.body {
    case .preVoteRequest(let request):
      handlePreVote(request, from: sender, now: now, into: &effects)
    case .preVoteReply(let round, let granted):
      if granted { countPreVote(in: round, from: sender, now: now, into: &effects) }
    case .voteRequest(let request):
      handleVoteRequest(request, from: sender, now: now, into: &effects)
    case .voteReply(let granted):
      if granted { countVote(from: sender, now: now, into: &effects) }
    case .append(let request):
      handleAppend(request, from: sender, now: now, into: &effects)
    case .heartbeat(let heartbeat):
      handleHeartbeat(heartbeat, from: sender, now: now, into: &effects)
    case .accepted(let acceptance):
      handleAck(acceptance, from: sender, now: now, into: &effects)
    case .rejected(let rejection):
      handleRejection(rejection, from: sender, now: now, into: &effects)
    case .readRequest(let ticket):
      handleReadRequest(from: sender, ticket, now: now, into: &effects)
    case .readReply(let ticket, let index):
      handleReadReply(ticket, index, from: sender, into: &effects)
    case .readRejected(let ticket):
      handleReadRejection(ticket, from: sender, into: &effects)
    case .timeoutNow:
      handleTimeoutNow(from: sender, now: now, into: &effects)
    case .snapshotChunk(let chunk):
      handleSnapshotChunk(chunk, from: sender, now: now, into: &effects)
    case .snapshotReceived(let receipt):
      handleSnapshotReceipt(receipt, from: sender, now: now, into: &effects)
    case .newerTerm, .notice:
      break
    }
  }

  /// Returns `false` for a reply from a non-member or from a different incarnation of a member.
  ///
  /// Requests pass, because a lagging node may not know about newer members (thesis §4.1). The
  /// exception is a replaced incarnation's read request, since a leader knows all members.
  private func hasExpectedIncarnation(_ message: Message, from sender: NodeID) -> Bool {
    if case .readRequest = message.body, isLeader, let member = membership[sender] {
      return member.incarnation == message.incarnation
    }
    guard message.isReply else { return true }
    if let slot = leaderState?.slot(of: sender) {
      return leaderState?.progress[slot].incarnation == message.incarnation
    }
    return membership.contains(sender, message.incarnation)
  }

  /// Applies the term rules of Raft §5.1 and returns whether the message should be handled.
  ///
  /// A higher term makes this node a follower. A request with a stale term gets a reply that makes
  /// its sender step down. See ``MessageBounds`` for implausibly high terms.
  private mutating func checkTerm(
    _ message: Message,
    from sender: NodeID,
    now: Instant,
    into effects: inout Effects
  ) -> Bool {
    switch message.body {
    case .preVoteRequest, .notice:
      return true
    case .voteRequest(let request) where ignoresVoteRequests(at: now) && !request.isTransfer:
      // Ignore disruptive candidates while the leader is active (thesis §4.2.3).
      return false
    default: break
    }
    if message.term > term {
      guard message.term.rawValue < MessageBounds.unreachable else { return false }
      let newTerm = min(message.term, MessageBounds.maxTerm(after: term))
      becomeFollower(in: newTerm, now: now, into: &effects)
      guard newTerm == message.term else { return false }
    }
    if case .preVoteReply = message.body { return true }
    if message.term < term { replyToStaleTerm(message, to: sender, into: &effects) }
    return message.term == term
  }

  private func replyToStaleTerm(_ message: Message, to sender: NodeID, into effects: inout Effects)
  {
    switch message.body {
    case .append, .heartbeat, .snapshotChunk, .voteRequest:
      send(.newerTerm, to: sender, into: &effects)
    default: break
    }
  }

  /// Fires any expired timers.
  ///
  /// Call this method at ``nextDeadline``. Additional calls are harmless.
  package mutating func tick(now: Instant, into effects: inout Effects) {
    defer { endInput(now: now, into: &effects) }
    if isLeader {
      tickLeader(now: now, into: &effects)
    } else {
      tickFollower(now: now, into: &effects)
    }
  }

  /// Forces a heartbeat on the leader, or an election timeout on any other node.
  ///
  /// Used by the model checker and scripted tests, which don't advance time.
  package mutating func expireTimer(now: Instant, into effects: inout Effects) {
    defer { endInput(now: now, into: &effects) }
    if isLeader {
      beginRound(now: now, into: &effects)
    } else {
      handleElectionTimeout(now: now, into: &effects)
    }
  }

  private mutating func tickFollower(now: Instant, into effects: inout Effects) {
    if let retryDeadline = followerState?.readRetryDeadline, now >= retryDeadline {
      retryReadIndex(now: now, into: &effects)
    }
    if now >= effectiveElectionDeadline { handleElectionTimeout(now: now, into: &effects) }
    startEarlyPreVoteIfDue(now: now, into: &effects)
  }

  /// Sends a message to another member's driver, which should check ``isFromCurrentPeer(_:from:)``.
  package func sendNotice(_ bytes: [UInt8], to recipient: NodeID, into effects: inout Effects) {
    send(.notice(bytes), to: recipient, into: &effects)
  }

  /// Returns whether `message` has the current term and comes from an expected sender.
  ///
  /// The leader expects messages from any member. Other nodes expect them only from the leader.
  package func isFromCurrentPeer(_ message: Message, from sender: NodeID) -> Bool {
    guard message.term == term else { return false }
    guard isLeader else { return sender == leader }
    return membership.contains(sender, message.incarnation)
  }

  func send(_ body: Message.Body, to recipient: NodeID, into effects: inout Effects) {
    let message = Message(term: term, incarnation: incarnation, body: body)
    effects.messages.append(Envelope(recipient: recipient, message: message))
  }
}

extension Message {
  /// Whether this message is a reply to a request from a leader or candidate.
  var isReply: Bool {
    switch body {
    case .preVoteReply, .voteReply, .accepted, .rejected, .newerTerm, .snapshotReceived: true
    case .preVoteRequest, .voteRequest, .append, .heartbeat, .timeoutNow, .snapshotChunk,
      .readRequest, .readReply, .readRejected, .notice:
      false
    }
  }
}

extension Log {
  /// Creates a log from the entries recovered from disk.
  ///
  /// Entries that the snapshot already covers are retained for slow followers.
  init(restoring initialState: InitialState) {
    let metadata = initialState.metadata
    guard let first = initialState.entries.first else {
      self.init(base: metadata.position, time: metadata.time)
      return
    }
    precondition(first.index <= metadata.index.next, "gap between snapshot and first log entry")
    if first.index == metadata.index.next {
      self.init(base: metadata.position, time: metadata.time)
      for entry in initialState.entries { append(entry) }
    } else {
      self.init(base: first.position, time: first.time)
      for entry in initialState.entries.dropFirst() { append(entry) }
      precondition(contains(metadata.position), "log does not contain the snapshot's last entry")
    }
  }
}
