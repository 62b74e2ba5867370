import RoostBase
import RoostReplica
import RoostStorage

/// What is due from time to time.
extension Server {
  mutating func runPeriodicTasks() {
    advanceBootstrap()
    maintainLinks()
    closeExpiredLinks()
    updateLogRetention()
    if timers.fireInspection(now: now) { closeTimedOutConnections() }
    if timers.fireProgress(now: now) {
      replica.broadcastWatchProgress(into: &effects)
      routeWatchEvents()
    }
    if timers.fireAcceptRetry(now: now) { steps.append(.listen(true)) }
  }

  /// Ends connections that have been silent where they may not be.
  private mutating func closeTimedOutConnections() {
    steps.append(.store(.retry))
    backups.expireIdle(now: now)
    steps.logSuppressedCounts(now: now)
    if !rateLimiters.isEmpty { rateLimiters = rateLimiters.filter { !$0.value.isIdle(now: now) } }
    for id in connections.ids {
      switch connections[id].phase {
      case .connecting(let until):
        if now >= until { close(id, because: "no answer in time") }
      case .handshaking(let until):
        guard now >= until else { continue }
        metrics.increment(\.silent)
        close(id, because: "no greeting in time")
      case .open:
        // Other protocols have deadlines of their own.
        guard !connections[id].inputBuffer.isEmpty, !connections[id].isReadPaused,
          connections[id].codec.isNative,
          now >= connections[id].inputBufferedAt.advanced(by: settings.frameTimeout)
        else { continue }
        metrics.increment(\.silent)
        close(id, because: "it stopped in the middle of a frame")
      }
    }
  }
}
