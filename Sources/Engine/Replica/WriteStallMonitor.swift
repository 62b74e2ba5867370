import RoostBase
import RoostRaft

/// A detector for log writes that don't complete, regardless of the member's role.
struct WriteStallMonitor: Sendable {
  /// The write that is being timed and the start of its wait, or `nil` if all writes are durable.
  private var pending: (ticket: WriteTicket, since: Instant)?
  private var lastTicket: WriteTicket?

  mutating func didStartWrite(_ ticket: WriteTicket, now: Instant) {
    lastTicket = ticket
    if pending == nil { pending = (ticket, now) }
  }

  mutating func didPersist(through ticket: WriteTicket, now: Instant) {
    guard let timed = pending?.ticket, timed <= ticket, let lastTicket else { return }
    pending = lastTicket > ticket ? (lastTicket, now) : nil
  }

  /// Returns whether a write has been pending for longer than `timeout`.
  func isStalled(for timeout: Duration, now: Instant) -> Bool {
    pending.map { now > $0.since.advanced(by: timeout) } ?? false
  }
}
