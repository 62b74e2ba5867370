package import RoostBase

// Linearizable reads using ReadIndex (thesis §6.4). The leader confirms its leadership with a
// heartbeat round that starts after the read arrives and is shared by all pending reads. Followers
// request the read index from the leader.

extension Consensus {
  /// Requests the index that must be applied before a linearizable read can be served.
  ///
  /// The result appears in ``Effects/readsReady`` or ``Effects/readsFailed``, at the latest when
  /// the leader is lost. Use a new ID for every call, including retries.
  package mutating func read(_ id: ReadID, now: Instant, into effects: inout Effects) {
    defer { endInput(now: now, into: &effects) }
    if isLeader {
      if !enqueueRead(from: .local(id), now: now, into: &effects) { effects.readsFailed.append(id) }
    } else if let followerState, followerState.reads.count < settings.maxPendingReads {
      readSequence &+= 1
      self.followerState?.reads.append(ForwardedRead(id: id, sequence: readSequence))
      requestReadIndex(now: now, into: &effects)
    } else {
      effects.readsFailed.append(id)
    }
  }

  // MARK: Leader

  mutating func handleReadRequest(
    from follower: NodeID,
    _ ticket: ReadTicket,
    now: Instant,
    into effects: inout Effects
  ) {
    guard isLeader else { return }
    if !enqueueRead(from: .follower(follower, ticket), now: now, into: &effects) {
      send(.readRejected(ticket), to: follower, into: &effects)
    }
  }

  private mutating func enqueueRead(
    from source: PendingRead.Source,
    now: Instant,
    into effects: inout Effects
  ) -> Bool {
    guard let noOpIndex = leaderState?.noOpIndex, let round = leaderState?.round,
      leaderState?.reads.count ?? 0 < settings.maxPendingReads
    else { return false }
    // The commit index may be stale until the leader's no-op entry commits. That entry follows
    // everything committed in earlier terms, so its index is a safe lower bound (Raft §8).
    let read = PendingRead(source: source, index: max(commitIndex, noOpIndex), round: round &+ 1)
    assertInvariant(
      leaderState?.progress.allSatisfy { $0.id == id || $0.confirmedRound <= round } == true,
      "a read must wait for a round that no other member has acknowledged yet"
    )
    leaderState?.reads.append(read)
    if leaderState?.readRounds.count ?? 0 < settings.readRoundLimit {
      beginReadRound(now, &effects)
    }
    releaseReads(now: now, into: &effects)
    return true
  }

  private mutating func beginReadRound(_ now: Instant, _ effects: inout Effects) {
    beginRound(now: now, into: &effects)
    if let round = leaderState?.round { leaderState?.readRounds.append(round) }
  }

  /// Records that a member acknowledged `round`, ignoring rounds that haven't started.
  mutating func confirm(_ round: UInt64, by slot: Int) {
    guard let latestRound = leaderState?.round,
      let confirmedRound = leaderState?.progress[slot].confirmedRound,
      round <= latestRound
    else { return }
    leaderState?.progress[slot].confirmedRound = max(confirmedRound, round)
  }

  /// Completes the reads that a quorum has confirmed, and starts another round if needed.
  mutating func releaseReads(now: Instant, into effects: inout Effects) {
    guard leaderState?.reads.isEmpty == false, let confirmed = leaderState?.quorumRound else {
      return
    }
    var count = 0
    while count < leaderState?.reads.count ?? 0, let read = leaderState?.reads[count],
      read.round <= confirmed
    {
      completeRead(read, into: &effects)
      count += 1
    }
    if count > 0 { leaderState?.reads.removeFirst(count) }
    leaderState?.readRounds.removeAll { $0 <= confirmed }
    if leaderState?.reads.isEmpty == false, leaderState?.readRounds.isEmpty == true {
      beginReadRound(now, &effects)
    }
  }

  private mutating func completeRead(_ read: PendingRead, into effects: inout Effects) {
    assertInvariant(
      read.index >= leaderState?.noOpIndex ?? .zero || hasInjectedBug,
      "a read must wait for an entry of the current term"
    )
    switch read.source {
    case .local(let id): effects.readsReady.append(ReadyRead(id: id, index: read.index))
    case .follower(let follower, let ticket):
      send(.readReply(ticket, read.index), to: follower, into: &effects)
    }
  }

  /// Fails the leader's local pending reads.
  ///
  /// Followers fail their forwarded reads when they detect the loss of the leader.
  func failLeaderReads(into effects: inout Effects) {
    guard let leaderState else { return }
    for case .local(let id) in leaderState.reads.lazy.map(\.source) {
      effects.readsFailed.append(id)
    }
  }

  /// The start time of the latest round acknowledged by a quorum, or `nil` if this node isn't the
  /// leader.
  package var lastQuorumContact: Instant? {
    (leaderState?.quorumRound).map { Instant(nanoseconds: $0) }
  }

  // MARK: Follower

  private mutating func requestReadIndex(now: Instant, into effects: inout Effects) {
    guard let followerState else { return }
    let ticket = ReadTicket(bootID: bootID, sequence: readSequence)
    send(.readRequest(ticket), to: followerState.leader, into: &effects)
    if followerState.readRetryDeadline == nil {
      self.followerState?.readRetryDeadline = now.advanced(by: settings.heartbeatInterval * 2)
    }
  }

  /// Sends a new request covering all pending reads, in case a request or reply was lost.
  mutating func retryReadIndex(now: Instant, into effects: inout Effects) {
    followerState?.readRetryDeadline = nil
    guard let followerState, !followerState.reads.isEmpty else { return }
    readSequence &+= 1
    requestReadIndex(now: now, into: &effects)
  }

  /// Completes every read that arrived before the request identified by `ticket` was sent.
  mutating func handleReadReply(
    _ ticket: ReadTicket,
    _ index: LogIndex,
    from sender: NodeID,
    into effects: inout Effects
  ) {
    for read in takeReads(upTo: ticket, from: sender) {
      effects.readsReady.append(ReadyRead(id: read.id, index: index))
    }
  }

  mutating func handleReadRejection(
    _ ticket: ReadTicket,
    from sender: NodeID,
    into effects: inout Effects
  ) {
    for read in takeReads(upTo: ticket, from: sender) { effects.readsFailed.append(read.id) }
  }

  /// Removes and returns the reads covered by `ticket`.
  ///
  /// Ignores replies to requests sent before the last restart.
  private mutating func takeReads(
    upTo ticket: ReadTicket,
    from sender: NodeID
  ) -> ArraySlice<ForwardedRead> {
    guard let followerState, followerState.leader == sender, ticket.bootID == bootID else {
      return []
    }
    let end =
      followerState.reads.firstIndex { $0.sequence > ticket.sequence } ?? followerState.reads.count
    self.followerState?.reads.removeFirst(end)
    if self.followerState?.reads.isEmpty == true { self.followerState?.readRetryDeadline = nil }
    return followerState.reads[..<end]
  }
}
