package import RoostBase

// Handling of members that lose acknowledged entries without noticing, for example because their
// disk was rolled back or ignored an fsync.
//
// 1. The member rejects an append that follows an entry it acknowledged in this term.
// 2. The leader lowers the member's match index and resends the entries. Until the member has
//    acknowledged them again, the leader's heartbeats carry the last position that the member had
//    acknowledged before the loss.
// 3. The member treats that position like the end of a log that recovery had to truncate: it
//    doesn't campaign, and votes only for candidates whose logs reach the position.

extension Consensus {
  /// Returns whether this node is the leader and `member` lacks entries that it had acknowledged.
  package func hasLostEntries(_ member: NodeID) -> Bool {
    guard let slot = leaderState?.slot(of: member) else { return false }
    return leaderState?.progress[slot].lostThrough != nil
  }

  /// Lowers a member's match index after it reports having no matching entries past `index`.
  mutating func recordLostEntries(of slot: Int, after index: LogIndex, now: Instant) {
    guard let progress = leaderState?.progress[slot], index < progress.match else { return }
    // If the entry's term is no longer in memory, use the log's base, which is later and committed.
    let position =
      log.term(at: progress.match).map { LogPosition(term: $0, index: progress.match) } ?? log.base
    leaderState?.progress[slot].didLoseEntries(after: index, through: position)
    if progress.catchUp != nil {
      leaderState?.progress[slot].catchUp = CatchUp(target: log.lastIndex, startedAt: now)
    }
  }

  /// Handles the leader's finding that this node once acknowledged the log through `position`.
  ///
  /// The finding isn't persisted, because the leader repeats it in every heartbeat.
  mutating func handleLostEntries(
    through position: LogPosition,
    from leader: NodeID,
    into effects: inout Effects
  ) {
    guard position.term <= term, !log.last.isAtLeastAsUpToDate(as: position) else { return }
    if position.isAtLeastAsUpToDate(as: lastPositionBeforeCorruption) {
      lastPositionBeforeCorruption = position
    }
    // This term's vote may have been lost along with the entries, so don't cast another one.
    guard vote == .zero else { return }
    hardState.vote = leader
    stageHardState(into: &effects)
  }
}
