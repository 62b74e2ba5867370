import RoostBase
import RoostReplica
import RoostStorage

/// What is due from time to time.
extension Server {
  mutating func keepHouse() {
    keepFounding()
    keepLinks()
    endLinks()
    keepNeededLog()
    if timers.fireInspection(now: now) { inspect() }
    if timers.fireProgress(now: now) {
      replica.noteProgress(into: &effects)
      routeWatchEvents()
    }
    if timers.fireAcceptRetry(now: now) { steps.append(.listen(true)) }
  }

  /// Ends connections that have been silent where they may not be.
  private mutating func inspect() {
    steps.append(.store(.retry))
    backups.endSilent(now: now)
    steps.logSuppressedCounts(now: now)
    if !paces.isEmpty { paces = paces.filter { !$0.value.isOver(now: now) } }
    for id in connections.ids {
      switch connections[id].phase {
      case .connecting(let until):
        if now >= until { close(id, because: "no answer in time") }
      case .greeting(let until):
        guard now >= until else { continue }
        metrics.increment(\.silent)
        close(id, because: "no greeting in time")
      case .open:
        // Other protocols have deadlines of their own.
        guard !connections[id].partial.isEmpty, !connections[id].isHeldBack,
          connections[id].codec.isNative,
          now >= connections[id].partialSince.advanced(by: settings.frameDeadline)
        else { continue }
        metrics.increment(\.silent)
        close(id, because: "it stopped in the middle of a frame")
      }
    }
  }
}
