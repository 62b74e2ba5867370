import RoostBase

/// Decides when an account holds so much memory that some of its connections must be closed.
///
/// Refusing new state isn't enough, because the pool refuses nothing to strangers, and because a
/// user's allowances and existing state can grow.
struct Evictor: Sendable {
  /// The evictions in progress, in the order in which they advance.
  private var evictions: [Eviction] = []
  // After an eviction has missed its target, repeating it at once would find the same connections.
  private var nextStrangerEviction = Instant(nanoseconds: 0)
  private var nextUserEviction = Instant(nanoseconds: 0)

  var count: Int { evictions.count }
  var isClosingWholeAccount: Bool { evictions.contains(where: \.closesAll) }

  /// Begins an eviction for each limit that is exceeded.
  mutating func review(_ memory: ClientMemoryPool, now: Instant) {
    let strangers = memory.ledger[.strangers].stateByteCount
    let target = memory.limits.strangersAfterEviction
    if strangers > memory.limits.strangers {
      begin(.strangers, target, valuableTarget: memory.limits.valuableStrangersAfterEviction)
    } else if strangers > memory.limits.crowdedStrangers, now >= nextStrangerEviction {
      begin(.strangers, target, valuableTarget: memory.limits.strangers)
    }
    if memory.ledger[.sockets].stateByteCount > memory.limits.sockets {
      begin(.sockets, memory.limits.socketsAfterEviction)
    }
    if memory.ledger.stateByteCount > memory.limits.stateBeforeEviction, now >= nextUserEviction,
      let (account, target) = Self.overgrownUser(in: memory)
    {
      begin(account, target)
    }
  }

  /// Begins to close all of an account's connections but the owner's, whatever their charges.
  mutating func closeAll(of account: AccountID) {
    evictions.append(Eviction(of: account, target: 0, valuableTarget: 0))
  }

  /// Removes the next eviction, which the caller must advance and then return or finish.
  mutating func takeNext() -> Eviction { evictions.removeFirst() }

  mutating func continueLater(_ eviction: Eviction) { evictions.append(eviction) }

  /// Records that an eviction has ended above its target, because the rest is spared.
  mutating func didMissTarget(of account: AccountID, now: Instant) {
    let time = now.advanced(by: ServerTimers.housekeepingInterval)
    if account.isUser { nextUserEviction = time }
    if account == .strangers { nextStrangerEviction = time }
  }

  /// Begins an eviction, unless one is in progress for the same account or for another user.
  private mutating func begin(_ account: AccountID, _ target: Int, valuableTarget: Int? = nil) {
    guard
      !evictions.contains(where: { $0.account == account || $0.account.isUser && account.isUser })
    else { return }
    evictions.append(
      Eviction(of: account, target: target, valuableTarget: valuableTarget ?? target)
    )
  }

  /// Returns the user with the most unprotected state, if that exceeds what is left for the others,
  /// and the size to which that user must shrink.
  ///
  /// Choosing the largest user instead would let a smaller one have it disconnected.
  private static func overgrownUser(in memory: ClientMemoryPool) -> (AccountID, target: Int)? {
    let free = memory.limits.state - memory.ledger.stateByteCount
    // If the limit has been lowered and is exceeded, everyone's protection shrinks in proportion.
    let scale = free < 0 ? Double(memory.limits.state) / Double(memory.limits.configuredState) : 1
    var worst = (id: AccountID.members, excess: 0)
    for id in memory.ledger.accountIDs where id.isUser {
      let account = memory.ledger[id]
      guard free < 0 || !account.user.isAdmin else { continue }
      let excess = account.stateByteCount - Int(Double(account.protectedByteCount) * scale)
      if excess > worst.excess { worst = (id, excess) }
    }
    guard worst.excess > max(free, 0) else { return nil }
    // Each freed byte lowers the excess and raises the free state, so half the gap closes it.
    let needed = (worst.excess - free) / 2 + memory.limits.stateEvictionMargin
    return (worst.id, memory.ledger[worst.id].stateByteCount - min(worst.excess, needed))
  }
}
