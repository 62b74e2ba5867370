// RoostServer: the sans-I/O server, with no sockets, files, clocks, or threads.
//
// This module covers everything between a ready socket and the `Replica`: connections, peer links,
// turn scheduling, limits, bootstrap, and graceful shutdown. `Node` drives it with real I/O, and
// `Simulation` drives the same code with simulated I/O.
//
// Protocol parsing is in `Codec`, consensus and state are in `Replica`, and files are in `Journal`.

package import RoostBase
package import RoostWire
package import RoostCodec
import RoostRaft
package import RoostReplica
import RoostStore

/// A state machine that turns a node's network input into replies and I/O requests.
///
/// On each event loop iteration (a *turn*), the driver calls ``beginTurn(now:)``, reports ready
/// connections, and performs each ``Step`` from ``next()`` until it returns `nil`. The server
/// controls the order of the steps, so all drivers behave the same way:
///
/// 1. Read from all members, then serve clients up to the turn's budget.
/// 2. Send Raft messages, start log writes, apply entries, and reply, until no effects remain.
/// 3. Run periodic tasks and flush the remaining output.
/// 4. Send watch events on a limited number of connections.
package struct Server: Sendable {
  private enum Stage: Sendable {
    case reading
    case settling
    case applying(didStore: Bool)
    case reviewing, finishing, notifying, rebalancing, idle
  }

  /// The nanoseconds by which a turn can start late without extending the election timers.
  private static let delayTolerance: UInt64 = 10_000_000

  package internal(set) var settings: ServerSettings
  package var replica: Replica
  var effects = ReplicaEffects()

  // Connections.
  var connections = ConnectionTable()
  var scheduler: ConnectionScheduler
  var memory: ClientMemoryPool
  var evictor = Evictor()
  var memoryGuard = MemoryGuard()
  /// The periodic check of all connections, or `nil` between two checks.
  var sweep: ConnectionScan?
  var peers: PeerTransport
  var peerPolicy: PeerPolicy

  // The current turn.
  package internal(set) var context: CodecContext
  var scratchOutput = CodecOutput()
  private var stage = Stage.idle
  var steps = StepQueue()
  private var applyBudget = WorkBudget(limit: 0)

  // Client requests.
  /// Whether the last frame was a liveness probe.
  ///
  /// The driver then stops busy polling, because a client that probes is idle.
  package internal(set) var isAnsweringProbes = false
  var retries = RetryQueue()
  var nodeSessions = NodeSessions()
  /// The revision at which the context's mirrored keys were read.
  var mirroredRevision = Revision.zero
  var statusCollector = ClusterStatusCollector()
  var backups = Backups()

  // Authentication.
  var userTableMonitor = UserTableMonitor()
  var passwords = PasswordChecker()
  var rateLimiters = RateLimiterTable()
  var rejections = AuditThrottle.rejections
  var logins = AuditThrottle.logins

  // Lifecycle and monitoring.
  /// The bootstrap state, or `nil` once the node has a membership.
  var bootstrap: BootstrapState?
  /// Whether ``bootstrap`` exists, for hot paths, because testing the optional copies it.
  var hasBootstrapState = false
  private var hasLoggedStall = false
  /// The replica's readiness, which is stored because the driver would copy the server for a call.
  package private(set) var readiness = ReadinessCode.noLeader
  var shutdown: GracefulShutdown
  /// Whether the driver has been told to exit, which the replica may request repeatedly.
  private var isExiting = false
  var timers: ServerTimers
  var membershipReporter = MembershipReporter()
  var metrics: ServerMetrics

  /// Creates a server for a replica that was recovered from disk.
  package init(
    _ settings: ServerSettings,
    replica: Replica,
    random: SplitMix64,
    now: Instant
  ) {
    self.settings = settings
    self.replica = replica
    context = CodecContext(now: now, clusterTime: .zero, random: random)
    context.node.node = settings.id
    context.node.cluster = settings.cluster
    context.node.isEncrypted = settings.encryption == .required
    scheduler = ConnectionScheduler(settings)
    memory = ClientMemoryPool(settings)
    peers = PeerTransport(probeTimeout: settings.probeTimeout)
    peerPolicy = PeerPolicy(lastIndexAtStartup: replica.consensus.lastIndex)
    if settings.encryption != .off { peerPolicy.reportedMembership = replica.recoveredMembership }
    shutdown = GracefulShutdown(
      gracePeriod: settings.shutdownGracePeriod,
      visitLimit: scheduler.visitLimit
    )
    timers = ServerTimers(settings, now: now)
    metrics = ServerMetrics(node: settings.id, startedAt: now)
    self.replica.auditLevel = settings.auditsWrites ? .writes : .admin
    self.replica.autoReplaceDelay = settings.autoReplaceDelay
    recordEvent(.started, number: replica.consensus.lastIndex.rawValue)
    refreshGate()
    beginBootstrap()
    reconcileLinks()
  }

  /// This node's estimate of the cluster time.
  package var clusterTime: ClusterTime { context.clusterTime }

  /// Sets the Unix time in milliseconds, which is used for requests with absolute timestamps.
  package mutating func setWallTime(_ milliseconds: Int64) { context.wallTime = milliseconds }

  /// Sets the names that the node's current certificate covers.
  package mutating func setCertificateHosts(_ hosts: [String]) {
    context.node.certificateHosts = hosts
  }

  /// The start time of the current turn.
  package var now: Instant { context.now }

  // MARK: Running a turn

  /// Begins an event loop iteration.
  ///
  /// A leader runs its timers before reading, because its leadership may have expired while
  /// requests were queued. A follower reads first, because queued heartbeats may prevent an
  /// unnecessary election.
  package mutating func beginTurn(now: Instant) {
    scheduler.beginTurn()
    applyBudget = WorkBudget(limit: settings.turnBudget / 2)
    reportDelay(ofTurnAt: now)
    context.now = max(context.now, now)
    if replica.consensus.isLeader { replica.tick(now: self.now) }
    context.clusterTime = replica.clusterTime(now: self.now)
    context.node.term = replica.consensus.term
    context.node.revision = replica.state.revision
    context.node.leader = replica.consensus.leader
    updateServiceState()
    refreshGate()
    rebalanceMemory()
    stage = .reading
  }

  /// Reports a turn that starts late because the process was descheduled or the last turn was slow.
  private mutating func reportDelay(ofTurnAt start: Instant) {
    guard start.nanoseconds(since: now) > Self.delayTolerance else { return }
    let delay = start.nanoseconds(since: max(nextDeadline, now))
    guard delay > Self.delayTolerance else { return }
    replica.didRunLate(by: .nanoseconds(delay - Self.delayTolerance), now: start)
  }

  /// Publishes this turn's ``ServiceState``, and logs when the node gets stuck or catches up.
  private mutating func updateServiceState() {
    context.node.service = replica.updateServiceState(now: now)
    context.node.lagNanoseconds = replica.lagNanoseconds(now: now)
    readiness = replica.readiness
    switch context.node.service {
    case .unavailable(.replicaTooStale, _, _) where !hasLoggedStall:
      hasLoggedStall = true
      log(.warning, "this node makes no progress behind its leader; sending its clients elsewhere")
    case .serving where hasLoggedStall:
      hasLoggedStall = false
      log(.info, "this node has caught up; accepting clients again")
    case .serving, .leaderless, .unavailable: break
    }
  }

  /// The work done for clients and for applying the log in the current turn.
  package var turnWork: Int { scheduler.spent + applyBudget.spent }

  /// The upper bound on ``turnWork``.
  ///
  /// Client work and applying may each overrun their budget by one step that can't yield. Watches
  /// have their own budget, which is smaller than such a step.
  package var maxTurnWork: Int { 4 * settings.turnBudget + 3 * WorkBudget.maxAtomicCost }

  /// The latest time at which the driver must begin the next turn.
  package var nextDeadline: Instant {
    guard !connections.hasPendingSends, !scheduler.hasPendingWork, sweep == nil, evictor.count == 0
    else { return Instant(nanoseconds: 0) }
    return min(
      replica.nextDeadline,
      timers.nextHousekeeping,
      nextFrontendDeadline,
      min(statusCollector.nextDeadline, passwords.nextDeadline)
    )
  }

  /// Returns the next step for the driver, or `nil` if the turn is finished.
  package mutating func next() -> Step? {
    while true {
      if let step = steps.popFirst() {
        guard case .send(let id) = step, isWorker(id) else { return step }
        // A worker has no output, but flushing also reschedules or closes a connection.
        send(on: id) { _, _ in 0 }
        continue
      }
      switch stage {
      case .reading:
        if let id = nextToRead() { return .receive(id, byteLimit: readByteLimit(of: id)) }
        replica.tick(now: now)
        if now >= nextFrontendDeadline { runFrontendTimers() }
        if now >= passwords.nextDeadline { checkPasswords() }
        if now >= statusCollector.nextDeadline { advanceStatusCollection() }
        stage = .settling
        return .pollStorage
      case .settling: stage = .applying(didStore: settle())
      case .applying(let didStore):
        // Messages and writes have already been issued, so replication and disk I/O overlap with
        // applying.
        replica.applyCommitted(now: now, budget: &applyBudget, into: &effects)
        context.node.alarms = replica.state.alarms
        // A storage request may have completed synchronously.
        guard didStore || !isSettled else {
          stage = .finishing
          continue
        }
        stage = .reviewing
        return .pollStorage
      case .reviewing: stage = isSettled ? .finishing : .settling
      case .finishing:
        recordTurn()
        if timers.fireHousekeeping(now: now) { runPeriodicTasks() }
        if sweep != nil { continueSweep() }
        connections.sendDirty(into: &steps, workLimit: settings.sendWorkLimit)
        stage = .notifying
      case .notifying:
        connections.sendEvents(into: &steps, limit: settings.eventSendLimit)
        if shutdown.hasBegun { advanceShutdown() }
        stage = .rebalancing
      case .rebalancing:
        reclaimMemory()
        // The sends may have freed memory that other clients are waiting for.
        rebalanceMemory()
        stage = .idle
      case .idle:
        return nil
      }
    }
  }

  /// Whether another call to `settle` would have nothing to do.
  private var isSettled: Bool { effects.isEmpty && !replica.hasPendingInput(now: now) }

  /// Submits the turn's input to Raft and routes the resulting effects.
  ///
  /// - Returns: Whether any storage requests were issued.
  private mutating func settle() -> Bool {
    refreshGate()
    replica.finishTurn(now: now, into: &effects)
    routeMessages()
    routeForwards()
    // A watch's events must precede the reply that cancels it.
    routeWatchEvents()
    beginBackups()
    routeQueries()
    routeReplies()
    routeLockEvents()
    routeAuditRecords()
    // The replies may have opened a session or freed its sequence numbers.
    submitWaitingWrites()
    for change in effects.leaderChanges {
      log(.info, "\(change)")
      steps.append(.notify(.leadership(change)))
      if change.leader != .zero { retries.makeAllDue() }
      if change.role != .leader { closeBackloggedLinks() }
    }
    effects.leaderChanges.clear()
    for text in effects.warnings { log(.warning, text) }
    effects.warnings.clear()
    if let error = effects.exitError.take(), !isExiting {
      isExiting = true
      log(.error, error.message)
      steps.append(.exit(error))
    }
    if effects.membershipChanged { membershipChanged() }
    connections.sendToMembers(into: &steps)
    guard !effects.storageRequests.isEmpty else { return false }
    submitStorageRequests()
    return true
  }
}

