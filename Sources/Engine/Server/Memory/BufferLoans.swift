import RoostBase

/// The connections that may allocate although the buffers are full, and those that wait for that.
///
/// If all connections waited, none could finish its large request and free its memory. A few at a
/// time therefore get a *loan*. Accounts wait in round-robin order.
struct BufferLoans: Sendable {
  private let maxLoanCount: Int
  /// The connections that have a loan, oldest first.
  private(set) var borrowers: [(id: ConnectionID, account: AccountID)] = []
  /// The waiting connections, indexed by account, some of which may have closed.
  private var waiters: [FIFOQueue<ConnectionID>] = []
  private var waitingAccounts = FIFOQueue<AccountID>()

  init(maxLoanCount: Int) { self.maxLoanCount = maxLoanCount }

  // MARK: Loans

  /// Returns whether an account may get another loan.
  ///
  /// An account's first loan may bring the total to twice `maxLoanCount`, so one user can't take
  /// them all. Further loans must stay within `maxLoanCount`, and stop while buffers are exhausted.
  func isAvailable(to account: AccountID, whileExhausted isExhausted: Bool) -> Bool {
    guard firstBorrower(in: account) != nil else { return borrowers.count < 2 * maxLoanCount }
    return borrowers.count < maxLoanCount && !isExhausted
  }

  /// Returns the connection that has an account's oldest loan, or `nil` if it has no loan.
  func firstBorrower(in account: AccountID) -> ConnectionID? {
    borrowers.first { $0.account == account }?.id
  }

  mutating func begin(for id: ConnectionID, of account: AccountID) {
    borrowers.append((id, account))
  }

  mutating func end(for id: ConnectionID) { borrowers.removeAll { $0.id == id } }

  // MARK: Waiting

  var waitingAccountCount: Int { waitingAccounts.count }
  var nextWaitingAccount: AccountID? { waitingAccounts.first }

  mutating func addWaiter(_ id: ConnectionID, of account: AccountID) {
    while waiters.count <= account.index { waiters.append(FIFOQueue()) }
    if waiters[account.index].isEmpty { waitingAccounts.append(account) }
    waiters[account.index].append(id)
  }

  /// Dequeues the first waiter of ``nextWaitingAccount``, which then goes to the back of the queue.
  mutating func popWaiter() -> ConnectionID? {
    guard let account = waitingAccounts.popFirst() else { return nil }
    let id = waiters[account.index].popFirst()
    if !waiters[account.index].isEmpty { waitingAccounts.append(account) }
    return id
  }

  /// Moves ``nextWaitingAccount`` to the back of the queue.
  mutating func skipWaitingAccount() {
    if let account = waitingAccounts.popFirst() { waitingAccounts.append(account) }
  }
}
