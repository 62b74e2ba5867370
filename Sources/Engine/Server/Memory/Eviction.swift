import RoostBase

/// Chooses the connections to close until an account has shrunk to a target.
///
/// An eviction may take several turns. It first ranks all of the account's connections, and then
/// offers the largest ones and, among strangers, the oldest. *Valuable* connections go last: those
/// that renew leases, come from a member, or are about to finish an expensive TLS handshake.
struct Eviction: Sendable {
  let account: AccountID
  /// The size of the account's state at which the eviction ends.
  private let target: Int
  /// The size up to which the valuable connections are spared.
  private let valuableTarget: Int
  private var scan = ConnectionScan()
  /// The victims that got a last read, and the kernel memory that they hold.
  ///
  /// They are offered again in the next turn, and are spared if they have logged in by then.
  private var postponed: [ConnectionScan.Candidate] = []
  private var postponedByteCount = 0

  init(of account: AccountID, target: Int, valuableTarget: Int) {
    self.account = account
    self.target = target
    self.valuableTarget = valuableTarget
  }

  /// Whether no connection is spared, however valuable.
  var closesAll: Bool { valuableTarget == 0 }
  var hasRankedAll: Bool { scan.isFinished }
  var hasPostponedVictims: Bool { !postponed.isEmpty }

  func hasReachedTarget(in ledger: MemoryLedger) -> Bool {
    ledger[account].stateByteCount <= target
  }

  /// Ranks the postponed victims and up to `limit` more connections, and returns how many of the
  /// latter it visited.
  mutating func rank(
    upTo limit: Int,
    of connections: ConnectionTable,
    gracePeriod: Duration,
    now: Instant
  ) -> Int {
    while let victim = postponed.popLast() { scan.candidates.insert(victim) }
    postponedByteCount = 0
    let ids = scan.next(limit, in: connections)
    for id in ids where !connections[id].source.isOwner {
      guard let byteCount = connections[id].charge.byteCount(paidBy: account) else { continue }
      var weight = Double(byteCount)
      var isValuable = connections[id].hasMemberHint
      // An unread socket's age says only how long the node has kept its client waiting.
      if account != .sockets {
        let age = Duration.nanoseconds(now.nanoseconds(since: connections[id].accountChangedAt))
        let isHandshaking = connections[id].hasAnsweredHandshake && age < gracePeriod
        isValuable = isValuable || isHandshaking || connections[id].activity.sendsRenewals
        if !account.isUser { weight *= age / .milliseconds(1) + 1 }
      }
      scan.candidates.insert(.init(id: id, weight: weight, isValuable: isValuable))
    }
    return ids.count
  }

  /// Returns the next connection to close, or `nil` if the others are spared.
  ///
  /// That connection may have closed or changed its account since it was ranked.
  func nextVictim(given ledger: MemoryLedger) -> ConnectionID? {
    guard let next = scan.candidates.first else { return nil }
    let byteCount = ledger[account].stateByteCount - postponedByteCount
    return byteCount > (next.isValuable ? valuableTarget : target) ? next.id : nil
  }

  mutating func removeVictim() { _ = scan.candidates.popFirst() }

  /// Offers the next victim again in the next turn, and counts its memory as freed until then.
  mutating func postponeVictim(holding byteCount: Int) {
    if let victim = scan.candidates.popFirst() { postponed.append(victim) }
    postponedByteCount += byteCount
  }
}
