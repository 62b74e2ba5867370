import RoostBase
import RoostCodec
import RoostRaft
import RoostReplica

/// How far a node is that ends politely; each step has until the given moment.
enum Ending: Sendable {
  /// What was accepted is finished, and nothing new is.
  case finishing(until: Instant)
  /// Another member takes over what this one leads.
  case handingOver(until: Instant)
  /// What was answered is read by those who asked.
  case flushing(until: Instant)
  case over
}

/// Ending: finish, hand over, flush.
extension Server {
  package mutating func beginStop() {
    replica.admission.beginShutdown()
    ending = .finishing(until: now.advanced(by: settings.endingPatience))
    timers.scheduleHousekeeping(at: now)
    for id in connections.frontendClients() {
      connections[id].endSoon()
      connections.markDirty(id)
    }
  }

  /// Whether the node has ended and the driver may close everything.
  package var isOver: Bool { if case .over = ending { true } else { false } }

  /// Goes on with the end.
  mutating func advanceEnding() {
    timers.scheduleHousekeeping(noLaterThan: now.advanced(by: .milliseconds(2)))
    if case .finishing(let until) = ending {
      guard replica.isIdle || now >= until else { return }
      // A leader hands over, so that the cluster is not without one for an election timeout.
      let handsOver = peers.hasOpenLink && replica.handOver(now: now)
      ending = .handingOver(until: handsOver ? now.advanced(by: settings.endingPatience) : now)
    }
    if case .handingOver(let until) = ending {
      guard !replica.consensus.isLeader || now >= until else { return }
      ending = .flushing(until: now.advanced(by: .seconds(1)))
    }
    guard case .flushing(let until) = ending else { return }
    if !connections.hasPendingClientOutput || now >= until { ending = .over }
  }
}
