// RoostServer: a node without sockets, files, clock or threads.
//
// Owns everything between a ready socket and the `Replica`: connections and who is at their other end, links to the other
// members, the order of a turn, limits, the founding of a cluster, and a polite end. It is a value: `Node` drives it over
// real sockets and files, `Simulation` over simulated ones, and both run this very code.
//
// Leaves the protocols' bytes to `Codec`, consensus and state to `Replica`, files to `Journal`, and performing to its driver.

package import RoostBase
import RoostCodec
import RoostRaft
package import RoostReplica
import RoostStore
import RoostWire

/// One node, from the bytes of its connections to the bytes of its answers.
///
/// A driver calls ``beginTurn(now:)``, tells what became ready, and then performs each ``Step`` that ``next()`` returns until
/// there is none. `next()` alone knows the order of a turn, so no driver can get it wrong:
///
/// 1. Read members, all of them, then clients, as much as a turn may.
/// 2. Let it take effect: send messages to members, begin writes, apply, reply; again until nothing more follows.
/// 3. Housekeeping, then send what is left.
/// 4. Send watch events over a few connections.
package struct Server: Sendable {
  private enum Stage: Sendable {
    case reading
    case settling(applyByteLimit: Int)
    case applying(byteLimit: Int, isSettled: Bool)
    case finishing, notifying, over
  }

  package internal(set) var settings: ServerSettings
  package var replica: Replica
  var effects = ReplicaEffects()

  // Connections.
  var connections = ConnectionTable()
  var reads: ReadScheduler
  var peers: PeerTransport

  // The current turn.
  var context: CodecContext
  var spareOutput = CodecOutput()
  private var stage = Stage.over
  var steps = StepQueue()

  // Client requests.
  var retries = RetryQueue()
  var statusCollector = ClusterStatusCollector()
  /// How much users with limits have sent, by their numbers.
  var rateLimiters: [UInt64: RateLimiter] = [:]
  var audits: AuditTracker
  var backups = Backups()

  // Lifecycle and monitoring.
  /// The founding of the cluster, while that is under way.
  var bootstrap: BootstrapState?
  var shutdownPhase: ShutdownPhase?
  var timers: ServerTimers
  var membershipReporter: MembershipReporter
  var metrics: ServerMetrics

  /// Starts a node whose replica was made from what its disk holds.
  package init(
    _ settings: ServerSettings,
    replica: Replica,
    random: SplitMix64,
    now: Instant
  ) {
    self.settings = settings
    self.replica = replica
    membershipReporter = MembershipReporter(isMember: replica.consensus.isMember)
    context = CodecContext(now: now, clusterTime: .zero, random: random)
    context.node.node = settings.id
    context.node.cluster = settings.cluster
    context.node.isEncrypted = settings.encryption == .required
    reads = ReadScheduler(maxBytesPerTurn: settings.maxClientBytesPerTurn)
    peers = PeerTransport(probeTimeout: settings.probeTimeout)
    audits = AuditTracker(auditsWrites: settings.auditsWrites)
    timers = ServerTimers(settings, now: now)
    metrics = ServerMetrics(node: settings.id, startedAt: now)
    recordEvent(.started, number: replica.consensus.lastIndex.rawValue)
    beginBootstrap()
    reconcileLinks()
  }

  /// The cluster's time, as this node knows it.
  package var clusterTime: ClusterTime { context.clusterTime }

  /// The time of day in milliseconds since 1970, for clients that name one.
  package mutating func setWallTime(_ milliseconds: Int64) { context.wallTime = milliseconds }

  /// The moment of the turn.
  package var now: Instant { context.now }

  // MARK: The turn

  /// Begins a turn.
  ///
  /// A leader looks at the time first: what waits in its sockets may be older than its right to answer it. A
  /// follower reads first: its leader's heartbeats may lie there.
  package mutating func beginTurn(now: Instant) {
    reads.beginTurn(now: now, previousTurn: context.now)
    context.now = max(context.now, now)
    if replica.consensus.isLeader { replica.tick(now: self.now) }
    context.clusterTime = replica.clusterTime(now: self.now)
    context.node.term = replica.consensus.term
    context.node.revision = replica.state.revision
    context.node.hasLeader = replica.consensus.leader != .zero
    stage = .reading
  }

  /// When the next turn is due at the latest.
  package var nextDeadline: Instant {
    guard !connections.hasPendingEvents, !reads.hasPendingClients else {
      return Instant(nanoseconds: 0)
    }
    return min(
      replica.nextDeadline,
      timers.nextHousekeeping,
      nextTranslationDeadline,
      statusCollector.deadline
    )
  }

  /// The next thing to do; nil: the turn is over.
  package mutating func next() -> Step? {
    while true {
      if let step = steps.popFirst() { return step }
      switch stage {
      case .reading:
        if let id = nextToRead() { return .receive(id, byteLimit: readByteLimit(of: id)) }
        replica.tick(now: now)
        if now >= nextTranslationDeadline { runTranslationTimers() }
        expireStatusCollection()
        stage = .settling(applyByteLimit: Replica.applyByteLimit)
        return .pollStorage
      case .settling(let applyByteLimit):
        stage = .applying(byteLimit: applyByteLimit, isSettled: settle())
      case .applying(let applyByteLimit, let isSettled):
        // Messages were sent and writes begun: followers and disks work while this node applies.
        replica.applyCommitted(now: now, byteLimit: applyByteLimit, into: &effects)
        guard isSettled, effects.isEmpty else {
          stage = .settling(applyByteLimit: 0)
          return .pollStorage
        }
        stage = .finishing
      case .finishing:
        measureTurn()
        if timers.fireHousekeeping(now: now) { runPeriodicTasks() }
        connections.sendDirty(into: &steps)
        stage = .notifying
      case .notifying:
        connections.sendEvents(into: &steps)
        if shutdownPhase != nil { advanceShutdown() }
        stage = .over
      case .over:
        return nil
      }
    }
  }

  /// Lets the turn take effect on the protocol and routes what comes out.
  ///
  /// - Returns: Whether the replica had no effects left to route.
  private mutating func settle() -> Bool {
    replica.finishTurn(now: now, into: &effects)
    let isSettled = effects.isEmpty
    routeMessages()
    routeForwards()
    // What a watch was told before it ended precedes the answer that ends it.
    routeWatchEvents()
    beginBackups()
    routeReplies()
    routeLockEvents()
    for change in effects.changes {
      log(.info, "\(change)")
      steps.append(.notify(.leadership(change)))
    }
    effects.changes.removeAll(keepingCapacity: true)
    for text in effects.warnings { log(.warning, text) }
    effects.warnings.removeAll()
    if let reason = effects.outdated {
      log(.error, reason)
      steps.append(.exitOutdated(reason))
    }
    if effects.membershipChanged { membershipChanged() }
    connections.sendToMembers(into: &steps)
    submitStorageRequests()
    return isSettled
  }
}

