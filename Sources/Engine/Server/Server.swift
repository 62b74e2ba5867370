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
  enum Stage: Sendable { case reading, settling, applying, finishing, telling, over }

  package internal(set) var settings: ServerSettings
  package var replica: Replica
  var effects = ReplicaEffects()

  /// By slot.
  ///
  /// Change and read them in place: copies of connections once cost a third of all reads a second.
  package internal(set) var connections: [Connection] = []
  var freeSlots: [Int] = []
  var links: [Link] = []
  /// For each member that has dialled this node the connection on which it was heard last.
  var inbound: [NodeID: ConnectionID] = [:]
  /// For each session the connection that events about its locks go to.
  var sessionRoutes: [SessionID: (connection: ConnectionID, credential: Credential)] = [:]
  /// Connections that have not greeted, the oldest first.
  var greeting = Queue<ConnectionID>()
  /// The founding of the cluster, while that is under way.
  var founding: Founding?

  // A turn.
  var context: CodecContext
  var spareOutput = CodecOutput()
  var stage = Stage.over
  var steps = Queue<Step>()
  var readableMembers = Queue<ConnectionID>()
  var readableClients = Queue<ConnectionID>()
  /// Connections whose requests were held back and may go on.
  var resumed = Queue<ConnectionID>()
  /// Nanoseconds above which a turn is long: a third of what followers wait for their leader.
  ///
  /// Less would cost throughput where the processor is scarce, which is where renewals wait behind everything else.
  static let longTurn: UInt64 = 100_000_000
  /// How many bytes of clients a turn reads.
  var clientShare: Int
  /// How many more bytes of clients this turn reads.
  var clientBudget = 0
  var isSettled = false
  var applyByteLimit = 0
  var dirty: [ConnectionID] = []
  var dirtyMembers: [ConnectionID] = []
  /// Connections with watch events to send, the longest waiting first.
  var watching = Queue<ConnectionID>()

  // From time to time.
  var startedAt: Instant
  var nextHousekeeping: Instant
  var nextInspection: Instant
  var nextProgressNote: Instant
  var acceptsAgainAt: Instant?
  var ending: Ending?

  // Clients of other protocols.
  var translated: [ConnectionID] = []
  var repetitions: [Repetition] = []
  var nextCodecDeadline = Instant.distantFuture
  var survey = Survey()
  /// How much users with limits have sent, by their numbers.
  var paces: [UInt64: Pace] = [:]
  /// Requests that the audit trail tells of once they are answered.
  var audited: [AuditKey: AuditedRequest] = [:]
  var backups = Backups()

  /// Whether this node belonged to the cluster at some time, as far as it knows.
  var hasBeenMember: Bool
  /// The version of the membership that was logged last.
  var reportedMembership: UInt64 = 0

  var log = LogGate()
  package internal(set) var counters = ServerCounters()
  var meters: NodeMeters
  /// What only the driver can measure: processor time, memory, room on the disk.
  var measured: [StatusField: UInt64] = [:]
  /// What the disk was last told to keep for others.
  var neededLog: LogIndex?
  /// Writes that are on their way to the disk, and since when.
  var syncing = Queue<(ticket: UInt64, at: Instant)>()
  /// Bytes that are held for clients: answers that wait, requests that are not complete.
  var heldByteCount = 0

  /// Starts a node whose replica was made from what its disk holds.
  package init(
    _ settings: ServerSettings,
    replica: Replica,
    random: SplitMix64,
    now: Instant
  ) {
    self.settings = settings
    self.replica = replica
    hasBeenMember = replica.consensus.isMember
    context = CodecContext(now: now, clusterTime: .zero, random: random)
    context.node.node = settings.id
    context.node.cluster = settings.cluster
    context.node.isEncrypted = settings.encryption == .required
    startedAt = now
    clientShare = settings.clientByteLimitOfTurn
    meters = NodeMeters(of: settings.id, startedAt: now)
    nextHousekeeping = now
    nextInspection = now
    nextProgressNote = now.advanced(by: settings.progressInterval)
    note(.started, number: replica.consensus.lastIndex.rawValue)
    beginFounding()
    alignLinks()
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
    adjustClientShare(toTurnSince: context.now, now)
    context.now = max(context.now, now)
    if replica.consensus.isLeader { replica.tick(now: self.now) }
    context.clusterTime = replica.clusterTime(now: self.now)
    context.node.term = replica.consensus.term
    context.node.revision = replica.state.revision
    context.node.hasLeader = replica.consensus.leader != .zero
    stage = .reading
    clientBudget = clientShare
    applyByteLimit = Replica.applyByteLimit
  }

  /// Lets a turn read less from clients where turns take long, since their processor is busy: members must be heard in between.
  private mutating func adjustClientShare(toTurnSince last: Instant, _ now: Instant) {
    // Clients were left over, so the last turn ended just now.
    let isBusy = !readableClients.isEmpty || !resumed.isEmpty
    if isBusy, now.nanoseconds(since: last) > Self.longTurn {
      clientShare = max(clientShare / 2, settings.clientByteLimitOfTurn / 16)
    } else {
      clientShare = min(clientShare * 2, settings.clientByteLimitOfTurn)
    }
  }

  /// When the next turn is due at the latest.
  package var nextDeadline: Instant {
    guard watching.isEmpty, readableClients.isEmpty, resumed.isEmpty else {
      return Instant(nanoseconds: 0)
    }
    return min(replica.nextDeadline, nextHousekeeping, nextTranslation, survey.until)
  }

  /// The next thing to do; nil: the turn is over.
  package mutating func next() -> Step? {
    while true {
      if let step = steps.popFirst() { return step }
      switch stage {
      case .reading:
        if let id = nextToRead() { return .receive(id, byteLimit: readByteLimit(of: id)) }
        replica.tick(now: now)
        if now >= nextTranslation { advanceTranslation() }
        endSurveyInTime()
        stage = .settling
        return .lookAtDisk
      case .settling:
        settle()
        stage = .applying
      case .applying:
        // Messages were sent and writes begun: followers and disks work while this node applies.
        replica.applyCommitted(now: now, byteLimit: applyByteLimit, into: &effects)
        applyByteLimit = 0
        guard isSettled, effects.isEmpty else {
          stage = .settling
          return .lookAtDisk
        }
        stage = .finishing
      case .finishing:
        measureTurn()
        if now >= nextHousekeeping { keepHouse() }
        sendDirty()
        stage = .telling
      case .telling:
        sendEvents()
        if ending != nil { advanceEnding() }
        stage = .over
      case .over:
        return nil
      }
    }
  }

  /// Lets the turn take effect on the protocol and routes what comes out.
  private mutating func settle() {
    replica.finishTurn(now: now, into: &effects)
    isSettled = effects.isEmpty
    routeMessages()
    routeForwards()
    // What a watch was told before it ended precedes the answer that ends it.
    routeWatchEvents()
    beginBackups()
    routeReplies()
    routeLockEvents()
    for change in effects.changes {
      say(.info, "\(change)")
      steps.append(.notify(.leadership(change)))
    }
    effects.changes.removeAll(keepingCapacity: true)
    for text in effects.warnings { say(.warning, text) }
    effects.warnings.removeAll()
    if let reason = effects.outdated {
      say(.error, reason)
      steps.append(.endOutdated(reason))
    }
    if effects.membershipChanged { membershipChanged() }
    sendToMembers()
    askDisk()
  }
}

/// One thing that the driver has to do now.
package enum Step: Sendable {
  /// Read once, at most so many bytes, and hand them to ``Server/didReceive(_:on:)``.
  case receive(ConnectionID, byteLimit: Int)
  /// Send what waits, as far as it goes, by ``Server/send(on:_:)``.
  case send(ConnectionID)
  /// Open a connection; then ``Server/didConnect(_:)`` or ``Server/didEnd(_:because:)``.
  case connect(ConnectionID, address: String)
  case close(ConnectionID)
  /// Say how much of what was sent is not acknowledged, by ``Server/didInspect(_:unacknowledgedByteCount:)``.
  case inspect(ConnectionID)
  /// Take new connections from now on, or rest.
  case listen(Bool)
  case store(StorageRequest)
  /// Hand what the disk has done to ``Server/didWork(_:)``.
  case lookAtDisk
  case log(LogLine)
  /// Add a line to the audit trail.
  case audit(AuditLine)
  /// Tell the application, if it wants to know.
  case notify(ServerNotice)
  /// End the process: the log holds what this program is too old to know.
  case endOutdated(String)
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
