import RoostClientCore

/// Tasks that wait for what the machine tells by itself, and what nobody has read yet.
///
/// How much a watch leaves unread is bounded by the machine.
struct NoticeDispatcher {
  private struct Mailbox {
    var updates: [ClientWatchUpdate] = []
    var reader: CheckedContinuation<ClientWatchUpdate?, Never>?
  }

  private struct LossWaiter {
    let token: UInt64
    let continuation: CheckedContinuation<ClientNotice.Loss?, Never>
  }

  private struct EndWaiter {
    let lease: UInt64
    let continuation: CheckedContinuation<Bool, Never>
  }

  private var mailboxes: [WatchID: Mailbox] = [:]
  private var closeWaiters: [UInt64: CheckedContinuation<Void, Never>] = [:]
  private var lossWaiters: [UInt64: LossWaiter] = [:]
  private var endWaiters: [UInt64: EndWaiter] = [:]
  /// Grants that were lost lately, for those who ask a moment later.
  private var losses: [(token: UInt64, loss: ClientNotice.Loss)] = []
  /// Kept leases, and whether they have ended.
  private var leases: [UInt64: Bool] = [:]
  private var lastWaiterID: UInt64 = 0

  /// A name for one who waits.
  mutating func nextWaiterID() -> UInt64 {
    lastWaiterID += 1
    return lastWaiterID
  }

  mutating func dispatch(_ notice: ClientNotice) {
    switch notice {
    case .watch(let id, let news): deliver(news, of: id)
    case .lockLost(let token, let loss):
      if losses.count == 1000 { losses.removeFirst(500) }
      losses.append((token, loss))
      for (waiterID, waiter) in lossWaiters where waiter.token == token {
        lossWaiters[waiterID] = nil
        waiter.continuation.resume(returning: loss)
      }
    case .leaseEnded(let lease):
      if leases[lease] != nil { leases[lease] = true }
      for (waiterID, waiter) in endWaiters where waiter.lease == lease {
        endWaiters[waiterID] = nil
        waiter.continuation.resume(returning: true)
      }
    case .sessionEnded: break
    }
  }

  /// The client is closed: nobody will be told anything more.
  mutating func finishAll() {
    for waiter in lossWaiters.values { waiter.continuation.resume(returning: nil) }
    for waiter in endWaiters.values { waiter.continuation.resume(returning: false) }
    for mailbox in mailboxes.values { mailbox.reader?.resume(returning: nil) }
    for waiter in closeWaiters.values { waiter.resume() }
    closeWaiters = [:]
    lossWaiters = [:]
    endWaiters = [:]
    mailboxes = [:]
  }

  mutating func stopWaiting(at waiterID: UInt64) {
    lossWaiters.removeValue(forKey: waiterID)?.continuation.resume(returning: nil)
    endWaiters.removeValue(forKey: waiterID)?.continuation.resume(returning: false)
    closeWaiters.removeValue(forKey: waiterID)?.resume()
  }

  mutating func waitForClose(
    at waiterID: UInt64,
    _ continuation: CheckedContinuation<Void, Never>
  ) {
    closeWaiters[waiterID] = continuation
  }

  // MARK: Locks and leases

  /// Why a grant that is not held was lost; nil if it was given back.
  func knownLoss(of token: UInt64) -> ClientNotice.Loss? {
    losses.last { $0.token == token }?.loss
  }

  mutating func waitForLoss(
    of token: UInt64,
    at waiterID: UInt64,
    _ continuation: CheckedContinuation<ClientNotice.Loss?, Never>
  ) {
    lossWaiters[waiterID] = LossWaiter(token: token, continuation: continuation)
  }

  mutating func trackLease(_ lease: UInt64) { leases[lease] = false }
  mutating func untrackLease(_ lease: UInt64) { leases[lease] = nil }

  /// Whether a lease has ended; nil while it is kept and lives.
  func hasEnded(_ lease: UInt64) -> Bool? {
    switch leases[lease] {
    case .some(true): true
    case .some(false): nil
    case nil: false
    }
  }

  mutating func waitForEnd(
    of lease: UInt64,
    at waiterID: UInt64,
    _ continuation: CheckedContinuation<Bool, Never>
  ) {
    endWaiters[waiterID] = EndWaiter(lease: lease, continuation: continuation)
  }

  // MARK: Watches

  mutating func open(_ id: WatchID) { mailboxes[id] = Mailbox() }

  mutating func close(_ id: WatchID) {
    mailboxes.removeValue(forKey: id)?.reader?.resume(returning: nil)
  }

  private mutating func deliver(_ news: ClientWatchUpdate, of id: WatchID) {
    guard let reader = mailboxes[id]?.reader else {
      mailboxes[id]?.updates.append(news)
      return
    }
    mailboxes[id]?.reader = nil
    reader.resume(returning: news)
  }

  func hasUpdate(of id: WatchID) -> Bool { mailboxes[id]?.updates.isEmpty != true }

  /// What came first and was not read.
  mutating func takeUpdate(of id: WatchID) -> ClientWatchUpdate? {
    guard mailboxes[id]?.updates.isEmpty == false else { return nil }
    return mailboxes[id]?.updates.removeFirst()
  }

  mutating func wait(
    for id: WatchID,
    _ continuation: CheckedContinuation<ClientWatchUpdate?, Never>
  ) {
    precondition(mailboxes[id]?.reader == nil, "one task at a time reads a watch")
    mailboxes[id]?.reader = continuation
  }

  mutating func stopReading(_ id: WatchID) {
    mailboxes[id]?.reader?.resume(returning: nil)
    mailboxes[id]?.reader = nil
  }
}
