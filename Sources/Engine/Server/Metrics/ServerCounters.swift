package import RoostBase
import RoostCodec
import RoostRaft
import RoostReplica
package import RoostStore
package import RoostWire

/// Cumulative connection and traffic counters since startup.
package struct ServerCounters: Sendable {
  var acceptedConnections: UInt64 = 0
  var rejectedAtConnectionLimit: UInt64 = 0
  var rejectedHandshakes: UInt64 = 0
  package internal(set) var malformedFrames: UInt64 = 0
  var oversizedFrames: UInt64 = 0
  var timedOutConnections: UInt64 = 0
  var slowConsumers: UInt64 = 0
  var memoryGuardEvictions: UInt64 = 0
  var readPauses: UInt64 = 0
  var acceptFailures: UInt64 = 0
  var watchEvents: UInt64 = 0
  var snapshotBytes: UInt64 = 0
  var failedProposals: UInt64 = 0

  func fill(_ status: inout NodeStatus) {
    status[.acceptedConnections] = acceptedConnections
    status[.rejectedAtConnectionLimit] = rejectedAtConnectionLimit
    status[.rejectedHandshakes] = rejectedHandshakes
    status[.protocolErrors] = malformedFrames
    status[.oversizedFrames] = oversizedFrames
    status[.timedOutConnections] = timedOutConnections
    status[.slowReaders] = slowConsumers
    status[.unaccountedMemoryEvictions] = memoryGuardEvictions
    status[.readPauses] = readPauses
    status[.acceptFailures] = acceptFailures
    status[.events] = watchEvents
    status[.snapshotBytes] = snapshotBytes
    status[.failedProposals] = failedProposals
  }
}

extension Server {
  package var counters: ServerCounters { metrics.counters }

  /// Returns the node's current status.
  package func status() -> NodeStatus {
    var status = replica.status(now: now)
    status.cluster = settings.cluster
    status.clusterName = settings.clusterName
    status.version = settings.version
    status.journal = settings.journalBackend
    if let bootstrap {
      status.initialPeers = settings.peers.map {
        let isReachable = $0.id == settings.id || bootstrap[$0.id] != nil
        return InitialPeer(id: $0.id, isReachable: isReachable, address: $0.address)
      }
    }
    if settings.listenAddress.map(settings.isLoopback) == false {
      let acceptsPlaintext = settings.encryption != .required
      if acceptsPlaintext { status[.acceptsRemotePlaintext] = 1 }
      // Before it has caught up, a node may not have applied the entry that enables auth.
      if peerPolicy.hasCaughtUp, !replica.state.isAuthEnabled,
        acceptsPlaintext || !requiresClientCertificate
      {
        status[.acceptsRemoteAnonymous] = 1
      }
    }
    if bootstrap?.hasLostDisk == true { status[.fault] = UInt64(MemberFault.lostData.rawValue) }
    if replica.policy.isBootstrapping { status[.isBootstrapping] = 1 }
    if acceptsPlaintextPeersDespiteAuth { status[.acceptsPlaintextPeers] = 1 }
    status[.watches] = UInt64(replica.watchCount)
    connections.report(into: &status)
    peers.report(into: &status)
    metrics.report(into: &status, now: now)
    for (index, member) in status.members.enumerated() where member.id != settings.id {
      status.members[index].appearsAlive = appearsAlive(member, in: status)
    }
    return status
  }

  private func appearsAlive(_ member: MemberSummary, in status: NodeStatus) -> Bool {
    guard expectedContacts.contains(member.id) else {
      // A leader needs a quorum. If this node can't reach one, its own links are the likely cause.
      let isReachable = { peers.lastFailureReason(of: $0) == nil }
      let isCutOff = !replica.consensus.membership.hasQuorum(where: isReachable)
      return !peers.appearsDown(member.id) && (isReachable(member.id) || isCutOff)
    }
    // A leader that has stepped down still answers probes, so count only its Raft messages.
    let silence =
      member.id == status.leader ? status.nanosecondsSinceContact : member.nanosecondsSinceContact
    return peers.connection(to: member.id, .consensus) != nil
      && silence < statusTimeout(for: member.id).wholeNanoseconds
  }

