package import RoostBase

extension Consensus {
  /// Whether this node has never had any entries.
  ///
  /// A log that was emptied by corruption doesn't count as new.
  package var isNewCluster: Bool {
    membership.members.isEmpty && lastPositionBeforeCorruption == .start && log.lastIndex == .zero
  }

  /// Appends the initial membership of a new cluster so that an election can begin.
  ///
  /// The entry is the first in the log. It behaves like an uncommitted entry from a previous
  /// leader, and commits along with the elected leader's first entry.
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

  /// Starts a new cluster from a durable snapshot that contains its initial membership.
  ///
  /// The other members are empty, so they elect this node and then receive the snapshot from it.
  package mutating func bootstrap(
    from descriptor: SnapshotDescriptor,
    now: Instant,
    into effects: inout Effects
  ) {
    defer { endInput(now: now, into: &effects) }
    precondition(isNewCluster, "cannot bootstrap a node with an existing log")
    if descriptor.metadata.term > term {
      becomeFollower(in: descriptor.metadata.term, now: now, into: &effects)
      stageHardState(into: &effects)
    }
    restart(after: descriptor, into: &effects)
    // The timer was set while this node wasn't a voter, so it would delay the first election.
    resetElectionTimer(now)
  }
}
