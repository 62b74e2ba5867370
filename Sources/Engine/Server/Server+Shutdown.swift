import RoostBase
import RoostCodec
import RoostRaft
import RoostReplica

/// The current phase of a graceful shutdown and its deadline.
enum ShutdownPhase: Sendable {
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

/// Graceful shutdown.
///
/// A node hands over leadership before it closes its listener, because Sentinel clients connect
/// only to the leader. For the same reason, it waits for clients only while it isn't the leader.
extension Server {
  /// The time for which a shutdown waits for clients, which is how often an idle grpcio reads.
  private static let acknowledgmentTimeout = Duration.seconds(5)
  /// The time for which a shutdown waits for a repair that isn't making progress.
  private static let repairTimeout = Duration.seconds(5)
  /// The time for which a shutdown waits for a repair while a snapshot is being saved.
  ///
  /// This leaves time to exit before a service manager's usual 30-second limit.
  private static let repairSaveTimeout = Duration.seconds(22)

  package mutating func beginShutdown() {
    guard shutdownPhase == nil else { return }
    timers.scheduleHousekeeping(at: now)
    shutdownPhase = .handingOver(until: beginHandover())
  }

  /// Starts a leadership transfer if this node leads, and returns how long to wait for it.
  ///
  /// The cluster would otherwise have to wait for an election timeout.
  private mutating func beginHandover() -> Instant {
    let isTransferring =
      replica.consensus.isLeader && peers.hasOpenLink && replica.transferLeadership(now: now)
    return isTransferring ? now.advanced(by: settings.shutdownGracePeriod) : now
  }

  private mutating func notifyClients(continuing scan: ConnectionScan) {
    var scan = scan
    for id in scan.next(scheduler.visitLimit, in: connections) where isTranslated(id) {
      connections[id].beginGracefulShutdown()
      connections.scheduleFlush(id)
    }
    guard scan.isFinished else {
      shutdownPhase = .notifying(scan)
      return
    }
    awaitClients(continuing: ConnectionScan(), until: now.advanced(by: Self.acknowledgmentTimeout))
  }

  private mutating func awaitClients(continuing scan: ConnectionScan, until deadline: Instant) {
    var next = scan
    let ids = next.next(scheduler.visitLimit, in: connections)
    let isWaiting = ids.contains { connections[$0].codec.isAwaitingShutdownAcknowledgment }
    guard !isWaiting && next.isFinished || now >= deadline || replica.consensus.isLeader else {
      shutdownPhase = .awaitingClients(isWaiting ? scan : next, until: deadline)
      return
    }
    replica.admission.beginShutdown()
    shutdownPhase = .draining(until: now.advanced(by: settings.shutdownGracePeriod))
  }

  /// Whether shutdown is complete and the driver can release its resources.
  package var isStopped: Bool { if case .stopped = shutdownPhase { true } else { false } }

  /// Moves to the next shutdown phase if the current one has finished or timed out.
  mutating func advanceShutdown() {
    timers.scheduleHousekeeping(noLaterThan: now.advanced(by: .milliseconds(2)))
    if case .handingOver(let deadline) = shutdownPhase {
      let hasSuccessor = replica.leader != .zero && !replica.consensus.isLeader
      guard hasSuccessor && !retries.hasScheduledRetries || now >= deadline else { return }
      context.node.isStopping = true
      shutdownPhase = .notifying(ConnectionScan())
    }
    if case .notifying(let scan) = shutdownPhase { notifyClients(continuing: scan) }
    if case .awaitingClients(let scan, let deadline) = shutdownPhase {
      awaitClients(continuing: scan, until: deadline)
    }
    if case .draining(let deadline) = shutdownPhase {
      guard replica.isIdle && !retries.hasScheduledRetries || now >= deadline else { return }
      shutdownPhase = .handingOverAgain(until: beginHandover())
    }
    if case .handingOverAgain(let deadline) = shutdownPhase {
      guard !replica.consensus.isLeader || now >= deadline else { return }
      shutdownPhase = .repairingFiles(since: now)
    }
    if case .repairingFiles(let start) = shutdownPhase {
      if damagedFileCount > 0 {
        let timeout = replica.isSavingSnapshot ? Self.repairSaveTimeout : Self.repairTimeout
        guard now >= start.advanced(by: timeout) else { return }
        log(.error, "stopping with damaged files; the next start may need a leader to repair them")
      }
      shutdownPhase = .flushing(ConnectionScan(), until: now.advanced(by: .seconds(1)))
    }
    guard case .flushing(var scan, let deadline) = shutdownPhase else { return }
    guard now < deadline else {
      shutdownPhase = .stopped
      return
    }
    let ids = scan.next(scheduler.visitLimit, in: connections)
    guard !replica.waiterBudget.isExhausted,
      !ids.contains(where: connections.hasPendingClientOutput)
    else { return }
    shutdownPhase = scan.isFinished ? .stopped : .flushing(scan, until: deadline)
  }
}
