import RoostBase
import RoostCodec
import RoostRaft
import RoostReplica

/// Frees the memory of connections that hold too much.
extension Server {
  /// Closes strangers that crowd out newcomers, and connections of a user that outgrows its share.
  mutating func reclaimMemory() {
    evictor.review(memory, now: now)
    for _ in 0..<evictor.count {
      var eviction = evictor.takeNext()
      if !advance(&eviction) { evictor.continueLater(eviction) }
    }
    let isCrowded = memory.ledger[.strangers].stateByteCount > memory.limits.crowdedStrangers
    scheduler.setReadsNewcomers(!isCrowded)
  }

  /// Frees the writes of closed connections if they take much memory and nothing commits.
  ///
  /// They would wait for as long as a majority's disks hang, and keep new clients from connecting.
  mutating func reclaimOrphanedWrites() {
    let commitIndex = replica.consensus.commitIndex
    if memory.checkForStalledOrphans(commitIndex: commitIndex, now: now) { replica.abandonWrites() }
  }

  /// Ranks or closes the next connections, and returns whether the eviction is finished.
  private mutating func advance(_ eviction: inout Eviction) -> Bool {
    guard !eviction.hasReachedTarget(in: memory.ledger) else { return true }
    // Ranking is cheap, and the account can keep growing until that is done.
    let visitCount = eviction.rank(
      upTo: 4 * scheduler.visitLimit,
      of: connections,
      gracePeriod: memory.limits.handshakeGracePeriod,
      now: now
    )
    scheduler.charge(visitCount * WorkBudget.stepCost)
    guard eviction.hasRankedAll else { return false }
    while let id = eviction.nextVictim(given: memory.ledger) {
      guard scheduler.canClose else { return false }
      evict(id, for: &eviction)
    }
    guard !eviction.hasPostponedVictims else { return false }
    if !eviction.hasReachedTarget(in: memory.ledger) {
      evictor.didMissTarget(of: eviction.account, now: now)
    }
    return true
  }

  private mutating func evict(_ id: ConnectionID, for eviction: inout Eviction) {
    let account = eviction.account
    guard hasConnection(id), connections[id].charge.byteCount(paidBy: account) != nil else {
      return eviction.removeVictim()
    }
    // The unread input may be a login, which would move the connection out of this account.
    if account == .sockets, grantLastRead(to: id) {
      return eviction.postponeVictim(holding: connections[id].charge.socketByteCount)
    }
    eviction.removeVictim()
    guard !eviction.closesAll else { return close(id) }
    metrics.increment(\.rejectedAtConnectionLimit)
    let holder = account.isUser ? "its user holds" : "unauthenticated clients hold"
    close(id, because: "\(holder) too much memory")
  }
}
