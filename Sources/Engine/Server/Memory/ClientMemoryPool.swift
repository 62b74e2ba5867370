import RoostBase

/// Decides whether a connection may use more memory.
///
/// A user's memory is of two kinds, which run out in different ways:
///
/// - *State*, such as a watch, stays until the client releases it. Waiting wouldn't help, so new
///   state is rejected once the user has reached its share.
/// - *Buffers* hold requests and replies in transit. They drain, so a connection that needs more
///   waits while they are full, until there is room or it gets a loan (see ``BufferLoans``).
///
/// The first few KB of each connection's buffers are its *allowance*. They count as state, and
/// don't wait when the buffers are full. Only frontends stop, once the buffers are exhausted.
///
/// The pool refuses nothing to strangers, which are the connections that haven't logged in. The
/// ``Evictor`` closes them instead if they hold too much.
struct ClientMemoryPool: Sendable {
  private let addressOnlyMarker = AddressOnlyMarker()
  var limits: ClientMemoryLimits
  private(set) var ledger: MemoryLedger
  private(set) var loans: BufferLoans
  private(set) var orphans = OrphanedRequests()
  /// The total size of all clients' requests in flight.
  private(set) var requestByteCount = 0
  /// The last time at which the buffers held up neither watches nor small requests.
  private var availableAt = Instant.distantFuture

  init(_ settings: ServerSettings) {
    limits = ClientMemoryLimits(settings)
    ledger = MemoryLedger(allowance: settings.clientAllowanceBytes)
    loans = BufferLoans(maxLoanCount: settings.maxBufferLoans)
  }

  /// The memory that is charged to users and strangers.
  var totalByteCount: Int {
    ledger.stateByteCount + ledger.bufferByteCount + ledger[.strangers].stateByteCount
  }

  // MARK: Charges

  mutating func account(of user: MemoryLedger.User) -> AccountID { ledger.account(of: user) }

  mutating func add(_ charge: MemoryCharge) {
    ledger.adjust(connections: 1, in: charge.account)
    update(from: MemoryCharge(account: charge.account), to: charge)
  }

  mutating func remove(_ charge: MemoryCharge) {
    update(from: charge, to: MemoryCharge(account: charge.account))
    ledger.adjust(connections: -1, in: charge.account)
  }

  /// Records a change in the memory that one connection holds in the same account.
  mutating func update(from old: MemoryCharge, to new: MemoryCharge) {
    let didStateGrow = ledger.update(from: old, to: new)
    if didStateGrow, hasStateRoom(for: new.account) { ledger.protectState(of: new.account) }
  }

  // MARK: Requests in flight

  var hasRequestBacklog: Bool { requestByteCount > limits.requestBacklog }

  mutating func didBeginRequest(byteCount: Int) { requestByteCount += byteCount }

  mutating func didFinishRequest(byteCount: Int) { requestByteCount -= byteCount }

  /// Releases a closed connection's charge, except for `byteCount` bytes of requests in flight.
  mutating func didClose(_ id: ConnectionID, with charge: MemoryCharge, orphaning byteCount: Int) {
    ledger.adjust(connections: -1, orphans: 1, in: charge.account)
    shrink(charge, ofOrphan: id, to: byteCount)
  }

  /// Releases the charge for a request that has outlived its connection.
  mutating func didFinishOrphanedRequest(byteCount: Int, of id: ConnectionID) {
    guard let charge = orphans.charge(of: id) else {
      preconditionFailure("a request has no charge")
    }
    didFinishRequest(byteCount: byteCount)
    shrink(charge, ofOrphan: id, to: charge.bufferByteCount - byteCount)
  }

  /// Returns whether the orphaned writes take much memory and aren't being committed.
  mutating func checkForStalledOrphans(commitIndex: LogIndex, now: Instant) -> Bool {
    orphans.checkForStall(over: limits.toleratedOrphans, commitIndex: commitIndex, now: now)
  }

  private mutating func shrink(_ charge: MemoryCharge, ofOrphan id: ConnectionID, to byteCount: Int)
  {
    let rest = MemoryCharge(account: charge.account, bufferByteCount: byteCount)
    update(from: charge, to: rest)
    orphans.setCharge(rest, of: id)
    // Closing doesn't end the loan, or a client could get another one by reconnecting. It ends
    // with the last request, or as soon as `mayLoansExpire`.
    guard byteCount == 0 else { return }
    loans.end(for: id)
    ledger.adjust(orphans: -1, in: charge.account)
  }

  // MARK: State

