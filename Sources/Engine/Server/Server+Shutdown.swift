import RoostBase
import RoostCodec
import RoostRaft
import RoostReplica

/// The current phase of a graceful shutdown and its deadline.
enum ShutdownPhase: Sendable {
  /// Telling clients to send new requests to another node.
  case notifying(ConnectionScan)
  /// Serving the requests that clients sent before they were told.
  case awaitingClients(ConnectionScan, until: Instant)
  /// Finishing in-flight requests while rejecting new ones.
  case draining(until: Instant)
  /// Waiting for another member to take over as leader.
  case transferringLeadership(until: Instant)
  /// Waiting for damaged files to be repaired from memory, which is lost when the process exits.
  case repairingFiles(since: Instant)
  /// Sending the remaining replies to the clients that the scan hasn't passed.
  case flushing(ConnectionScan, until: Instant)
  case stopped
}

/// Graceful shutdown.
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
    context.node.isStopping = true
    timers.scheduleHousekeeping(at: now)
    notifyClients(continuing: ConnectionScan())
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
    guard !isWaiting && next.isFinished || now >= deadline else {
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
    if case .notifying(let scan) = shutdownPhase { notifyClients(continuing: scan) }
    if case .awaitingClients(let scan, let deadline) = shutdownPhase {
      awaitClients(continuing: scan, until: deadline)
    }
    if case .draining(let deadline) = shutdownPhase {
      guard replica.isIdle || now >= deadline else { return }
      // Transfer leadership so that the cluster doesn't have to wait for an election timeout.
      let isTransferring = peers.hasOpenLink && replica.transferLeadership(now: now)
      shutdownPhase = .transferringLeadership(
        until: isTransferring ? now.advanced(by: settings.shutdownGracePeriod) : now
      )
    }
    if case .transferringLeadership(let deadline) = shutdownPhase {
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
