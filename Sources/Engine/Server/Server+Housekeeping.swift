import RoostBase
import RoostReplica
import RoostStorage

/// Periodic maintenance.
extension Server {
  mutating func runPeriodicTasks() {
    advanceBootstrap()
    maintainLinks()
    closeExpiredLinks()
    updateLogRetention()
    if timers.fireTimeoutCheck(now: now) { checkTimeouts() }
    if timers.fireProgress(now: now) {
      replica.broadcastWatchProgress(into: &effects)
      routeWatchEvents()
    }
    if timers.fireAcceptRetry(now: now) { steps.append(.listen(true)) }
  }

  /// Closes timed-out connections, discards idle state, and retries stalled storage requests.
  private mutating func checkTimeouts() {
    steps.append(.store(.retry))
    backups.expireIdle(now: now)
    steps.logSuppressedCounts(now: now)
    if !rateLimiters.isEmpty { rateLimiters = rateLimiters.filter { !$0.value.isIdle(now: now) } }
    for id in connections.ids {
      switch connections[id].phase {
      case .connecting(let deadline):
        if now >= deadline { close(id, because: "connection timed out") }
      case .handshaking(let deadline):
        guard now >= deadline else { continue }
        metrics.increment(\.timedOutConnections)
        close(id, because: "handshake timed out")
      case .open:
        // Frontend codecs enforce their own timeouts.
        guard !connections[id].inputBuffer.isEmpty, !connections[id].isReadPaused,
          connections[id].codec.isNative,
          now >= connections[id].inputBufferedAt.advanced(by: settings.frameTimeout)
        else { continue }
        metrics.increment(\.timedOutConnections)
        close(id, because: "timed out waiting for the rest of a frame")
      }
    }
  }
}
