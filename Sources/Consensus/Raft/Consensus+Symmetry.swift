package import RoostBase

// State normalization for the model checker, so that nodes that behave identically compare equal.

extension Consensus {
  /// Sets every stored timestamp to `now` and resets the random number generator.
  ///
  /// The model checker doesn't advance time and fires timers explicitly. Heartbeat and pre-vote
  /// rounds are derived from timestamps but serve as identifiers, so they are left unchanged.
  package mutating func freezeTime(at now: Instant) {
    random = SplitMix64(seed: 0)
    electionDeadline = now
    followerState?.lastContact = now
    if followerState?.readRetryDeadline != nil { followerState?.readRetryDeadline = now }
    leaderState?.freezeTime(at: now)
  }

  /// Returns a copy of this node with node IDs permuted by `mapID`.
  ///
  /// Memberships aren't rewritten, so `mapID` must map each member to one with the same role in
  /// every membership this node stores.
  package func renamed(_ mapID: (NodeID) -> NodeID) -> Consensus {
    var copy = self
    copy.id = mapID(id)
    copy.hardState.vote = mapID(vote)
    if let followerState { copy.followerState?.leader = mapID(followerState.leader) }
    copy.candidateState = candidateState?.renamed(mapID)
    copy.leaderState?.rename(mapID)
    return copy
  }
}

extension CandidateState {
  fileprivate func renamed(_ mapID: (NodeID) -> NodeID) -> CandidateState {
    var copy = CandidateState(kind, round: round)
    for voter in grantedVotes { copy.grant(by: mapID(voter)) }
    return copy
  }
}

extension LeaderState {
  fileprivate mutating func freezeTime(at now: Instant) {
    clock = ClusterClock(time: clock.time, now: now)
    heartbeatDeadline = now
    commitNoticeDeadline = nil
    quorumCheckStart = now
    transfer?.deadline = now
    // The model checker triggers leadership transfers and step-downs explicitly.
    localWrite = nil
    preferred?.since = now
    for slot in progress.indices {
      progress[slot].transfer?.freezeTime(at: now)
      if progress[slot].lastContact != nil { progress[slot].lastContact = now }
      progress[slot].catchUp?.startedAt = now
    }
  }

  fileprivate mutating func rename(_ mapID: (NodeID) -> NodeID) {
    for slot in progress.indices { progress[slot].id = mapID(progress[slot].id) }
    progress.sort { $0.id < $1.id }
    for slot in reads.indices {
      if case .follower(let follower, let ticket) = reads[slot].source {
        reads[slot].source = .follower(mapID(follower), ticket)
      }
    }
    if let target = transfer?.target { transfer?.target = mapID(target) }
    if let preferredID = preferred?.id { preferred?.id = mapID(preferredID) }
  }
}