/// An action for the driver to perform.
///
/// The rare cases are boxed, because a turn moves several steps.
package enum Step: Sendable {
  /// Read up to `byteLimit` bytes and pass them to ``Server/didReceive(_:on:)``.
  case receive(ConnectionID, byteLimit: Int)
  /// Flush as much output as possible using ``Server/send(on:_:)``.
  case send(ConnectionID)
  /// Connect, then call ``Server/didConnect(_:)`` or ``Server/didDisconnect(_:because:)``.
  case connect(ConnectionID, address: String)
  case close(ConnectionID)
  /// Make the `close` that follows a reset if the socket's buffers exceed `byteLimit`.
  case resetOnClose(ConnectionID, byteLimit: Int)
  /// Report the socket's queues to
  /// ``Server/didInspect(_:unacknowledgedByteCount:bufferByteCount:)``.
  case inspect(ConnectionID)
  /// Start or stop accepting connections.
  case listen(Bool)
  case store(StorageRequest)
  /// Receive or load the backup from which the cluster with the given identity will start.
  indirect case restore(RestoreStep, for: ClusterIdentity)
  /// Pass any completed disk operations to ``Server/handleStorageCompletions(_:)``.
  case pollStorage
  indirect case log(LogLine)
  /// Append a line to the audit log.
  indirect case audit(AuditLine)
  /// Deliver an event to the embedding application.
  indirect case notify(ServerNotice)
  /// Exit because the node can't keep applying the log.
  indirect case exit(ExitError)
  /// Yield the CPU, because the next write may depend on another thread getting to run.
  case yield
}

/// An event for the application that embeds the node.
package enum ServerNotice: Equatable, Sendable {
  case leadership(LeaderReport)
  case members([NodeID])
  case savedSnapshot(through: LogIndex)
  /// The reply to a client's request, if ``ServerSettings/reportsReplies`` is set.
  case reply(OperationKind, nanoseconds: UInt64, ErrorCode?)
}