  // MARK: Recording metrics

  /// Records a gauge value measured by the driver.
  package mutating func didMeasure(_ field: StatusField, _ value: UInt64) {
    metrics.setGauge(field, to: value)
  }

  /// Adopts the process's current memory limit and the pressure that its size implies.
  package mutating func didMeasureMemory(_ byteCount: Int, of budget: MemoryBudget) {
    let previous = replica.memoryPressure
    replica.memory = budget
    // Connections give way to the store, so they never cause writes to be rejected.
    let rest = fitState(in: budget, processByteCount: byteCount)
    replica.memoryPressure = budget.pressure(at: rest, after: previous)
    // A backup keeps the records that were overwritten since it began in memory. A snapshot that
    // begins later keeps them too, and then up to a whole state, so there must be room for that.
    let peakDuringSave = rest + Int(replica.state.footprint)
    if budget.pressure(at: peakDuringSave, after: .normal) >= .high {
      let limit = replica.state.memoryByteCount - budget.bufferByteCount / 2
      let reason = "it is short of memory; retry later or on another node"
      backups.cancel(startedBelow: limit, because: reason)
    }
    didMeasure(.memoryLimitBytes, UInt64(budget.processByteCount))
    guard (previous == .exhausted) != (replica.memoryPressure == .exhausted) else { return }
    let usage = "the process uses \(byteCount >> 20) of \(budget.processByteCount >> 20) MiB"
    let action = previous == .exhausted ? "resuming writes" : "rejecting writes that add data"
    log(.warning, "\(usage) of memory; \(action)")
  }

  /// Records the turn's duration and returns the next deadline, or `nil` if the server has stopped.
  ///
  /// One mutating method does both jobs, because calling a separate getter for the deadline makes
  /// the compiler copy the entire server.
  package mutating func endTurn(nanoseconds: UInt64) -> Instant? {
    metrics.recordTurn(nanoseconds: nanoseconds)
    return isStopped ? nil : nextDeadline
  }

  /// Updates the metrics and the audit log for an outgoing reply.
  mutating func recordReply(_ reply: borrowing Span<UInt8>, to ticket: ClientTicket) {
    metrics.recordReply(to: ticket, error: ErrorCode(in: reply), now: now)
    recordIfDenied(reply, to: ticket)
    guard settings.reportsReplies else { return }
    let elapsed = now.nanoseconds(since: ticket.arrivedAt)
    steps.append(.notify(.reply(ticket.operationKind, nanoseconds: elapsed, ErrorCode(in: reply))))
  }

  mutating func recordTurn() {
    let didSample = metrics.nodeMetrics.didFinishTurn(
      leader: replica.leader,
      term: replica.consensus.term,
      lastIndex: replica.consensus.lastIndex,
      nanosecondsSinceContact: replica.nanosecondsSinceLeaderContact(now: now),
      now: now
    )
    if didSample { metrics.nodeMetrics.reviewContacts(expecting: expectedContacts, now: now) }
  }

  /// The members that send messages to this node regularly while they are reachable.
  ///
  /// A leader exchanges heartbeats with every member. Without one, the voters exchange pre-votes.
  private var expectedContacts: [NodeID] {
    let membership = replica.consensus.membership
    let others = membership.members.map(\.id).filter { $0 != settings.id }
    guard replica.leader == .zero else {
      return replica.leader == settings.id ? others : [replica.leader]
    }
    return membership.isVoter(settings.id) ? others.filter { membership.isVoter($0) } : []
  }

  mutating func recordSyncs(through ticket: UInt64) {
    metrics.didSync(through: ticket, now: now)
  }

  /// Adds an event to the node's history.
  mutating func recordEvent(_ kind: NodeHistoryEvent.Kind, number: UInt64) {
    metrics.recordEvent(kind, number: number, now: now)
  }
}
