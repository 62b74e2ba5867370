import RoostBase
import RoostCodec
import RoostReplica
import RoostStorage
import RoostWire

/// Periodic maintenance.
extension Server {
  mutating func runPeriodicTasks() {
    advanceBootstrap()
    announceIfDisplaced()
    updatePeerPolicy()
    recordSuppressedEvents()
    maintainLinks()
    closeExpiredLinks()
    updateLogRetention()
    steps.append(.store(.scrub(now: now)))
    if timers.fireTimeoutCheck(now: now) { checkTimeouts() }
    if timers.fireProgress(now: now) {
      replica.broadcastWatchProgress(into: &effects)
      routeWatchEvents()
    }
    if timers.fireAcceptRetry(now: now) { steps.append(.listen(true)) }
  }

  /// Starts checking the connections, discards idle state, and retries stalled storage requests.
  private mutating func checkTimeouts() {
    steps.append(.store(.retry))
    discardAbandonedBackups()
    steps.logSuppressedCounts(now: now)
    rateLimiters.discardIdle(now: now)
    reclaimOrphanedWrites()
    nodeSessions.discardIdle(now: now)
    if sweep == nil { sweep = ConnectionScan() }
  }

  /// Measures the next connections, and closes those that have timed out or stalled.
  mutating func continueSweep() {
    guard var scan = sweep.take() else { return }
    let ids = scan.next(scheduler.visitLimit, in: connections)
    for id in ids where hasConnection(id) {
      if !connections[id].admission.isMember {
        connections[id].outbox.releaseIdleStorage()
        connections[id].activity.decay()
        measureTables(of: id)
      }
      // Packets that arrive out of order take memory without making the socket readable.
      inspectIfAnonymous(id)
      if connections[id].activity.sendsProbes { answerDelayedProbe(on: id) }
      if scheduler.canClose || peers.isLink(id) { checkDeadlines(of: id) }
    }
    closeStalledClients(among: ids, of: &scan)
    if !scan.isFinished { sweep = scan }
  }

  /// Sends a probe reply if a probe would be stuck behind a request that is paused or arriving.
  ///
  /// A client that has stopped sending gets none, because reading it would count as progress.
  private mutating func answerDelayedProbe(on id: ConnectionID) {
    let isDelayed =
      connections[id].flow.hasBufferedInput && connections[id].activity.hasRecentInput
      || connections[id].flow.window.requestCount > 0 && !acceptsRequests(id)
      || connections[id].flow.isWaitingForMemory
    connections[id].activity.hasRecentInput = false
    guard isDelayed, connections[id].outbox.pendingByteCount == 0 else { return }
    let reply = probeReply
    append(to: id) { $0.appendFrame(.reply, correlationID: 0) { $0 += reply } }
  }

  private mutating func checkDeadlines(of id: ConnectionID) {
    if connections[id].admission.isEstablished { checkEstablishedConnection(id) }
    guard hasConnection(id) else { return }
    let hasInput = connections[id].flow.isReadable
    switch connections[id].admission.expiredTimeout(hasUnreadInput: hasInput, now: now) {
    case nil: break
    case .dial?: close(id, because: "connection timed out")
    case .handshake?: timeOut(id, because: "handshake timed out")
    case .login?: timeOut(id, because: "timed out waiting for the client to authenticate")
    }
  }

  private mutating func checkEstablishedConnection(_ id: ConnectionID) {
    let isMember = connections[id].admission.isMember
    let start = connections[id].flow.startOfIncompleteRequest(isMember: isMember, now: now)
    if now >= connections[id].flow.abandonAt {
      close(id)
    } else if mustLeave(id) {
      close(id, because: "this node isn't receiving changes, so the client must use another")
    } else if let start, now >= start.advanced(by: settings.frameTimeout) {
      timeOut(id, because: "timed out waiting for the rest of a frame")
    } else if connections[id].admission.isClient, !isWorker(id) {
      let wasStranger = connections[id].admission.isStranger
      checkAuthentication(of: id)
      extendLoginDeadline(of: id)
      guard connections[id].admission.isStranger != wasStranger else { return }
      // A partial request now falls under another limit.
      connections[id].flow.didUnblockParser()
      reschedule(id)
    }
  }

  private mutating func timeOut(_ id: ConnectionID, because reason: String) {
    metrics.increment(\.timedOutConnections)
    close(id, because: reason)
  }
}
