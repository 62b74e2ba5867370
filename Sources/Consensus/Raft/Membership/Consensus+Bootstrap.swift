package import RoostBase

extension Consensus {
  /// Whether nothing was ever written here but what all founders begin with: nothing, or a restored state.
  ///
  /// A log that damage has taken was somebody's.
  package var isNewCluster: Bool {
    membership.members.isEmpty && lastPositionBeforeCorruption == .start
      && log.lastIndex == (snapshot?.mark.index ?? .zero)
  }

  /// Writes the membership of a new cluster as the first entry of its log, or the first behind a restored state, and stands for
  /// election.
  ///
  /// The entry is in the log as if an earlier leader had written it and fallen silent: it is committed with the first entry of
  /// whoever is elected. Only one founder may do this, and only once all founders have said that they begin with the same.
  package mutating func bootstrap(
    _ initialMembership: Membership,
    now: Instant,
    into effects: inout Effects
  ) {
    defer { endInput(now: now, into: &effects) }
    precondition(isNewCluster, "the log is new")
    precondition(
      initialMembership.contains(id, incarnation),
      "a founder founds a cluster of its own"
    )
    becomeFollower(in: term.next, now: now, into: &effects)
    // An entry of a term needs a leader of that term, and a term has one: nobody else may be voted for.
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
    electionTimeout(now: now, into: &effects)
  }
}
