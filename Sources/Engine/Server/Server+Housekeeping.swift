import RoostBase
import RoostReplica
import RoostStorage

/// What is due from time to time.
extension Server {
  /// How often links are dialled anew and silent connections are looked for.
  static let housekeepingInterval = Duration.milliseconds(50)

  mutating func keepHouse() {
    nextHousekeeping = now.advanced(by: Self.housekeepingInterval)
    keepFounding()
    keepLinks()
    endLinks()
    keepNeededLog()
    if now >= nextInspection { inspect() }
    if now >= nextProgressNote {
      nextProgressNote = now.advanced(by: settings.progressInterval)
      replica.noteProgress(into: &effects)
      routeWatchEvents()
    }
    if let until = acceptsAgainAt, now >= until {
      acceptsAgainAt = nil
      steps.append(.listen(true))
    }
  }

  /// Ends connections that have been silent where they may not be.
  private mutating func inspect() {
    let interval = min(settings.helloDeadline, settings.frameDeadline, .seconds(1)) / 2
    nextInspection = now.advanced(by: min(interval, settings.dialDeadline / 2))
    steps.append(.store(.retry))
    backups.endSilent(now: now)
    sayRepetitions()
    if !paces.isEmpty { paces = paces.filter { !$0.value.isOver(now: now) } }
    for slot in connections.indices where connections[slot].exists {
      let id = ConnectionID(slot: slot, use: connections[slot].use)
      switch connections[slot].phase {
      case .connecting(let until):
        if now >= until { close(id, because: "no answer in time") }
      case .greeting(let until):
        guard now >= until else { continue }
        counters.silent += 1
        close(id, because: "no greeting in time")
      case .open:
        // Other protocols have deadlines of their own.
        guard !connections[slot].partial.isEmpty, !connections[slot].isHeldBack,
          connections[slot].codec.isNative,
          now >= connections[slot].partialSince.advanced(by: settings.frameDeadline)
        else { continue }
        counters.silent += 1
        close(id, because: "it stopped in the middle of a frame")
      }
    }
  }
}
