/// Sums up the connections' charges by account, and opens and closes the users' accounts.
///
/// The ledger only counts. ``ClientMemoryPool`` compares its totals with the limits.
struct MemoryLedger: Sendable {
  struct User: Hashable, Sendable {
    let id: UInt64
    let isAdmin: Bool
  }

  struct Account: Sendable {
    /// The account's user.
    ///
    /// The fixed accounts have a placeholder admin, so `ordinaryConnectionCount` omits them.
    var user = User(id: 0, isAdmin: true)
    var connectionCount = 0
    /// The number of closed connections that still have a charge.
    var orphanCount = 0
    /// The state and the allowances of a user, or all the memory of a fixed account.
    var stateByteCount = 0
    /// The part of `stateByteCount` that was within the user's share when it was added.
    ///
    /// A share shrinks when other users grow, and that must not get this user disconnected.
    var protectedByteCount = 0
    /// A user's buffers beyond the allowances.
    var bufferByteCount = 0
  }

  private let allowance: Int
  private var accounts = [Account](repeating: Account(), count: AccountID.strangers.index + 1)
  private var accountsByUser: [User: AccountID] = [:]
  private var freeAccounts: [AccountID] = []
  /// The size of all users' state.
  private(set) var stateByteCount = 0
  /// The size of all users' buffers beyond the allowances.
  private(set) var bufferByteCount = 0
  /// The number of connections of the users that aren't admins.
  private(set) var ordinaryConnectionCount = 0

  init(allowance: Int) { self.allowance = allowance }

  subscript(id: AccountID) -> Account { accounts[id.index] }

  /// The IDs of all accounts, including the empty ones that are kept for reuse.
  var accountIDs: some Sequence<AccountID> { accounts.indices.lazy.map(AccountID.init) }

  /// Returns a user's account, which exists until its last charge is removed.
  mutating func account(of user: User) -> AccountID {
    if let id = accountsByUser[user] { return id }
    let id = freeAccounts.popLast() ?? AccountID(index: accounts.count)
    if id.index == accounts.count { accounts.append(Account()) }
    accounts[id.index].user = user
    accountsByUser[user] = id
    return id
  }

  /// Adds to an account's connections, and closes the account if nothing is left in it.
  mutating func adjust(connections: Int = 0, orphans: Int = 0, in id: AccountID) {
    countConnections(connections, in: id)
    accounts[id.index].orphanCount += orphans
    guard id.isUser, self[id].connectionCount + self[id].orphanCount == 0 else { return }
    accountsByUser[self[id].user] = nil
    freeAccounts.append(id)
  }

  private mutating func countConnections(_ count: Int, in id: AccountID) {
    accounts[id.index].connectionCount += count
    if !self[id].user.isAdmin { ordinaryConnectionCount += count }
  }

  /// Records a change in one connection's charge, and returns whether its account's state grew.
  @discardableResult
  mutating func update(from old: MemoryCharge, to new: MemoryCharge) -> Bool {
    if new.socketByteCount != old.socketByteCount {
      accounts[AccountID.sockets.index].stateByteCount += new.socketByteCount - old.socketByteCount
    }
    let index = new.account.index
    var change = new.stateByteCount + new.bufferByteCount - old.stateByteCount - old.bufferByteCount
    if new.account.isUser, max(old.bufferByteCount, new.bufferByteCount) > allowance {
      let excess = max(new.bufferByteCount, allowance) - max(old.bufferByteCount, allowance)
      bufferByteCount += excess
      accounts[index].bufferByteCount += excess
      change -= excess
    }
    guard change != 0 else { return false }
    if new.account.isUser { stateByteCount += change }
    accounts[index].stateByteCount += change
    if accounts[index].stateByteCount < accounts[index].protectedByteCount {
      protectState(of: new.account)
    }
    return change > 0
  }

  /// Records that all of an account's current state is within its share.
  mutating func protectState(of id: AccountID) {
    accounts[id.index].protectedByteCount = accounts[id.index].stateByteCount
  }

  /// Returns how the accounts differ from the sum of all charges, or `nil` if they don't.
  func imbalance(connections: [MemoryCharge], orphans: [MemoryCharge]) -> String? {
    var rest = self
    for charge in orphans { rest.update(from: charge, to: MemoryCharge(account: charge.account)) }
    for charge in connections {
      rest.update(from: charge, to: MemoryCharge(account: charge.account))
      rest.countConnections(-1, in: charge.account)
    }
    for (index, account) in rest.accounts.enumerated() {
      let excess = (
        account.connectionCount, state: account.stateByteCount, buffers: account.bufferByteCount
      )
      if excess != (0, 0, 0) { return "account \(index) exceeds its charges by \(excess)" }
    }
    let excess = (
      rest.ordinaryConnectionCount, state: rest.stateByteCount, buffers: rest.bufferByteCount
    )
    return excess == (0, 0, 0) ? nil : "the pool exceeds its charges by \(excess)"
  }
}
