package import RoostBase

extension Consensus {
  /// Whether this node has no membership and no entries beyond a restored backup, if any.
  ///
  /// A log that was emptied by corruption doesn't count as new.
  package var isNewCluster: Bool {
    membership.members.isEmpty && lastPositionBeforeCorruption == .start
      && log.lastIndex == (snapshot?.metadata.index ?? .zero)
  }

  /// Appends the initial membership of a new cluster so that an election can begin.
  ///
  /// The entry is the first in the log, or the first after a restored backup. It behaves like an
  /// uncommitted entry from a previous leader, and commits along with the elected leader's first
  /// entry. Only one node may call this method, and only after all initial members have confirmed
  /// that they start from the same state.
  package mutating func bootstrap(
    _ initialMembership: Membership,
    now: Instant,
    into effects: inout Effects
  ) {
    defer { endInput(now: now, into: &effects) }
    precondition(isNewCluster, "cannot bootstrap a node with an existing log")
    precondition(
      initialMembership.contains(id, incarnation),
      "initial membership must include this node"
    )
    becomeFollower(in: term.next, now: now, into: &effects)
    // Only a term's leader may create entries in it, so don't vote for another node in this term.
    hardState.vote = id
    let entry = LogEntry(
      term: term,
      index: log.lastIndex.next,
      time: log.lastTime,
      kind: .membership,
      payload: initialMembership.encoded()
    )
    stageHardState(into: &effects)
    stage(entry, into: &effects)
    handleElectionTimeout(now: now, into: &effects)
  }
}
