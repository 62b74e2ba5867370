import RoostBase

extension Consensus {
  /// Checks the invariants after an input has been processed.
  @inline(__always)
  mutating func endInput(now: Instant, into effects: inout Effects) {
    applyInjectedBugAfterInput(now: now, into: &effects)
    checkInvariants()
  }

  /// Traps if an invariant doesn't hold between inputs.
  ///
  /// A violation always indicates a bug in this module, never invalid input.
  func checkInvariants() {
    if let invariantViolation { requireUnlessBugInjected(false, invariantViolation) }
  }

  /// A description of the first violated invariant, or `nil` if all invariants hold.
  package var invariantViolation: String? {
    if commitIndex > log.lastIndex { return "commit index exceeds last index" }
    if log.base.index > commitIndex { return "log is compacted past the commit index" }
    if durability.durableIndex > log.lastIndex { return "durable index exceeds last index" }
    if log.lastTerm > term { return "last entry's term exceeds the current term" }
    if memberships.isEmpty { return "membership history is empty" }
    if roleCount > 1 { return "node has more than one role" }
    if role == .candidate, vote != id { return "candidate did not vote for itself" }
    if report.minRepairIndex != nil, isLeader || candidateState != nil {
      return "diverged node is a leader or a candidate"
    }
    if let violation = isLeader ? leaderViolation : followerViolation { return violation }
    #if EXPENSIVE_CHECKS
    return logViolation
    #else
    return nil
    #endif
  }

  private var roleCount: Int {
    (followerState?.leader == nil ? 0 : 1) + (candidateState?.round == nil ? 0 : 1)
      + (isLeader ? 1 : 0)
  }

  private var followerViolation: String? {
    guard let following = followerState else { return nil }
    if following.leader == id { return "node is following itself" }
    if following.verifiedIndex > log.lastIndex { return "verified index exceeds last index" }
    if following.acknowledgedIndex > following.verifiedIndex {
      return "acknowledged index exceeds verified index"
    }
    if commitIndex > following.verifiedIndex { return "commit index exceeds verified index" }
    return nil
  }

  private var leaderViolation: String? {
    guard let noOpIndex = leaderState?.noOpIndex, let progress = leaderState?.progress else {
      return nil
    }
    if vote != id { return "leader did not vote for itself" }
    if noOpIndex > log.lastIndex { return "leader's no-op entry is missing" }
    var previousID = NodeID.zero
    for slot in progress.indices {
      if progress[slot].id <= previousID { return "progress list is not sorted by node ID" }
      previousID = progress[slot].id
      let match = progress[slot].match
      let next = progress[slot].next
      if match >= next { return "match index is not below next index" }
      if match > log.lastIndex { return "match index exceeds the leader's last index" }
      if next > log.lastIndex.next { return "next index is past the end of the log" }
      if (progress[slot].mode == .snapshot) != (progress[slot].transfer?.repairsState == false) {
        return "progress mode is inconsistent with the snapshot transfer state"
      }
    }
    return nil
  }

  #if EXPENSIVE_CHECKS
  private var logViolation: String? {
    var previous = log.base
    while let entry = log.entry(at: previous.index.next) {
      if entry.index != previous.index.next { return "log indexes are not contiguous" }
      if entry.term < previous.term { return "entry term is lower than the previous term" }
      previous = entry.position
    }
    return previous == log.last ? nil : "last position does not match the last entry"
  }
  #endif
}
