import RoostClientCore
import Synchronization

/// A dispatcher that delivers client notices to waiting tasks and buffers unread watch updates.
///
/// `ClientMachine` limits the amount of unread data per watch.
struct NoticeDispatcher {
  private struct Mailbox {
    var updates: [ClientWatchUpdate] = []
    var didChange: OneTimeEvent?
  }

  private var mailboxes: [WatchID: Mailbox] = [:]
  private(set) var grantEnds: [UInt64: GrantEnd] = [:]
  private var leases: [UInt64: (didEnd: OneTimeEvent, waiterCount: Int)] = [:]
  /// Recently lost grants, retained for callers that start waiting just after the loss.
  private var recentLosses: [(token: UInt64, loss: ClientNotice.Loss)] = []

  mutating func dispatch(_ notice: ClientNotice) {
    switch notice {
    case .watch(let id, let update):
      mailboxes[id]?.updates.append(update)
      mailboxes[id]?.didChange.take()?.signal()
    case .lockLost(let token, let loss):
      if recentLosses.count == 1000 { recentLosses.removeFirst(500) }
      recentLosses.append((token, loss))
      endGrant(token, with: loss)
    case .leaseEnded(let lease): leases[lease]?.didEnd.signal()
    case .sessionEnded, .renewalRejected: break
    }
  }

  /// Resumes all waiters when the client closes.
  mutating func finishAll() {
    cancelLossWaiters()
    for lease in leases.values { lease.didEnd.signal() }
    for id in mailboxes.keys { close(id) }
  }

  // MARK: Locks and leases

  /// Returns the reason a grant was recently lost, or `nil` if no loss is recorded.
  func knownLoss(of token: UInt64) -> ClientNotice.Loss? {
    recentLosses.last { $0.token == token }?.loss
  }

  /// Returns the end of a grant that is held.
  mutating func end(ofGrant token: UInt64) -> GrantEnd {
    let end = grantEnds[token] ?? GrantEnd()
    grantEnds[token] = end
    return end
  }

  mutating func endGrant(_ token: UInt64, with loss: ClientNotice.Loss? = nil) {
    guard let end = grantEnds.removeValue(forKey: token) else { return }
    end.loss.withLock { $0 = loss }
    end.event.signal()
  }

  mutating func cancelLossWaiters() { for token in grantEnds.keys { endGrant(token) } }

  /// Returns the event that happens when a lease ends or the client closes.
  mutating func addWaiter(forLease id: UInt64) -> OneTimeEvent {
    let (didEnd, count) = leases[id] ?? (OneTimeEvent(), 0)
    leases[id] = (didEnd, count + 1)
    return didEnd
  }

  /// Removes one of a lease's waiters, and returns whether it was the last.
  mutating func removeWaiter(forLease id: UInt64) -> Bool {
    leases[id]?.waiterCount -= 1
    if leases[id]?.waiterCount == 0 { leases[id] = nil }
    return leases[id] == nil
  }

  // MARK: Watches

  mutating func open(_ id: WatchID) { mailboxes[id] = Mailbox() }

  mutating func close(_ id: WatchID) { mailboxes.removeValue(forKey: id)?.didChange?.signal() }

  /// Returns the event to wait for, or `nil` if the watch has an update or is closed.
  mutating func nextChange(of id: WatchID) -> OneTimeEvent? {
    guard let mailbox = mailboxes[id], mailbox.updates.isEmpty else { return nil }
    mailboxes[id]?.didChange = mailbox.didChange ?? OneTimeEvent()
    return mailboxes[id]?.didChange
  }

  /// Removes and returns the oldest unread update, if any.
  mutating func takeUpdate(of id: WatchID) -> ClientWatchUpdate? {
    switch mailboxes[id]?.updates.first {
    case .started, .changes, .interruption: mailboxes[id]?.updates.removeFirst()
    // A failure stays, or a second loop over the watch would wait forever.
    case .compacted, .refused, nil: mailboxes[id]?.updates.first
    }
  }
}

/// The loss or release of a grant.
final class GrantEnd: Sendable {
  let event = OneTimeEvent()
  let loss = Mutex<ClientNotice.Loss?>(nil)
}