  /// Returns the state that an account may add, which is negative if it exceeds its share.
  func stateRoom(of id: AccountID) -> Int {
    guard id.isUser else { return .max }
    let free = limits.state - ledger.stateByteCount
    let used = ledger[id].stateByteCount
    guard !ledger[id].user.isAdmin else { return max(free, limits.adminReserve - used) }
    return limits.stateRoom(
      ofUserWith: used,
      connectionCount: ledger[id].connectionCount,
      free: free
    )
  }

  /// Returns whether all the state that is charged to an account is within its share.
  func hasStateRoom(for id: AccountID) -> Bool { stateRoom(of: id) >= 0 }

  /// Returns whether an account is within its share, and leaves room for its connections to work.
  ///
  /// An admin's share is all that is free. If its watches filled that, the allowance of its next
  /// request would exceed the limit and get it disconnected.
  func hasStateToSpare(for id: AccountID) -> Bool {
    guard id.isUser, ledger[id].user.isAdmin else { return hasStateRoom(for: id) }
    return ledger.stateByteCount + limits.adminReserve <= limits.state
      || ledger[id].stateByteCount <= limits.adminReserve
  }

  /// Returns whether an account has no more than its share of the node's `limit` connections.
  func hasConnectionRoom(for id: AccountID, limit: Int) -> Bool {
    let free = limit - ledger.ordinaryConnectionCount
    let share = ClientMemoryLimits.connectionShare(free: free)
    return ledger[id].user.isAdmin || ledger[id].connectionCount <= share
  }

  // MARK: Buffers

  var areBuffersFull: Bool { ledger.bufferByteCount >= limits.buffers }
  var areBuffersExhausted: Bool { ledger.bufferByteCount >= limits.exhaustedBuffers }
  var isLowForWatches: Bool { ledger.bufferByteCount > limits.watchBuffers }

  /// Returns whether an account's buffers may grow without a loan.
  func hasBufferRoom(for id: AccountID) -> Bool {
    !areBuffersFull
      || limits.isSmallBufferShare(ledger[id].bufferByteCount, ofTotal: ledger.bufferByteCount)
  }

  /// Records whether the buffers are holding up other clients.
  mutating func checkAvailability(hasWatchesToReplay: Bool, now: Instant) {
    if !areBuffersExhausted, !(isLowForWatches && hasWatchesToReplay) { availableAt = now }
  }

  /// Returns the account with the most buffers, if they have held others up for `duration`.
  ///
  /// If that account is an admin's, the result is `nil` unless the buffers are exhausted. An admin
  /// is therefore never disconnected only for delaying watches.
  func overfillingAccount(for duration: Duration, now: Instant) -> AccountID? {
    guard now >= availableAt.advanced(by: duration) else { return nil }
    let largest = ledger.accountIDs.max { ledger[$0].bufferByteCount < ledger[$1].bufferByteCount }
    return largest.flatMap { areBuffersExhausted || !ledger[$0].user.isAdmin ? $0 : nil }
  }

  // MARK: Loans

  /// Whether a client that is slow or gone loses its loan.
  var mayLoansExpire: Bool { ledger.bufferByteCount < limits.buffersWithoutLoanExpiry }

  mutating func addWaiter(_ id: ConnectionID, of account: AccountID) {
    loans.addWaiter(id, of: account)
  }

  /// Dequeues a connection that may continue, which needs a loan if its account has no room.
  mutating func nextWaiter() -> ConnectionID? {
    for _ in 0..<loans.waitingAccountCount {
      if let account = loans.nextWaitingAccount,
        hasBufferRoom(for: account)
          || loans.isAvailable(to: account, whileExhausted: areBuffersExhausted)
      {
        return loans.popWaiter()
      }
      loans.skipWaitingAccount()
    }
    return nil
  }

  mutating func beginLoan(for id: ConnectionID, of account: AccountID) {
    loans.begin(for: id, of: account)
  }

  mutating func endLoan(for id: ConnectionID) { loans.end(for: id) }

  /// Returns whether a connection must give up a loan that it has had a chance to use.
  func mustEnd(
    _ loan: FlowControl.BufferLoan,
    of borrower: (id: ConnectionID, account: AccountID),
    holding byteCount: Int,
    now: Instant
  ) -> Bool {
    let isRepaid = byteCount <= max(loan.baseByteCount, limits.allowance)
    let hasExpired = now >= loan.deadline && mayLoansExpire
    // Exhausted buffers leave room for only one loan per account.
    let isSurplus = areBuffersExhausted && loans.firstBorrower(in: borrower.account) != borrower.id
    return !areBuffersFull || isRepaid || hasExpired || isSurplus
  }
}
