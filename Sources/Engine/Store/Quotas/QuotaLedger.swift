import RoostBase
import RoostWire

/// The amount of each ``Resource`` that each user is using.
///
/// The ledger is derived from the tables, so snapshots omit it. It ignores whatever a removed user
/// left behind, which makes that capacity available to other users immediately.
struct QuotaLedger: Sendable {
  struct Usage: Sendable {
    private var amounts = InlineArray<6, Int>(repeating: 0)

    subscript(resource: Resource) -> Int {
      get { amounts[resource.rawValue] }
      set { amounts[resource.rawValue] = newValue }
    }

    fileprivate mutating func add(_ other: Usage) {
      for index in amounts.indices { amounts[index] += other.amounts[index] }
    }
  }

  private struct Account: Sendable {
    let user: UserID
    /// The user's index in the user table.
    let index: Int
    var isAdmin = false
    var usage = Usage()
  }

  /// The usage of all existing users, anonymous clients, and the data directory's owner.
  private(set) var total = Usage()
  /// The usage of the users that aren't admins.
  private(set) var ordinary = Usage()
  /// The usage of user ID 0, which stands for anonymous clients and the data directory's owner.
  private var anonymous = Usage()
  /// The accounts of the existing users, sorted by user ID.
  private var accounts: [Account] = []
  /// The number of sessions opened from reserved capacity, which no other total includes.
  var nodeSessionCount = 0

  /// Returns whether `user` is the ID of a user that has been removed.
  func isRemoved(_ user: UserID) -> Bool { user != .zero && position(of: user) == nil }

  func usage(of resource: Resource, by user: UserID) -> Int {
    guard user != .zero else { return anonymous[resource] }
    return position(of: user).map { accounts[$0].usage[resource] } ?? 0
  }

  /// Returns the total amount by which the users that aren't admins each exceed `limit`.
  func excess(of resource: Resource, over limit: Int) -> Int {
    accounts.reduce(0) { $1.isAdmin ? $0 : $0 + max($1.usage[resource] - limit, 0) }
  }

  /// Adds `amount` to a user's usage, or releases capacity if it is negative.
  @inline(__always)
  mutating func charge(_ amount: Int, of resource: Resource, to user: UserID) {
    if user == .zero {
      anonymous[resource] += amount
    } else {
      guard let position = position(of: user) else { return }
      accounts[position].usage[resource] += amount
      if !accounts[position].isAdmin { ordinary[resource] += amount }
    }
    total[resource] += amount
  }

  /// Charges for caching a one-shot reply, or releases that charge if `count` is -1.
  mutating func chargeOneShot(_ count: Int, byteCount: Int, to user: UserID) {
    charge(count, of: .oneShots, to: user)
    guard byteCount > StateLimits.smallReplyBytes else { return }
    charge(count * byteCount, of: .oneShotBytes, to: user)
  }

  mutating func chargeSession(_ count: Int, to user: UserID, isNodeOwned: Bool) {
    if isNodeOwned { nodeSessionCount += count } else { charge(count, of: .sessions, to: user) }
  }

  /// Opens, closes, and reclassifies accounts to match the user table.
  mutating func reconcile(with table: UserTable) {
    let lastUser = accounts.last?.user ?? .zero
    accounts.removeAll { table[$0.index].id != $0.user }
    let added = table.records.indices.filter { table[$0].id > lastUser }
    accounts += added.map { Account(user: table[$0].id, index: $0) }
      .sorted { $0.user < $1.user }
    total = anonymous
    ordinary = Usage()
    for position in accounts.indices {
      let isAdmin = table.isAdmin(accounts[position].index)
      accounts[position].isAdmin = isAdmin
      total.add(accounts[position].usage)
      if !isAdmin { ordinary.add(accounts[position].usage) }
    }
  }

  private func position(of user: UserID) -> Int? {
    let position = accounts.partitionPoint { $0.user < user }
    return position < accounts.count && accounts[position].user == user ? position : nil
  }
}
