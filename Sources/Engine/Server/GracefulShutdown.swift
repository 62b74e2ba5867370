import RoostBase

/// Decides the steps of a graceful shutdown, none of which can wait forever.
///
/// A node hands over leadership before it closes its listener, because Sentinel clients connect
/// only to the leader. For the same reason, it waits for clients only while it isn't the leader.
struct GracefulShutdown: Sendable {
  /// The facts about the node that end a phase.
  struct Conditions {
    let isLeader: Bool
    /// Whether this node or another one is known to lead.
    let hasLeader: Bool
    /// Whether a frontend's request is waiting to be retried.
    let hasScheduledRetries: Bool
    /// Whether the replica has a request that it hasn't answered.
    let hasRequestsInFlight: Bool
    /// Whether the replica has left some replies for the next turn.
    let hasPostponedReplies: Bool
    let isSavingSnapshot: Bool
  }

  enum Action {
    /// Nothing more can be done in this turn.
    case wait
    /// The next phase has begun, and needs no action yet.
    case proceed
    case closeListener
    /// Tell one turn's batch of clients to send new requests to another node.
    case notify([ConnectionID], isLastBatch: Bool)
    case rejectNewRequests
    /// Try to transfer the leadership, and call ``didBeginHandover(now:)`` if a transfer has begun.
    case handOver
    case reportDamagedFiles
  }

  private enum Phase: Sendable {
    case running
    /// Serving as usual until another member leads and the interrupted writes have been retried.
    case handingOver(until: Instant)
    /// Telling clients to send new requests to another node.
    case notifying(ConnectionScan)
    /// Serving the requests that clients sent before they were told.
    case awaitingClients(ConnectionScan, until: Instant)
    /// Finishing in-flight requests while rejecting new ones.
    case draining(until: Instant)
    /// Waiting for another member to take over, if this node still leads or has been elected again.
    case handingOverAgain(until: Instant)
    /// Waiting for damaged files to be repaired from memory, which is lost when the process exits.
    case repairingFiles(since: Instant)
    /// Sending the remaining replies to the clients that the scan hasn't passed.
    case flushing(ConnectionScan, until: Instant)
    case stopped
  }

  /// The time for which a shutdown waits for clients, which is how often an idle grpcio reads.
  private static let acknowledgmentTimeout = Duration.seconds(5)
  /// The time for which a shutdown waits for a repair that isn't making progress.
  private static let repairTimeout = Duration.seconds(5)
  /// The time for which a shutdown waits for a repair while a snapshot is being saved.
  ///
  /// This leaves time to exit before a service manager's usual 30-second limit.
  private static let repairSaveTimeout = Duration.seconds(22)
  private static let flushTimeout = Duration.seconds(1)

  private let gracePeriod: Duration
  /// The number of connections that one turn visits.
  private let visitLimit: Int
  private var phase = Phase.running
  private var hasDamagedFiles = false

  init(gracePeriod: Duration, visitLimit: Int) {
    self.gracePeriod = gracePeriod
    self.visitLimit = visitLimit
  }

  var hasBegun: Bool { if case .running = phase { false } else { true } }
  var isFinished: Bool { if case .stopped = phase { true } else { false } }

  /// Begins the shutdown, after which the caller must perform ``Action/handOver``.
  mutating func begin(now: Instant) { phase = .handingOver(until: now) }

  /// Gives a leadership transfer time to complete.
  ///
  /// Both handover phases begin with an expired deadline, so they wait only after this call.
  mutating func didBeginHandover(now: Instant) {
    let deadline = now.advanced(by: gracePeriod)
    if case .handingOver = phase {
      phase = .handingOver(until: deadline)
    } else {
      phase = .handingOverAgain(until: deadline)
    }
  }

  mutating func didScrub(damagedFileCount: Int) { hasDamagedFiles = damagedFileCount > 0 }

  /// Moves to the next phase if the current one has finished or timed out.
  mutating func advance(_ node: Conditions, _ connections: ConnectionTable, now: Instant) -> Action
  {
    switch phase {
    case .running, .stopped: return .wait
    case .handingOver(let deadline):
      let hasSuccessor = node.hasLeader && !node.isLeader
      guard hasSuccessor && !node.hasScheduledRetries || now >= deadline else { return .wait }
      phase = .notifying(ConnectionScan())
      return .closeListener
    case .notifying(var scan):
      let ids = scan.next(visitLimit, in: connections)
      let deadline = now.advanced(by: Self.acknowledgmentTimeout)
      phase = scan.isFinished ? .awaitingClients(.init(), until: deadline) : .notifying(scan)
      return .notify(ids, isLastBatch: scan.isFinished)
    case .awaitingClients(var scan, let deadline):
      let isDone = pass(&scan, over: connections) {
        !connections[$0].codec.isAwaitingShutdownAcknowledgment
      }
      guard isDone || now >= deadline || node.isLeader else {
        phase = .awaitingClients(scan, until: deadline)
        return .wait
      }
      phase = .draining(until: now.advanced(by: gracePeriod))
      return .rejectNewRequests
    case .draining(let deadline):
      let isDrained = !node.hasRequestsInFlight && !node.hasScheduledRetries
      guard isDrained || now >= deadline else { return .wait }
      phase = .handingOverAgain(until: now)
      return .handOver
    case .handingOverAgain(let deadline):
      guard !node.isLeader || now >= deadline else { return .wait }
      phase = .repairingFiles(since: now)
      return .proceed
    case .repairingFiles(let start):
      let timeout = node.isSavingSnapshot ? Self.repairSaveTimeout : Self.repairTimeout
      guard !hasDamagedFiles || now >= start.advanced(by: timeout) else { return .wait }
      phase = .flushing(ConnectionScan(), until: now.advanced(by: Self.flushTimeout))
      return hasDamagedFiles ? .reportDamagedFiles : .proceed
    case .flushing(var scan, let deadline):
      let isDone =
        !node.hasPostponedReplies
        && pass(&scan, over: connections) { !connections.hasPendingClientOutput($0) }
      phase = isDone || now >= deadline ? .stopped : .flushing(scan, until: deadline)
      return .wait
    }
  }

  /// Moves a scan past the next connections if they are all ready, and returns whether it is done.
  private func pass(
    _ scan: inout ConnectionScan,
    over connections: ConnectionTable,
    isReady: (ConnectionID) -> Bool
  ) -> Bool {
    var next = scan
    guard next.next(visitLimit, in: connections).allSatisfy(isReady) else { return false }
    scan = next
    return scan.isFinished
  }
}
