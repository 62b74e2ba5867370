import RoostClientCore

/// A dispatcher that delivers client notices to waiting tasks and buffers unread watch updates.
///
/// `ClientMachine` limits the amount of unread data per watch.
struct NoticeDispatcher {
  private struct Mailbox {
    var updates: [ClientWatchUpdate] = []
    var reader: CheckedContinuation<ClientWatchUpdate?, Never>?
  }

  private struct LossWaiter {
    let token: UInt64
    let continuation: CheckedContinuation<ClientNotice.Loss?, Never>
  }

  private struct LeaseWaiter {
    let lease: UInt64
    let continuation: CheckedContinuation<Bool, Never>
  }

  private var mailboxes: [WatchID: Mailbox] = [:]
  private var lossWaiters: [UInt64: LossWaiter] = [:]
  private var leaseWaiters: [UInt64: LeaseWaiter] = [:]
  /// Recently lost grants, retained for callers that start waiting just after the loss.
  private var recentLosses: [(token: UInt64, loss: ClientNotice.Loss)] = []
  private var lastWaiterID: UInt64 = 0

  /// The number of tasks waiting for a lock loss or lease expiration.
  var waiterCount: Int { lossWaiters.count + leaseWaiters.count }

  mutating func nextWaiterID() -> UInt64 {
    lastWaiterID += 1
    return lastWaiterID
  }

  mutating func dispatch(_ notice: ClientNotice) {
    switch notice {
    case .watch(let id, let update): deliver(update, of: id)
    case .lockLost(let token, let loss):
      if recentLosses.count == 1000 { recentLosses.removeFirst(500) }
      recentLosses.append((token, loss))
      for (waiterID, waiter) in lossWaiters where waiter.token == token {
        lossWaiters[waiterID] = nil
        waiter.continuation.resume(returning: loss)
      }
    case .leaseEnded(let lease):
      for (waiterID, waiter) in leaseWaiters where waiter.lease == lease {
        leaseWaiters[waiterID] = nil
        waiter.continuation.resume(returning: true)
      }
    case .sessionEnded, .renewalRejected: break
    }
  }

  /// Resumes all waiters when the client closes.
  mutating func finishAll() {
    for waiter in lossWaiters.values { waiter.continuation.resume(returning: nil) }
    for waiter in leaseWaiters.values { waiter.continuation.resume(returning: false) }
    for mailbox in mailboxes.values { mailbox.reader?.resume(returning: nil) }
    lossWaiters = [:]
    leaseWaiters = [:]
    mailboxes = [:]
  }

  mutating func cancelWaiter(id waiterID: UInt64) {
    lossWaiters.removeValue(forKey: waiterID)?.continuation.resume(returning: nil)
    leaseWaiters.removeValue(forKey: waiterID)?.continuation.resume(returning: false)
  }

  // MARK: Locks and leases

  /// Returns the reason a grant was recently lost, or `nil` if no loss is recorded.
  func knownLoss(of token: UInt64) -> ClientNotice.Loss? {
    recentLosses.last { $0.token == token }?.loss
  }

  mutating func waitForLoss(
    of token: UInt64,
    at waiterID: UInt64,
    _ continuation: CheckedContinuation<ClientNotice.Loss?, Never>
  ) {
    lossWaiters[waiterID] = LossWaiter(token: token, continuation: continuation)
  }

  /// Handles the release of a grant by returning `nil` to every task that is waiting for its loss.
  mutating func didRelease(_ token: UInt64) {
    for (waiterID, waiter) in lossWaiters where waiter.token == token { cancelWaiter(id: waiterID) }
  }

  mutating func cancelLossWaiters() {
    for waiterID in lossWaiters.keys { cancelWaiter(id: waiterID) }
  }

  func hasWaiter(forLease lease: UInt64) -> Bool {
    leaseWaiters.values.contains { $0.lease == lease }
  }

  mutating func waitForExpiration(
    of lease: UInt64,
    at waiterID: UInt64,
    _ continuation: CheckedContinuation<Bool, Never>
  ) {
    leaseWaiters[waiterID] = LeaseWaiter(lease: lease, continuation: continuation)
  }

  // MARK: Watches

  mutating func open(_ id: WatchID) { mailboxes[id] = Mailbox() }

  mutating func close(_ id: WatchID) {
    mailboxes.removeValue(forKey: id)?.reader?.resume(returning: nil)
  }

  private mutating func deliver(_ update: ClientWatchUpdate, of id: WatchID) {
    guard let reader = mailboxes[id]?.reader else {
      mailboxes[id]?.updates.append(update)
      return
    }
    mailboxes[id]?.reader = nil
    reader.resume(returning: update)
  }

  func hasUpdate(of id: WatchID) -> Bool { mailboxes[id]?.updates.isEmpty != true }

  /// Removes and returns the oldest unread update, if any.
  mutating func takeUpdate(of id: WatchID) -> ClientWatchUpdate? {
    guard mailboxes[id]?.updates.isEmpty == false else { return nil }
    return mailboxes[id]?.updates.removeFirst()
  }

  mutating func wait(
    for id: WatchID,
    _ continuation: CheckedContinuation<ClientWatchUpdate?, Never>
  ) {
    precondition(mailboxes[id]?.reader == nil, "a watch must not be read by concurrent tasks")
    mailboxes[id]?.reader = continuation
  }

  mutating func stopReading(_ id: WatchID) {
    mailboxes[id]?.reader?.resume(returning: nil)
    mailboxes[id]?.reader = nil
  }
}