/// One thing that the driver has to do now.
package enum Step: Sendable {
  /// Read once, at most so many bytes, and hand them to ``Server/didReceive(_:on:)``.
  case receive(ConnectionID, byteLimit: Int)
  /// Send what waits, as far as it goes, by ``Server/send(on:_:)``.
  case send(ConnectionID)
  /// Open a connection; then ``Server/didConnect(_:)`` or ``Server/didDisconnect(_:because:)``.
  case connect(ConnectionID, address: String)
  case close(ConnectionID)
  /// Say how much of what was sent is not acknowledged, by ``Server/didInspect(_:unacknowledgedByteCount:)``.
  case inspect(ConnectionID)
  /// Take new connections from now on, or rest.
  case listen(Bool)
  case store(StorageRequest)
  /// Hand what the disk has done to ``Server/handleStorageCompletions(_:)``.
  case pollStorage
  case log(LogLine)
  /// Add a line to the audit trail.
  case audit(AuditLine)
  /// Tell the application, if it wants to know.
  case notify(ServerNotice)
  /// End the process: the log holds what this program is too old to know.
  case exitOutdated(String)
  /// Hand back to the system what memory was freed.
  case returnMemory
  /// Let other threads have the processor: some of them may take part in the next write.
  case yield
}

/// What an application that runs the node may have to know.
package enum ServerNotice: Equatable, Sendable {
  case leadership(LeaderReport)
  case members([NodeID])
  case savedSnapshot(through: LogIndex)
}
